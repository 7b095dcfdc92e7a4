"""A request with two times gets a reading for each, and an hour that could be either is named."""

from datetime import UTC, datetime

import pytest

from corral.core.times.misreads import describe_hours, find_doubt
from corral.core.times.recurrence import parse_when
from corral.local.starting import options as up_options

WEDNESDAY = datetime(2026, 3, 25, 11, tzinfo=UTC)


def test_both_readings_say_when_they_run():
    doubt = find_doubt("at 5pm deploy on Friday", WEDNESDAY, "UTC")
    assert [(reading.text, reading.describe()) for reading in doubt.readings] == [
        ("at 5pm: deploy on Friday", "once, on Wed 2026-03-25 17:00 UTC"),
        ("at 5pm on Friday: deploy", "once, on Fri 2026-03-27 17:00 UTC"),
    ]


@pytest.mark.parametrize(
    ("when", "task", "others"),
    [
        ("at 5pm", "deploy tomorrow.", ["at 5pm tomorrow: deploy."]),
        ("at 5pm", ":tada: deploy on Friday", ["at 5pm on Friday: :tada: deploy"]),
        ("at 5pm", ":) deploy on Friday", ["at 5pm on Friday: :) deploy"]),
        ("at 5pm", "deploy next Friday", ["at 5pm Friday: deploy"]),
        ("at 5pm", "deploy on March 3rd please", ["at 5pm on March 3rd: deploy please"]),
        ("at 5pm", "deploy on 2026-04-01", ["at 5pm on 2026-04-01: deploy"]),
        ("at 5pm", "pay the rent on the 1st", ["at 5pm on the 1st: pay the rent"]),
        ("at 5pm", "deploy every  day", ["at 5pm every day: deploy"]),
        ("at 5pm", "remind me daily to stretch", ["at 5pm daily: remind me to stretch"]),
        ("at 5pm", "deploy daily\nRun `make`", ["at 5pm daily: deploy\nRun `make`"]),
        ("at 5pm", "go on Mondays and Fridays", ["at 5pm on Mondays and Fridays: go"]),
        ("at 5pm", "deploy Asia/Tokyo", ["at 5pm Asia/Tokyo: deploy"]),
        ("at 9 p.m.", "deploy on Friday", ["at 9 p.m. on Friday: deploy"]),
        ("at 9am", "deploy today", []),
        ("tomorrow at 5pm", "deploy at 6pm", ["tomorrow at 6pm: deploy"]),
        ("in 20m", "check it every 2h", ["every 2h: check it"]),
        ("daily at 5pm", "deploy on Wednesday", ["at 5pm every Wednesday: deploy"]),
        ("cron 0 9 * * *", "deploy at 6pm on Friday", ["at 6pm on Friday: deploy"]),
        (
            "at 5pm",
            "go on Friday, rest on Monday",
            ["at 5pm on Friday: go, rest on Monday", "at 5pm on Monday: go on Friday, rest"],
        ),
        ("at 5pm", "deploy next week", ["at 5pm in 1 week: deploy"]),
        ("at 5pm", "deploy (on Friday)", ["at 5pm on Friday: deploy"]),
        ("in 2h", "deploy tomorrow", ["at 13:00 tomorrow: deploy"]),
        ("daily at 5pm", "deploy this week", []),
        ("at 5pm", "deploy next Wednesday", []),
        ("daily at 5pm", "deploy except on Sundays", []),
        ("every 5m", "ping it for 2 hours", []),
    ],
)
def test_each_reading_parses_to_what_it_says_and_leaves_no_doubt(when, task, others):
    doubt = find_doubt(f"{when} {task}", WEDNESDAY, "UTC")
    assert [reading.text for reading in doubt.readings] == [f"{when}: {task}", *others]
    assert bool(doubt.hint) is not bool(others)
    for text, recurrence, first_at in doubt.readings:
        rest = text.partition(": ")[2]
        assert parse_when(text, WEDNESDAY, "UTC") == (recurrence, first_at, rest)
        assert find_doubt(text, WEDNESDAY, "UTC") is None


def test_a_zone_that_is_not_read_gets_an_example():
    doubt = find_doubt("at 5pm deploy it New York time", WEDNESDAY, "UTC")
    assert doubt.hint.endswith("as in `at 5pm Europe/Berlin`.")


@pytest.mark.parametrize(
    "text",
    [
        "at 5pm send the daily report and Friday's logs since Monday to db:5432 on the 3rd floor",
        "at 5pm you may run `at 9am` for v1.2.3 of monday.py in the sun on Wednesday",
        "at 5pm run this\n```\nsleep until Friday\n```",
        "at 5pm send weekly report and check nightly build",
        "at 5pm prepare the Friday release, my 9am meeting and notes on the Monday standup",
        "at 5pm check every file, run the test 3 times, and watch it for 5 minutes",
        "at 5pm summarise what we did this week",
        "at 5pm : deploy on Friday",
        "in 20m list what is due today",
        "in 20m convert the logs to UTC",
        "every friday at 5pm deploy on Friday",
        "every friday at 5pm summarise this week",
        "daily at 6pm say what happened today, and show the agenda for tomorrow",
    ],
)
def test_a_text_without_a_competing_time_leaves_no_doubt(text):
    assert find_doubt(text, WEDNESDAY, "Europe/Berlin") is None


def test_the_flag_of_corral_up_offers_both_readings(capsys):
    with pytest.raises(SystemExit):
        up_options.parse(["--bridge", "--schedule", "go=daily at 5pm deploy on Friday"])
    choices = "'go=daily at 5pm: deploy on Friday' or 'go=at 5pm every Friday: deploy'"
    assert choices in capsys.readouterr().err


@pytest.mark.parametrize(
    ("when", "task", "said"),
    [
        ("every weekday at 5:30", "", "05:30 in the morning"),
        ("daily at 10:00 and 5pm", "", "10:00 in the morning"),
        ("at 09:30", "abends", "09:30 in the morning"),
        ("12:15", "", "12:15 at midday"),
        *((when, "", "") for when in ("09:30", "17:30", "5:30 a.m.", "tonight at 9:30", "noon")),
    ],
)
def test_only_an_ambiguous_hour_is_put_in_words(when, task, said):
    note = describe_hours(when, task)
    assert note.removeprefix("It runs at ").partition(".")[0] == said
