"""The Markdown that the list and the details of issue tasks share. No I/O.

Anybody may have written a title or an agent's line, so each stands in a code span on one line.
"""

import unicodedata
from collections.abc import Sequence
from datetime import datetime
from typing import Final

from corral.bridge.ledger.issue_tasks import issue_texts
from corral.bridge.ledger.issue_tasks.states import Cost, State, Status, TaskFacts
from corral.bridge.wait_causes import format_limit
from corral.core.text import fit_code_span
from corral.core.wire import costs
from corral.core.wire.pulls import PullFacts

ESTIMATES: Final = "Costs are estimates."
_JOINERS: Final = "\N{ZERO WIDTH JOINER}\N{ZERO WIDTH NON-JOINER}"  # of emoji and some scripts
_STATED: Final = (State.ASKS, State.NO_CHANGE, State.GAVE_UP, State.REPLIED)


def quote(text: str, max_chars: int) -> str:
    """Return a code span, or nothing. It cannot change the direction of the text around it."""
    visible = "".join(
        char for char in text if char in _JOINERS or unicodedata.category(char) != "Cf"
    )
    line = fit_code_span(" ".join(visible.split()))
    if len(line) > max_chars:
        line = f"{line[: max_chars - 1].rstrip()}…"
    return f"`{line}`" if line else ""


def quote_title(facts: TaskFacts, max_chars: int) -> str:
    return "" if facts.precedes_guest else quote(facts.task.title, max_chars)


def quote_line(facts: TaskFacts, status: Status, max_chars: int) -> str:
    """Return what the agent has said, if the state rests on that."""
    if status.state not in _STATED or facts.precedes_guest:
        return ""
    line = quote(facts.task.outcome_line, max_chars) or quote(facts.task.reply_start, max_chars)
    return f'"{line}"' if line else ""


def link_pull(facts: TaskFacts, words: str) -> str:
    """Turn the name of the task's pull request, in Corral's own words, into a link."""
    pull = facts.forge.pull
    url = facts.task.pull_url or (pull.url if pull else "")
    number = facts.task.pull_number
    if number is None:
        return words
    return words.replace(f"pull request {number}", issue_texts.link_pull(number, url), 1)


def format_size(pull: PullFacts | None) -> str:
    if pull is None or pull.additions is None or pull.deletions is None:
        return ""
    return f"+{pull.additions} \N{MINUS SIGN}{pull.deletions}"


def format_cost(cost: Cost) -> str:
    return costs.format_cost(cost.amount, has_unpriced=cost.has_unpriced, is_guess=cost.is_guess)


def explain_staleness(listed: Sequence[TaskFacts], now: datetime) -> str:
    """Return a sentence on those whose facts from the forge are stale, or nothing."""
    stale = [one.forge for one in listed if one.forge.staleness]
    if not stale:
        return ""
    causes = ", and ".join(list(dict.fromkeys(forge.staleness for forge in stale))[:2])
    text = f"Stale facts may be outdated, because {causes}."
    if times := [forge.read_at for forge in stale if forge.read_at]:
        text += f" The oldest was read {format_limit((now - min(times)).total_seconds())} ago."
    return text
