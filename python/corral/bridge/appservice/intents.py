"""Stage 3 of intake, interpret: decide what a message asks of its agent. No I/O.

An edit is interpreted as its new text would be; `edits` then relates that to the original.
"""

from dataclasses import dataclass

from corral.bridge import commands
from corral.bridge.appservice import keywords, quotes
from corral.bridge.appservice.facts import Facts
from corral.bridge.appservice.recipients import Recipient, Via
from corral.bridge.commands import RoomCommand
from corral.bridge.ledger.conversations import Link


@dataclass(slots=True)
class Command:
    """A command that the bridge runs."""

    text: str
    command: RoomCommand


@dataclass(slots=True)
class Stop:
    """Cancel the open request `target`."""

    target: Link


@dataclass(slots=True)
class Answer:
    """A yes, a no or a choice. The ledger decides which question it answers, if any."""

    text: str


@dataclass(slots=True)
class Request:
    """Text for the agent."""

    text: str
    may_answer: bool = True  # it may be the answer to a question that takes free text
    starts_conversation: bool = False  # it follows `!new`
    is_bare: bool = False  # a command that the agent runs, and must get alone


Intent = Command | Stop | Answer | Request


def interpret_message(facts: Facts, recipient: Recipient) -> Intent:
    if recipient.via is Via.FILE:
        return Request(facts.text, may_answer=False)
    is_new, text = keywords.split_new(facts.text)
    if target := _find_stopped_request(facts, recipient, text):
        return Stop(target)
    command = commands.find_command(text)
    if command and not command.for_agent:
        return Command(text, command)
    if is_new or command:
        return Request(text, may_answer=False, starts_conversation=is_new, is_bare=bool(command))
    return Answer(text) if keywords.is_decision(text) else Request(text)


def _find_stopped_request(facts: Facts, recipient: Recipient, text: str) -> Link | None:
    """A stop word cancels the request that it refers to, or else the sender's oldest."""
    if not facts.links:
        return None
    message = facts.message
    anchors = {message.reply_to, message.thread_root} - {None}

    def rank(link: Link) -> tuple[bool, ...]:
        is_anchor, is_in_thread = link.request in anchors, link.event_id in anchors
        return is_anchor, is_in_thread, link.ghost == recipient.ghost, link.asking

    target = max(facts.open_requests, key=rank, default=None)
    if target is None or keywords.is_cancel_command(text):
        return target
    has_file = quotes.extract_attachments(message.content)
    return target if keywords.is_stop(text, asking=target.asking) and not has_file else None
