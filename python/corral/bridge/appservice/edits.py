"""Relate an edit to what its original did.

A job takes the original's event id, so a message runs once however it is edited.
"""

from dataclasses import replace
from datetime import timedelta
from typing import Any, Final

from corral.bridge.appservice import events, mentions, pipeline, quotes, visibility
from corral.bridge.appservice.events import Message
from corral.bridge.appservice.facts import Batch, age_s, find_direct_partner
from corral.bridge.domain import RATE_LIMITS
from corral.bridge.incoming import (
    Cancel,
    Classified,
    Edit,
    Mention,
    NoticeKind,
    Refusal,
    RoomNotice,
)
from corral.bridge.matrix.fields import DECRYPTED, as_dict, as_id
from corral.core.text import storable

LOST_AGE_MAX_S: Final = 3_600.0


async def resolve_edit(batch: Batch, edit: dict[str, Any], position: int) -> list[Classified]:
    new = as_dict(edit, "content", "m.new_content")
    original_id = as_id(as_dict(edit, "content", "m.relates_to").get("event_id"))
    if original_id is None or events.why_ignored(edit, new):
        return []
    text = mentions.reply_text(new, storable(new["body"]))
    named = [batch.ghosts.by_user[key] for key in mentions.find(new, text, batch.ghosts).users]
    recipients = await _list_recipients(batch, edit, original_id)
    original = await _read_original(batch, edit, original_id, [*recipients, *named])
    if original is None:
        return []
    content = new | {"m.relates_to": as_dict(original, "content", "m.relates_to")}
    edited = edit | {"event_id": original_id, "content": content}
    message = events.parse_message(edited, position)._replace(body=quotes.add_location(text, new))
    results = await _resolve_version(batch, edited, message)
    for ghost, waits in recipients.items():
        results = _replace_request(batch, message.to(ghost, ""), edit, results, waits=waits)
    return results


async def _list_recipients(batch: Batch, edit: dict[str, Any], original_id: str) -> dict[str, bool]:
    """Return the agents that got the original, each with whether it still waits."""
    room_id, sender = edit["room_id"], edit["sender"]
    recipients = await batch.store.recipients(original_id, sender, room_id)
    for link in await batch.list_open_requests(room_id, sender):
        if link.request == original_id:  # perhaps of this transaction
            recipients.setdefault(link.ghost, True)
    return recipients


async def _read_original(
    batch: Batch, edit: dict[str, Any], original_id: str, concerned: list[str]
) -> dict[str, Any] | None:
    """Return None if the edit is invalid or concerns no agent, and {} if it is unreadable."""
    readers = [*(await batch.get_room(edit["room_id"])).ghosts, *concerned]
    if not readers or not (concerned or await _was_lost(batch, edit, original_id)):
        return None
    original = await batch.lookups.event(readers[0], edit["room_id"], original_id)
    if not original:  # it may be from before the ghost's invitation
        return {} if concerned else None
    return original if _may_edit(edit, original) else None


async def _was_lost(batch: Batch, edit: dict[str, Any], original_id: str) -> bool:
    """Whether an edit in a direct chat has overtaken its original, which catch-up may find."""
    ghost = find_direct_partner(await batch.get_room(edit["room_id"]), edit)
    if ghost is None:
        return False
    original = await batch.lookups.event(ghost, edit["room_id"], original_id)
    if not original or age_s(original, local=False) > LOST_AGE_MAX_S:
        return False
    return bool(await batch.store.undelivered([original_id], timedelta(days=1)))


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


async def _resolve_version(
    batch: Batch, edited: dict[str, Any], message: Message
) -> list[Classified]:
    """Return what the original would have meant with its new text."""
    mentioned = mentions.find(message.content, message.body, batch.ghosts)
    ghosts: list[str | None] = [batch.ghosts.by_user[user] for user in mentioned.users]
    results = []
    for ghost in ghosts or [None]:
        facts = await batch.gather_facts(edited, message, mentioned.text, ghost)
        results += await pipeline.resolve_message(batch, facts)
    return results


def _replace_request(
    batch: Batch, old: Mention, edit: dict[str, Any], results: list[Classified], *, waits: bool
) -> list[Classified]:
    """Turn an agent's request in `results` into an edit. Without one, withdraw the old one."""
    source = replace(old, event_id=edit["event_id"])
    notice: RoomNotice | None = None
    if batch.policy.judge_mention(source, batch.now_s) is source:
        notice = RoomNotice.in_reply(NoticeKind.EDIT_TOO_LATE, source)
        notice = replace(notice, reply_to=old.event_id)
    for index, item in enumerate(results):
        limited = isinstance(item, Refusal) and item.reason in RATE_LIMITS
        new = item.mention if isinstance(item, Refusal) and limited else item
        if isinstance(new, Mention) and new.ghost == old.ghost:
            results[index] = Edit(source.event_id, new, visibility.sent_ms(edit), notice)
            return results
    if not waits:
        return [*results, notice] if notice else results
    withdrawal = Cancel(
        source.event_id,
        old.room_id,
        old.sender,
        old.event_id,
        old.position,
        otherwise=notice,
        ghost=old.ghost,
        only_ghost=True,
    )
    return [withdrawal, *results]
