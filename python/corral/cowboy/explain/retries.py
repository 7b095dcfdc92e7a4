"""Decide whether the bridge could still retry a failed turn. No I/O.

Only the bridge's ledger has the retry, so this rules one out by what was stored with the failure.
"""

import re
from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Final

from corral.core.wire.retry_limits import LATE_MAX, RENEWAL_MAX, RESET_WAIT_MAX

_TASK_ID: Final = re.compile(r"[0-9a-f]{32}")  # a gateway's turn has its task as its thread
_WAIT_MAX: Final = RESET_WAIT_MAX + LATE_MAX  # the bridge may learn of the failure late


def may_be_retried(turn: Mapping[str, Any], now_ms: int) -> bool:
    stopped_ms = turn.get("safe_stop_ms")
    if not stopped_ms or turn["outcome"] == "cancelled":
        return False
    if not _TASK_ID.fullmatch(turn["thread"] or ""):
        return False
    until_reset = timedelta(milliseconds=turn.get("resets_at_ms", stopped_ms) - stopped_ms)
    age = timedelta(milliseconds=now_ms - stopped_ms)
    return until_reset <= _WAIT_MAX and age <= RENEWAL_MAX + _WAIT_MAX
