"""What a job can wait for, and the words for it. No I/O.

A job's cause is one of the bridge's own, or a `corral.core.wire.waits.Wait` from its gateway.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

from corral.core.wire import waits


class Cause(StrEnum):
    RECONNECT = "reconnect"  # the first seconds without a connection, as during a restart
    OFFLINE = "offline"
    FULL = "full"  # the agent accepts no more tasks
    WORKERS = "workers"  # for a slot; stored only if the job was claimed without one
    AUTOMATIC_RETRY = "automatic_retry"  # see sql/automatic_retries.sql
    BEHIND_FAILURE = "behind_failure"  # behind such a retry; see sql/dependents.sql
    ANSWER = "answer"
    CANCEL = "cancel"
    EARLIER = "earlier"
    RETRY = "retry"  # not sent, for another reason than an outage
    RESPONSE = "response"  # the agent may be working inside the call, or not have it yet
    OPERATOR = "operator"  # its turn is held


# These follow from the ledger's other columns and rows, and are not stored.
DERIVED: Final = frozenset(
    {Cause.ANSWER, Cause.CANCEL, Cause.EARLIER, Cause.RETRY, Cause.RESPONSE, Cause.OPERATOR}
)
DISCONNECTED: Final = frozenset({Cause.RECONNECT, Cause.OFFLINE})
TEXTS: Final[Mapping[str, str]] = {
    **{wait.value: text for wait, text in waits.TEXTS.items()},
    Cause.RECONNECT: "Waiting for a connection to the agent.",
    Cause.OFFLINE: "Waiting: the agent is offline.",
    Cause.FULL: waits.TEXTS[waits.Wait.BUSY],
    Cause.ANSWER: "Waiting: the agent is offline, so it does not have your answer yet.",
    Cause.CANCEL: (
        "Waiting: the agent is offline, and has not confirmed the cancellation. "
        "The work may still run."
    ),
    Cause.AUTOMATIC_RETRY: "An automatic retry is planned.",
    Cause.BEHIND_FAILURE: "Waiting for the retry of an earlier request.",
    Cause.EARLIER: "Waiting for an earlier request in this room.",
    Cause.RETRY: "Not sent yet: the last attempt failed. I will try again.",
    Cause.RESPONSE: "Waiting for the agent's response.",
    Cause.OPERATOR: "Waiting: the request was held for the operator.",
    Cause.WORKERS: "Waiting: too many other requests are running or queued.",
}


def compose_notice(cause: str, left_s: float | None, *, was_sent: bool) -> str:
    """Say what a request waits for, what happens next, and for how long if that is known."""
    limit = "" if left_s is None else f" I wait for up to {format_limit(left_s)}."
    if cause == Cause.ANSWER:
        return f"{TEXTS[cause]} I will pass it on if the agent is back before its question expires."
    if cause == Cause.CANCEL:
        return f"{TEXTS[cause]} I will pass it on when the agent is back.{limit}"
    if cause == waits.Wait.TERMINAL:
        outlook = "Your request runs when that exits, or at once if you send `!takeback`."
    elif cause != Cause.OFFLINE:
        outlook = "Your request runs as soon as it can."
    elif was_sent:
        outlook = "Your request may still be running there. I will fetch its reply when it is back."
    else:
        outlook = "Your request runs when it is back."
    return f"{TEXTS.get(cause, 'Waiting.')} {outlook}{limit} Send `!cancel` to cancel."


def format_limit(seconds: float) -> str:
    """Round to the largest unit of which there are at least two."""
    for unit, unit_s in (("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * unit_s:
            return f"{round(seconds / unit_s)} {unit}"
    return f"{max(2, round(seconds))} seconds"
