"""Decide what follows from a *setback*: a start of an issue task that has done no work. No I/O.

The task waits again, and the queue that shares the cause is paused. One task at a time then
*probes*, until one of them works. A task that fails again after others have worked collects
*strikes*, and with enough of them the cause counts as its own.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final

from corral.bridge.chat.retry_policy import AFTER_RESET
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.bridge.ledger.issue_tasks.queue_pauses import QueuePause, Setback
from corral.core.wire.issues import PauseCause

RETRY_FIRST: Final = timedelta(seconds=15)
RETRY_MAX: Final = timedelta(minutes=5)
RESET_WAIT_MAX: Final = timedelta(hours=1)  # a person may lift a limit before its reset
QUIET_KILLS_MAX: Final = 2
STRIKES_MAX: Final = 5
STRIKES_AFTER_OTHERS: Final = 2  # for a failure after another task has worked

# These come and go with the work of other tasks.
_NEVER_OWN: Final = (PauseCause.NO_CLONE, PauseCause.CLONES_HELD, PauseCause.DISK)
# One issue can cause these, so they also count once no other task is left to compare with.
_UNSPECIFIC: Final = (
    PauseCause.NO_FORGE,
    PauseCause.CLONE_FAILED,
    PauseCause.AGENT,
    PauseCause.PROVIDER_DOWN,
)
_ANY_STAGE: Final = (PauseCause.KILLED, PauseCause.AGENT)


def count_quiet_kill(task: IssueTask, setback: Setback) -> int:
    """Return which kill in a row this is, if the task only starts again. Otherwise return 0."""
    if setback.cause is not PauseCause.KILLED:
        return 0
    count = task.strikes + 1 if task.last_cause == PauseCause.KILLED else 1
    return count if count <= QUIET_KILLS_MAX else 0


def count_strikes(
    task: IssueTask, setback: Setback, *, have_others_worked: bool, is_corroborated: bool
) -> int:
    """Return the task's strikes with this setback.

    `have_others_worked`: since its previous setback, and it has not been sent as a probe since.
    `is_corroborated`: a task without strikes has met the same pause.
    """
    if task.last_cause != setback.cause or setback.cause in _NEVER_OWN or setback.resets_at_ms:
        return 0
    if have_others_worked:
        return task.strikes + STRIKES_AFTER_OTHERS
    if task.strikes and setback.cause in _UNSPECIFIC and not is_corroborated:
        return task.strikes + 1
    return task.strikes


def is_probe(task: IssueTask, pause: QueuePause | None) -> bool:
    """Whether the task's last start was during this pause."""
    return pause is not None and task.started_at is not None and task.started_at > pause.since


def count_tries(task: IssueTask, cause: PauseCause, pause: QueuePause | None, strikes: int) -> int:
    """Return the pause's failed tries. At 0 it has no notice, as the cause may be the task's."""
    if pause is None or pause.cause is not cause:
        return 0 if strikes and cause is not PauseCause.KILLED else 1
    return pause.tries + 1 if is_probe(task, pause) else max(pause.tries, 1)


def choose_time(tries: int, resets_at: datetime | None, now: datetime) -> datetime:
    """Return when the next task probes."""
    if resets_at and resets_at > now:
        return min(resets_at + AFTER_RESET, now + RESET_WAIT_MAX)
    doublings = min(max(tries - 1, 0), 10)
    return now + min(RETRY_FIRST * (1 << doublings), RETRY_MAX)


def list_passed(
    pauses: Sequence[QueuePause], task: IssueTask, cause: PauseCause
) -> list[QueuePause]:
    """Return the project's pause if this probe got past its cause, and failed at a later stage."""
    if cause.is_projects or cause in _ANY_STAGE:
        return []
    stages = list(PauseCause)
    return [
        pause
        for pause in pauses
        if pause.project == task.project
        and is_probe(task, pause)
        and stages.index(pause.cause) < stages.index(cause)
    ]
