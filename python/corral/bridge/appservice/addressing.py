"""Decide which agent a message addresses, using the ledger and the room's state.

`events.classify` sees one event at a time and finds explicit mentions. This module adds the rest.
The first row that applies wins:

| message | goes to |
| --- | --- |
| mentions agents, or is edited to | those agents |
| replies to a ghost's message, and does not start with another person's name | that agent |
| is in a thread where its sender asked an agent, and is not meant for another person | that agent |
| is in a room of one person and one ghost | that agent |
| is a command | the room's agents |

docs/how-to/talk-to-an-agent.md describes the same rules for users.
"""

import re
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.appservice import events, mentions, quotes
from corral.bridge.appservice.events import CANCEL_WORD, Message, Users
from corral.bridge.appservice.lookups import Lookups
from corral.bridge.appservice.room_changes import RoomChanges
from corral.bridge.domain import Reason
from corral.bridge.incoming import (
    Cancel,
    Classified,
    Continuation,
    Ignored,
    Mention,
    NoticeKind,
    Refusal,
    RoomNotice,
)
from corral.bridge.ledger.conversations import Conversations, Link
from corral.bridge.limits import Policy, RoomRules
from corral.bridge.matrix.directory import Room
from corral.bridge.matrix.fields import as_dict, as_id, as_int
from corral.core.text import storable

UNDECRYPTABLE: Final = "corral.undecryptable"  # set on an event whose key never arrived
COMMANDS: Final = {
    "!help": NoticeKind.HELP,
    "!agents": NoticeKind.AGENTS,
    "!status": NoticeKind.STATUS,
    "!new": NoticeKind.NEW,
    CANCEL_WORD: NoticeKind.NOTHING_TO_CANCEL,
}
DELIVERY_WINDOW_MAX_S: Final = 86_400.0
CLOCK_MARGIN_S: Final = 3_600.0
_NEW_WITH_TEXT: Final = re.compile(r"!new\s+", re.IGNORECASE)


@dataclass(frozen=True)
class Addressing:
    """The long-lived dependencies of addressing."""

    users: Users
    policy: Policy
    rules: RoomRules
    store: Conversations
    lookups: Lookups

    async def resolve(
        self, classified: Sequence[Classified], received: Sequence[Any], now_s: float
    ) -> tuple[Classified, ...]:
        """Complete `classified` and apply the policy. Positions are indexes into `received`."""
        for event in received:
            if isinstance(event, dict) and "state_key" in event:
                self.lookups.directory.observe(event)
        return await _Batch(self, received, now_s).resolve(classified)

    async def select_undelivered(self, found: Sequence[Any]) -> list[Any]:
        """Keep only the events that no transaction contained: the others are already handled."""
        # `age` stopped counting when the event was fetched, so the timestamp is used instead.
        usable = [
            {**event, "age": None, "unsigned": as_dict(event, "unsigned") | {"age": None}}
            for event in found
            if as_id(event.get("event_id"))
        ]
        oldest_s = max((_age_s(event, local=False) for event in usable), default=0.0)
        within = timedelta(seconds=min(oldest_s, DELIVERY_WINDOW_MAX_S) + CLOCK_MARGIN_S)
        missing = await self.store.undelivered([event["event_id"] for event in usable], within)
        return [event for event in usable if event["event_id"] in missing]


class _Batch:
    """One transaction. It queries the ledger's links at most once, and only if it needs them."""

    def __init__(self, addressing: Addressing, received: Sequence[Any], now_s: float) -> None:
        self._ghosts, self._policy = addressing.users.ghosts, addressing.policy
        self._rules, self._store = addressing.rules, addressing.store
        self._lookups = addressing.lookups.for_transaction()
        self._received, self._now_s = received, now_s
        self._results: list[Classified] = []
        self._stored: list[Link] | None = None
        self._rooms: dict[str, Room] = {}

    async def resolve(self, classified: Sequence[Classified]) -> tuple[Classified, ...]:
        for item in classified:
            if isinstance(item, Mention):
                self._results += await self._resolve_mention(item, self._received[item.position])
            elif isinstance(item, Continuation | Ignored):
                reason = item.reason if isinstance(item, Ignored) else "no_mention"
                resolved = await self._reconsider(
                    self._received[item.position], item.position, reason
                )
                self._results += resolved or [Ignored(item.event_id, reason, item.position)]
            elif isinstance(item, Cancel):
                self._results.append(await self._with_notice(item))
            else:
                self._results.append(item)
        return tuple(self._results)

    async def _reconsider(self, event: Any, position: int, reason: str) -> Sequence[Classified]:
        if reason in {"no_mention", "not_text"}:
            return await self._resolve_plain(event, events.parse_message(event, position))
        if reason == "other_type" and (message := events.as_message(event)):
            return await self._resolve_plain(message, events.parse_message(message, position))
        if reason == "edit":
            return await self._resolve_edit(event, position)
        if reason == "encrypted" and event.get(UNDECRYPTABLE) and self._rules.encryption:
            source = event["event_id"], event["room_id"], event["sender"]
            return [
                Refusal(Mention(*source, ghost, "", position), Reason.UNDECRYPTABLE)
                for ghost in (await self._get_room(event["room_id"])).ghosts[:1]
            ]
        if reason == "encrypted" or (reason != "malformed" and "state_key" in event):
            changes = RoomChanges(self._ghosts, self._policy, self._rules, self._lookups)
            return await changes.notices(event)
        return []

    # ------------------------------------------------------------ finding the agent

    async def _resolve_mention(self, request: Mention, event: dict[str, Any]) -> list[Classified]:
        """In a direct chat, another agent's name inside a sentence is only the topic."""
        if "@" in request.text and request.text == events.parse_message(event, 0).body.strip():
            partner = await self._direct_partner(event)
            if partner and request.ghost not in partner:
                request.ghost, request.direct = partner[0], request.thread_root is None
        return await self._split_new(request, event)

    async def _resolve_plain(self, event: dict[str, Any], message: Message) -> list[Classified]:
        text, direct = message.body.strip(), False
        ghosts = await self._find_replied_agent(message) or await self._thread_agent(message)
        if not ghosts:
            ghosts = await self._direct_partner(event)
            direct = bool(ghosts) and message.thread_root is None
        if not ghosts and (command := COMMANDS.get(text.lower())):
            usable = await self._usable_agents(message.room_id, message.sender)
            ghosts = usable if command is NoticeKind.NEW else usable[:1]
            ghosts = ghosts or (await self._get_room(message.room_id)).ghosts[:1]
        results = []
        for ghost in ghosts:
            results += await self._split_new(replace(message.to(ghost, text), direct=direct), event)
        return results

    async def _direct_partner(self, event: dict[str, Any]) -> Sequence[str]:
        room = await self._get_room(event["room_id"])
        since_ms, sent_ms = room.direct_since_ms, as_int(event.get("origin_server_ts")) or 0
        return room.ghosts if since_ms is not None and since_ms <= sent_ms else ()

    async def _usable_agents(self, room_id: str, sender: str) -> list[str]:
        ghosts = (await self._get_room(room_id)).ghosts
        return [
            ghost for ghost in ghosts if not self._policy.access_refusal(sender, room_id, ghost)
        ]

    async def _find_replied_agent(self, message: Message) -> Sequence[str]:
        if message.reply_to is None or mentions.opens_with_person(message.content, message.body):
            return []
        links = await self._get_links(message.room_id)
        for link in links:
            if link.own and link.event_id == message.reply_to:
                return [link.ghost]
        author = mentions.fallback_author(message.content["body"])
        author = author or await self._unrecorded_author(links, message.reply_to)
        return [self._ghosts.by_user[author]] if author in self._ghosts.by_user else []

    async def _thread_agent(self, message: Message) -> Sequence[str]:
        root = message.thread_root
        if root is None or mentions.opens_with_person(message.content, message.body):
            return []
        links = [
            link for link in await self._get_links(message.room_id) if link.asker == message.sender
        ]
        ghost = next((link.ghost for link in reversed(links) if link.event_id == root), None)
        ghost = ghost or self._ghosts.by_user.get(await self._unrecorded_author(links, root))
        if ghost is None:
            return []
        asking = any(link.asking and link.ghost == ghost for link in links)
        if set(mentions.linked_users(message.content)) - {message.sender} and not asking:
            return []
        if message.reply_to is not None:
            target = await self._lookups.event(ghost, message.room_id, message.reply_to)
            if target and target.get("sender") not in (message.sender, *self._ghosts.by_user):
                return []
        return [ghost]

    async def _unrecorded_author(self, links: Sequence[Link], event_id: str) -> str:
        """A person can reply between a ghost's send and its commit. Only then is a lookup made."""
        for link in links:
            if link.unrecorded:
                event = await self._lookups.event(link.ghost, link.room_id, event_id)
                return as_id(event.get("sender")) or ""
        return ""

    async def _resolve_edit(self, event: dict[str, Any], position: int) -> list[Classified]:
        """The job takes the original's event id, so a message runs once however it is edited."""
        new = as_dict(event, "content", "m.new_content")
        original_id = as_id(as_dict(event, "content", "m.relates_to").get("event_id"))
        if original_id is None or events.why_ignored(event, new):
            return []
        text = mentions.reply_text(new, storable(new["body"]))
        users = mentions.find(new, text, self._ghosts).users
        if not users:
            return []
        members = (await self._get_room(event["room_id"])).ghosts
        reader = members[0] if members else self._ghosts.by_user[users[0]]
        # An original from before the ghost's invitation may be unreadable.
        original = await self._lookups.event(reader, event["room_id"], original_id)
        content = as_dict(original, "content")
        # A message from before the ghost joined stays encrypted, except for its relation.
        sealed = original.get("type") == "m.room.encrypted" and "ciphertext" in content
        ignored = not sealed and events.why_ignored(original, content)
        if original and (original.get("sender") != event["sender"] or ignored):
            return []
        content = new | {"m.relates_to": as_dict(content, "m.relates_to")}
        merged = event | {"event_id": original_id, "content": content}
        message = events.parse_message(merged, position)
        mentioned, results = mentions.find(content, text, self._ghosts), []
        for user in mentioned.users:
            request = message.to(self._ghosts.by_user[user], mentioned.text)
            results += await self._resolve_mention(request, merged)
        return results

    # ------------------------------------------------------------ completing the request

    async def _split_new(self, request: Mention, event: dict[str, Any]) -> list[Classified]:
        """Text after `!new` is the first request of the new conversation."""
        new = _NEW_WITH_TEXT.match(request.text)
        if new:
            request.text, request.may_answer = request.text[new.end() :], False
        result = await self._complete_request(request, event)
        if new and result is request:
            return [_make_notice(NoticeKind.NEW, request), request]
        return [result]

    async def _complete_request(self, request: Mention, event: dict[str, Any]) -> Classified:
        content, command = event["content"], COMMANDS.get(request.text.lower())
        local = request.sender.partition(":")[2] == self._ghosts.server_name
        request.age_s = _age_s(event, local=local)
        request.attachments = quotes.extract_attachments(content)
        if request.thread_root or request.reply_to:
            request.follows = as_id(
                as_dict(content, "m.relates_to", "m.in_reply_to").get("event_id")
            )
        allowed = not self._policy.access_refusal(request.sender, request.room_id, request.ghost)
        if allowed and 0 < self._rules.message_age_max_s < request.age_s:
            return Refusal(request, Reason.MESSAGE_TOO_OLD)
        if command is NoticeKind.NOTHING_TO_CANCEL and (
            cancel := await self._cancel_oldest(request)
        ):
            return cancel
        target = request.reply_to if allowed else None
        if target and not await self._add_quote(request, target, content):
            return Ignored(request.event_id, "no_mention", request.position)
        if allowed and command is None and request.thread_root and not request.reply_to:
            await self._add_thread_root(request, request.thread_root)
        [verdict] = self._policy.judge([request], self._now_s)
        if allowed and request.attachments and (reason := self._rules.refusal(request.attachments)):
            return Refusal(request, reason)
        if verdict is not request:
            # The ledger lets a rate-limited message answer a question, which a command must not.
            request.may_answer &= command is None
            return verdict
        if request.ghost in self._rules.per_thread:
            request.context_key = await self._thread_context(request)
        return request if command is None else await self._resolve_command(request, command)

    async def _add_quote(self, request: Mention, target: str, content: dict[str, Any]) -> bool:
        """Return False if the mention was only copied from the quoted message by the client."""
        quoted = await self._lookups.event(request.ghost, request.room_id, target)
        latest = await self._lookups.latest_content(request.ghost, request.room_id, quoted)
        files = quotes.extract_attachments(latest)
        if as_id(quoted.get("sender")) in self._ghosts.by_user:
            relation = as_dict(quoted, "content", "m.relates_to")
            request.quoted_thread = as_id(relation.get("event_id"))
            files = () if self._rules.refusal(files) else files
        elif quoted.get("sender") != request.sender and mentions.is_inherited(
            content, quoted, self._ghosts
        ):
            return False
        request.quote = quotes.format_quote(quoted.get("sender"), latest)
        request.attachments += files
        return True

    async def _add_thread_root(self, request: Mention, root_id: str) -> None:
        """Show an agent the message that a thread is about, when it is first asked there."""
        links = await self._get_links(request.room_id)
        if any((link.event_id, link.ghost) == (root_id, request.ghost) for link in links):
            return
        root = await self._lookups.event(request.ghost, request.room_id, root_id)
        latest = await self._lookups.latest_content(request.ghost, request.room_id, root)
        author = as_id(root.get("sender")) or ""
        if "body" not in latest or self._ghosts.by_user.get(author) == request.ghost:
            return
        request.quote = quotes.format_quote(author, latest)
        files = request.attachments + quotes.extract_attachments(latest)
        if not self._rules.refusal(files):
            request.attachments = files

    async def _thread_context(self, request: Mention) -> str:
        """A thread or reply on an agent's answer continues the context of that answer."""
        anchor = request.thread_root or request.reply_to
        for link in await self._get_links(request.room_id) if anchor else ():
            if (link.event_id, link.ghost) == (anchor, request.ghost) and link.context_key:
                return link.context_key
        return f"{request.room_id} {request.thread_root or request.event_id}"

    async def _cancel_oldest(self, request: Mention) -> Cancel | None:
        """`!cancel` without a target means the sender's oldest open request, this agent's first."""
        own = await self._open_requests(request.room_id, request.sender)
        if not own:
            return None
        oldest = min(own, key=lambda link: (link.ghost != request.ghost, not link.asking))
        return Cancel(
            request.event_id, request.room_id, request.sender, oldest.request or "",
            request.position, otherwise=_make_notice(NoticeKind.NOTHING_TO_CANCEL, request),
        )  # fmt: skip

    async def _with_notice(self, cancel: Cancel) -> Cancel:
        """Prepare the reply to a `!cancel` that has no effect. A reaction gets no reply."""
        event = self._received[cancel.position]
        if event["type"] != "m.room.message":
            return cancel
        own = await self._open_requests(cancel.room_id, cancel.sender)
        ghosts = [link.ghost for link in own] or await self._usable_agents(
            cancel.room_id, cancel.sender
        )
        if not ghosts:
            return cancel
        command = events.parse_message(event, cancel.position).to(ghosts[0], CANCEL_WORD)
        return replace(cancel, otherwise=_make_notice(NoticeKind.NOTHING_TO_CANCEL, command))

    async def _open_requests(self, room_id: str, sender: str) -> list[Link]:
        return [
            link for link in await self._get_links(room_id) if link.request and link.asker == sender
        ]

    async def _resolve_command(self, request: Mention, kind: NoticeKind) -> Classified:
        room = await self._get_room(request.room_id)
        if room.known and request.ghost not in room.ghosts:
            return request  # the worker reports that the agent is not a member
        return _make_notice(kind, request)

    # ------------------------------------------------------------ lookups

    async def _get_room(self, room_id: str) -> Room:
        if room_id not in self._rooms:
            self._rooms[room_id] = await self._lookups.room(room_id)
        return self._rooms[room_id]

    async def _get_links(self, room_id: str) -> list[Link]:
        """Return the room's links, including requests earlier in this transaction."""
        if self._stored is None:
            relations = [as_dict(event, "content", "m.relates_to") for event in self._received]
            relations += [as_dict(relation, "m.in_reply_to") for relation in relations]
            self._stored = await self._store.links(
                _collect_ids(relations, "event_id"), _collect_ids(self._received, "room_id")
            )
        return [link for link in self._stored if link.room_id == room_id] + [
            Link(
                result.thread_root or result.event_id,
                room_id,
                result.ghost,
                result.sender,
                context_key=result.context_key,
                request=result.event_id,
            )
            for result in self._results
            if isinstance(result, Mention) and result.room_id == room_id
        ]


def _make_notice(kind: NoticeKind, command: Mention) -> RoomNotice:
    return RoomNotice(
        ids.room_notice("command", command.event_id, command.ghost), kind, command.room_id,
        command.ghost, command.sender, command.event_id, command.thread_root,
        command.context_key or command.room_id, command.position,
    )  # fmt: skip


def _collect_ids(objects: Sequence[Any], key: str) -> set[str]:
    return {value for item in objects if (value := as_id(as_dict(item).get(key)))}


def _age_s(event: dict[str, Any], *, local: bool) -> float:
    """Prefer the homeserver's `age`, which needs no clock here but may omit federation delay."""
    age_ms = as_int(as_dict(event.get("unsigned")).get("age"))
    if age_ms is not None and local:
        return age_ms / 1000
    sent_ms = as_int(event.get("origin_server_ts"))
    return max((age_ms or 0) / 1000, time.time() - sent_ms / 1000 if sent_ms else 0.0)
