"""The state of an issue task, as every list, notice and metric reports it. No I/O.

`judge` is the only rule, and `overview` reads its facts. Its words are Corral's own: they have no
title, no text of the agent, no cost and no person's name.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from enum import StrEnum, auto
from typing import Final, NamedTuple

from corral.bridge.budgets import format_time
from corral.bridge.domain import Reason
from corral.bridge.ledger.issue_tasks import issue_texts
from corral.bridge.ledger.issue_tasks.forge_facts import NO_FACTS, FollowUp, ForgeFacts
from corral.bridge.ledger.issue_tasks.issue_runs import BUDGET
from corral.bridge.ledger.issue_tasks.issues import Ending, IssueTask, IssueTaskState
from corral.bridge.ledger.issue_tasks.pull_checks import (
    UNKNOWN_OUTCOMES,
    PullCheck,
    is_pull_unknown,
)
from corral.bridge.wait_causes import Cause
from corral.core.failures.kinds import Kind
from corral.core.wire.issues import Obstacle, Outcome, PauseCause
from corral.core.wire.pulls import Checks, Lifecycle, Place, PullFacts, Standing
from corral.core.wire.waits import Wait


class Section(StrEnum):
    """What there is to do about a task, in the list's order."""

    NEEDS_YOU = auto()
    READY = auto()
    UNCHECKED = auto()
    RUNNING = auto()
    LATER = auto()
    NO_CHANGE = auto()
    FINISHED = auto()


class State(StrEnum):
    """The operator's tools show these values, so they never change."""

    # Before and during its work
    QUEUED = auto()
    PAUSED = auto()  # by a shared fault that passes by itself
    HELD = auto()  # until a person acts: such a fault, or a turn that is held for the operator
    BUDGET = auto()
    BLOCKED = auto()
    BLOCKED_CYCLE = auto()
    RETRY = auto()  # an automatic one is planned
    OFFLINE = auto()  # its agent is
    RUNNING = auto()  # also a reply to it, or a follow-up turn
    STOPPING = auto()
    QUESTION = auto()  # its turn waits for the answer
    APPROVAL = auto()

    # How it has ended
    ASKS = auto()
    NO_CHANGE = auto()
    GAVE_UP = auto()  # the agent has stated that it failed
    REPLIED = auto()  # with neither a pull request nor a stated outcome
    CAPPED = auto()
    FAILED = auto()
    UNKNOWN = auto()
    NOT_STARTED = auto()  # for a reason that a person can remove
    SKIPPED = auto()  # its issue has another pull request, or another agent's task
    STOPPED = auto()
    DROPPED = auto()
    WITHDRAWN = auto()
    ISSUE_CLOSED = auto()

    # Its pull request
    READY = auto()
    UNCHECKED = auto()  # nothing speaks against it, but there is no proof
    CHECKING = auto()
    CHECKS_FAILED = auto()
    CHECKS_NOT_RUN = auto()
    CONFLICT = auto()  # with its base
    CLASH = auto()  # it conflicts with other pull requests, or fails the check with them
    STACKED = auto()  # on one that is not ready
    CHANGES_REQUESTED = auto()
    DRAFT = auto()
    UNFINISHED = auto()  # its task was stopped or dropped
    MERGED = auto()
    REJECTED = auto()  # closed without a merge

    @property
    def section(self) -> Section:
        return _SECTIONS.get(self, Section.NEEDS_YOU)


_SECTIONS: Final[Mapping[State, Section]] = {
    State.READY: Section.READY,
    State.UNCHECKED: Section.UNCHECKED,
    State.NO_CHANGE: Section.NO_CHANGE,
    **dict.fromkeys((State.RUNNING, State.STOPPING, State.CHECKING), Section.RUNNING),
    **dict.fromkeys((State.QUEUED, State.PAUSED, State.BUDGET, State.BLOCKED), Section.LATER),
    **dict.fromkeys((State.RETRY, State.OFFLINE), Section.LATER),
    **dict.fromkeys((State.CLASH, State.STACKED, State.UNFINISHED), Section.LATER),
    **dict.fromkeys((State.MERGED, State.REJECTED, State.ISSUE_CLOSED), Section.FINISHED),
    **dict.fromkeys((State.STOPPED, State.DROPPED), Section.FINISHED),
    **dict.fromkeys((State.WITHDRAWN, State.SKIPPED), Section.FINISHED),
}
# By the task's `reason`. Any other is a failure.
_ENDINGS: Final[Mapping[str, State]] = {
    Ending.STOPPED: State.STOPPED,
    Ending.DROPPED: State.DROPPED,
    Ending.WITHDRAWN: State.WITHDRAWN,
    Ending.EXPIRED: State.NOT_STARTED,
    Obstacle.UNLABELLED: State.WITHDRAWN,
    Obstacle.CLOSED: State.ISSUE_CLOSED,
    Obstacle.HAS_PULL: State.SKIPPED,
    Ending.TAKEN: State.SKIPPED,
    Obstacle.CHANGED: State.NOT_STARTED,
    Obstacle.NO_PROJECT: State.NOT_STARTED,
    Kind.TASK_CAP: State.CAPPED,
    **dict.fromkeys(UNKNOWN_OUTCOMES, State.UNKNOWN),
}
_OFFLINE: Final = (Cause.OFFLINE, Wait.AGENT)
_NUMBERS_MAX: Final = 3


class Status(NamedTuple):
    """A state, and a clause that can follow "Issue 12: ". Its only markup is code spans."""

    state: State
    words: str


_QUESTION: Final = Status(State.QUESTION, "it waits for your answer")
_RUNNING: Final = Status(State.RUNNING, "running")
_OUTCOMES: Final[Mapping[str | None, Status]] = {
    Outcome.ASKS: Status(State.ASKS, "it has a question"),
    Outcome.NO_CHANGE: Status(State.NO_CHANGE, "no change needed"),
    Outcome.FAILED: Status(State.GAVE_UP, "it gave up"),
}


class Cost(NamedTuple):
    """What a task has cost, with the replies to it and its pull request's follow-up turns."""

    amount: float
    has_unpriced: bool = False
    is_guess: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenJob:
    """The job that a task's conversation is at: its own, a retry, or a person's reply."""

    asks: bool = False
    asks_approval: bool = False
    is_stopping: bool = False
    is_held: bool = False
    wait_cause: str | None = None
    retry_at: datetime | None = None
    awaits_limit: bool = False  # that retry does


@dataclass(frozen=True, slots=True)
class TaskFacts:
    """All that the ledger knows about one task. Without a report, `cost` is None."""

    task: IssueTask
    forge: ForgeFacts = NO_FACTS
    job: OpenJob | None = None
    cost: Cost | None = None
    precedes_guest: bool = False  # its chat was direct then, and may no longer see its texts


def add_costs(costs: Iterable[Cost | None]) -> Cost | None:
    """Return None if none of them is known."""
    known = [cost for cost in costs if cost]
    if not known:
        return None
    amounts, unpriced, guesses = zip(*known, strict=True)
    return Cost(sum(amounts), any(unpriced), any(guesses))


def judge(facts: TaskFacts, now: datetime, time_zone: str = "UTC") -> Status:
    task = facts.task
    if task.state == IssueTaskState.RUNNING and task.reason == Ending.STOPPED:
        return Status(State.STOPPING, "stopping")
    if facts.job and not task.is_paused:
        return _judge_job(facts.job, now, time_zone)
    if task.is_paused or task.state == IssueTaskState.WAITING:
        return Status(_judge_wait(task), issue_texts.describe_wait(task, now, time_zone))
    if task.state == IssueTaskState.RUNNING:  # the scheduler is about to settle it
        return _RUNNING
    return _judge_ended(task, facts.forge)


def _judge_job(job: OpenJob, now: datetime, time_zone: str) -> Status:
    if job.is_stopping:
        return Status(State.STOPPING, "stopping")
    if job.wait_cause in _OFFLINE:
        return Status(State.OFFLINE, "waits, because the agent is offline")
    if job.asks:
        return (
            Status(State.APPROVAL, "it waits for your approval") if job.asks_approval else _QUESTION
        )
    if job.is_held:
        return Status(State.HELD, "waits, because its turn is held for the operator")
    if job.retry_at is None:
        return _RUNNING
    if job.retry_at <= now:
        return Status(State.RETRY, "waits for its turn to go on")
    cause = "the model's usage limit is reached" if job.awaits_limit else "it was interrupted"
    until = format_time(job.retry_at, time_zone)
    return Status(State.RETRY, f"waits until {until}, because {cause}")


def _judge_wait(task: IssueTask) -> State:
    if task.is_blocked:
        return State.BLOCKED_CYCLE if task.is_in_cycle else State.BLOCKED
    if task.wait_cause is not None and task.wait_cause in PauseCause:
        return State.HELD if PauseCause(task.wait_cause).needs_person else State.PAUSED
    return State.BUDGET if task.is_paused or task.wait_cause == BUDGET else State.QUEUED


def _judge_ended(task: IssueTask, forge: ForgeFacts) -> Status:
    name = f"pull request {task.pull_number}"
    pull = forge.pull
    if pull and (pull.lifecycle is not Lifecycle.OPEN or forge.follow_up is not FollowUp.NONE):
        return judge_pull(name, pull, forge.follow_up)
    if forge.is_issue_closed:
        rest = f", but {name} is still open" if pull else ""
        return Status(State.ISSUE_CLOSED, f"the issue is closed{rest}")
    if task.reply_reason and (task.pull_number or task.reason != Ending.DROPPED):
        # The work is as that reply has left it.
        task = replace(task, reason=task.reply_reason, pull_check=None)
    ending = _judge_ending(task)
    if not task.pull_number:
        return ending
    if ending.state in (State.REPLIED, State.NO_CHANGE):
        return judge_pull(name, pull, forge.follow_up)
    if ending.state is State.UNKNOWN:
        return Status(State.UNKNOWN, f"it has {name}, but whether it has finished is unknown")
    state = State.UNFINISHED if ending.state.section is Section.FINISHED else ending.state
    return Status(state, f"{ending.words}, so {name} is unfinished")


def _judge_ending(task: IssueTask) -> Status:
    """Return how the task itself has ended, whatever has become of its pull request."""
    if task.pull_check == PullCheck.FOUND:
        return Status(State.UNKNOWN, "its outcome is unknown")
    state = _ENDINGS.get(task.reason or "", State.FAILED)
    if state.section is Section.FINISHED:
        return Status(state, issue_texts.describe_ending(task))
    if task.may_open_pull:
        return Status(State.RUNNING, "its background work still runs")
    if is_pull_unknown(task):
        return Status(State.UNKNOWN, "its outcome is unknown, and it may have a pull request")
    if task.reason == Reason.ANSWERED:
        replied = Status(State.REPLIED, "it replied without a pull request")
        return _OUTCOMES.get(task.outcome, replied)
    words = issue_texts.describe_ending(task)
    if state is State.UNKNOWN and not task.pull_number:  # the forge has said so
        return Status(State.FAILED, f"{words}, and it has no pull request")
    return Status(state, words)


def judge_pull(name: str, pull: PullFacts | None, follow_up: FollowUp = FollowUp.NONE) -> Status:
    """Judge a pull request by itself. The words begin with its `name`. None: it is unread."""
    if pull is None:
        return Status(State.UNCHECKED, f"{name} has not been read")
    if pull.lifecycle is Lifecycle.MERGED:
        return Status(State.MERGED, f"{name} is merged")
    if pull.lifecycle is Lifecycle.CLOSED:
        return Status(State.REJECTED, f"{name} was closed without a merge")
    if follow_up is FollowUp.ASKS:
        return Status(State.QUESTION, f"{name} waits for your answer")
    if follow_up is not FollowUp.NONE or pull.is_in_use:
        return Status(State.RUNNING, f"{name} is being worked on")
    state, words = _find_fault(pull) or _find_clash(pull.place) or _weigh_proof(pull)
    return Status(state, f"{name} {words}")


def _find_fault(pull: PullFacts) -> Status | None:
    standing = pull.place.standing if pull.place else None
    if pull.has_conflict or standing is Standing.CONFLICTS_WITH_BASE:
        return Status(State.CONFLICT, "conflicts with its base")
    if pull.checks is Checks.FAILED:
        return Status(State.CHECKS_FAILED, "fails a check")
    if pull.has_requested_changes:
        return Status(State.CHANGES_REQUESTED, "has a requested change")
    if pull.is_draft:
        return Status(State.DRAFT, "is a draft")
    if pull.checks is Checks.NOT_RUN:
        return Status(State.CHECKS_NOT_RUN, "has a check that did not run")
    return None


def _find_clash(place: Place | None) -> Status | None:
    match place:
        case Place(standing=Standing.CONFLICTS):
            before = [number for number in place.conflicts_with if number in place.order]
            return Status(State.CLASH, f"conflicts with {_name_pulls(before) or 'the older ones'}")
        case Place(standing=Standing.BREAKS):
            others = _name_pulls(place.breaks_with) or "its base"
            return Status(State.CLASH, f"fails the check together with {others}")
        case Place(standing=Standing.AWAITS_PARENT):
            parent = _name_pulls([place.parent])
            return Status(State.STACKED, f"waits for {parent}, on which it is stacked")
    return None


def _weigh_proof(pull: PullFacts) -> Status:
    if pull.checks is Checks.PENDING:
        return Status(State.CHECKING, "waits for its checks")
    if pull.checks is Checks.NONE:
        return Status(State.UNCHECKED, "is unchecked")
    if pull.checks is not Checks.PASSED:
        return Status(State.UNCHECKED, "has checks that cannot be read")
    if pull.has_conflict is None:
        return Status(State.UNCHECKED, "passes, but may conflict with its base")
    if pull.has_requested_changes is None:
        return Status(State.UNCHECKED, "passes, but its reviews cannot be read")
    return Status(State.READY, "is ready")


def _name_pulls(numbers: Sequence[int]) -> str:
    """A bare number in a list is an issue's."""
    if not numbers:
        return ""
    noun = "pull requests" if len(numbers) > 1 else "pull request"
    return f"{noun} {issue_texts.join_numbers(numbers, _NUMBERS_MAX)}"
