"""The Markdown that the bridge writes about the life of issue tasks. No I/O."""

import re
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Final

from corral.bridge.budgets import format_time
from corral.bridge.domain import Reason
from corral.bridge.ledger.issue_tasks.blocker_texts import (
    describe_blockers,
    offer_override,
)
from corral.bridge.ledger.issue_tasks.issue_runs import BUDGET
from corral.bridge.ledger.issue_tasks.issues import Ending, IssueTask
from corral.bridge.ledger.issue_tasks.pause_texts import CAUSES
from corral.core.failures.kinds import Kind
from corral.core.text import join_first, join_paragraphs
from corral.core.wire.issues import Obstacle, PullLink

NOT_RETRIED: Final = "I did not retry this task, because the issue has another one by now."
_AFTER_PAUSE: Final = (
    "A daily budget has paused your work, and a command may have been cut off. Check what your "
    "last commands have done before you rely on them or run them again."
)
URL: Final = re.compile(r"https?://[A-Za-z0-9._~:/%+=-]+")

# Each completes "It did not start, because …".
_OBSTACLES: Final[Mapping[str, str]] = {
    Obstacle.CLOSED: "the issue is closed",
    Obstacle.CHANGED: "its title or description has changed since it was accepted",
    Obstacle.UNLABELLED: "its label was removed",
    Obstacle.HAS_PULL: "a pull request is already open for it",
    Obstacle.NO_PROJECT: "the agent no longer has this repository as a project with a token",
    Ending.WITHDRAWN: "its label was removed",
    Ending.TAKEN: "another agent has taken it",
    Ending.EXPIRED: "it has waited for a week",
    Ending.KEPT_FAILING: "it kept failing while other tasks worked",
}
_ENDINGS: Final[Mapping[str, str]] = {
    Ending.STOPPED: "stopped",
    Ending.DROPPED: "dropped",
    Kind.TASK_CAP: "it reached its cost cap",
    Kind.BUDGET: "a daily budget ran out",
    Reason.INPUT_TIMEOUT: "its question got no answer",
    Reason.ASKER_GONE: "its question got no answer",
    Reason.OWNER_WITHOUT_ACCESS: "its owner has left or lost access",
    Reason.AGENT_UNREACHABLE: "the agent was unreachable",
    Reason.TASK_TIMEOUT: "it timed out",
    Reason.TASK_INTERRUPTED: "it was interrupted",
    Reason.TASK_LOST: "its outcome is unknown",
    Reason.TASK_UNREACHABLE: "its outcome is unknown",
    Reason.CALL_UNCERTAIN: "its outcome is unknown",
    Reason.MAY_HAVE_RUN: "its outcome is unknown",
}
_NO_BUDGET: Final = "a daily budget is used up"
_WAITS: Final[Mapping[str, str]] = {BUDGET: _NO_BUDGET, **CAUSES}


def format_prompt(task: IssueTask, *, is_retry: bool) -> str:
    """The runner puts its own instructions before that of a start."""
    request = f"Do issue {task.number}."
    if is_retry or task.paused_at:
        request = f"Go on with issue {task.number}. Do not repeat what is done."
    if task.paused_at and not is_retry:
        request = f"{request} {_AFTER_PAUSE}"
    return join_paragraphs(request, task.instructions)


def format_pause(cause: str, until: str) -> str:
    return (
        f"{cause}, so I paused this task until {until}. It then goes on by itself. "
        "To end it, reply to this message with `!stop`."
    )


def format_obstacle(
    obstacle: Obstacle, number: str, *, was_paused: bool, pull: PullLink | None = None
) -> str:
    verb = "go on" if was_paused else "start"
    if pull:
        return f"I did not {verb}, because {describe_closing_pull(pull)}. {offer_override(number)}"
    text = f"I did not {verb}, because {_OBSTACLES[obstacle]}."
    if obstacle is Obstacle.CHANGED:
        return f"{text} Read it again. To hand it over as it is now, send `!issue {number}`."
    return text


def describe_ending(task: IssueTask) -> str:
    """Say why a task has ended before its work was done."""
    reason = task.reason or ""
    if reason not in _OBSTACLES:
        return _ENDINGS.get(reason, "it failed")
    verb = "it did not go on after its pause" if task.paused_at else "not started"
    return f"{verb}, because {_OBSTACLES[reason]}"


def describe_closing_pull(pull: PullLink) -> str:
    return f"{link_pull(pull.number, pull.url)} is already open for it"


def link_pull(number: int, url: str | None) -> str:
    """Return a pull request's name, as a link unless the forge's URL could end that."""
    name = f"pull request {number}"
    return f"[{name}]({url})" if URL.fullmatch(url or "") else name


def join_numbers(numbers: Sequence[int], count_max: int) -> str:
    return join_first([str(number) for number in numbers[:count_max]], len(numbers))


def format_taken(task: IssueTask) -> str:
    text = f"Issue {task.number}: I did not start, because {_OBSTACLES[Ending.TAKEN]}."
    return f"{text} {offer_override(task.number)}"


def describe_wait(task: IssueTask, now: datetime, time_zone: str = "UTC") -> str:
    if task.is_blocked:
        return describe_blockers(task.blockers, is_in_cycle=task.is_in_cycle)
    until = task.own_wait_until
    if task.is_paused and until and until > now:
        return f"paused until {format_time(until, time_zone)}, because {_NO_BUDGET}"
    cause = _WAITS.get(task.wait_cause or "")
    if task.is_paused and task.wait_cause not in CAUSES:
        return "paused, and waits for its turn to go on"
    return f"waits, because {cause}" if cause else "waits for its turn"


def format_budget_wait(note: str) -> str:
    reason = f"Your issue tasks wait, because {_NO_BUDGET}. {note}".rstrip()
    return f"{reason} They start by themselves, for up to a week. `!stop all` ends them."


def format_expired(tasks: Sequence[IssueTask]) -> str:
    numbers = ", ".join(str(task.number) for task in tasks)
    return (
        f"These issues have waited for a week, and will not start: {numbers}. "
        "To hand one over again, use `!issue`."
    )
