"""The Markdown that the bridge writes about followed pull requests. No I/O."""

import re
from collections.abc import Sequence
from typing import Final

from corral.bridge.chat.merge_order_texts import format_orders
from corral.core.text import fit_code_span, join_paragraphs
from corral.core.wire.costs import ESTIMATE_NOTE
from corral.core.wire.pulls import Entry

STOPPED: Final = (
    "I am not working on this, because my work on it was stopped. "
    "That lasts until a request of yours pushes to it again."
)
NO_PERSON: Final = "I am not working on this, because no person's request has pushed it."
OVER_BUDGET: Final = "I am not working on this, because a daily budget is used up."
QUEUE_FULL: Final = "I am not working on this, because there are too many open requests."
NOT_YOURS: Final = (
    "Nothing was stopped: only the person whose request last pushed this pull request, or a "
    "room's admin, can stop my work on it."
)
NOT_FOLLOWED: Final = "I no longer follow this pull request."
NO_PULLS: Final = "No open pull requests."
_URL: Final = re.compile(r"https?://[A-Za-z0-9._~:/%+=-]+")


def format_prompt(number: str, *, is_retry: bool) -> str:
    if is_retry:
        return f"Go on with your follow-up on pull request {number}. Do not repeat what is done."
    return f"Follow up on pull request {number}."


def format_stop(number: int) -> str:
    return (
        f"I will start no more work on pull request {number} until a request of yours pushes to "
        "it again. You still get its notices."
    )


def format_dropped_retry(number: str, because: str) -> str:
    return f"I will not continue my work on pull request {number}, because {because}."


def format_unable(names: Sequence[str]) -> str:
    """For the agents of a room, if none of them follows pull requests."""
    subject = f"{names[0]} follows no" if len(names) == 1 else "No agent here follows"
    return f"{subject} pull requests. That needs a project with a token, and `follow` not off."


def format_overview(entries: Sequence[Entry], left_out: int, silent: Sequence[str]) -> str:
    """List those that wait for the person first. `silent` names the agents without a report."""
    silence = " ".join(
        f"{name} has not responded, so its pull requests are not listed." for name in silent
    )
    if not entries:
        return silence or NO_PULLS
    lines = ["Open pull requests:"]
    lines += map(_format_entry, sorted(entries, key=lambda entry: not entry.needs_person))
    if left_out > 0:
        lines.append(f"- and {left_out} more")
    ages_s = [entry.age_s for entry in entries if entry.age_s is not None]
    age = f"These facts are at most {_format_age(max(ages_s))} old." if ages_s else ""
    has_estimate = any(ESTIMATE_NOTE in entry.status for entry in entries)
    notes = f"{age} Costs are estimates in USD.".lstrip() if has_estimate else age
    return join_paragraphs("\n".join(lines), *format_orders(entries), notes, silence)


def _format_entry(entry: Entry) -> str:
    name = f"#{entry.number}"
    if _URL.fullmatch(entry.url):
        name = f"[{name}]({entry.url})"
    words = [f"- {name}"]
    if title := fit_code_span(" ".join(entry.title.split())).strip():
        words.append(f"`{title}`")
    words += entry.status.replace(ESTIMATE_NOTE, "").split()
    if entry.needs_person:
        words.append("**Waits for you.**")
    if entry.age_s is None:
        words.append("Not checked yet.")
    return " ".join(words)


def _format_age(age_s: int) -> str:
    """Round up, so that "at most" is true."""
    if age_s < 120:
        return f"{max(age_s, 1)} s"
    minutes = (age_s + 59) // 60
    return f"{minutes} min" if minutes < 120 else f"{(minutes + 59) // 60} h"
