"""Read what the stages of intake need to know about a message and its room.

Each fact is read only for a message whose meaning can depend on it. A plain mention needs none,
and people's own conversation needs only the room's cached state.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from corral.bridge.a2a.agent_cards import AgentCards
from corral.bridge.a2a.queries import Queries
from corral.bridge.chat import keywords, stop_phrases
from corral.bridge.chat.room_text import RoomText, read_room_text
from corral.bridge.context_keys import find_task
from corral.bridge.incoming import Classified, Mention, NoticeKind, RoomNotice
from corral.bridge.intake.parsing import quotes
from corral.bridge.intake.parsing.events import Message
from corral.bridge.intake.parsing.mentions import Ghosts
from corral.bridge.intake.rooms import visibility
from corral.bridge.intake.rooms.lookups import Lookups
from corral.bridge.ledger.transactions.conversations import Conversations, Link
from corral.bridge.limits import Policy, RoomRules
from corral.bridge.matrix.directory import Room
from corral.bridge.matrix.fields import as_dict, as_id, as_int, as_list
from corral.core.chat import commands

LOOK_BACK_EVENTS: Final = 50

_WRITTEN_TYPES: Final = (*visibility.MESSAGE_TYPES, "m.room.encrypted")
_UNREAD: Final = Room(known=False)


@dataclass(slots=True)
class Facts:
    """One message, and what is known about its room."""

    event: dict[str, Any]
    message: Message
    text: str  # without the mention
    mentioned: str | None = None  # the agent; a message that mentions several is read for each
    local: bool = True  # the sender's timestamps come from our homeserver
    age_s: float = 0.0
    room: Room = field(default_factory=lambda: _UNREAD)
    links: Sequence[Link] = ()
    usable: Sequence[str] = ()  # the room's agents that the sender may use
    replied_author: str = ""  # read only if the links may not tell
    root_author: str = ""  # likewise, of the thread's root
    # It has no mention, and somebody else may have written since its sender was asked a question.
    is_contested: bool = False
    task: Link | None = None  # the message of an issue task or follow-up turn that it continues
    typed: RoomText = field(init=False)
    is_stop: bool = field(init=False)  # after its prefixes, it only says to stop

    def __post_init__(self) -> None:
        self.typed = read_room_text(self.text)
        self.is_stop = keywords.is_stop(self.typed.text)

    @property
    def open_requests(self) -> list[Link]:
        """The sender's open requests, oldest first."""
        return _select_open_requests(self.links, self.message.sender)

    @property
    def chat_requests(self) -> list[Link]:
        """Those of them that are in the chat's conversations. Only a reply reaches a task's."""
        return [link for link in self.open_requests if not link.task_key]

    @property
    def names_agent_in_sentence(self) -> bool:
        return "@" in self.text and self.text == self.message.body.strip()


@dataclass
class Batch:
    """One transaction. It queries the ledger's links at most once, and only if it needs them."""

    ghosts: Ghosts
    policy: Policy
    rules: RoomRules
    store: Conversations
    lookups: Lookups
    received: Sequence[Any]
    now_s: float
    cards: AgentCards
    work: Queries | None = None
    results: list[Classified] = field(default_factory=list)
    _stored: list[Link] | None = None
    _rooms: dict[str, Room] = field(default_factory=dict)

    async def gather_facts(
        self, event: dict[str, Any], message: Message, text: str, mentioned: str | None = None
    ) -> Facts:
        """`text` is without the mention. `mentioned` is the agent that it named, if any."""
        local = message.sender.partition(":")[2] == self.ghosts.server_name
        facts = Facts(event, message, text, mentioned, local, age_s(event, local=local))
        typed = facts.typed
        is_command = typed.command is not None or typed.is_urgent
        is_unmentioned = mentioned is None
        if is_unmentioned or is_command or message.reply_to or facts.names_agent_in_sentence:
            facts.room = await self.get_room(message.room_id)
        if is_unmentioned and is_command:
            facts.usable = await self.list_usable_agents(message.room_id, message.sender)
        if self._needs_links(facts, typed):
            facts.links = await self.get_links(message.room_id)
        if (message.reply_to or message.thread_root) and not self._has_guest(message.room_id):
            facts.task = find_task_message(message, await self.get_links(message.room_id))
        if is_unmentioned and facts.links:
            facts.root_author = await self._read_root_author(facts)
            facts.replied_author = await self._read_replied_author(facts)
        if is_unmentioned and message.reply_to is None:
            facts.is_contested = await self._has_other_writer(facts)
        return facts

    def _has_guest(self, room_id: str) -> bool:
        """Whether somebody has entered the direct chat earlier in this transaction."""
        notices = [item for item in self.results if isinstance(item, RoomNotice)]
        return any(one.kind == NoticeKind.GUEST and one.room_id == room_id for one in notices)

    def _needs_links(self, facts: Facts, typed: RoomText) -> bool:
        """Whether the message may stop, answer or follow a request, or correct a running one."""
        message = facts.message
        text = typed.text
        if typed.is_urgent or typed.command in (commands.CANCEL, commands.NOW):
            return True
        if facts.is_stop or stop_phrases.may_mean_stop(text):
            return True
        if facts.mentioned is not None:
            return False
        if keywords.is_decision(text) and not find_direct_partner(facts.room, facts.event):
            return True
        may_follow = self.rules.merge_messages and quotes.extract_attachments(message.content)
        return bool(message.reply_to or message.thread_root or facts.room.bridged or may_follow)

    async def _has_other_writer(self, facts: Facts) -> bool:
        """Look back through the thread or bridged room, as far as the sender's open question."""
        message = facts.message
        room = facts.room
        if find_direct_partner(room, facts.event) or not (message.thread_root or room.bridged):
            return False
        asking = [link for link in facts.open_requests if link.asking]
        if not asking:
            return True  # if the ledger has a question by now, nothing is known about it
        context = await self.lookups.context(
            asking[0].ghost, message.room_id, message.event_id, _WRITTEN_TYPES, LOOK_BACK_EVENTS
        )
        questions = {link.question_event for link in asking}
        not_others = {message.sender, *self.ghosts.by_user, *room.portal.service_members}
        for event in as_list(context.get("events_before")):
            # While a question's event is not recorded, any ghost's event may be that question.
            is_unrecorded = None in questions and event["sender"] in self.ghosts.by_user
            if is_unrecorded or event["event_id"] in questions:
                return False
            if event["sender"] not in not_others and _is_written_beside(event, facts):
                return True
        # The question was not found, so another writer cannot be ruled out.
        return True

    async def _read_root_author(self, facts: Facts) -> str:
        """A person can open a thread between a ghost's send and its commit."""
        message = facts.message
        own = [link for link in facts.links if link.asker == message.sender]
        if any(link.event_id == message.thread_root for link in own):
            return ""
        readers = [link.ghost for link in own if link.unrecorded]
        return await self._read_author(readers, message.room_id, message.thread_root)

    async def _read_replied_author(self, facts: Facts) -> str:
        """A reply can be as early. In an agent's thread it may also be meant for a person."""
        message = facts.message
        if any(link.own and link.event_id == message.reply_to for link in facts.links):
            return ""
        readers = []
        for link in facts.links:
            is_own_thread = link.event_id == message.thread_root and link.asker == message.sender
            if link.unrecorded or is_own_thread:
                readers.append(link.ghost)
        return await self._read_author(readers, message.room_id, message.reply_to)

    async def _read_author(self, readers: list[str], room_id: str, event_id: str | None) -> str:
        """Return an event's sender as the first of `readers` sees it, or "" if it is unknown."""
        if not readers or event_id is None:
            return ""
        event = await self.lookups.event(readers[0], room_id, event_id)
        return as_id(event.get("sender")) or ""

    async def list_usable_agents(self, room_id: str, sender: str) -> list[str]:
        ghosts = (await self.get_room(room_id)).ghosts
        return [ghost for ghost in ghosts if not self.policy.access_refusal(sender, room_id, ghost)]

    async def list_open_requests(self, room_id: str, sender: str) -> list[Link]:
        return _select_open_requests(await self.get_links(room_id), sender)

    async def get_room(self, room_id: str) -> Room:
        if room_id not in self._rooms:
            self._rooms[room_id] = await self.lookups.room(room_id)
        return self._rooms[room_id]

    async def get_links(self, room_id: str) -> list[Link]:
        """Return the room's links, including requests earlier in this transaction."""
        if self._stored is None:
            relations = [as_dict(event, "content", "m.relates_to") for event in self.received]
            relations += [as_dict(relation, "m.in_reply_to") for relation in relations]
            self._stored = await self.store.links(
                _collect_ids(relations, "event_id"), _collect_ids(self.received, "room_id")
            )
        earlier = [_link_request(item) for item in self.results if isinstance(item, Mention)]
        return [link for link in (*self._stored, *earlier) if link.room_id == room_id]


def _select_open_requests(links: Sequence[Link], sender: str) -> list[Link]:
    return [link for link in links if link.request and link.asker == sender and not link.is_report]


def find_task_message(message: Message, links: Sequence[Link]) -> Link | None:
    """Return the link of the task's message that this one replies to, or whose thread it is in.

    A person's open request in a task's conversation counts as its message too.
    """
    for anchor in filter(None, (message.reply_to, message.thread_root)):
        for link in links:
            is_anchor = anchor == link.request or (link.own and anchor == link.event_id)
            if link.task_key and is_anchor:
                return link
    return None


def find_direct_partner(room: Room, event: dict[str, Any]) -> str | None:
    """Return the agent that the sender was alone with when they sent the event."""
    if room.direct_since_ms is None or room.direct_since_ms > visibility.sent_ms(event):
        return None
    return None if event["sender"] in room.portal.service_members else room.ghosts[0]


def age_s(event: dict[str, Any], *, local: bool) -> float:
    """Prefer the homeserver's `age`, which needs no clock here but may omit federation delay."""
    age_ms = as_int(as_dict(event.get("unsigned")).get("age"))
    if age_ms is not None and local:
        return age_ms / 1000
    sent_ms = as_int(event.get("origin_server_ts"))
    reported_s = (age_ms or 0) / 1000
    by_clock_s = time.time() - sent_ms / 1000 if sent_ms else 0.0
    return max(reported_s, by_clock_s)


def _is_written_beside(event: dict[str, Any], facts: Facts) -> bool:
    """Whether an event is a message in the same thread or bridged room. Relations are readable."""
    relation = as_dict(event, "content", "m.relates_to")
    if relation.get("rel_type") == "m.annotation":
        return False
    return facts.room.bridged or relation.get("event_id") == facts.message.thread_root


def _link_request(request: Mention) -> Link:
    """Return the link of a request that the ledger does not have yet."""
    return Link(
        request.thread_root or request.event_id,
        request.room_id,
        request.ghost,
        request.sender,
        context_key=request.context_key,
        request=request.event_id,
        waiting_s=0.0,
        pull=request.pull,
        issue=request.issue,
        task_key=request.context_key if find_task(request.context_key) else None,
    )


def _collect_ids(objects: Sequence[Any], key: str) -> set[str]:
    ids = set()
    for item in objects:
        if value := as_id(as_dict(item).get(key)):
            ids.add(value)
    return ids
