"""Give an agent the messages before a request, as far as the asker may read them."""

from collections.abc import Callable
from typing import Final

from corral.bridge.intake.parsing import quotes
from corral.bridge.intake.rooms import visibility
from corral.bridge.intake.rooms.visibility import Event, Reader, is_edit
from corral.bridge.matrix.fields import as_dict, as_list

HEADING: Final = "Recent messages in this room, oldest first:"
INCOMPLETE: Final = "[Earlier messages are unavailable.]"
HISTORY_MAX_BYTES: Final = 16_000
MESSAGE_MAX_BYTES: Final = 2_000
EVENTS_PER_MESSAGE: Final = 4  # edits and membership changes count towards the server's limit
STATE_LOOKUPS_MAX: Final = 4
_TYPES: Final = (
    *visibility.MESSAGE_TYPES,
    "m.room.encrypted",
    visibility.MEMBER,
    visibility.VISIBILITY,
)


async def format_history(
    reader: Reader,
    messages_max: int,
    max_bytes: int,
    is_listed: Callable[[str], bool],
    shown: set[str] | None = None,
) -> str:
    """Return the newest messages that fit, and add their ids to `shown`.

    In a thread, only that thread's count.
    """
    events, complete = await _read_timeline(reader, messages_max * EVENTS_PER_MESSAGE)
    edits = visibility.newest_first(event for event in events if is_edit(event))
    frame_bytes = len(f"{HEADING}\n{INCOMPLETE}")
    if max_bytes < frame_bytes:
        return ""
    left_bytes = min(max_bytes, HISTORY_MAX_BYTES) - frame_bytes
    lines: list[str] = []
    for event in events:
        if is_edit(event) or not is_listed(event["sender"]) or not _is_in_view(reader, event):
            continue
        text = _extract_latest_text(event, edits)
        line = f"> {event['sender']}: " + "\n>   ".join(text.splitlines())
        left_bytes -= len(line.encode()) + 1
        if left_bytes < 0 or len(lines) == messages_max:
            break
        if text:
            lines.append(line)
        if shown is not None:
            shown.add(event["event_id"])
    if not complete:
        lines.append(INCOMPLETE)
    return "\n".join([HEADING, *reversed(lines)]) if lines else ""


def _is_in_view(reader: Reader, event: Event) -> bool:
    root = reader.request.thread_root
    if not root or event["event_id"] == root:
        return True
    return as_dict(event, "content", "m.relates_to").get("event_id") == root


def _extract_latest_text(event: Event, edits: list[Event]) -> str:
    edit = next((edit for edit in edits if visibility.replaces(edit, event)), {})
    content = as_dict(edit, "content", "m.new_content") or event["content"]
    return quotes.shorten(quotes.extract_text(content) or "", MESSAGE_MAX_BYTES)


async def _read_timeline(reader: Reader, limit: int) -> tuple[list[Event], bool]:
    """Return the readable messages before the request, newest first, and whether that is all.

    The room's state is looked up again only where the asker's access may have changed.
    """
    request = reader.request
    lookups = reader.lookups
    context = await lookups.context(request.ghost, request.room_id, request.event_id, _TYPES, limit)
    readable: list[Event] = []
    # None means that the state must be looked up for the next message.
    state: list[Event] | None = None
    complete = bool(context)
    lookups_left = STATE_LOOKUPS_MAX
    for stored in as_list(context.get("events_before"))[:limit]:
        if "state_key" in stored:
            if reader.affects_access(stored):
                state = None
            continue
        event = await lookups.decrypt(request.ghost, stored)
        if not visibility.is_message(event):
            if as_dict(event, "content").get("ciphertext"):  # it could not be decrypted
                complete = False
            continue
        if state is None:
            if not lookups_left:
                return readable, False
            state = await reader.state_at(event)
            lookups_left -= 1
        if event["sender"] == request.sender or reader.allows(state, event):
            readable.append(event)
        else:
            complete = False
    return readable, complete
