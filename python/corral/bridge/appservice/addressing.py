"""Decide which agent a message addresses, using the ledger and the room's state.

`events.classify` sees one event at a time and finds explicit mentions. This module adds the rest.
The first row that applies wins:

| message | goes to |
| --- | --- |
| mentions agents, or is edited to | those agents |
| replies to a ghost's message, and does not start with another person's name | that agent |
| is in a thread where its sender asked an agent, and is not meant for another person | that agent |
| is in a room of one person and one ghost | that agent |
| is in a bridged room, where an agent waits for its sender's answer | that agent |
| is a command | the room's agents |
| is a stop word, or a file after a waiting request | the agent of its sender's open request |

docs/how-to/talk-to-an-agent.md describes the same rules for users.
"""

import re
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.appservice import (
    answers,
    events,
    keywords,
    mentions,
    prompts,
    quotes,
    visibility,
)
from corral.bridge.appservice.events import CANCEL_WORD, Message, Users
from corral.bridge.appservice.lookups import Lookups
from corral.bridge.appservice.prompts import PromptBuilder
from corral.bridge.appservice.room_changes import RoomChanges
from corral.bridge.appservice.visibility import Reader
from corral.bridge.domain import RATE_LIMITS, Reason
from corral.bridge.incoming import (
    REFUSED,
    Cancel,
    Classified,
    Continuation,
    Edit,
    Ignored,
    Mention,
    NoticeKind,
    Refusal,
    RoomNotice,
)
from corral.bridge.ledger.conversations import Conversations, Link
from corral.bridge.limits import Policy, RoomRules
from corral.bridge.matrix.directory import Room
from corral.bridge.matrix.fields import DECRYPTED, as_dict, as_id, as_int
from corral.bridge.matrix.messages import SEPARATE
from corral.bridge.schedules.commands import COMMAND as SCHEDULE_COMMAND
from corral.core.text import storable

UNDECRYPTABLE: Final = "corral.undecryptable"  # set on an event whose key never arrived
COMMANDS: Final = {
    "!help": NoticeKind.HELP,
    "!agents": NoticeKind.AGENTS,
    "!status": NoticeKind.STATUS,
    "!new": NoticeKind.NEW,
    "!retry": NoticeKind.RETRY,
    CANCEL_WORD: NoticeKind.NOTHING_TO_CANCEL,
}
DELIVERY_WINDOW_MAX_S: Final = 86_400.0
CLOCK_MARGIN_S: Final = 3_600.0
FILE_FOLLOWS_S: Final = 300.0
LOST_AGE_MAX_S: Final = 3_600.0
_NEW_WITH_TEXT: Final = re.compile(r"!new\s+", re.IGNORECASE)
# Commands that the agent runs. It must get them alone: no quote, history or merged message.
_AGENT_COMMAND: Final = re.compile(
    r"!(model|mode|usage)([ \t].*)?|/(clear|new|reset|compact|plan)(\s(?s:.*))?", re.IGNORECASE
)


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
        if reason == "reaction":
            return await self._resolve_reaction(event, position)
        if reason == "edit":
            return await self._resolve_edit(event, position)
        if reason == "encrypted" and event.get(UNDECRYPTABLE) and self._rules.encryption:
            return await self._refuse_unreadable(event, position)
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
        text, direct, ambiguous = message.body.strip(), False, False
        ghosts = await self._find_replied_agent(message) or await self._thread_agent(message)
        if not ghosts:
            ghosts = await self._direct_partner(event) or await self._find_asking_agent(message)
            direct = bool(ghosts) and message.thread_root is None
        if not ghosts and (command := _find_command(text)):
            usable = await self._usable_agents(message.room_id, message.sender)
            ghosts = usable if command is NoticeKind.NEW else usable[:1]
            ambiguous = len(usable) > len(ghosts)
            ghosts = ghosts or (await self._get_room(message.room_id)).ghosts[:1]
        if not ghosts and text.startswith("!") and _AGENT_COMMAND.fullmatch(text):
            usable = await self._usable_agents(message.room_id, message.sender)
            ghosts = usable if len(usable) == 1 else []
        related = message.reply_to or message.thread_root
        if not ghosts and not related and keywords.is_stop(text):
            for link in (await self._open_requests(message.room_id, message.sender))[:1]:
                stop = await self._complete_request(message.to(link.ghost, text), event)
                return [stop] if isinstance(stop, Cancel) else []
        if not ghosts and (waiting := await self._find_waiting_request(message)):
            file = replace(message.to(waiting.ghost, text), context_key=waiting.context_key)
            return [await self._complete_request(replace(file, may_answer=False), event)]
        results = []
        for ghost in ghosts:
            request = replace(message.to(ghost, text), direct=direct, ambiguous=ambiguous)
            results += await self._split_new(request, event)
        return results

    async def _refuse_unreadable(self, event: dict[str, Any], position: int) -> list[Classified]:
        """A withheld key hides all of a sender's chatter, so it needs a sign that we are meant."""
        ghosts: Sequence[str] = (await self._get_room(event["room_id"])).ghosts[:1]
        withheld = event[UNDECRYPTABLE] == Reason.KEY_WITHHELD
        relation = as_dict(event, "content", "m.relates_to")
        message = events.parse_message(
            event | {"content": {"body": "", "m.relates_to": relation}}, position
        )
        if withheld:
            ghosts = await self._find_replied_agent(message) or await self._thread_agent(message)
            ghosts = ghosts or await self._direct_partner(event)
        reason = Reason.KEY_WITHHELD if withheld else Reason.UNDECRYPTABLE
        return [Refusal(message.to(ghost, ""), reason) for ghost in ghosts]

    async def _direct_partner(self, event: dict[str, Any]) -> Sequence[str]:
        room = await self._get_room(event["room_id"])
        since_ms, sent_ms = room.direct_since_ms, as_int(event.get("origin_server_ts")) or 0
        is_direct = since_ms is not None and since_ms <= sent_ms
        return (
            room.ghosts if is_direct and event["sender"] not in room.portal.service_members else ()
        )

    async def _find_asking_agent(self, message: Message) -> Sequence[str]:
        """A bridged network may have no replies, so the asker's next message is the answer."""
        if not (await self._get_room(message.room_id)).bridged:
            return []
        links = await self._get_links(message.room_id)
        return [link.ghost for link in links if link.asking and link.asker == message.sender][:1]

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

    async def _find_waiting_request(self, message: Message) -> Link | None:
        """A file without a mention belongs to the request that its sender has just made."""
        if not self._rules.merge_messages or message.thread_root or message.reply_to:
            return None
        if not quotes.extract_attachments(message.content):
            return None
        recent = [
            link
            for link in await self._open_requests(message.room_id, message.sender)
            if link.waiting_s is not None and link.waiting_s < FILE_FOLLOWS_S
            if link.event_id == link.request  # not in a thread
        ]
        return recent[-1] if recent and not mentions.linked_users(message.content) else None

    # ------------------------------------------------------------ edits and reactions

    async def _resolve_edit(self, event: dict[str, Any], position: int) -> list[Classified]:
        """The job takes the original's event id, so a message runs once however it is edited."""
        new = as_dict(event, "content", "m.new_content")
        original_id = as_id(as_dict(event, "content", "m.relates_to").get("event_id"))
        if original_id is None or events.why_ignored(event, new):
            return []
        room_id, sender = event["room_id"], event["sender"]
        recipients = await self._store.recipients(original_id, sender, room_id)
        for link in await self._open_requests(room_id, sender):
            if link.request == original_id:  # perhaps of this transaction
                recipients.setdefault(link.ghost, True)
        text = mentions.reply_text(new, storable(new["body"]))
        named = [self._ghosts.by_user[key] for key in mentions.find(new, text, self._ghosts).users]
        readers = [*(await self._get_room(room_id)).ghosts, *recipients, *named]
        if not readers or not (recipients or named or await self._was_lost(event, original_id)):
            return []
        # An original from before the ghost's invitation may be unreadable.
        original = await self._lookups.event(readers[0], room_id, original_id)
        if not (_may_edit(event, original) if original else recipients or named):
            return []
        content = new | {"m.relates_to": as_dict(original, "content", "m.relates_to")}
        edited = event | {"event_id": original_id, "content": content}
        message = events.parse_message(edited, position)
        message = message._replace(body=quotes.add_location(text, new))
        mentioned = mentions.find(content, message.body, self._ghosts)
        results = [] if mentioned.users else await self._resolve_plain(edited, message)
        for user in mentioned.users:
            request = message.to(self._ghosts.by_user[user], mentioned.text)
            results += await self._resolve_mention(request, edited)
        for ghost, waits in recipients.items():
            results = self._replace_request(message.to(ghost, ""), event, results, waits=waits)
        return results

    async def _was_lost(self, edit: dict[str, Any], original_id: str) -> bool:
        """Whether an edit in a direct chat has overtaken its original, which catch-up may find."""
        if not (ghosts := await self._direct_partner(edit)):
            return False
        original = await self._lookups.event(ghosts[0], edit["room_id"], original_id)
        if not original or _age_s(original, local=False) > LOST_AGE_MAX_S:
            return False
        return bool(await self._store.undelivered([original_id], timedelta(days=1)))

    def _replace_request(
        self, old: Mention, edit: dict[str, Any], results: list[Classified], *, waits: bool
    ) -> list[Classified]:
        """Turn an agent's request in `results` into an edit. Without one, withdraw the old one."""
        source = replace(old, event_id=edit["event_id"])
        notice: RoomNotice | None = None
        if self._policy.judge([source], self._now_s) == (source,):
            notice = replace(_make_notice(NoticeKind.EDIT_TOO_LATE, source), reply_to=old.event_id)
        for index, item in enumerate(results):
            limited = isinstance(item, Refusal) and item.reason in RATE_LIMITS
            new = item.mention if isinstance(item, Refusal) and limited else item
            if isinstance(new, Mention) and new.ghost == old.ghost:
                results[index] = Edit(source.event_id, new, visibility.sent_ms(edit), notice)
                return results
        if not waits:
            return [*results, *filter(None, [notice])]
        withdrawn = Cancel(
            source.event_id, old.room_id, old.sender, old.event_id, old.position,
            otherwise=notice, ghost=old.ghost, only_ghost=True,
        )  # fmt: skip
        return [withdrawn, *results]

    async def _resolve_reaction(self, event: dict[str, Any], position: int) -> list[Classified]:
        """A thumb on a question is its asker's yes or no. Anybody else's is only a reaction."""
        relation, room_id = as_dict(event, "content", "m.relates_to"), event["room_id"]
        answer, target = keywords.reaction_answer(relation.get("key")), relation["event_id"]
        links = await self._get_links(room_id) if answer else []
        ghosts = [
            link.ghost
            for link in links
            if link.asker == event["sender"]
            and (link.unrecorded or (link.own and link.event_id == target))
        ]
        question = await self._lookups.event(ghosts[0], room_id, target) if ghosts else {}
        ghost = self._ghosts.by_user.get(question.get("sender", ""))
        if ghost is None or not prompts.is_question(question):
            return []
        reply = {"m.in_reply_to": {"event_id": target}}
        message = event | {"content": {"msgtype": "m.text", "body": answer, "m.relates_to": reply}}
        request = events.parse_message(message, position).to(ghost, answer or "")
        if question.get(DECRYPTED) or (await self._get_room(room_id)).encrypted:
            notice = _make_notice(NoticeKind.REACTION_UNENCRYPTED, request)
            return [replace(notice, reply_to=target)]
        return [await self._complete_request(request, message)]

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
        content, command, room_id = event["content"], _find_command(request.text), request.room_id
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
        request.plain = request.direct and self._rules.plain_direct_chats
        if allowed and command is NoticeKind.RETRY:
            return await self._rebuild_request(request, event)
        if cancel := await self._cancel_oldest(request):
            return cancel
        reader = Reader(self._lookups, request, visibility.sent_ms(event), local)
        prompt = PromptBuilder(reader, self._ghosts, self._rules)
        if allowed and request.reply_to and not await prompt.add_quote(request.reply_to, content):
            return Ignored(request.event_id, "no_mention", request.position)
        if for_agent := bool(_AGENT_COMMAND.fullmatch(request.text)):
            request.quote, request.attachments = "", quotes.extract_attachments(content)
            request.may_answer = False
        if (
            allowed
            and command is None
            and not for_agent
            and request.thread_root
            and not request.reply_to
        ):
            await prompt.add_thread_root(request.thread_root, await self._get_links(room_id))
        if allowed and request.may_answer and answers.may_be_answer(request):
            links = await self._get_links(room_id)
            request.answer_only = await answers.is_answer_only(reader, self._store, links)
        request.mergeable = self._rules.merge_messages and not (content.get(SEPARATE) or for_agent)
        verdict = self._policy.judge_mention(request, self._now_s)
        if allowed and request.attachments and (reason := self._rules.refusal(request.attachments)):
            return Refusal(request, reason)
        if verdict is not request:
            # The ledger lets a rate-limited message answer a question, which a command must not.
            request.may_answer &= command is None
            return verdict
        if request.ghost in self._rules.per_thread and request.context_key is None:
            related = request.thread_root or request.reply_to
            links = await self._get_links(room_id) if related else []
            request.context_key = await prompt.choose_context(links)
        if command is NoticeKind.SCHEDULE and event.get(REFUSED):
            return Refusal(request, event[REFUSED])
        if command is not None:
            return await self._resolve_command(request, command)
        if (
            not for_agent
            and self._rules.history_messages.get(request.ghost)
            and not await self._will_merge(request)
        ):
            await prompt.add_history(self._policy)
        return request

    async def _rebuild_request(self, command: Mention, event: dict[str, Any]) -> Classified:
        """`!retry`: read the request from the room again, because the ledger keeps no content."""
        command.may_answer = False
        verdict = self._policy.judge_mention(command, self._now_s)
        if verdict is not command:
            return verdict
        nothing = Refusal(command, Reason.NOTHING_TO_RETRY)
        named = command.text != event["content"].get("body", "").strip()
        job = await self._store.retry_target(command, command.ghost if named else None)
        parts = []
        for event_id in job["events"] if job else ():
            asker = replace(command, ghost=job["ghost"], room_id=job["room_id"])
            reader = Reader(self._lookups, asker, visibility.sent_ms(event), False)
            original = await reader.fetch(event_id)
            relation = as_dict(original, "content", "m.relates_to")
            content = await reader.read(original) | {"m.relates_to": relation}
            if original.get("sender") != command.sender or events.why_ignored(original, content):
                return nothing  # never run a part of a request
            current = original | {"content": content, "room_id": job["room_id"]}
            message = events.parse_message(current, command.position)
            text = mentions.find(content, message.body, self._ghosts).text
            new = _NEW_WITH_TEXT.match(text)
            request = message.to(job["ghost"], text[new.end() :] if new else text)
            request.may_answer = False
            if _find_command(request.text) or keywords.is_stop(request.text):
                return nothing  # it was edited into a command
            result = await self._complete_request(request, current)
            if isinstance(result, Refusal):
                return Refusal(command, result.reason)
            if result is not request:
                return nothing
            parts.append(request)
        if not parts:
            return nothing
        return replace(
            command,
            ghost=parts[0].ghost,
            text="\n\n".join(replace(part, history="").prompt for part in parts),
            history=parts[0].history,
            attachments=tuple(file for part in parts for file in part.attachments),
            context_key=parts[0].context_key,
            retry_of=job["job_id"],
        )

    async def _will_merge(self, request: Mention) -> bool:
        """Whether the request follows a waiting one of its sender, which has the history."""
        links = await self._get_links(request.room_id) if request.mergeable else []
        queued = [link for link in links if link.request and link.ghost == request.ghost]
        return any(
            link.waiting_s is not None
            and link.request != request.event_id
            and link.event_id == (request.thread_root or link.request)
            and (link.asker, link.context_key) == (request.sender, request.context_key)
            for link in queued[-1:]
        )

    async def _cancel_oldest(self, request: Mention) -> Cancel | None:
        """A stop word cancels the request that it refers to, or else the sender's oldest."""
        command = keywords.is_cancel_command(request.text)
        if not command and (request.attachments or not keywords.is_stop(request.text)):
            return None
        own = await self._open_requests(request.room_id, request.sender)
        anchors = {request.reply_to, request.thread_root} - {None}
        own.sort(
            key=lambda link: (
                link.request not in anchors, link.event_id not in anchors,
                link.ghost != request.ghost, not link.asking,
            )
        )  # fmt: skip
        if not own or not (command or keywords.is_stop(request.text, asking=own[0].asking)):
            return None
        return Cancel(
            request.event_id, request.room_id, request.sender, own[0].request or "",
            request.position, otherwise=_make_notice(NoticeKind.NOTHING_TO_CANCEL, request),
            ghost=request.ghost,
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
        command = request if kind is NoticeKind.SCHEDULE else None
        return replace(_make_notice(kind, request), command=command)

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
                waiting_s=0.0,
            )
            for result in self._results
            if isinstance(result, Mention) and result.room_id == room_id
        ]


def _find_command(text: str) -> NoticeKind | None:
    if SCHEDULE_COMMAND.match(text):
        return NoticeKind.SCHEDULE
    return COMMANDS.get(CANCEL_WORD if keywords.is_cancel_command(text) else text.lower())


def _may_edit(edit: dict[str, Any], original: dict[str, Any]) -> bool:
    content = as_dict(original, "content")
    # A message from before the ghost joined stays encrypted, except for its relation.
    sealed = original.get("type") == "m.room.encrypted" and "ciphertext" in content
    if original.get("sender") != edit["sender"] or "state_key" in original:
        return False
    if (sealed or original.get(DECRYPTED)) and not edit.get(DECRYPTED):
        return False
    return sealed or (
        original["type"] == edit["type"] and not events.why_ignored(original, content)
    )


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
