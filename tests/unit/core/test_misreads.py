"""A confirmation names the times that stayed in the text, and the hours that could be either."""

from datetime import UTC, datetime

import pytest

from corral.core.times.misreads import find_misreads

WEDNESDAY = datetime(2026, 3, 25, 11, tzinfo=UTC)


@pytest.mark.parametrize(
    ("when", "words", "form"),
    [
        ("at 5pm:", "on Friday", "at 5pm on Friday"),
        ("tomorrow, at 5pm", "on March 3rd", "at 5pm on March 3rd"),
        ("tomorrow at 5pm", "at 6pm", "tomorrow at 6pm"),
        ("at 5pm", "on Mondays and Fridays", "at 5pm on Mondays and Fridays"),
        ("at 5pm", "Asia/Tokyo", "at 5pm Asia/Tokyo"),
        ("at 5pm", "New York time", "at 5pm Europe/Berlin"),
        ("at 5pm", "next week", "on March 3 at 17:30"),
        ("daily at 5pm", "except on Sundays", "every weekday at 09:00"),
    ],
)
def test_a_time_in_the_text_is_named_with_a_form_that_is_read(when, words, form):
    note = find_misreads(when, f"deploy it {words}.", WEDNESDAY, "UTC").unread
    assert note.startswith(f'"{words}" was not read as the time.')
    assert f"`{form}`" in note


def test_other_texts_get_no_note():
    task = (
        "send the daily report and Friday's logs since Monday to db:5432 on the 3rd floor today; "
        "you may run `at 9am` for v1.2.3 of monday.py in the sun on Wednesday"
    )
    assert find_misreads("at 5pm", task, WEDNESDAY, "UTC") == ("", "")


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
    note = find_misreads(when, task, WEDNESDAY, "UTC").hours
    assert note.removeprefix("It runs at ").partition(".")[0] == said
