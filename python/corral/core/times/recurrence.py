"""Compute when a schedule runs, and put that in words. No I/O but the time zone database.

Instants are whole seconds in UTC. Calendar rules follow the wall clock of an IANA time zone, and
intervals are elapsed time.
"""

import contextlib
import functools
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from itertools import islice, pairwise, product
from typing import Final
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from corral.core.clock import read_zone_name
from corral.core.times.phrases import AHEAD_MAX as AHEAD_MAX  # noqa: PLC0414  re-exported
from corral.core.times.phrases import FORMS as FORMS  # noqa: PLC0414  re-exported
from corral.core.times.phrases import (
    UNITS_S,
    WEEKDAYS,
    ZONE_HINT,
    Phrase,
    parse_clock,
    parse_span,
    split_phrase,
)
from corral.core.times.phrases import RecurrenceError as RecurrenceError  # noqa: PLC0414  re-exported

ONCE: Final = "once"
GAPS_CHECKED: Final = 130  # more than two hours of a rule that fires every minute

_UNIT_NAMES: Final = {"w": "week", "d": "day", "h": "hour", "m": "minute", "s": "second"}
_ALIASES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
}
# The fields of a phrase that say which days, for each period that it can repeat with.
_REPEATING_DAYS: Final[dict[str | None, set[str]]] = {
    None: {"weekdays"},
    "day": set(),
    "week": {"weekday"},
    "month": {"day"},
    "year": {"month", "day"},
}
_MIXED: Final = (
    f"write one time, like {FORMS}. If the text starts with a time, put a colon before it"
)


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
            interval = parse_span(value)
            while True:
                instant += interval
                yield instant

    def shortest_gap_s(self, first: datetime) -> float | None:
        """Return the shortest time between two runs, or None if there is only one."""
        instants = [first, *islice(self.following(first), GAPS_CHECKED)]
        gaps_s = [(later - earlier).total_seconds() for earlier, later in pairwise(instants)]
        return min(gaps_s, default=None)

    def describe(self) -> str:
        """Return the rule in words, such as `every 2 hours` or `at 09:00 every day`."""
        kind, _, value = self.rule.partition(" ")
        if kind == "cron":
            words = CronSim(value, datetime.now(UTC)).explain()
            for day in ("21st", "22nd", "23rd", "31st"):  # cronsim writes "21th"
                words = words.replace(f"{day[:2]}th", day)
            return words[0].lower() + words[1:]
        if kind != "every":
            return self.rule
        pieces = [
            f"{count} {_UNIT_NAMES[unit]}{'' if count == 1 else 's'}"
            for count, unit in _split_span(parse_span(value))
        ]
        if len(pieces) == 1:  # "every hour", not "every 1 hour"
            return f"every {pieces[0].removeprefix('1 ')}"
        return f"every {' '.join(pieces)}"

    def format_instant(self, instant: datetime) -> str:
        local = instant.astimezone(find_zone(self.time_zone))
        seconds = f":{local:%S}" if local.second else ""
        return f"{local:%a %Y-%m-%d %H:%M}{seconds} {self.time_zone}"


def parse_when(text: str, now: datetime, time_zone: str) -> tuple[Recurrence, datetime, str]:
    """Read the start of `text`. Return its recurrence, its first instant and the remaining text.

    The time may name another zone. Raises `RecurrenceError`. Blocking: it may load time zones.
    """
    phrase, rest = split_phrase(text)
    time_zone = phrase.zone or time_zone
    now = now.astimezone(UTC)
    zone = find_zone(time_zone)
    rule = _build_rule(phrase)
    span = phrase.delay or phrase.interval
    if rule.startswith("cron"):
        first = _find_first(Recurrence(rule, time_zone), now)
    elif phrase.clocks is None and span:
        first = (now + span + timedelta(seconds=0.5)).replace(microsecond=0)  # the nearest second
    else:
        first = _find_clock_time(phrase, now, zone)
    return Recurrence(rule, time_zone), first, rest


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
    except KeyError, ValueError, OSError:
        raise RecurrenceError(ZONE_HINT) from None


def find_local_zone() -> str:
    """Return the IANA name of this machine's time zone, or UTC if it has none."""
    name = read_zone_name()
    try:
        find_zone(name)
    except RecurrenceError:
        return "UTC"
    return "UTC" if name == "Etc/UTC" else name


def _build_rule(phrase: Phrase) -> str:
    """Raises `RecurrenceError` unless the rule accounts for every clause."""
    if phrase.cron or phrase.interval:
        if len(phrase.given) > 1:
            raise RecurrenceError(_MIXED)
        if phrase.interval:
            return "every " + "".join(f"{n}{unit}" for n, unit in _split_span(phrase.interval))
        return f"cron {_ALIASES.get(phrase.cron or '', phrase.cron)}"
    if phrase.given == {"delay"}:
        return ONCE
    if phrase.clocks is None:
        raise RecurrenceError(f"add a time of day, or write the time like {FORMS}")
    if phrase.period or phrase.weekdays:
        return f"cron {_build_cron_clock(phrase)} {_build_cron_days(phrase)}"
    return ONCE


def _split_span(span: timedelta) -> Iterator[tuple[int, str]]:
    """Yield a duration's counts and units, largest first: 90 minutes is `1 h` and `30 m`."""
    left_s = int(span.total_seconds())
    for unit, size_s in UNITS_S.items():
        count, left_s = divmod(left_s, size_s)
        if count:
            yield count, unit


def _parse_clocks(phrase: Phrase) -> list[time]:
    """Return the times of day, in order. Refuse one that leaves the day ambiguous."""
    clocks = sorted({parse_clock(text, phrase.day_part) for text in phrase.clocks or ()})
    day_fields = phrase.given - {"clocks", "day_part"}
    names_day = bool(day_fields) and phrase.period != "day"
    is_night = phrase.day_part == "night" and clocks[0].hour < 12
    if names_day and (is_night or "midnight" in " ".join(phrase.clocks or ())):
        raise RecurrenceError("that could mean either of two days. Write `23:59`, or `00:00`")
    return clocks


def _build_cron_clock(phrase: Phrase) -> str:
    """Return the first two fields of a cron rule: minute and hours."""
    clocks = _parse_clocks(phrase)
    if any(clock.second for clock in clocks):
        raise RecurrenceError("a time of day that repeats cannot have seconds")
    if len({clock.minute for clock in clocks}) > 1:
        raise RecurrenceError("these times of day have different minutes. Make a schedule for each")
    return f"{clocks[0].minute} {','.join(str(clock.hour) for clock in clocks)}"


def _build_cron_days(phrase: Phrase) -> str:
    """Return the last three fields of a cron rule: day, month and weekdays."""
    if phrase.given - {"clocks", "day_part", "period"} != _REPEATING_DAYS[phrase.period]:
        raise RecurrenceError(
            "write the days like `every day`, `every monday and friday`, `every month on the 1st` "
            "or `every year on March 3`"
        )
    if phrase.period == "month" and 28 < (phrase.day or 0) <= 31:
        raise RecurrenceError("some months lack that day. `cron 0 9 L * *` runs on the last one")
    days = sorted(phrase.weekdays or ()) if phrase.weekday is None else [phrase.weekday]
    names = ",".join(WEEKDAYS[day][:3] for day in days)
    if names == "mon,tue,wed,thu,fri":
        names = "1-5"
    day = "*" if phrase.day is None else phrase.day
    return f"{day} {phrase.month or '*'} {names or '*'}"


def _find_first(recurrence: Recurrence, now: datetime) -> datetime:
    try:
        return next(recurrence.following(now))
    except CronSimError as error:
        raise RecurrenceError(f"the cron rule is invalid ({str(error).lower()})") from None
    except StopIteration:
        raise RecurrenceError("the cron rule matches no date") from None


def _find_clock_time(phrase: Phrase, now: datetime, zone: tzinfo) -> datetime:
    """Without a full date, the next such time. A time that occurs twice means its first pass."""
    today = now.astimezone(zone).date()
    clocks = _parse_clocks(phrase)
    if len(clocks) > 1:
        raise RecurrenceError(_MIXED)
    for day in _list_days(phrase, today):
        if day - today > AHEAD_MAX:
            raise RecurrenceError("that date is more than ten years away")
        if day < today:
            continue
        instant = datetime.combine(day, clocks[0], zone).astimezone(UTC)
        if instant <= now:
            continue
        if phrase.weekday not in (None, day.weekday()):
            raise RecurrenceError("that date falls on another day of the week")
        return instant
    raise RecurrenceError("that time is in the past")


def _list_days(phrase: Phrase, today: date) -> list[date]:
    """Return the days that the phrase can mean, in order."""
    if len(phrase.given & {"delay", "days_ahead", "day"}) > 1:
        raise RecurrenceError(_MIXED)
    if phrase.delay is not None:
        if phrase.delay.seconds:  # only whole days can be combined with a time of day
            raise RecurrenceError(_MIXED)
        return [today + phrase.delay]
    if phrase.days_ahead is not None:
        return [today + timedelta(days=phrase.days_ahead)]
    if phrase.day is None:
        # Eight days, because today's time may have passed.
        week = [today + timedelta(days=ahead) for ahead in range(8)]
        return [day for day in week if phrase.weekday in (None, day.weekday())]
    # The next 29 February can be eight years away.
    years = range(today.year, today.year + 9) if phrase.year is None else [phrase.year]
    months = range(1, 13) if phrase.month is None else [phrase.month]
    days = []
    for year, month in product(years, months):
        with contextlib.suppress(ValueError):
            days.append(date(year, month, phrase.day))
    if not days:
        raise RecurrenceError("there is no such date")
    return days
