"""Recognise `!stop all`, and a stop in reply to an issue task or a pull request. No I/O."""

from collections.abc import Sequence
from dataclasses import replace

from corral.bridge.chat import keywords
from corral.bridge.incoming import NoticeKind, RoomNotice
from corral.bridge.intake.parsing.events import Message
from corral.bridge.intake.stages.facts import Facts, find_task_message
from corral.bridge.ledger.transactions.conversations import Link


def find_stop(message: Message, links: Sequence[Link]) -> RoomNotice | None:
    """Return the notice that stops that task or that pull request's follow-ups, and no more."""
    posts = [link for link in links if link.own and (link.pull or link.issue)]
    meant = [link for link in posts if link.event_id == message.reply_to]
    is_reply_to_request = message.reply_to and any(
        link.request == message.reply_to for link in links
    )
    if not meant and not is_reply_to_request and (root := find_task_message(message, posts)):
        meant = [root]
    if not meant:
        return None
    link = meant[0]
    kind = NoticeKind.ISSUE_STOP if link.issue else NoticeKind.PULL_STOP
    notice = RoomNotice.in_reply(kind, message.to(link.ghost, ""))
    return replace(notice, refers_to=link.event_id)


def find_stop_all(facts: Facts, ghost: str, *, is_refused: bool) -> RoomNotice | None:
    """Someone who has lost access may still stop their own open requests."""
    if not keywords.is_stop_all(facts.typed.text) or (is_refused and not facts.open_requests):
        return None
    return RoomNotice.in_reply(NoticeKind.STOP_ALL, facts.message.to(ghost, ""))


def find_stop_word(facts: Facts, *, is_answer: bool) -> RoomNotice | None:
    """Like `find_stop`, for a word such as "stop". In reply to a question, it may be a choice."""
    if not facts.is_stop:
        return None
    questions = [link.question_event for link in facts.links if link.asking]
    if is_answer and facts.message.reply_to in questions:
        return None
    return find_stop(facts.message, facts.links)
