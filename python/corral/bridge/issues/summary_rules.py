"""What an idle backlog's summary waits for, and whether it has anything to say. No I/O."""

from datetime import timedelta
from typing import Final

from corral.bridge.ledger.issue_tasks.forge_facts import FollowUp, ForgeFacts
from corral.bridge.ledger.issue_tasks.issues import ENDED_BY_PERSON, IssueTask, IssueTaskState
from corral.core.wire.issues import Outcome
from corral.core.wire.pulls import Lifecycle

WAIT_MAX: Final = timedelta(hours=1)
# A person at the desk answers within this time, and a freed process or a fallback takes a task.
GRACE: Final = timedelta(seconds=30)
UNREAD_MAX: Final = timedelta(minutes=5)  # a runner of release 0.11 never sends facts


def may_go_on(task: IssueTask) -> bool:
    """Whether a task of an idle backlog only waits."""
    return task.state != IssueTaskState.ENDED or _asks(task)


def is_final(task: IssueTask) -> bool:
    """Whether a summary is the task's last, unless a person takes it up again."""
    return task.state == IssueTaskState.ENDED and not task.may_open_pull


def is_news(task: IssueTask, summaries: int) -> bool:
    """Whether a task calls for a summary. `summaries` have listed it before."""
    if task.state == IssueTaskState.ENDED and task.reason in ENDED_BY_PERSON:
        return False
    return not summaries or (is_final(task) and not _asks(task))  # a further question has rung


def needs_work_query(task: IssueTask) -> bool:
    """Whether the summary would say that the task has no pull request."""
    has_run = task.job_id is not None and task.reason not in ENDED_BY_PERSON
    return task.state == IssueTaskState.ENDED and has_run and not (task.pull_number or task.outcome)


def is_pull_busy(facts: ForgeFacts, idle_for: timedelta, *, is_followed: bool) -> bool:
    """Whether news of a task's pull request is to be expected without a person's help.

    `is_followed` means that its first event has arrived.
    """
    pull = facts.pull
    if pull is None:
        return idle_for < (UNREAD_MAX if is_followed else GRACE)
    if pull.lifecycle is not Lifecycle.OPEN or facts.follow_up is FollowUp.ASKS:
        return False
    return facts.follow_up is FollowUp.DUE or not pull.is_settled


def _asks(task: IssueTask) -> bool:
    return task.outcome == Outcome.ASKS and task.reason not in ENDED_BY_PERSON
