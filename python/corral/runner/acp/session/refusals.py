"""Notice when a session fails twice with the same unknown error.

A model's API can refuse a stored history for good. The record is a file, because each failure
ends the agent's process.
"""

import contextlib
import hashlib
import re
from typing import Final

from corral.core.failures import texts
from corral.core.failures.kinds import Kind
from corral.core.wire.status_facts import Failure
from corral.runner.replies.outcome import AgentError
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

COMPARED_MAX_CHARS: Final = 4096
_TOKEN: Final = re.compile(r"[\w-]+")


def record_error(channel: Channel, session_id: str, error: AgentError) -> bool:
    """Return whether the session's previous error was the same, apart from its ids and numbers."""
    if error.failure.kind != Kind.UNKNOWN:
        return False
    words = filter(str.isalpha, _TOKEN.findall(error.diagnosis[:COMPARED_MAX_CHARS]))
    digest = hashlib.sha256(" ".join(words).encode()).hexdigest()
    if channel.read_record(records.REFUSAL) == {"session": session_id, "error": digest}:
        return True
    with contextlib.suppress(OSError):
        channel.write_record(records.REFUSAL, {"session": session_id, "error": digest}, flush=False)
    return False


def clear_error(channel: Channel) -> None:
    if channel.read_record(records.REFUSAL):
        with contextlib.suppress(OSError):
            channel.write_record(records.REFUSAL, {}, flush=False)


def mark_repeat(error: AgentError, *, in_chat: bool) -> None:
    """Only the bridge has `!new`."""
    error.detail = texts.CAUSES[Kind.REPEATED].format(command="!new" if in_chat else "/clear")
    error.failure = Failure(kind=Kind.REPEATED)
