"""Parse when a schedule runs, and compute its instants. No I/O but the time zone database.

Instants are whole seconds in UTC. Calendar rules follow the wall clock of an IANA time zone, and
intervals are elapsed time.
"""

import functools
import os
import re
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from itertools import islice, pairwise
from typing import Final
from zoneinfo import ZoneInfo, available_timezones

from cronsim import CronSim, CronSimError

ONCE: Final = "once"
FORMS: Final = (
    "`in 20m`, `at 09:00`, `at tomorrow 9am`, `at 2030-01-31 09:00`, `every 2h`, "
    "`every weekday at 09:00` or `cron 0 9 * * 1-5`"
)
AHEAD_MAX: Final = timedelta(days=3_660)
GAPS_CHECKED: Final = 130  # more than two hours of a rule that fires every minute

_UNITS: Final = {"w": 604_800, "d": 86_400, "h": 3_600, "m": 60, "s": 1}
_DAYS: Final = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_CRON_DAYS: Final = {"day": "*", "weekday": "1-5"} | {day: day[:3] for day in _DAYS}
_ALIASES: Final = {
    "@hourly": "0 * * * *", "@daily": "0 0 * * *", "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *", "@yearly": "0 0 1 1 *",
}  # fmt: skip

_UNIT = r"(?:weeks?|days?|hours?|hrs?|minutes?|mins?|seconds?|secs?|[wdhms])(?![a-z])"
_SPAN = rf"(?P<span>\d{{1,9}} ?{_UNIT}(?:(?: and | ?)\d{{1,9}} ?{_UNIT}){{0,4}})"
_CLOCK = r"(?P<hour>\d\d?)(?=:| ?[ap]m\b)(?::(?P<minute>\d\d)(?::(?P<second>\d\d))?)?"
_CLOCK += r"(?: ?(?P<half>[ap]m))?"
_DAY = rf"(?P<day>\d{{4}}-\d\d-\d\d|today|tomorrow|{'|'.join(_DAYS)})"
_FIELD = r"[\w*,/#-]{1,200}"
_PATTERNS: Final = [
    re.compile(rf"\s*{form}[,:]?(?:\s+|\Z)", re.IGNORECASE | re.ASCII)
    for form in (
        rf"(?P<kind>in|every)\s+{_SPAN}",
        r"(?P<kind>every)\s+(?P<span>hour|minute)",
        rf"every\s+(?P<days>{'|'.join(_CRON_DAYS)})\s+(?:at\s+)?{_CLOCK}",
        rf"(?:at\s+|on\s+)?{_DAY}(?:T|\s+(?:at\s+)?){_CLOCK}",
        rf"at\s+{_CLOCK}(?:\s+(?:on\s+)?{_DAY})?",
        rf"""cron\s+(?P<quote>["'`]?)(?P<cron>@\w+|(?:{_FIELD}\s+){{4}}{_FIELD})(?P=quote)""",
    )
]
_SIXTH_FIELD: Final = re.compile(r"(?:[*?][\d/]*|\d(?:[-,]\d)+|mon-fri)(?:\s|\Z)", re.IGNORECASE)
_MORE_TIME: Final = re.compile(rf"(?:at|and)\s+{_CLOCK}|and a half\b", re.IGNORECASE)
_ZONE_LIKE: Final = re.compile(
    r"(?:africa|america|asia|atlantic|australia|europe|pacific|etc)/[\w/+-]+|(?:utc|gmt)[+-].*"
    r"|cest|bst|ist|jst|[ecmp][sd]t"
)


class RecurrenceError(ValueError):
    """The text does not say when to run. The message is for its author, and quotes nothing."""


@dataclass(frozen=True, slots=True)
class Recurrence:
    """`rule` is `once`, `every DURATION` or `cron FIELDS`."""

    rule: str
    time_zone: str

    def following(self, instant: datetime) -> Iterator[datetime]:
        """Yield the instants after one of the rule's instants, in order."""
        kind, _, value = self.rule.partition(" ")
        if kind == "cron":
            for local in CronSim(value, instant.astimezone(find_zone(self.time_zone))):
                # Inside a repeated hour, cronsim can return an instant of its first pass.
                if local.astimezone(UTC) > instant:
                    instant = local.astimezone(UTC)
                    yield instant
        elif kind == "every":
            interval = _parse_span(value)
            while True:
                instant += interval
                yield instant

    def shortest_gap_s(self, first: datetime) -> float | None:
        """Return the shortest time between two runs, or None if there is only one."""
        instants = [first, *islice(self.following(first), GAPS_CHECKED)]
        return min(((b - a).total_seconds() for a, b in pairwise(instants)), default=None)

    def format_instant(self, instant: datetime) -> str:
        local = instant.astimezone(find_zone(self.time_zone))
        seconds = f":{local:%S}" if local.second else ""
        return f"{local:%a %Y-%m-%d %H:%M}{seconds} {self.time_zone}"


def parse_when(text: str, now: datetime, time_zone: str) -> tuple[Recurrence, datetime, str]:
    """Read the start of `text`. Return its recurrence, its first instant and the remaining text.

    A time zone may follow the time. Raises `RecurrenceError`. Blocking: it may load time zones.
    """
    match = next(filter(None, (pattern.match(text) for pattern in _PATTERNS)), None)
    if match is None:
        raise RecurrenceError(f"write the time like {FORMS}")
    parts = {key: value.lower() for key, value in match.groupdict().items() if value}
    named, rest = _split_zone(text[match.end() :])
    if "cron" in parts and "quote" not in parts and _SIXTH_FIELD.match(rest):
        raise RecurrenceError("a cron rule has five fields: minute, hour, day, month and weekday")
    if _MORE_TIME.match(rest) and not text.removesuffix(rest).rstrip().endswith(":"):
        raise RecurrenceError(
            f"write one time, like {FORMS}. If the text starts with a time, put a colon before it"
        )
    time_zone, now = named or time_zone, now.astimezone(UTC)
    zone = find_zone(time_zone)
    if "span" in parts:
        span = _parse_span(parts["span"])
        rule = ONCE if parts["kind"] == "in" else f"every {_format_span(span)}"
        first = (now + span + timedelta(seconds=0.5)).replace(microsecond=0)
    elif "cron" in parts or "days" in parts:
        rule = f"cron {_build_cron(parts)}"
        first = _find_first(Recurrence(rule, time_zone), now)
    else:
        rule, first = ONCE, _find_clock_time(parts, now, zone)
    return Recurrence(rule, time_zone), first, rest.strip()


def parse_whole(text: str, now: datetime, time_zone: str) -> tuple[Recurrence, datetime]:
    """Like `parse_when`, for a text that holds nothing else."""
    recurrence, first, rest = parse_when(text, now, time_zone)
    if rest:
        raise RecurrenceError(f"write only the time, like {FORMS}, and optionally a time zone")
    return recurrence, first


@functools.cache
def find_zone(name: str) -> tzinfo:
    try:
        return UTC if name == "UTC" else ZoneInfo(name)
    except (KeyError, ValueError, OSError):
        raise RecurrenceError("write the time zone like Europe/Berlin or UTC") from None


def find_local_zone() -> str:
    """Return the IANA name of this machine's time zone, or UTC if it has none."""
    path = os.environ.get("TZ", "").lstrip(":") or "/etc/localtime"
    name = os.path.realpath(path).rpartition("zoneinfo/")[2] if path.startswith("/") else path
    try:
        find_zone(name)
    except RecurrenceError:
        return "UTC"
    return "UTC" if name == "Etc/UTC" else name


@functools.cache
def _list_zones() -> dict[str, str]:
    """Names without an area, such as `Japan`, could be the first word of a text."""
    return {name.lower(): name for name in available_timezones() if "/" in name} | {"utc": "UTC"}


def _split_zone(text: str) -> tuple[str | None, str]:
    word = re.split(r"\s", text[:100], maxsplit=1)[0]
    key = word.rstrip(",:").lower()
    if (key == "utc" or "/" in key) and key in _list_zones():
        return _list_zones()[key], text[len(word) :].lstrip()
    if _ZONE_LIKE.fullmatch(key) or word in ("CET", "GMT"):
        raise RecurrenceError("write the time zone like Europe/Berlin or UTC")
    return None, text


def _parse_span(text: str) -> timedelta:
    pieces = re.findall(r"(\d*) ?([a-z])[a-z]*", text.replace(" and ", " "))
    seconds = sum(int(count or 1) * _UNITS[unit] for count, unit in pieces)
    if not 0 < seconds <= AHEAD_MAX.total_seconds():
        raise RecurrenceError("a duration must be between one second and ten years")
    return timedelta(seconds=seconds)


def _format_span(span: timedelta) -> str:
    left_s, text = int(span.total_seconds()), ""
    for unit, size_s in _UNITS.items():
        count, left_s = divmod(left_s, size_s)
        text += f"{count}{unit}" if count else ""
    return text


def _parse_clock(parts: dict[str, str]) -> time:
    hour, minute, second = (int(parts.get(key, 0)) for key in ("hour", "minute", "second"))
    if "half" in parts and 1 <= hour <= 12:
        hour = hour % 12 + 12 * (parts["half"] == "pm")
    elif "half" in parts or hour > 23:
        raise RecurrenceError("there is no such time of day")
    if minute > 59 or second > 59:
        raise RecurrenceError("there is no such time of day")
    return time(hour, minute, second)


def _build_cron(parts: dict[str, str]) -> str:
    if "days" in parts:
        clock = _parse_clock(parts)
        return f"{clock.minute} {clock.hour} * * {_CRON_DAYS[parts['days']]}"
    return _ALIASES.get(parts["cron"]) or " ".join(parts["cron"].split())


def _find_first(recurrence: Recurrence, now: datetime) -> datetime:
    try:
        return next(recurrence.following(now))
    except CronSimError as error:
        raise RecurrenceError(f"the cron rule is invalid ({str(error).lower()})") from None
    except StopIteration:
        raise RecurrenceError("the cron rule matches no date") from None


def _find_clock_time(parts: dict[str, str], now: datetime, zone: tzinfo) -> datetime:
    """Without a date, the next such time. A time that occurs twice means its first pass."""
    today, named = now.astimezone(zone).date(), parts.get("day")
    days = [today + timedelta(days=ahead) for ahead in range(8)]
    if named in _DAYS:
        days = [day for day in days if _DAYS[day.weekday()] == named]
    elif named in ("today", "tomorrow"):
        days = [days[named == "tomorrow"]]
    elif named is not None:
        try:
            days = [date.fromisoformat(named)]
        except ValueError:
            raise RecurrenceError("there is no such date") from None
        if days[0] - today > AHEAD_MAX:
            raise RecurrenceError("that date is more than ten years away")
    clock = _parse_clock(parts)
    for day in days:
        if day >= today and (instant := datetime.combine(day, clock, zone).astimezone(UTC)) > now:
            return instant
    raise RecurrenceError("that time is in the past")
