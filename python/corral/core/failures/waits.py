"""Read and describe the wait that a model server asks for."""

import contextlib
import email.utils
import re
import time
from typing import Final

_UNITS_S: Final = {
    r"ms|msecs?|milli(?:s|secs?|.?seconds?)": 0.001,
    r"s|secs?|seconds?": 1,
    r"m|mins?|minutes?": 60,
    r"h|hrs?|hours?": 3_600,
    r"d|days?": 86_400,
    r"w|wks?|weeks?": 7 * 86_400,
    r"mos?|months?": 30 * 86_400,
    r"y|yrs?|years?": 365 * 86_400,
}
_ONES: Final = "one|two|three|four|five|six|seven|eight|nine"
_TEENS: Final = "ten|eleven|twelve|thirteen|fourteen|fifteen|sixteen|seventeen|eighteen|nineteen"
_TENS: Final = "twenty|thirty|forty|fifty|sixty|seventy|eighty|ninety"
_NUMBER_WORDS: Final = {
    **{word: value for value, word in enumerate(f"{_ONES}|{_TEENS}".split("|"), 1)},
    **{word: 10 * value for value, word in enumerate(_TENS.split("|"), 2)},
}
_UNIT: Final = f"(?:{'|'.join(_UNITS_S)})(?![a-z])"
_DIGITS: Final = r"\d++(?:,\d{3})*+(?:\.\d+)?+"
_NUMBER: Final = rf"{_DIGITS}|(?:(?:{_TENS})[ -])?(?:{_ONES}) |(?:{_TEENS}|{_TENS}|half an?|an?) "
_HALF: Final = " ?and a half"
# The words that ask for a wait. A field's name may end in its unit, as `retry_after_ms` does.
_LEAD: Final = re.compile(
    r"(?:(?:try(?: (?:the|your|this) \w+| it)?|again|resets?|renews?|back|available).(?:in|after)"
    r"|again(?= [\w .]{1,40} later)|(?<![a-z])wait(?:.?time)?|retry.?(?:after|delay)|cool.?down"
    rf"|back.?off)(?:[_-]?(?P<unit>{_UNIT}))?\W{{1,5}}"
    r"(?:(?:for|of|about|around|approx\w*|roughly|at least|more than|up to|another)\W{1,3})*"
    r"(?:\d+ ?(?:-|to) ?(?=\d+ ?[a-z]))?(?:p(?=t?\d))?"  # a range's start, and ISO 8601's prefix
)
_AMOUNT: Final = re.compile(
    rf"(?:[ ,t]|and )*(?P<number>{_NUMBER})(?:{_HALF})? ?(?:more )?"
    rf"(?P<unit>{_UNIT}|d(?=t\d))(?:\(s\))?(?:{_HALF})?"
)
_CLOCK: Final = re.compile(r"(\d+):(\d\d):(\d\d)(?! ?(?:[ap]m|utc|gmt))")
_BARE_NUMBER: Final = re.compile(rf"{_DIGITS}(?![-/:]\d)")


def find_wait_s(error: str) -> float:
    """Return the seconds that an error's text asks for, as in "try again in 6m30s", or 0."""
    text = " ".join(error.lower().split())
    leads = list(_LEAD.finditer(text))
    for lead in leads:
        if wait_s := _read_duration_s(text[lead.end() :]):
            return wait_s
    for lead in leads:  # a number without a unit may count something else, so it comes last
        if bare := _BARE_NUMBER.match(text, lead.end()):
            return _parse_number(bare[0]) * _find_unit_s(lead["unit"] or "s")
    return 0


def _read_duration_s(text: str) -> float:
    """Read the duration with which the text begins."""
    if clock := _CLOCK.match(text):
        hours, minutes, seconds = map(float, clock.groups())
        return hours * 3_600 + minutes * 60 + seconds
    total_s = 0.0
    position = 0
    while amount := _AMOUNT.match(text, position):
        number = _parse_number(amount["number"])
        if re.search(_HALF, amount[0]):
            number += 0.5
        total_s += number * _find_unit_s(amount["unit"])
        position = amount.end()
    return total_s


def _parse_number(text: str) -> float:
    if text[0].isdigit():
        return float(text.replace(",", ""))
    if text.startswith("half"):
        return 0.5
    if text.startswith("a"):
        return 1
    return sum(_NUMBER_WORDS[word] for word in text.replace("-", " ").split())


def _find_unit_s(unit: str) -> float:
    return next(unit_s for names, unit_s in _UNITS_S.items() if re.fullmatch(names, unit))


def parse_retry_after(value: str, server_date: str = "") -> float:
    """Return the seconds that a Retry-After header asks for. A date is by the server's clock."""
    if re.fullmatch(r"\d+(\.\d+)?", value.strip()):
        return float(value)
    if end := parse_date(value):
        return end - (parse_date(server_date) or time.time())
    return 0


def parse_date(value: str) -> int | None:
    with contextlib.suppress(ValueError, OverflowError):
        if date := email.utils.parsedate_tz(value):
            return email.utils.mktime_tz(date)
    return None


def format_wait(seconds: float) -> str:
    for unit, unit_s in (("days", 86_400), ("hours", 3_600), ("minutes", 60), ("seconds", 1)):
        if seconds >= 2 * unit_s:
            return f"{round(seconds / unit_s)} {unit}"
    return "a second"
