"""When a schedule runs: the forms that people write, and both clock changes."""

import re
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from corral.core.times.recurrence import Recurrence, RecurrenceError, find_zone, parse_when
from tests import suites

BERLIN = "Europe/Berlin"
NOW = datetime(2026, 3, 27, 11, 0, 0, 200_000, UTC)  # Friday noon in Berlin, before the change
LINES = Path(__file__).with_name("typed_times.txt").read_text().splitlines()
TABLE = [line.split(" | ") for line in LINES if line and not line.startswith("#")]
UNDERSTOOD = [tuple(row) for row in TABLE if row[1] != "refused"]
REFUSED = [(typed, words) for typed, rule, words in TABLE if rule == "refused"]
# Suffixes that can repeat what a time already says, each with the check of that.
AGREES = {
    "tomorrow": lambda local: local.day == 28,
    "on Friday": lambda local: local.weekday() == 4,
    "in the evening": lambda local: local.hour >= 16,
    "tonight": lambda local: local.day == 27 and local.hour >= 18,
    "on March 3": lambda local: (local.month, local.day) == (3, 3),
    "2027": lambda local: local.year == 2027,
    "Europe/Berlin": lambda local: str(local.tzinfo) == BERLIN,
    "p.m.": lambda local: local.hour >= 12,
    "o'clock": lambda local: local.minute == 0,
    "am": lambda local: local.hour < 12,
}
LEADS = ["", "and ", "or ", "on ", "at ", "for ", "until ", "from ", "every ", "and then ", "not "]
ENDS = [
    "17:45", "4pm", "7 minutes", "45", "three days", "a week", "half an hour", "Sundays", "June 5",
    "the 12th", "5/6", "weekends", "next month", "the rest of the year", "business days",
    "Thursdya",
]  # fmt: skip
PLACES = ["Sydney", "India time"]
ZONES = ["PT", "EST", "gmt+1", "Asia/Seoul", "local time", "Pacific Time", "-0500", *PLACES]
SUFFIXES = st.one_of(
    st.sampled_from([*AGREES, *ZONES, "daily", "weekly", "twice", "and a half"]),
    st.builds(str.__add__, st.sampled_from(LEADS), st.sampled_from(ENDS)),
)


def utc(text):
    return datetime.fromisoformat(text).replace(tzinfo=UTC)


def read(text):
    """Return the rule in words, the first run and the remaining text."""
    recurrence, instant, rest = parse_when(text, NOW, BERLIN)
    return (
        recurrence.describe(),
        recurrence.format_instant(instant).removesuffix(f" {BERLIN}"),
        rest,
    )


@pytest.mark.parametrize(
    ("typed", "rule", "first"), suites.sample_cases(UNDERSTOOD, every=6), ids=lambda text: text
)
def test_a_typed_time_is_understood(typed, rule, first):
    for gap in (" ", ", ", ": ", "\n"):
        assert read(f"{typed}{gap}call Ada") == (rule, first, "call Ada")
    assert read(typed.replace(" ", "\u202f")) == (rule, first, "")


@pytest.mark.parametrize(("typed", "words"), REFUSED, ids=lambda text: text)
def test_an_unclear_or_impossible_time_is_refused(typed, words):
    with pytest.raises(RecurrenceError, match=re.escape(words)):
        read(f"{typed} go")


@pytest.mark.parametrize(
    ("typed", "text"),
    [
        ("in 1h:", "at 14:00 we meet"),
        ("at 9am:", "every day counts"),
        ("In 2 days,", "3 more things"),
        ("cron 0 9 * * 1-5", "5 things"),
        ("cron @daily", "Japan news"),
        ("at 09:00", "a\nb"),
        ("every 2h", "src/a.py"),
        ("every 10m", "if the build fails, say so"),
        ("in 20m", "to call Ada"),
        ("in 20m", "tea time"),
        ("in 20m", "time to stretch"),
        ("at 9am", "the build: is it green?"),
        ("at 9am", "today's agenda"),
        ("at 9am", "meet Ada"),
        ("at 9am", "wake me"),
        ("at 9am", "check the time"),
        ("at 9am", "may I have the news"),
        ("at 9am", "- Summarise what changed since yesterday."),
        ("at 9am", "word " * 200 + "end"),
    ],
)
def test_the_text_after_a_time_is_kept_whole(typed, text):
    assert read(f"{typed} {text}") == (*read(typed)[:2], text)


@settings(max_examples=600, deadline=None)
@given(st.sampled_from(UNDERSTOOD), st.sampled_from([" ", ", ", " - ", " (", "\n"]), SUFFIXES)
@pytest.mark.suite("ci")
def test_no_suffix_of_a_time_is_dropped_or_taken_as_text(row, gap, suffix):
    # After a duration, where no zone matters, these are text.
    assume(suffix not in PLACES or re.search(r"\d:|[ap]m|at |cron", row[0]))
    typed = f"{row[0]}{gap}{suffix}"
    try:
        recurrence, first, rest = parse_when(f"{typed} call Ada", NOW, BERLIN)
    except RecurrenceError:
        return
    assert rest == "call Ada"
    # Either the suffix changes the time, or the time already agrees with it.
    if (recurrence, first) == parse_when(row[0], NOW, BERLIN)[:2]:
        local = first.astimezone(find_zone(recurrence.time_zone))
        assert AGREES[suffix](local)


@pytest.mark.parametrize(
    ("text", "rule"),
    [
        ("every 120 minutes", "every 2h"),
        ("every day at 9am", "cron 0 9 * * *"),
        ("every weekday at 9:00", "cron 0 9 * * 1-5"),
        ("every monday at 08:30", "cron 30 8 * * mon"),
    ],
)
def test_a_declared_rule_keeps_the_form_that_earlier_releases_stored(text, rule):
    assert parse_when(text, NOW, BERLIN)[0].rule == rule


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
