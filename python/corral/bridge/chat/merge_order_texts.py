"""The Markdown about the order in which pull requests can be merged. No I/O."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from corral.core.text import fit_code_span
from corral.core.wire.pulls import COMPARED_MAX, Entry, OrderResult, Place, Standing
from corral.core.wire.values import format_text

PAIRS_MAX: Final = 100
_RESULTS: Final = {
    OrderResult.NONE: "The result is untested, because the project has no `check`.",
    OrderResult.PENDING: "The check of the result is pending.",
    OrderResult.PASSED: "The check passes on the result.",
    OrderResult.SEARCHING: "**The check fails on the result.** Corral is looking for the cause.",
    OrderResult.FAILED: "**The check fails on the result.** Which of them breaks it is untested.",
    OrderResult.FAILS_ON_BASE: "**The check fails on the result,** and on the base alone too.",
    OrderResult.NOT_RUN: "The result is untested, because the check was not run",
}
_COMPARED: Final = frozenset({Standing.ORDERED, Standing.NOT_READY, Standing.BREAKS})


def format_orders(entries: Sequence[Entry]) -> list[str]:
    """Return a paragraph for each base that has several of these pull requests."""
    groups: dict[str, dict[int, Place]] = {}
    for entry in sorted(entries, key=lambda entry: entry.number):
        if entry.place:
            groups.setdefault(entry.place.group, {})[entry.number] = entry.place
    return [_format_group(places) for places in groups.values()]


def _format_group(places: Mapping[int, Place]) -> str:
    """`places` has each pull request's, by its number."""
    shared = next(iter(places.values()))
    lines = []
    if shared.order:
        lines.append(f"{_format_order(shared.order)} {_format_result(shared)}")
    lines += _list_conflicts(places)
    lines += filter(None, (_explain_absence(*item) for item in places.items()))
    untested = "Untested so far"
    if shared.reason and not shared.order:
        untested = f"Untested, because {_flatten(shared.reason)}"
    labels = {
        Standing.NOT_READY: "Not ready",
        Standing.UNTESTED: untested,
        Standing.OVER_LIMIT: f"Untested, because only the {COMPARED_MAX} oldest are compared",
    }
    for standing, label in labels.items():
        if numbers := [number for number in places if places[number].standing is standing]:
            lines.append(f"{label}: {_join(numbers)}.")
    heading = f"Merging into {_quote(shared.base)} of {_quote(shared.project)}:"
    return "\n- ".join([heading, *lines])


def _format_order(order: Sequence[int]) -> str:
    if len(order) == 1:
        return f"{_join(order)} merges cleanly."
    return f"These merge cleanly in this order: {_join(order)}."


def _format_result(place: Place) -> str:
    if place.result is OrderResult.NOT_RUN:
        return f"{_RESULTS[place.result]}: {_flatten(place.reason)}."
    return _RESULTS[place.result]


def _list_conflicts(places: Mapping[int, Place]) -> list[str]:
    """Return a line for each pair that conflicts."""
    pairs = {
        (min(number, other), max(number, other))
        for number, place in places.items()
        for other in place.conflicts_with
    }
    lines = [f"#{a} and #{b} conflict with each other." for a, b in sorted(pairs)[:PAIRS_MAX]]
    standings = {place.standing for place in places.values()}
    is_compared = len(places) > 1 and standings <= _COMPARED
    if is_compared and not pairs and Standing.NOT_READY in standings:
        lines.append("No two of them conflict.")  # which the order does not show
    if len(pairs) > PAIRS_MAX:
        lines.append(f"Further pairs that conflict: {len(pairs) - PAIRS_MAX}.")
    return lines


def _explain_absence(number: int, place: Place) -> str:
    """Return why a pull request has left the order, unless another line says that."""
    match place.standing:
        case Standing.BREAKS if len(place.breaks_with) == 1:
            pair = f"{_join(place.breaks_with)} and #{number}"
            return f"{pair} fail the check together, so #{number} is left out."
        case Standing.BREAKS:
            others = _join(place.breaks_with) or "the current base"
            return f"#{number} fails the check together with {others}, so it is left out."
        case Standing.CONFLICTS if set(place.conflicts_with).isdisjoint(place.order):
            return f"#{number} conflicts with the result of the older ones, so it is left out."
        case Standing.CONFLICTS_WITH_BASE:
            return f"#{number} conflicts with its base."
        case Standing.AWAITS_PARENT:
            return f"#{number} waits for #{place.parent}, on which it is stacked."
    return ""


def _join(numbers: Iterable[int]) -> str:
    return ", ".join(f"#{number}" for number in numbers)


def _flatten(text: str) -> str:
    return " ".join(format_text(text).split())


def _quote(text: str) -> str:
    return f"`{fit_code_span(_flatten(text)) or '?'}`"
