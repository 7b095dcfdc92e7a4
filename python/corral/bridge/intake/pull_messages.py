"""Recognise a stop that replies to a message about a followed pull request. No I/O."""

from collections.abc import Sequence
from dataclasses import replace

from corral.bridge.incoming import NoticeKind, RoomNotice
from corral.bridge.intake.events import Message
from corral.bridge.intake.facts import Facts
from corral.bridge.ledger.conversations import Link


def find_stop(message: Message, links: Sequence[Link]) -> RoomNotice | None:
    """Return the notice that stops that pull request's follow-ups, and no other work."""
    for link in links:
        if link.pull and link.event_id == message.reply_to:
            notice = RoomNotice.in_reply(NoticeKind.PULL_STOP, message.to(link.ghost, ""))
            return replace(notice, refers_to=link.event_id)
    return None


def find_stop_word(facts: Facts, *, is_answer: bool) -> RoomNotice | None:
    """Likewise for a word such as "stop". In reply to an open question, it may be a choice."""
    if not facts.is_stop:
        return None
    questions = [link.question_event for link in facts.links if link.asking]
    if is_answer and facts.message.reply_to in questions:
        return None
    return find_stop(facts.message, facts.links)
