"""The Markdown of `!issues`, and what `!status` says about issue tasks. No I/O."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import IntEnum, auto
from typing import Final

from corral.bridge.domain import Reason
from corral.bridge.ledger.issue_tasks import issue_texts
from corral.bridge.ledger.issue_tasks.issues import Ending, IssueTask, IssueTaskState
from corral.core.text import fit_code_span, join_paragraphs
from corral.core.wire.costs import format_cost
from corral.core.wire.issues import Obstacle

LINES_MAX: Final = 100
NUMBERS_MAX: Final = 50  # in the line of the tasks that wait
NO_TASKS: Final = "No issue tasks in the last week. `!issue 12` starts one."
# These leave nothing to decide.
_SETTLED: Final = (
    Ending.STOPPED,
    Ending.DROPPED,
    Ending.WITHDRAWN,
    Obstacle.CLOSED,
    Obstacle.UNLABELLED,
    Obstacle.HAS_PULL,
)


class Rank(IntEnum):
    """The order of the list."""

    ASKS = auto()
    UNFINISHED = auto()
    RUNNING = auto()
    WAITING = auto()
    ENDED = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class ListedTask:
    """A task with what its jobs have reported. Without a report, `cost` is None."""

    task: IssueTask
    asks: bool
    cost: float | None
    has_unpriced: bool
    is_guess: bool


def format_overview(
    listed: Sequence[ListedTask], names: Mapping[str, str], now: datetime, time_zone: str
) -> str:
    """`listed` is in the order of acceptance, and `names` has each agent's display name."""
    if not listed:
        return NO_TASKS
    latest = {_identify_issue(one.task): one for one in listed}
    has_several_places = len({(one.task.ghost, one.task.project) for one in listed}) > 1
    ranked = []
    for one in listed:
        task = one.task
        rank = _rank(one, is_latest=latest[_identify_issue(task)] is one)
        name = f"Issue {task.number}"
        if has_several_places:
            name += f" ({names.get(task.ghost, task.ghost)}, `{fit_code_span(task.project)}`)"
        ranked.append((rank, f"- {name}: {_describe_task(one, rank, now, time_zone)}"))
    lines = [line for _, line in sorted(ranked, key=lambda pair: pair[0])]
    if len(lines) > LINES_MAX:
        lines[LINES_MAX:] = [f"- and {len(lines) - LINES_MAX} more"]
    return join_paragraphs("\n".join(["Issue tasks:", *lines]), _format_total(listed))


def _identify_issue(task: IssueTask) -> tuple[str, str, int]:
    return task.ghost, task.repository, task.number


def _rank(one: ListedTask, *, is_latest: bool) -> Rank:
    """An ended task needs nobody once its issue has a later one."""
    task = one.task
    if one.asks:
        return Rank.ASKS
    if task.is_paused and task.reason != Ending.STOPPED:
        return Rank.WAITING
    if task.state == IssueTaskState.RUNNING:
        return Rank.RUNNING
    if task.state == IssueTaskState.WAITING:
        return Rank.WAITING
    is_done = task.reason == Reason.ANSWERED and bool(task.pull_number)
    if is_done or task.reason in _SETTLED or not is_latest:
        return Rank.ENDED
    return Rank.UNFINISHED


def _describe_task(one: ListedTask, rank: Rank, now: datetime, time_zone: str) -> str:
    match rank:
        case Rank.ASKS:
            state = "**Needs you:** it has asked a question"
        case Rank.UNFINISHED:
            state = f"**Needs you:** {issue_texts.describe_outcome(one.task)}"
        case Rank.RUNNING:
            state = "stopping" if one.task.reason == Ending.STOPPED else "running"
        case Rank.WAITING:
            state = issue_texts.describe_wait(one.task, now, time_zone)
        case _:
            state = issue_texts.describe_outcome(one.task)
    if one.cost is None:
        return state
    cost = format_cost(one.cost, has_unpriced=one.has_unpriced, is_guess=one.is_guess)
    return f"{state} (cost: {cost})"


def _format_total(listed: Sequence[ListedTask]) -> str:
    costs = [one.cost for one in listed if one.cost is not None]
    if not costs:
        return ""
    has_unpriced = any(one.has_unpriced for one in listed)
    is_guess = any(one.is_guess for one in listed)
    return f"Total cost: {format_cost(sum(costs), has_unpriced=has_unpriced, is_guess=is_guess)}."


def format_waiting(numbers: Sequence[int]) -> str:
    """Name the tasks that have no request yet."""
    if not numbers:
        return ""
    listed = ", ".join(map(str, numbers[:NUMBERS_MAX]))
    if len(numbers) > NUMBERS_MAX:
        listed += f" and {len(numbers) - NUMBERS_MAX} more"
    return f"Issue tasks that wait: {listed}. `!issues` says why."
