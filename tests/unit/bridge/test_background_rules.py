"""Which background work a stop means, and who may read its text."""

import pytest

from corral.bridge.a2a.queries import Work
from corral.bridge.intake.notices.background import rules, texts
from corral.bridge.intake.notices.background.rules import Speaker
from corral.bridge.ledger.background import Conversation
from corral.core.wire import work
from corral.core.wire.work import Entry, WorkKind

ADA, BOB = "@ada:x", "@bob:x"


def make_work(owner, key, text="serve", age_s=5, **facts):
    conversation = Conversation("scout", f"context of {key}", key, **facts)
    return Work(conversation, Entry(0, WorkKind.COMMAND, text, owner, age_s))


def test_a_stop_spares_other_people_and_other_threads():
    old, new, bobs = (
        make_work(ADA, "!r $a", age_s=60),
        make_work(ADA, "!r $b"),
        make_work(BOB, "!r $b"),
    )
    listed = [old, new, bobs]
    assert rules.choose_own(listed, Speaker(ADA, "!r $b", is_anchored=True)) == [new]
    assert rules.choose_own(listed, Speaker(ADA, "!r $c", is_anchored=True)) == []
    assert rules.choose_own(listed, Speaker(ADA, "!r $c")) == [old]


@pytest.mark.parametrize(
    ("listed", "is_shown"),
    [
        (make_work(BOB, "!r $a"), True),
        (make_work(ADA, "!r $b"), True),
        (make_work(BOB, "!r $b"), False),
        (make_work(BOB, "!r $a", is_isolated=True), False),
        (make_work(ADA, "!r $a", had_guest=True), False),
    ],
)
def test_a_commands_text_is_shown_only_to_those_who_may_read_it(listed, is_shown):
    text = texts.format_list([listed], {}, lambda one: rules.may_read(one, Speaker(ADA, "!r $a")))
    assert ("serve" in text) == is_shown
    assert text.endswith("(5 s old)")


def test_a_commands_text_stays_code():
    text = texts.format_list([make_work(ADA, "!r", "a`\n[b](c)")], {}, lambda _: True)
    assert "the command `a' [b](c)` (" in text


@pytest.mark.parametrize("text", ["", "{}x", "[1]", '[{"kind": "new"}]', '"text"', "[" * 9999])
def test_text_that_is_no_report_proves_nothing(text):
    assert work.decode_report(text) is None
