"""Decide when a failed request continues by itself. No I/O.

The runner's part is `Failure.safe_stop_ms`. The ledger's is in sql/continuations.sql.
"""

from datetime import UTC, datetime, timedelta
from typing import Final

from corral.core.wire.status_facts import Failure

CONTINUATIONS_MAX: Final = 2  # for one request
RESET_WAIT_MAX: Final = timedelta(hours=6)
AFTER_RESET: Final = timedelta(seconds=30)  # the provider's clock may be behind ours
AFTER_KILL: Final = timedelta(seconds=30)  # time to read the notice, and to say stop
LATE_MAX: Final = timedelta(hours=1)
SAME_LIMIT_MS: Final = 120_000  # reset times that are closer belong to the same usage limit

_KILLS: Final = ("interrupted", "exit_nonzero")


def choose_time(outcome: str, failure: Failure, count: int, now: datetime) -> datetime | None:
    """Return when to continue a request that has been continued `count` times, or None."""
    if not failure.safe_stop_ms or count >= CONTINUATIONS_MAX:
        return None
    if outcome in _KILLS:
        is_recent = now - _to_time(failure.safe_stop_ms) <= LATE_MAX
        return now + AFTER_KILL if is_recent else None
    if outcome == "agent_error" and failure.resets_at_ms:
        reset = _to_time(failure.resets_at_ms)
        if now - LATE_MAX <= reset <= now + RESET_WAIT_MAX:
            return max(reset, now) + AFTER_RESET
    return None


def _to_time(unix_ms: int) -> datetime:
    return datetime.fromtimestamp(unix_ms / 1000, UTC)
