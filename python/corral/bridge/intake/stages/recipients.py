"""Stage 1 of intake, address: decide which agents a message is meant for. No I/O.

The first row that applies wins:

| message | goes to |
| --- | --- |
| mentions agents, or is edited to | those agents |
| replies to a ghost's message, and does not start with another person's name | that agent |
| is in a thread where its sender asked an agent, and is not meant for another person | that agent |
| is in a room of one person and one ghost | that agent |
| is in a bridged room, where an agent waits for its sender's answer | that agent |
| is a command | the room's agents |
| is a file after its sender's waiting request | that request's agent |

docs/reference/chat-rules.md describes the same rules for users.
"""

from enum import Enum, auto
from typing import Final, NamedTuple

from corral.bridge.chat import keywords
from corral.bridge.intake.parsing import mentions, quotes
from corral.bridge.intake.parsing.mentions import Ghosts
from corral.bridge.intake.stages.facts import Facts, find_direct_partner
from corral.bridge.limits import RoomRules
from corral.core.chat import commands
from corral.core.chat.commands import Handler

FILE_FOLLOWS_S: Final = 300.0


class Via(Enum):
    """The row of the table that applied."""

    MENTION = auto()
    REPLY = auto()
    THREAD = auto()
    DIRECT_CHAT = auto()
    QUESTION = auto()
    COMMAND = auto()
    FILE = auto()


class Recipient(NamedTuple):
    ghost: str
    via: Via
    ambiguous: bool = False  # a command that names none of the room's several agents
    context_key: str | None = None  # of the request that a file follows

    @property
    def is_named(self) -> bool:
        return self.via in (Via.MENTION, Via.REPLY)


def find_recipients(facts: Facts, ghosts: Ghosts, rules: RoomRules) -> list[Recipient]:
    partner = find_direct_partner(facts.room, facts.event)
    if facts.mentioned is not None:
        # In a direct chat, another agent's name inside a sentence is only the topic.
        if partner and partner != facts.mentioned and facts.names_agent_in_sentence:
            return [Recipient(partner, Via.DIRECT_CHAT)]
        return [Recipient(facts.mentioned, Via.MENTION)]
    if not mentions.opens_with_person(facts.message.content, facts.message.body):
        if ghost := _find_replied_agent(facts, ghosts):
            return [Recipient(ghost, Via.REPLY)]
        if ghost := _find_thread_agent(facts, ghosts):
            return [Recipient(ghost, Via.THREAD)]
    if partner:
        return [Recipient(partner, Via.DIRECT_CHAT)]
    return (
        _find_asking_agent(facts)
        or _find_command_agents(facts)
        or _find_requested_agent(facts, rules)
    )


def aim_correction(facts: Facts, recipient: Recipient) -> Recipient:
    """Outside threads, `!now` means the conversation of its sender's only running request."""
    if facts.message.thread_root or facts.task or facts.typed.leading_command is not commands.NOW:
        return recipient
    started = [link for link in facts.chat_requests if link.waiting_s is None]
    if recipient.via is not Via.COMMAND:
        started = [link for link in started if link.ghost == recipient.ghost]
    running = {
        Recipient(link.ghost, recipient.via, context_key=link.context_key) for link in started
    }
    return running.pop() if len(running) == 1 else recipient


def _find_replied_agent(facts: Facts, ghosts: Ghosts) -> str | None:
    message = facts.message
    if message.reply_to is None:
        return None
    for link in facts.links:
        if link.own and link.event_id == message.reply_to:
            return link.ghost
    author = mentions.fallback_author(quotes.read_body(message.content)) or facts.replied_author
    return ghosts.by_user.get(author)


def _find_thread_agent(facts: Facts, ghosts: Ghosts) -> str | None:
    """Return the agent of the sender's thread, unless the message is meant for a person."""
    message = facts.message
    if message.thread_root is None:
        return None
    links = [link for link in facts.links if link.asker == message.sender]
    asked = [link.ghost for link in links if link.event_id == message.thread_root]
    ghost = asked[-1] if asked else ghosts.by_user.get(facts.root_author)
    is_asking = any(link.asking and link.ghost == ghost for link in links)
    others_mentioned = set(mentions.linked_users(message.content)) - {message.sender}
    if others_mentioned and not is_asking:
        return None
    # A reply to another person's message is meant for that person.
    if facts.replied_author not in ("", message.sender, *ghosts.by_user):
        return None
    return ghost


def _find_asking_agent(facts: Facts) -> list[Recipient]:
    """A bridged network may have no replies, so the asker's next message is the answer."""
    asking = [link for link in facts.open_requests if link.asking]
    if not facts.room.bridged or not asking:
        return []
    coded = [link for link in asking if keywords.remove_code(facts.text, link.answer_code)]
    return [Recipient((coded or asking)[0].ghost, Via.QUESTION)]


def _find_command_agents(facts: Facts) -> list[Recipient]:
    """`!new` goes to every usable agent, and the bridge's other commands to the first.

    An agent's own command goes to it only if it is the only usable one, and the command's main
    spelling starts with `!`.
    """
    command = facts.typed.leading_command
    usable = facts.usable
    if command is None:
        return []
    if command.handler is not Handler.BRIDGE:
        is_certain = len(usable) == 1 and command.spellings[0].startswith("!")
        return [Recipient(usable[0], Via.COMMAND)] if is_certain else []
    chosen = usable if command is commands.NEW else usable[:1]
    ambiguous = len(usable) > len(chosen)
    if not chosen:  # someone who may use no agent gets the refusal of the first
        chosen = facts.room.ghosts[:1]
    return [Recipient(ghost, Via.COMMAND, ambiguous) for ghost in chosen]


def _find_requested_agent(facts: Facts, rules: RoomRules) -> list[Recipient]:
    """A file without a mention belongs to a request that its sender has made."""
    message = facts.message
    requests = [link for link in facts.chat_requests if not link.awaits_retry]
    if message.reply_to or message.thread_root or not requests:
        return []
    if not rules.merge_messages or not quotes.extract_attachments(message.content):
        return []
    unthreaded = [link for link in requests if link.event_id == link.request]
    recent = [
        link
        for link in unthreaded
        if link.waiting_s is not None and link.waiting_s < FILE_FOLLOWS_S
    ]
    if not recent or mentions.linked_users(message.content):
        return []
    return [Recipient(recent[-1].ghost, Via.FILE, context_key=recent[-1].context_key)]
