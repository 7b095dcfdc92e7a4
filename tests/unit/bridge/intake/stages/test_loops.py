"""Which conversations the loop breaker stops, and which it leaves alone."""

import itertools
from dataclasses import replace

import pytest

from corral.bridge.domain import Reason
from corral.bridge.incoming import Mention, NoticeKind, Refusal, RoomNotice
from corral.bridge.intake.stages.loops import LoopBreaker

GHOST, ROOM, ANN, BOB = "@scout:x", "!room:x", "@ann:x", "@bob:x"


class Room:
    def __init__(self):
        self.breaker, self.now_s = LoopBreaker(frozenset([GHOST]), 20, 20.0), 0.0
        self.ids = (f"${number}" for number in itertools.count())
        self.content = {}

    def write(self, text, after_s=1.0, sender=ANN, wrap=lambda request: request):
        """Return the message if it is let through."""
        self.now_s += after_s
        request = Mention(next(self.ids), ROOM, sender, "scout", text, 0)
        item = wrap(request)
        [self.result] = self.breaker.apply((item,), [{"content": self.content}], self.now_s)
        return request if self.result == item else None

    def reply(self, to=None, after_s=1.0):
        self.now_s += after_s
        content = {"m.relates_to": {"m.in_reply_to": {"event_id": to.event_id}}} if to else {}
        event = {"sender": GHOST, "type": "m.room.encrypted", "room_id": ROOM, "content": content}
        self.breaker.observe([event | {"event_id": next(self.ids)}], self.now_s)

    def converse(self, text="hi {}", *, wait_s=1.0, work_s=1.0, plain=False, **options):
        """Return how many of 100 messages are answered before the first refusal."""
        for number in range(100):
            if not (request := self.write(text.format(number), wait_s, **options)):
                return number
            self.reply(None if plain else request, work_s)
        return 100


def command(request):
    return RoomNotice("n", NoticeKind.HELP, ROOM, "scout", ANN, request.event_id)


@pytest.mark.parametrize(
    ("options", "answered"),
    [
        ({}, 21),
        ({"plain": True}, 21),
        ({"work_s": 600, "wait_s": 15}, 21),  # far below any rate limit
        ({"text": "I am out of the office."}, 6),
        ({"text": "continue"}, 21),
        ({"wait_s": 21}, 100),
        ({"wrap": command}, 21),
        ({"wrap": lambda request: Refusal(request, "sender_not_allowed")}, 21),
    ],
    ids=["varied", "plain", "slow", "repeated", "short", "person", "command", "refused"],
)
def test_quick_replies_in_a_row_are_a_loop(options, answered):
    assert Room().converse(**options) == answered


@pytest.mark.parametrize("options", [{}, {"wrap": command}], ids=["request", "command"])
def test_separate_messages_are_no_turns(options):
    room = Room()
    room.content = {"corral.separate": True}
    assert room.converse(**options) == 100


@pytest.mark.parametrize(("text", "name"), [("!unschedule {}", "command"), ("!issues {}", "asked")])
def test_a_command_in_a_loop_is_refused_with_a_notice(text, name):
    room = Room()
    room.converse(text, wrap=lambda ask: replace(command(ask), **{name: ask}))
    assert isinstance(room.result, Refusal)
    assert (room.result.reason, room.result.mention.may_answer) == (Reason.LOOP, False)


def test_a_loop_holds_only_its_sender_and_ends_with_a_pause():
    room = Room()
    room.converse()
    assert [room.write("from a backlog", 15) for _ in range(4)] == [None] * 4
    assert room.write("hello", sender=BOB)
    assert room.write("hello", 21)


def test_replies_to_other_people_are_no_turns():
    room = Room()
    for number in range(50):
        assert room.write(f"question {number}")
        room.reply(room.write("mine", 30, BOB))


@pytest.mark.parametrize("plain", [False, True])
def test_a_webhooks_posts_are_no_turns(plain):
    room = Room()
    for number in range(50):
        request = room.write(f"question {number}", 2)
        assert request
        room.reply(None if plain else request)
        room.reply(after_s=12)
        room.reply(after_s=12)


def test_answers_to_questions_are_no_turns():
    room = Room()
    for _ in range(50):
        room.reply()
        answer = room.write("yes")
        assert answer
        room.breaker.refund(answer)


def test_a_responder_does_not_answer_questions_forever():
    room, answers = Room(), []
    for _ in range(10):
        room.reply()
        room.write("I am out of the office.", wrap=lambda answer: answers.append(answer) or answer)
        room.breaker.refund(answers[-1])
    assert [answer.may_answer for answer in answers] == [True] * 5 + [False] * 5
