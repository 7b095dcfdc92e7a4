"""Find out whether a request's thread has messages that its agent does not get."""

from collections.abc import Collection
from typing import Final

from corral.bridge.intake.rooms import visibility
from corral.bridge.intake.rooms.visibility import Reader
from corral.bridge.intake.stages.facts import Batch

NOTE: Final = (
    "[Other messages of this thread were left out. Say so if you need them. The operator's "
    "setting history_messages decides how many recent messages you get.]"
)


async def has_gap(batch: Batch, reader: Reader, shown: Collection[str]) -> bool:
    """Whether an earlier message is neither in the prompt (`shown`) nor meant for the agent."""
    request = reader.request
    root = request.thread_root
    if root is None:
        return False
    events = await batch.lookups.thread(request.ghost, request.room_id, root, request.event_id)
    earlier = {root}
    for event in events:
        is_agents_own = batch.ghosts.by_user.get(event["sender"]) == request.ghost
        if visibility.sent_ms(event) <= reader.asked_ms and not is_agents_own:
            earlier.add(event["event_id"])
    # Without a reply, the agent has the root already or gets it from `add_thread_root`.
    known = {request.event_id, request.reply_to or root, *shown}
    for link in await batch.get_links(request.room_id):
        if link.ghost == request.ghost:
            known |= {link.event_id, link.request or ""}
    others = sorted(earlier - known)
    if not others:
        return False
    return await batch.store.has_unaddressed(others, request.ghost)
