"""Relate an edit to what its original did.

| the original | its edit |
| --- | --- |
| reached no agent | runs as the original would have, under its event id, and so only once |
| is a request that waits | replaces its text, or withdraws it |
| made a schedule that has not ended | replaces the schedule |
| is any other request or command | gets a notice |
"""

from collections.abc import Collection, Mapping
from dataclasses import replace
from datetime import timedelta
from typing import Any, Final

from corral.bridge.chat import keywords
from corral.bridge.chat.room_text import read_room_text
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
from corral.bridge.intake import pipeline
from corral.bridge.intake.commands import typos
from corral.bridge.intake.parsing import events, mentions, quotes
from corral.bridge.intake.parsing.events import Message
from corral.bridge.intake.rooms import visibility
from corral.bridge.intake.stages.facts import Batch, age_s, find_direct_partner
from corral.bridge.ledger.schedules import commands as schedule_commands
from corral.bridge.matrix.fields import DECRYPTED, as_dict, as_id
from corral.core.chat import commands
from corral.core.chat.commands import Handler
from corral.core.text import storable

LOST_AGE_MAX_S: Final = 3_600.0
_NO_COMMAND: Final = "-"  # stands for a new text that nobody may run


async def resolve_edit(batch: Batch, edit: dict[str, Any], position: int) -> list[Classified]:
    """Apply the table above. Empty if the edit is invalid or concerns no agent."""
    new = as_dict(edit, "content", "m.new_content")
    original_id = as_id(as_dict(edit, "content", "m.relates_to").get("event_id"))
    if original_id is None or events.why_ignored(edit, new):
        return []
    text = mentions.reply_text(new, storable(quotes.read_body(new)))
    named = [batch.ghosts.by_user[user] for user in mentions.find(new, text, batch.ghosts).users]
    # Find the agents that the original reached, or that the edit concerns.
    recipients = await _list_recipients(batch, edit, original_id)
    handled = await _list_commands(batch, edit, original_id, recipients)
    concerned = [*recipients, *handled, *named]
    # A message that got only a hint has not run, so its edit may.
    handled = {ghost: kind for ghost, kind in handled.items() if kind not in typos.HINTS}
    if _is_bridge_command(text.strip()):
        concerned += (await batch.get_room(edit["room_id"])).ghosts

    original = await _read_original(batch, edit, original_id, concerned)
    if original is None:
        return []
    # The new version keeps the original's event id and relation.
    content = new | {"m.relates_to": as_dict(original, "content", "m.relates_to")}
    edited = edit | {"event_id": original_id, "content": content}
    message = events.parse_message(edited, position)._replace(body=quotes.complete_text(text, new))

    if not handled and _was_cancel(batch, original):  # one that replies to its target is not stored
        handled = dict.fromkeys(concerned[:1], NoticeKind.NOTHING_TO_CANCEL)
    if NoticeKind.SCHEDULE in handled.values():
        return await _replace_schedules(batch, edit, edited, message, list(handled))
    if handled:
        return _refuse_edit(batch, edit, message, handled)
    return await _replace_requests(batch, edit, edited, message, recipients)


async def _list_commands(
    batch: Batch, edit: dict[str, Any], original_id: str, recipients: Collection[str]
) -> dict[str, str]:
    """Return the agents for which the original was a command, each with its notice's kind.

    The kind is empty for a stop word, and for a request that is too old to have a job.
    """
    room_id = edit["room_id"]
    sender = edit["sender"]
    ghosts = (await batch.get_room(room_id)).ghosts
    seen = [(ghost, "") for ghost in await batch.store.find_seen(original_id, ghosts)]
    notices = await batch.store.find_commands(original_id, sender, room_id)
    hints = [(ghost, kind) for ghost, kind in notices if kind in typos.HINTS]
    replies = [notice for notice in notices if notice not in hints]
    kinds = dict([*hints, *seen, *replies])  # the last one of each agent counts
    for earlier in batch.results:  # of this transaction
        if isinstance(earlier, RoomNotice) and earlier.reply_to == original_id:
            kinds.setdefault(earlier.ghost, earlier.kind)
    return {
        ghost: kind
        for ghost, kind in kinds.items()
        # `!new TEXT` is a request too.
        if ghost not in recipients or kind in (NoticeKind.SCHEDULE, NoticeKind.ISSUE)
    }


def _is_bridge_command(text: str) -> bool:
    command = read_room_text(text).leading_command
    return command is not None and command.handler is Handler.BRIDGE


def _was_cancel(batch: Batch, original: dict[str, Any]) -> bool:
    content = as_dict(original, "content")
    body = mentions.without_fallback(str(content.get("body", "")))
    return keywords.is_cancel_command(mentions.find(content, body, batch.ghosts).text)


def _refuse_edit(
    batch: Batch, edit: dict[str, Any], message: Message, handled: Mapping[str, str]
) -> list[Classified]:
    """An edit never repeats a command."""
    ghost = next(iter(handled))  # one agent replies for all
    kind = NoticeKind.COMMAND_EDITED if handled[ghost] else NoticeKind.EDIT_TOO_LATE
    notice = _make_notice(batch, kind, message.to(ghost, ""), edit)
    return [notice] if notice else []


async def _replace_schedules(
    batch: Batch, edit: dict[str, Any], edited: dict[str, Any], message: Message, ghosts: list[str]
) -> list[Classified]:
    """The ledger replaces the message's schedules. The new text runs as no other command."""
    renewed: dict[str, Mention] = {}
    refusals: list[Classified] = []
    text = mentions.find(message.content, message.body, batch.ghosts).text
    if read_room_text(text).leading_command in (*schedule_commands.COMMANDS, commands.RETRY):
        for item in await _resolve_version(batch, edited, message):
            if isinstance(item, RoomNotice) and item.command:
                renewed[item.ghost] = item.command
            elif isinstance(item, Refusal):  # the edit's id gives it a notice of its own
                refusals.append(
                    Refusal(replace(item.mention, event_id=edit["event_id"]), item.reason)
                )
    if refusals:
        return refusals
    # An agent that the message no longer asks for a schedule only removes the old one.
    dropped = {ghost: message.to(ghost, "" if renewed else _NO_COMMAND) for ghost in ghosts}
    notices: list[Classified] = []
    for command in (dropped | renewed).values():
        source = replace(command, event_id=edit["event_id"])
        notice = RoomNotice.in_reply(NoticeKind.SCHEDULE, source)
        notices.append(
            replace(
                notice,
                reply_to=message.event_id,
                command=command,
                edited_ms=visibility.sent_ms(edit),
            )
        )
    return notices


async def _replace_requests(
    batch: Batch,
    edit: dict[str, Any],
    edited: dict[str, Any],
    message: Message,
    recipients: Mapping[str, bool],
) -> list[Classified]:
    """Resolve the new text, then edit or withdraw the request of each earlier recipient."""
    results = await _resolve_version(batch, edited, message)
    if recipients and not any(recipients.values()):  # the notice says that it was not applied
        results = [item for item in results if not isinstance(item, RoomNotice | Cancel)]
    for ghost, waits in recipients.items():
        results = _replace_request(batch, message.to(ghost, ""), edit, results, waits=waits)
    return results


def _make_notice(
    batch: Batch, kind: NoticeKind, original: Mention, edit: dict[str, Any]
) -> RoomNotice | None:
    """Return a notice about the edit, unless the policy refuses its sender."""
    source = replace(original, event_id=edit["event_id"])
    if batch.policy.judge_mention(source, batch.now_s) is not source:
        return None
    return replace(RoomNotice.in_reply(kind, source), reply_to=original.event_id)


async def _list_recipients(batch: Batch, edit: dict[str, Any], original_id: str) -> dict[str, bool]:
    """Return the agents that got the original, each with whether it still waits."""
    room_id = edit["room_id"]
    sender = edit["sender"]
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
    if not readers:
        return None
    if not concerned and not await _was_lost(batch, edit, original_id):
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
    """Only the sender may edit a message, and an encrypted one only with an encrypted edit."""
    content = as_dict(original, "content")
    # A message from before the ghost joined stays encrypted, except for its relation.
    sealed = original.get("type") == "m.room.encrypted" and "ciphertext" in content
    if original.get("sender") != edit["sender"] or "state_key" in original:
        return False
    if (sealed or original.get(DECRYPTED)) and not edit.get(DECRYPTED):
        return False
    if sealed:
        return True
    return original["type"] == edit["type"] and not events.why_ignored(original, content)


async def _resolve_version(
    batch: Batch, edited: dict[str, Any], message: Message
) -> list[Classified]:
    """Return what the original would have meant with its new text."""
    mentioned = mentions.find(message.content, message.body, batch.ghosts)
    ghosts: list[str | None] = [batch.ghosts.by_user[user] for user in mentioned.users]
    if not ghosts:
        ghosts = [None]  # without a mention, the room decides whom it is meant for
    results = []
    for ghost in ghosts:
        facts = await batch.gather_facts(edited, message, mentioned.text, ghost)
        results += await pipeline.resolve_message(batch, facts)
    return results


def _replace_request(
    batch: Batch, old: Mention, edit: dict[str, Any], results: list[Classified], *, waits: bool
) -> list[Classified]:
    """Turn an agent's request in `results` into an edit. Without one, withdraw the old one."""
    notice = _make_notice(batch, NoticeKind.EDIT_TOO_LATE, old, edit)
    for index, item in enumerate(results):
        new = item
        if isinstance(item, Refusal) and item.reason in RATE_LIMITS:  # an edit adds no request
            new = item.mention
        if isinstance(new, Mention) and new.ghost == old.ghost:
            results[index] = Edit(edit["event_id"], new, visibility.sent_ms(edit), notice)
            return results
    if not waits:
        return [*results, notice] if notice else results
    withdrawal = Cancel(
        event_id=edit["event_id"],
        room_id=old.room_id,
        sender=old.sender,
        target=old.event_id,
        position=old.position,
        otherwise=notice,
        ghost=old.ghost,
        only_ghost=True,
    )
    return [withdrawal, *results]
