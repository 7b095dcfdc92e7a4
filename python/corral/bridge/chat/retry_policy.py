"""Decide whether and when a failed request is retried without its sender. No I/O.

The runner's part is `Failure.safe_stop_ms`. The ledger's is in sql/automatic_retries.sql.
"""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from typing import Final, NamedTuple

from corral.core.chat.commands import Handler
from corral.core.chat.grammar import is_slash_command, parse_message
from corral.core.failures.kinds import Cure, Kind, find_cure
from corral.core.wire.retry_limits import LATE_MAX, RENEWAL_MAX, RESET_WAIT_MAX
from corral.core.wire.status_facts import Failure
from corral.core.wire.waits import AGENT_ERROR_OUTCOME

RETRIES_MAX: Final = 2  # after kills, and likewise after usage limits
AFTER_RESET: Final = timedelta(seconds=30)  # the provider's clock may be behind ours
AFTER_KILL: Final = timedelta(seconds=30)  # time to read the notice, and to say stop
AFTER_OUTAGE: Final = tuple(timedelta(minutes=minutes) for minutes in (2, 10, 30, 60))

LATE: Final = "that is over an hour late"
SLASH_COMMAND: Final = "the command may have done part of its work"

_KILLS: Final = ("interrupted", "exit_nonzero")


class Event(StrEnum):
    """An entry in a request's history. The ledger stores these values."""

    KILL = "kill"
    LIMIT = "limit"
    OUTAGE = "outage"  # also a rate limit
    PROGRESS = "progress"  # the attempt that ended with the next entry had finished a tool call


class GiveUp(NamedTuple):
    because: str


_EVENTS: Final = {
    Cure.AFTER_RESTART: Event.KILL,
    Cure.AT_RESET: Event.LIMIT,
    Cure.BACK_OFF: Event.OUTAGE,
}


def find_kind(outcome: str, failure: Failure) -> str:
    """Return a failure's kind. The facts that release 0.8 has stored have none."""
    if outcome in _KILLS:
        return Kind.KILLED
    if outcome != AGENT_ERROR_OUTCOME:
        return Kind.UNKNOWN
    if failure.kind:
        return failure.kind
    if failure.is_outage:
        return Kind.SERVER
    return Kind.USAGE_LIMIT if failure.resets_at_ms else Kind.UNKNOWN


def list_events(outcome: str, failure: Failure) -> list[Event]:
    """Return what a failure adds to its request's history. Empty if waiting cannot cure it."""
    cause = _EVENTS.get(find_cure(find_kind(outcome, failure)))
    if cause is None or not failure.safe_stop_ms:
        return []
    return [Event.PROGRESS, cause] if failure.made_progress else [cause]


def choose_time(
    history: Sequence[str], failure: Failure, age: timedelta, now: datetime
) -> datetime | GiveUp:
    """Return when to retry a request of this `age`, whose history ends with `failure`."""
    cause = history[-1]
    if because := _explain_exhaustion(history, age):
        return GiveUp(because)
    curable_at = _to_time(failure.resets_at_ms or failure.safe_stop_ms)
    if curable_at < now - LATE_MAX:
        return GiveUp(LATE)
    if cause == Event.KILL:
        return now + AFTER_KILL
    reset = max(_to_time(failure.resets_at_ms), now)
    if reset > now + RESET_WAIT_MAX:
        return GiveUp("the limit lasts for over six hours")
    if cause == Event.OUTAGE:
        return max(reset + AFTER_RESET, now + AFTER_OUTAGE[_count_since_progress(history) - 1])
    return reset + AFTER_RESET


def is_same_outage(history: Sequence[str]) -> bool:
    """Whether the latest failure only continues the one before."""
    return list(history[-2:]) == [Event.OUTAGE, Event.OUTAGE]


def has_slash_command(prompt: str) -> bool:
    """No note may precede an agent's own command, so its model would not learn of the retry."""
    parsed = parse_message(prompt, is_for_agent=True)
    is_listed = any(call.command.handler is Handler.AGENT for call in parsed.calls)
    return is_listed or is_slash_command(parsed.request)


def _explain_exhaustion(history: Sequence[str], age: timedelta) -> str | None:
    cause = history[-1]
    allowed = len(AFTER_OUTAGE) if cause == Event.OUTAGE else RETRIES_MAX
    if history.count(cause) <= allowed:
        return None
    if cause == Event.KILL:
        return "I was interrupted three times"
    if age > RENEWAL_MAX:
        return "your request is over 24 hours old"
    if _count_since_progress(history) <= allowed:
        return None
    if cause == Event.OUTAGE:
        return "five attempts in a row have failed"
    return "I reached the limit three times without progress"


def _count_since_progress(history: Sequence[str]) -> int:
    """Count the failures of the latest one's kind."""
    count = 0
    for event in history:
        if event == Event.PROGRESS:
            count = 0
        elif event == history[-1]:
            count += 1
    return count


def _to_time(unix_ms: int) -> datetime:
    return datetime.fromtimestamp(unix_ms / 1000, UTC)
