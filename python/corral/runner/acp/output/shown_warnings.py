"""Remember which of an agent's warnings a conversation has shown, so that no answer repeats one.

Codex warns of an unknown model in every turn. The record outlasts the agent's process.
"""

import contextlib
import hashlib
from typing import Final

from corral.runner.storage import records
from corral.runner.storage.directories import Channel

REMEMBERED_MAX: Final = 64


def mark_shown(channel: Channel, warning: str) -> bool:
    """Record that a reply shows the warning, and return whether it is the first to do so."""
    digests = channel.read_record(records.WARNINGS)
    digest = hashlib.sha256(warning.encode(errors="replace")).hexdigest()[:16]
    if digest in digests:
        return False
    with contextlib.suppress(OSError):  # on a full disk, the warning is repeated
        channel.write_record(records.WARNINGS, [*digests, digest][-REMEMBERED_MAX:], flush=False)
    return True
