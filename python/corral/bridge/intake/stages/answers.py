"""Recognise a yes, no or choice that can only be meant for a question, so that it starts no turn.

An agent that gets such a message as a prompt may take it as approval of its last proposal.
"""

from collections.abc import Sequence
from typing import Any

from corral.bridge.chat import keywords
from corral.bridge.domain import Reason
from corral.bridge.incoming import Mention
from corral.bridge.intake.rooms.visibility import Reader
from corral.bridge.ledger.transactions.conversations import Conversations, Link

_QUESTION_MARKS = "?\N{FULLWIDTH QUESTION MARK}\N{ARABIC QUESTION MARK}"


def may_be_answer(request: Mention) -> bool:
    return names_quoted_option(request) or keywords.is_decision(request.text)


def names_quoted_option(request: Mention) -> bool:
    return request.quotes_question and keywords.names_option(request.text, request.quote)


def _find_anchor(request: Mention) -> str | None:
    return request.thread_root or request.quoted_thread or request.reply_to


async def follows_ended_turn(request: Mention, store: Conversations) -> bool:
    anchor = _find_anchor(request)
    if anchor is None or request.quotes_question:
        return False
    job = await store.latest_turn(request.room_id, request.ghost, anchor)
    return job is not None and job["ended_s"] is not None


async def is_answer_only(reader: Reader, store: Conversations, links: Sequence[Link]) -> bool:
    """A yes to a question in the agent's final reply is an ordinary message."""
    request = reader.request
    if request.attachments or not may_be_answer(request):
        return False
    anchor = _find_anchor(request)
    asking = any(link.asking and link.ghost == request.ghost for link in links)
    if request.quotes_question or (asking and anchor is None):
        return True
    job = await store.latest_turn(request.room_id, request.ghost, anchor)
    if not job or not job["input_generation"]:  # no question was asked
        return False
    return await _is_late_answer(reader, job)


async def _is_late_answer(reader: Reader, job: Any) -> bool:
    """Whether a decision is meant for a question of this job, and not for its final reply."""
    request = reader.request
    if job["reason"] != Reason.ANSWERED or job["ended_s"] is None:
        return True
    if (request.age_s or 0) > job["ended_s"]:  # it was written before the job ended
        return True
    if keywords.is_acknowledgement(request.text):
        return False
    # If the final reply asks something, the decision may be the answer to that.
    reply = await reader.fetch(job["reply"]) if job["reply"] else {}
    text = str((await reader.read(reply)).get("body", ""))
    return not any(mark in text for mark in _QUESTION_MARKS)
