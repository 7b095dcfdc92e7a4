"""Stage 3 of intake, interpret: decide what a message asks of its agent. No I/O.

An edit is interpreted as its new text would be; `edits` then relates that to the original.
"""

from dataclasses import dataclass

from corral.bridge.chat import approvals, keywords
from corral.bridge.intake.parsing import quotes
from corral.bridge.intake.stages.facts import Facts
from corral.bridge.intake.stages.recipients import Recipient, Via
from corral.bridge.ledger.transactions.conversations import Link
from corral.core.chat import commands


@dataclass(slots=True)
class Command:
    """A command that the bridge runs."""

    text: str
    command: commands.Command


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
    interrupts: str | None = None  # the request that it cancels first
    steers: bool = False  # it follows `!now`


Intent = Command | Stop | Answer | Request


def interpret_message(facts: Facts, recipient: Recipient) -> Intent:
    """A choice, stop or interruption of an open request takes precedence over other readings."""
    if recipient.via is Via.FILE:
        return Request(facts.text, may_answer=False)
    typed = facts.typed
    text = typed.text
    is_new = typed.starts_conversation
    is_now = typed.is_urgent
    if facts.links and not (is_new or is_now) and _names_option(facts, recipient, text):
        return Answer(text)
    if facts.links and (target := choose_request(facts, recipient)):
        if _is_stop(facts, recipient, text, target):
            return Stop(target)
        is_addressed = target.ghost == recipient.ghost and recipient.via is not Via.QUESTION
        if is_addressed and keywords.is_interruption(text, asking=target.asking):
            return Request(
                text, may_answer=False, starts_conversation=is_new, interrupts=target.request
            )
    command = typed.command
    if command and typed.is_for_bridge:
        return Command(text, command)
    if is_new or is_now or command:
        return Request(
            text,
            may_answer=False,
            starts_conversation=is_new,
            steers=is_now and not command,
        )
    return Answer(text) if keywords.is_decision(text) else Request(text)


def _names_option(facts: Facts, recipient: Recipient, text: str) -> bool:
    """An option that is called "Stop" is chosen like any other."""
    if facts.typed.command is commands.CANCEL:
        return False
    asking = [link for link in facts.open_requests if link.asking and link.ghost == recipient.ghost]
    return any(approvals.names_choice(text, link.choices) for link in asking)


def choose_request(facts: Facts, recipient: Recipient) -> Link | None:
    """Return the sender's open request that the message refers to, or else their oldest.

    A message that names an agent or is in a thread means no other's request. A reply to a task
    means only that, and no other message means an issue task.
    """
    message = facts.message
    if facts.task:
        requests = [link for link in facts.open_requests if link.task_key == facts.task.task_key]
    else:
        requests = [link for link in facts.open_requests if not link.is_issue_task]
    if recipient.is_named and all(link.request != message.reply_to for link in requests):
        requests = [link for link in requests if link.ghost == recipient.ghost]
    root = message.thread_root
    if root and not facts.task:
        requests = [link for link in requests if root in (link.event_id, *link.events)]
    in_chat = [link for link in requests if not link.task_key]
    if any(link.waiting_s is None and not link.awaits_retry for link in in_chat):
        requests = in_chat  # what runs there comes before what runs beside it
    busy = {(link.ghost, link.context_key) for link in requests if not link.awaits_retry}

    def rank(link: Link) -> tuple[bool, ...]:
        is_replied_to = message.reply_to in (link.request, *link.events)
        is_root = link.request == message.thread_root
        is_in_thread = link.event_id == message.reply_to
        is_addressed = link.ghost == recipient.ghost
        is_passed = link.awaits_retry and (link.ghost, link.context_key) in busy
        return is_replied_to, is_root, is_in_thread, is_addressed, link.asking, not is_passed

    return max(requests, key=rank, default=None)


def _is_stop(facts: Facts, recipient: Recipient, text: str, target: Link) -> bool:
    if facts.typed.command is commands.CANCEL:
        return True
    # The word may be meant for somebody else who has written since the question.
    if recipient.via is Via.QUESTION and facts.is_contested:
        return False
    has_file = quotes.extract_attachments(facts.message.content)
    return keywords.is_stop(text, asking=target.asking) and not has_file
