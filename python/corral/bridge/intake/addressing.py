"""Complete a transaction's classification with the ledger and the rooms' state.

`events.classify` sees one event at a time and finds explicit mentions. Here each event goes to the
module for its type. Messages, and reactions that stand for one, go through `pipeline`.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any, Final

from corral.bridge.a2a.agent_cards import AgentCards
from corral.bridge.a2a.queries import Queries
from corral.bridge.chat import keywords
from corral.bridge.domain import Reason
from corral.bridge.incoming import (
    ANSWERED_BY,
    COMMAND_ANSWERED_BY,
    REFUSED,
    Cancel,
    Classified,
    Continuation,
    Ignored,
    Mention,
    NoticeKind,
    Refusal,
    RoomNotice,
)
from corral.bridge.intake import edits, pipeline
from corral.bridge.intake.commands import task_messages
from corral.bridge.intake.membership.room_changes import RoomChanges
from corral.bridge.intake.parsing import events, mentions
from corral.bridge.intake.parsing.events import CANCEL_WORD, Users
from corral.bridge.intake.rooms.lookups import Lookups
from corral.bridge.intake.stages import recipients
from corral.bridge.intake.stages.facts import Batch, age_s
from corral.bridge.intake.stages.recipients import Via
from corral.bridge.ledger.transactions.conversations import Conversations
from corral.bridge.limits import Policy, RoomRules
from corral.bridge.matrix.fields import DECRYPTED, as_dict, as_id
from corral.bridge.matrix.messages import is_question

UNDECRYPTABLE: Final = "corral.undecryptable"  # set on an event whose key never arrived
DELIVERY_WINDOW_MAX_S: Final = 86_400.0
CLOCK_MARGIN_S: Final = 3_600.0


@dataclass(frozen=True)
class Addressing:
    """The long-lived dependencies of addressing."""

    users: Users
    policy: Policy
    rules: RoomRules
    store: Conversations
    lookups: Lookups
    cards: AgentCards = field(default_factory=AgentCards)
    work: Queries | None = None

    async def resolve(
        self, classified: Sequence[Classified], received: Sequence[Any], now_s: float
    ) -> tuple[Classified, ...]:
        """Complete `classified` and apply the policy. Positions are indexes into `received`."""
        for event in received:
            if isinstance(event, dict) and "state_key" in event:
                self.lookups.directory.observe(event)
        batch = self.start_batch(received, now_s)
        for item in classified:
            batch.results += await _resolve_item(batch, item)
        return tuple(batch.results)

    def start_batch(self, received: Sequence[Any], now_s: float) -> Batch:
        lookups = self.lookups.for_transaction()
        ghosts = self.users.ghosts
        return Batch(
            ghosts,
            self.policy,
            self.rules,
            self.store,
            lookups,
            received,
            now_s,
            self.cards,
            self.work,
        )

    async def select_undelivered(self, found: Sequence[Any]) -> list[Any]:
        """Keep only the events that no transaction contained: the others are already handled."""
        # `age` stopped counting when the event was fetched, so the timestamp is used instead.
        usable: list[dict[str, Any]] = [
            {**event, "age": None, "unsigned": as_dict(event, "unsigned") | {"age": None}}
            for event in found
            if as_id(event.get("event_id"))
        ]
        oldest_s = max((age_s(event, local=False) for event in usable), default=0.0)
        within = timedelta(seconds=min(oldest_s, DELIVERY_WINDOW_MAX_S) + CLOCK_MARGIN_S)
        missing = await self.store.undelivered([event["event_id"] for event in usable], within)
        return [event for event in usable if event["event_id"] in missing]


async def _resolve_item(batch: Batch, item: Classified) -> Sequence[Classified]:
    if isinstance(item, Mention):
        event = batch.received[item.position]
        message = events.parse_message(event, item.position)
        facts = await batch.gather_facts(event, message, item.text, item.ghost)
        return await pipeline.resolve_message(batch, facts)
    if isinstance(item, Continuation | Ignored):
        reason = item.reason if isinstance(item, Ignored) else "no_mention"
        results = await _reconsider_event(batch, item.position, reason)
        return results or [Ignored(item.event_id, reason, item.position)]
    if isinstance(item, Cancel):
        return await _resolve_cancel(batch, replace(item, withdraws=True))
    return [item]


async def _reconsider_event(batch: Batch, position: int, reason: str) -> Sequence[Classified]:
    """Look at an event that `classify` passed over for `reason`. Empty if it stays ignored."""
    event = batch.received[position]
    if reason in {"no_mention", "not_text"}:
        return await _resolve_unmentioned(batch, event, position)
    if reason == "other_type" and (message := events.as_message(event)):
        return await _resolve_unmentioned(batch, message, position)
    if reason == "reaction":
        return await _resolve_reaction(batch, event, position)
    if reason == "edit" and not event.get(REFUSED):
        return await edits.resolve_edit(batch, event, position)
    if reason == "encrypted" and event.get(UNDECRYPTABLE) and batch.rules.encryption:
        return await _refuse_unreadable(batch, event, position)
    if reason == "encrypted" or (reason != "malformed" and "state_key" in event):
        changes = RoomChanges(batch.ghosts, batch.policy, batch.rules, batch.lookups)
        return await changes.notices(event, position)
    return []


async def _resolve_unmentioned(
    batch: Batch, event: dict[str, Any], position: int
) -> list[Classified]:
    message = events.parse_message(event, position)
    facts = await batch.gather_facts(event, message, message.body.strip())
    return await pipeline.resolve_message(batch, facts)


async def _refuse_unreadable(
    batch: Batch, event: dict[str, Any], position: int
) -> list[Classified]:
    """A withheld key hides all of a sender's chatter, so it needs a sign that we are meant."""
    if event.get(ANSWERED_BY) or event.get(COMMAND_ANSWERED_BY):
        return []
    relation = as_dict(event, "content", "m.relates_to")
    blank = event | {"content": {"body": "", "m.relates_to": relation}}
    message = events.parse_message(blank, position)
    if event[UNDECRYPTABLE] != Reason.KEY_WITHHELD:
        ghosts = (await batch.get_room(message.room_id)).ghosts[:1]
        reason = event.get(REFUSED) or Reason.UNDECRYPTABLE
        return [Refusal(message.to(ghost, ""), reason) for ghost in ghosts]
    facts = await batch.gather_facts(blank, message, "")
    return [
        Refusal(message.to(recipient.ghost, ""), Reason.KEY_WITHHELD)
        for recipient in recipients.find_recipients(facts, batch.ghosts, batch.rules)
        if recipient.via is not Via.QUESTION
    ]


async def _resolve_reaction(batch: Batch, event: dict[str, Any], position: int) -> list[Classified]:
    """A thumb on a question is its asker's yes or no. Anybody else's is only a reaction."""
    relation = as_dict(event, "content", "m.relates_to")
    room_id = event["room_id"]
    answer = keywords.reaction_answer(relation.get("key"))
    target = relation["event_id"]
    if answer is None:
        return []
    links = [link for link in await batch.get_links(room_id) if link.asker == event["sender"]]
    # The ghosts that may have posted the target. One of them is enough to read it.
    readers = [
        link.ghost for link in links if link.unrecorded or (link.own and link.event_id == target)
    ]
    question = await batch.lookups.event(readers[0], room_id, target) if readers else {}
    ghost = batch.ghosts.by_user.get(question.get("sender", ""))
    if ghost is None or not is_question(question):
        return []
    # From here on, the reaction is treated as a reply with that word.
    relation = {"m.in_reply_to": {"event_id": target}}
    reply = event | {"content": {"msgtype": "m.text", "body": answer, "m.relates_to": relation}}
    message = events.parse_message(reply, position)
    if question.get(DECRYPTED) or (await batch.get_room(room_id)).encrypted:
        notice = RoomNotice.in_reply(NoticeKind.REACTION_UNENCRYPTED, message.to(ghost, answer))
        thread_root = as_id(as_dict(question, "content", "m.relates_to").get("event_id"))
        return [replace(notice, reply_to=target, thread_root=thread_root)]
    facts = await batch.gather_facts(reply, message, answer, ghost)
    return await pipeline.resolve_message(batch, facts)


async def _resolve_cancel(batch: Batch, cancel: Cancel) -> Sequence[Classified]:
    """Limit a `!cancel` to the agents that it mentions, and prepare the reply if it has no effect.

    A reaction gets no reply.
    """
    event = batch.received[cancel.position]
    if event["type"] != "m.room.message":
        return [cancel]
    message = events.parse_message(event, cancel.position)
    links = await batch.get_links(cancel.room_id)
    if stop := task_messages.find_stop(message, links):
        return [stop]
    # The agents that the target leads to, each with its conversation.
    keys = {link.ghost: link.context_key for link in links if link.event_id == cancel.target}

    def add_reply(ghost: str, *, any_agent: bool) -> Cancel:
        command = replace(message.to(ghost, CANCEL_WORD), context_key=keys.get(ghost))
        reply = RoomNotice.in_reply(NoticeKind.NOTHING_TO_CANCEL, command)
        return replace(cancel, otherwise=replace(reply, any_agent=any_agent))

    ghosts = [link.ghost for link in await batch.list_open_requests(cancel.room_id, cancel.sender)]
    ghosts += await batch.list_usable_agents(cancel.room_id, cancel.sender)
    users = mentions.find(message.content, message.body, batch.ghosts).users
    if not users:
        ghosts = [ghost for ghost in ghosts if ghost in keys] or ghosts
        return [add_reply(ghosts[0], any_agent=len(keys) != 1) if ghosts else cancel]
    cancels = []
    for user in users:
        ghost = batch.ghosts.by_user[user]
        limited = add_reply(ghost, any_agent=False) if ghost in ghosts else cancel
        cancels.append(replace(limited, ghost=ghost, only_ghost=True))
    return cancels
