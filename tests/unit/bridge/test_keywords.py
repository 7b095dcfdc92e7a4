"""Whatever answers a permission request must not become a prompt when it comes late."""

import asyncio

import pytest

from corral.bridge.chat import keywords
from corral.core.wire import decisions
from corral.runner.acp.questions.approvals import Permission
from corral.runner.replies.choices import Choice

KINDS = ("allow_once", "allow_always", "reject_once")
PHRASES = ("Always", "always allow", "Yes, always!", "ok, thank you", "yes。", "👍🏽👍🏽", "yes👍")
PHRASES += ("yes go ahead", "Yes, do it", "ok, run it please")


@pytest.mark.parametrize("text", [*sorted(decisions.YES | decisions.NO), *PHRASES])
async def test_the_bridge_knows_every_answer_that_the_runner_applies(text):
    permission = Permission({}, asyncio.Future(), [Choice(k, k, kind=k) for k in KINDS])
    assert permission.answer(text.encode(), "scout") is None
    assert keywords.is_decision(text)


@pytest.mark.parametrize(
    ("text", "may_follow_an_answer"),
    [("yes", False), ("ok", True), ("Yes, go ahead", True)],
)
def test_some_decisions_are_also_what_people_say_to_an_answer(text, may_follow_an_answer):
    assert keywords.is_decision(text)
    assert keywords.is_acknowledgement(text) is may_follow_an_answer


@pytest.mark.parametrize("text", ["go on", "yes and no?", "always use tabs", "no tests", "thanks"])
def test_other_short_messages_are_prompts(text):
    assert not keywords.is_decision(text)


def test_a_reaction_answers_like_the_same_sign_in_a_message():
    keys = ("👍🏿", "✅", "👎\ufe0f", "🎉", "yes", None)
    assert [*map(keywords.reaction_answer, keys)] == ["yes", "yes", "no", None, None, None]


@pytest.mark.parametrize("text", ["no; use ls", "No\N{EM DASH}use ls"])
def test_punctuation_ends_the_first_word(text):
    assert decisions.split_words(text) == ["no", "use", "ls"]


@pytest.mark.parametrize("opening", ["Thank you", "PLEASE", "thanks,", "now", "**", ""])
def test_a_courtesy_or_filler_may_come_first(opening):
    assert keywords.is_stop(f"{opening} abort")
    assert keywords.is_decision(f"{opening} go ahead yes")
    assert keywords.is_vague_yes(f"{opening} lgtm")
    assert not keywords.is_stop(f"{opening} never stop")
