"""`!retry`: read a request from its room again, because the ledger keeps no content."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.chat import keywords
from corral.bridge.chat.retry_policy import has_slash_command
from corral.bridge.chat.room_text import read_room_text
from corral.bridge.incoming import Mention, NoticeKind, RoomNotice
from corral.bridge.intake.commands import unclear_messages
from corral.bridge.intake.parsing import events, mentions
from corral.bridge.intake.rooms.visibility import Reader
from corral.bridge.intake.stages.facts import Batch, Facts
from corral.bridge.limits import FILES_MAX, PROMPT_SAFE_BYTES, RoomRules
from corral.bridge.matrix.fields import as_dict
from corral.core.chat.grammar import Kind
from corral.core.chat.spelling import correct_spelling

GO_ON: Final = (
    "An error has interrupted what you were doing after your last reply. Go on from there, and do "
    "not repeat what is done."
)


def continue_own_turn(command: Mention, job: Any) -> Mention:
    """Return the retry of a turn that the agent started by itself, which repeats no message."""
    return replace(
        command,
        ghost=job["ghost"],
        text=GO_ON,
        attachments=(),
        context_key=job["context_key"],
        retry_of=job["job_id"],
        is_command=False,
    )


async def read_messages(batch: Batch, command: Mention, job: Any, asked_ms: int) -> list[Facts]:
    """Return the job's messages as they are now. If one is missing, none: never run a part."""
    asker = replace(command, ghost=job["ghost"], room_id=job["room_id"])
    reader = Reader(batch.lookups, asker, asked_ms, local=False)
    messages = []
    for event_id in job["events"]:
        original = await reader.fetch(event_id)
        relation = as_dict(original, "content", "m.relates_to")
        content = await reader.read(original) | {"m.relates_to": relation}
        if original.get("sender") != asker.sender or events.why_ignored(original, content):
            return []
        current = original | {"content": content, "room_id": job["room_id"]}
        message = events.parse_message(current, asker.position)
        text = mentions.find(content, message.body, batch.ghosts).text
        if correct_spelling(text) != text and await batch.cards.uses_table(asker.ghost):
            text = correct_spelling(text)
        typed = read_room_text(text)
        if typed.is_for_bridge or keywords.is_stop(typed.text):
            return []  # it was edited into a command
        if await unclear_messages.explain_misplaced_command(batch, typed, asker.ghost):
            return []
        facts = await batch.gather_facts(current, message, typed.text, asker.ghost)
        messages.append(replace(facts, age_s=0.0))  # only the command can be too old
    return messages


def join_requests(command: Mention, parts: Sequence[Mention], job_id: str) -> Mention:
    """Return the command as a request with the text and files of all parts."""
    return replace(
        command,
        ghost=parts[0].ghost,
        text="\n\n".join(replace(part, history="").prompt for part in parts),
        history=parts[0].history,
        attachments=tuple(file for part in parts for file in part.attachments),
        context_key=parts[0].context_key,
        retry_of=job_id,
        retry_events=tuple(part.event_id for part in parts),
        is_command=parts[0].is_command,
    )


def add_follow_up(request: Mention, follow_up: Mention, rules: RoomRules) -> Mention | None:
    """Return one retry for both, or None if they cannot share a turn."""
    if request.is_command or follow_up.summary.kind is not Kind.REQUEST:
        return None
    if has_slash_command(request.text):  # it would take the follow-up for its argument
        return None
    joined = replace(
        request,
        text=f"{request.text}\n\n{follow_up.text}",
        attachments=request.attachments + follow_up.attachments,
        retry_with=(*request.retry_with, follow_up.retry_of or ""),
        retry_events=request.retry_events + follow_up.retry_events,
    )
    max_bytes = rules.prompt_max_bytes.get(request.ghost, PROMPT_SAFE_BYTES)
    if len(joined.prompt.encode()) > max_bytes:
        # The history is dropped before a follow-up is.
        joined.history = ""
    fits = len(joined.prompt.encode()) <= max_bytes and len(joined.attachments) <= FILES_MAX
    return joined if fits and not rules.refusal(joined.attachments) else None


def make_confirmation(request: Mention, wanted: Sequence[str]) -> RoomNotice:
    """Return the notice that names the retry's messages, and says if it lacks a wanted job."""
    is_whole = len(request.retry_with) + 1 == len(wanted)
    return replace(
        RoomNotice.in_reply(NoticeKind.RETRY if is_whole else NoticeKind.RETRY_PARTIAL, request),
        notice_id=ids.room_notice(NoticeKind.RETRY, request.event_id, request.ghost),
        named_jobs=(ids.job(request.event_id, request.ghost),),
    )


async def was_handled(batch: Batch, command: Mention) -> bool:
    """Whether the command was delivered before. By now it could mean another request."""
    notices = await batch.store.find_commands(command.event_id, command.sender, command.room_id)
    if any(kind == NoticeKind.RETRY_UNCLEAR for _, kind in notices):
        return True
    return bool(await batch.store.recipients(command.event_id, command.sender, command.room_id))


def follows_new_request(batch: Batch, command: Mention) -> bool:
    """Whether the sender has moved on in this transaction, which the ledger does not have yet."""
    if command.reply_to is not None:
        return False
    for item in batch.results:
        if not isinstance(item, Mention) or item.is_command or item.event_id == command.event_id:
            continue
        is_in_view = command.thread_root is None or command.thread_root == item.thread_root
        if item.sender == command.sender and item.room_id == command.room_id and is_in_view:
            return True
    return False
