"""When a schedule runs: the forms that people write, and both clock changes."""

from datetime import UTC, datetime, timedelta
from itertools import islice

import pytest

from corral.core.recurrence import Recurrence, RecurrenceError, parse_when

BERLIN = "Europe/Berlin"
NOW = datetime(2026, 3, 27, 11, 0, 0, 200_000, UTC)  # Friday noon in Berlin, before the change


def utc(text):
    return datetime.fromisoformat(text).replace(tzinfo=UTC)


@pytest.mark.parametrize(
    ("text", "rule", "first", "rest"),
    [
        ("in 20s tea", "once", "Fri 2026-03-27 12:00:20", "tea"),
        ("in 1h30m make tea", "once", "Fri 2026-03-27 13:30", "make tea"),
        ("in 1 hour and 30 minutes go", "once", "Fri 2026-03-27 13:30", "go"),
        ("in 1h: at 14:00 we meet", "once", "Fri 2026-03-27 13:00", "at 14:00 we meet"),
        ("In 2 days, 3 more things", "once", "Sun 2026-03-29 13:00", "3 more things"),
        ("at 09:00 a\nb", "once", "Sat 2026-03-28 09:00", "a\nb"),
        ("at 9:15 pm go", "once", "Fri 2026-03-27 21:15", "go"),
        ("at 12am go", "once", "Sat 2026-03-28 00:00", "go"),
        ("at 13:00 tomorrow go", "once", "Sat 2026-03-28 13:00", "go"),
        ("tomorrow at 9am go", "once", "Sat 2026-03-28 09:00", "go"),
        ("at friday 08:00 go", "once", "Fri 2026-04-03 08:00", "go"),
        ("at 2026-03-29 02:30 go", "once", "Sun 2026-03-29 03:30", "go"),
        ("every 120 minutes src/a.py", "every 2h", "Fri 2026-03-27 14:00", "src/a.py"),
        ("every weekday at 9:00 go", "cron 0 9 * * 1-5", "Mon 2026-03-30 09:00", "go"),
        ("cron 0 9 * * 1-5 5 things", "cron 0 9 * * 1-5", "Mon 2026-03-30 09:00", "5 things"),
        ("cron @daily Japan news", "cron 0 0 * * *", "Sat 2026-03-28 00:00", "Japan news"),
    ],
)
def test_a_time_is_read_and_the_rest_is_kept(text, rule, first, rest):
    recurrence, instant, remaining = parse_when(text, NOW, BERLIN)
    assert (recurrence.rule, remaining) == (rule, rest)
    assert recurrence.format_instant(instant) == f"{first} {BERLIN}"


def test_a_time_zone_may_follow():
    recurrence, instant, rest = parse_when("at 09:00 asia/tokyo go", NOW, BERLIN)
    assert (recurrence.time_zone, instant, rest) == ("Asia/Tokyo", utc("2026-03-28T00:00"), "go")


@pytest.mark.parametrize(
    "text",
    [
        "soon go", "in 0s go", "in 5 months go", "in 999999999w go", "at 24:00 go", "at 13pm go",
        "at 9 go", "at today 09:00 go", "at 2026-02-30 09:00 go", "at 0001-01-01 00:00 go",
        "at 9999-12-31 23:59 go", "at 09:00 Europe/Berln go", "at 09:00 PST go", "cron 0 9 * go",
        "cron 0 0 30 2 * go", "cron */5 * * * * * go", "cron 0 0 9 * * 1-5 go", "cron @reboot go",
        "in 2 days at 9am go", "every 1d at 09:00 go", "every day at 9am and 5pm go",
        "in 1 hour and a half go",
    ],
)  # fmt: skip
def test_an_unclear_or_impossible_time_is_refused(text):
    with pytest.raises(RecurrenceError):
        parse_when(text, NOW, BERLIN)


@pytest.mark.parametrize(
    ("start", "expected"),
    [
        ("2026-03-28T01:30", ["2026-03-29T01:00", "2026-03-30T00:30"]),
        ("2026-10-24T00:30", ["2026-10-25T00:30", "2026-10-26T01:30"]),
        ("2026-10-25T01:10", ["2026-10-26T01:30", "2026-10-27T01:30"]),  # in the repeated hour
    ],
)
def test_a_daily_rule_fires_once_at_each_clock_change(start, expected):
    instants = Recurrence("cron 30 2 * * *", BERLIN).following(utc(start))
    assert list(islice(instants, 2)) == [utc(text) for text in expected]


@pytest.mark.parametrize("rule", ["every 1h", "cron 0 * * * *"])
@pytest.mark.parametrize("day", ["2026-03-28", "2026-10-24"])
def test_an_hourly_rule_keeps_its_pace_at_each_clock_change(rule, day):
    start = utc(f"{day}T22:00")
    instants = islice(Recurrence(rule, BERLIN).following(start), 6)
    assert list(instants) == [start + timedelta(hours=hours) for hours in range(1, 7)]


def test_the_shortest_gap_is_not_always_the_first():
    assert Recurrence("cron 0,59 0,23 * * *", "UTC").shortest_gap_s(utc("2026-01-01")) == 60
