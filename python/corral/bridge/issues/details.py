"""The Markdown of `!issues 12`. No I/O."""

from collections.abc import Mapping
from datetime import datetime
from typing import Final

from corral.bridge.budgets import format_time
from corral.bridge.chat.issue_replies import name_model
from corral.bridge.issues import rows
from corral.bridge.ledger.issue_tasks.overview import Issue
from corral.bridge.ledger.issue_tasks.states import State, Status, TaskFacts, judge
from corral.core.text import join_paragraphs
from corral.core.wire.issues import Model
from corral.core.wire.pulls import Checks, Lifecycle

REACHES: Final = "A reply to this message reaches the task."
NOT_STARTED: Final = "A reply reaches the task only once it has started, except for `!stop`."
ELSEWHERE: Final = "To reach a task, reply to one of its own messages."
_TEXT_MAX_CHARS: Final = 300
_ATTEMPTS_MAX: Final = 5
_CHECKS: Final = {
    Checks.PASSED: "passed",
    Checks.FAILED: "failed",
    Checks.PENDING: "running",
    Checks.NOT_RUN: "one was cancelled, is missing, or waits for a person",
    Checks.NONE: "none",
    Checks.UNKNOWN: "unknown",
}
_ANSWERS: Final = {True: "yes", False: "no", None: "unknown"}


def format_details(issue: Issue, names: Mapping[str, str], now: datetime, time_zone: str) -> str:
    """`names` has each agent's display name."""
    facts, task = issue.current, issue.current.task
    head = f"Issue {task.number} in {rows.quote(task.project, _TEXT_MAX_CHARS)}"
    if title := rows.quote_title(facts, _TEXT_MAX_CHARS):
        head += f": {title}"
    agent = names.get(task.ghost, task.ghost)
    if task.moved_from:
        agent += f", moved from {names.get(task.moved_from, task.moved_from)}"
    lines = [
        head,
        f"State: {_describe(facts, issue.status)}",
        *_list_pull_facts(facts),
        f"Agent: {agent}",
        f"Model: {name_model(Model(task.model, task.model_name))}",
        f"Handed over: {format_time(task.accepted_at, time_zone)}",
        *_list_costs(issue),
    ]
    attempts = [_describe_attempt(one, now, time_zone) for one in issue.others[-_ATTEMPTS_MAX:]]
    if len(issue.others) > _ATTEMPTS_MAX:
        attempts.insert(0, f"{len(issue.others) - _ATTEMPTS_MAX} older ones")
    is_latest = all(one.task.accepted_at <= task.accepted_at for one in issue.others)
    heading = "Earlier attempts:" if is_latest else "Other attempts:"
    return join_paragraphs(
        "\n- ".join(lines),
        "\n- ".join([heading, *attempts]) if attempts else "",
        rows.explain_staleness([facts], now),
    )


def _describe(facts: TaskFacts, status: Status) -> str:
    words = rows.link_pull(facts, status.words)
    if status.state in (State.STOPPED, State.UNFINISHED) and facts.task.stopped_by:
        by = rows.quote(facts.task.stopped_by, _TEXT_MAX_CHARS)
        words = words.replace("stopped", f"stopped by {by}", 1)
    line = rows.quote_line(facts, status, _TEXT_MAX_CHARS)
    return f"{words}: {line}" if line else words


def _list_pull_facts(facts: TaskFacts) -> list[str]:
    pull = facts.forge.pull
    size = rows.format_size(pull)
    lines = [f"Size: {size}"] if size else []
    if pull and pull.lifecycle is Lifecycle.OPEN:
        lines.append(f"Checks: {_CHECKS[pull.checks]}")
        lines.append(f"Conflict with its base: {_ANSWERS[pull.has_conflict]}")
        lines.append(f"Requested changes: {_ANSWERS[pull.has_requested_changes]}")
    return lines


def _list_costs(issue: Issue) -> list[str]:
    own, total = issue.current.cost, issue.cost
    lines = [f"Cost, with replies and follow-up turns: {rows.format_cost(own)}"] if own else []
    if total and total != own:
        lines.append(f"Cost of all attempts: {rows.format_cost(total)}")
    return lines


def _describe_attempt(facts: TaskFacts, now: datetime, time_zone: str) -> str:
    task = facts.task
    notes = [name_model(Model(task.model, task.model_name))] if task.model_name else []
    if facts.cost:
        notes.append(rows.format_cost(facts.cost))
    text = _describe(facts, judge(facts, now, time_zone))
    suffix = f" ({', '.join(notes)})" if notes else ""
    return f"{format_time(task.accepted_at, time_zone)}: {text}{suffix}"


def offer_command(numbers: list[int]) -> str:
    """Return the reply about issues that have no task."""
    if not numbers:
        return ""
    subject, them = ("Issue {} has", "it") if len(numbers) == 1 else ("Issues {} have", "them")
    command = " ".join(["!issue", *map(str, numbers)])
    named = subject.format(", ".join(map(str, numbers)))
    return f"{named} no task here. To hand {them} over, send `{command}`."
