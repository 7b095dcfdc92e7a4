"""The Markdown of `!issues`, of a backlog's summary, and of `!status` on issue tasks. No I/O."""

import itertools
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Final

from corral.bridge.issues import rows
from corral.bridge.ledger.issue_tasks.issue_texts import join_numbers
from corral.bridge.ledger.issue_tasks.issues import IssueTask, IssueTaskState
from corral.bridge.ledger.issue_tasks.overview import Issue
from corral.bridge.ledger.issue_tasks.states import Section, State, add_costs
from corral.core.text import join_paragraphs
from corral.core.wire.pulls import OrderResult, Place, Standing

NO_TASKS: Final = "No issue tasks in the last week. `!issue 12` starts one."
ALL_ROWS_MAX: Final = 50  # of `!issues all`, so that it fits in one message; the rest are numbers
NUMBERS_MAX: Final = 50  # in `!status`
_ROWS_MAX: Final = {
    Section.NEEDS_YOU: 10,
    Section.READY: 10,
    Section.UNCHECKED: 10,
    Section.RUNNING: 5,
    Section.LATER: 5,
    Section.NO_CHANGE: 5,
}
_ROW_NUMBERS_MAX: Final = 8  # in a row for several issues
_ALL_NUMBERS_MAX: Final = 500
_ALIKE_MAX: Final = 3  # more tasks that wait for the same share a row
_PROJECTS_MAX: Final = 3
_NAME_MAX_CHARS: Final = 40
_TITLE_MAX_CHARS: Final = 40
_LINE_MAX_CHARS: Final = 160
_HEADINGS: Final = {
    Section.NEEDS_YOU: "Needs you",
    Section.READY: "Ready",
    Section.UNCHECKED: "Unchecked",
    Section.RUNNING: "Running",
    Section.LATER: "Later",
    Section.NO_CHANGE: "No change needed",
    Section.FINISHED: "Finished",
}
# Each follows a count.
_FINISHED: Final = {
    State.MERGED: "merged",
    State.REJECTED: "closed unmerged",
    State.ISSUE_CLOSED: "with a closed issue",
    State.SKIPPED: "left to others",
    State.STOPPED: "stopped",
    State.DROPPED: "dropped",
    State.WITHDRAWN: "withdrawn",
}
_FAILS_TOGETHER: Final = (OrderResult.SEARCHING, OrderResult.FAILED, OrderResult.FAILS_ON_BASE)

type _Label = Callable[[IssueTask], str]


def format_list(
    issues: Sequence[Issue], names: Mapping[str, str], now: datetime, *, shows_all: bool = False
) -> str:
    """`names` has each agent's display name. Unless it `shows_all`, the list stays short."""
    if not issues:
        return NO_TASKS
    sections: dict[Section, list[Issue]] = {section: [] for section in Section}
    for issue in issues:
        sections[issue.status.state.section].append(issue)
    finished = [] if shows_all else sections.pop(Section.FINISHED)
    label = _choose_label(issues, names)
    paragraphs = []
    rows_left = ALL_ROWS_MAX
    for section, members in sections.items():
        rows_max = max(rows_left, 0) if shows_all else _ROWS_MAX[section]
        rows_left -= len(members)
        paragraphs += _format_section(section, members, label, rows_max, shows_all=shows_all)

    counts = Counter(issue.status.state for issue in finished)
    counted = ", ".join(
        f"{counts[state]} {words}" for state, words in _FINISHED.items() if counts[state]
    )
    listed = [issue.current for members in sections.values() for issue in members]
    cost = add_costs(issue.cost for issue in issues)
    total = f"{len(issues)} issue{'s' * (len(issues) > 1)}"
    if cost:
        is_unknown = cost.has_unpriced and not cost.amount
        total += ", cost unknown" if is_unknown else f", {rows.format_cost(cost)}"
    notes = [counted and f"{counted}.", rows.explain_staleness(listed, now)]
    notes.append(rows.ESTIMATES if cost and cost.amount else "")
    head = f"{_name_projects(issues)}: {total}"
    return join_paragraphs(head, *paragraphs, " ".join(filter(None, notes)), _offer_answer(issues))


def format_summary(issues: Sequence[Issue], now: datetime) -> str:
    """Return the list for one backlog's issues."""
    return f"Summary for {format_list(issues, {}, now)}"


def _offer_answer(issues: Sequence[Issue]) -> str:
    """A reply to the list itself reaches no task."""
    numbers = [issue.current.task.number for issue in issues if issue.status.state is State.ASKS]
    if not numbers:
        return ""
    start = "To answer," if len(numbers) == 1 else "To answer one, such as the first,"
    return f"{start} send `!issues {numbers[0]}` and reply to that."


def _name_projects(issues: Sequence[Issue]) -> str:
    projects = list(dict.fromkeys(issue.current.task.project for issue in issues))
    if len(projects) > _PROJECTS_MAX:
        return f"{len(projects)} projects"
    return ", ".join(rows.quote(project, _NAME_MAX_CHARS) for project in projects)


def _choose_label(issues: Sequence[Issue], names: Mapping[str, str]) -> _Label:
    """Return what follows an issue's number: its project and agent, if the list has several."""
    tasks = [issue.current.task for issue in issues]
    has_projects = len({task.repository for task in tasks}) > 1
    has_agents = bool(names) and len({task.ghost for task in tasks}) > 1

    def label(task: IssueTask) -> str:
        project = f" in {rows.quote(task.project, _NAME_MAX_CHARS)}" if has_projects else ""
        agent = f" ({names.get(task.ghost, task.ghost)})" if has_agents else ""
        return f"{project}{agent}"

    return label


def _format_section(
    section: Section, members: list[Issue], label: _Label, rows_max: int, *, shows_all: bool
) -> list[str]:
    """Return a paragraph for each of its merge orders, and one for its other issues."""
    groups = [members] if members else []
    if section in (Section.READY, Section.UNCHECKED):
        ordered = sorted(members, key=_find_position)
        groups = [
            list(group) for _, group in itertools.groupby(ordered, lambda i: _find_position(i)[0])
        ]
    paragraphs = []
    for group in groups:
        units = [[issue] for issue in group] if shows_all else _gather_alike(group, label)
        lines = [_format_heading(section, group)]
        lines += (_format_row(unit, label) for unit in units[: max(rows_max, 0)])
        lines += _list_rest(itertools.chain(*units[max(rows_max, 0) :]), label, shows_all=shows_all)
        paragraphs.append("\n- ".join(lines))
        rows_max -= len(units)
    return paragraphs


def _find_place(issue: Issue) -> Place | None:
    pull = issue.current.forge.pull
    return pull.place if pull else None


def _find_position(issue: Issue) -> tuple[str, int]:
    """Return its merge order and its place in that. Those that are in none sort last."""
    place, number = _find_place(issue), issue.current.task.pull_number
    if place is None or place.standing is not Standing.ORDERED or number not in place.order:
        return "~", 0
    return f"{place.group} {place.order} {place.result}", place.order.index(number)


def _format_heading(section: Section, group: Sequence[Issue]) -> str:
    """Say of several pull requests only what has been tested for exactly these."""
    heading = f"**{_HEADINGS[section]}**"
    places = [place for issue in group if (place := _find_place(issue))]
    if section not in (Section.READY, Section.UNCHECKED) or not places:
        return heading
    if _find_position(group[0])[0] == "~":
        return f"{heading}. Not compared with the other pull requests"
    order, result = places[0].order, places[0].result
    if result in _FAILS_TOGETHER:
        return f"{heading}, but the check fails on the result of the merges"
    if len(group) == 1:
        return heading
    if result is OrderResult.PASSED and len(order) == len(group):
        return f"{heading}. They pass together, in this order"
    caveat = ", but are untested together" if section is Section.READY else ""
    return f"{heading}. They merge cleanly in this order{caveat}"


def _gather_alike(issues: Sequence[Issue], label: _Label) -> list[list[Issue]]:
    """Return the issues of each row. A long queue comes last, so that it hides nothing."""
    waiting: dict[tuple[str, str], list[Issue]] = {}
    for issue in issues:
        if issue.current.task.state == IssueTaskState.WAITING:
            waiting.setdefault((label(issue.current.task), issue.status.words), []).append(issue)
    shared = [alike for alike in waiting.values() if len(alike) > _ALIKE_MAX]
    gathered = {issue.current.task.task_id for alike in shared for issue in alike}
    return [[issue] for issue in issues if issue.current.task.task_id not in gathered] + shared


def _format_row(unit: Sequence[Issue], label: _Label) -> str:
    issue = unit[0]
    if len(unit) > 1:
        numbers = join_numbers([one.current.task.number for one in unit], _ROW_NUMBERS_MAX)
        return f"{numbers}{label(issue.current.task)}: {issue.status.words}"
    facts, state = issue.current, issue.status.state
    words = rows.link_pull(facts, issue.status.words.removesuffix(" is ready"))
    if line := rows.quote_line(facts, issue.status, _LINE_MAX_CHARS):
        speaks_for_itself = state in (State.ASKS, State.NO_CHANGE) and not facts.task.pull_number
        words = line if speaks_for_itself else f"{words}: {line}"
    elif state in (State.READY, State.UNCHECKED) and (size := rows.format_size(facts.forge.pull)):
        words += f", {size}"
    elif state is State.CAPPED and facts.cost:
        words += f" (spent: {rows.format_cost(facts.cost)})"
    title = rows.quote_title(facts, _TITLE_MAX_CHARS)
    name = f"{facts.task.number}{label(facts.task)} {title}".rstrip()
    return f"{name}: {words}{' (stale)' if facts.forge.staleness else ''}"


def _list_rest(issues: Iterable[Issue], label: _Label, *, shows_all: bool) -> list[str]:
    """Return the rows that name the issues for which there is no room."""
    numbers: dict[str, list[int]] = {}
    for issue in issues:
        words = _FINISHED.get(issue.status.state, "more")
        words += label(issue.current.task) if shows_all else ""
        numbers.setdefault(words, []).append(issue.current.task.number)
    if shows_all:
        return [
            f"{len(rest)} {words}: {join_numbers(rest, _ALL_NUMBERS_MAX)}"
            for words, rest in numbers.items()
        ]
    return [f"and {len(rest)} more, in `!issues all`" for rest in numbers.values()]


def format_waiting(numbers: Sequence[int]) -> str:
    """Name the tasks that have no request yet."""
    if not numbers:
        return ""
    return f"Issue tasks that wait: {join_numbers(numbers, NUMBERS_MAX)}. `!issues` says why."
