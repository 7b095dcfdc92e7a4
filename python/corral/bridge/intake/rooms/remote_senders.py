"""Find out which senders of a transaction are people on a bridged network."""

from collections.abc import Sequence
from typing import Any

from corral.bridge.intake.rooms.lookups import Lookups
from corral.bridge.limits import Policy
from corral.bridge.matrix import portals
from corral.bridge.matrix.fields import as_dict, as_id


async def identify_senders(policy: Policy, lookups: Lookups, received: Sequence[Any]) -> None:
    """Record the result in `policy`. In a room that cannot be read, the name alone decides."""
    if policy.bridged is None:
        return
    senders: dict[str, set[str]] = {}
    for event in map(as_dict, received):
        room_id = as_id(event.get("room_id"))
        sender = as_id(event.get("sender"))
        if room_id and event.get("type") in portals.STATE_TYPES:
            lookups.directory.observe(event)
        elif room_id and sender and "state_key" not in event and policy.bridged.is_doubtful(sender):
            senders.setdefault(room_id, set()).add(sender)
    for room_id, names in senders.items():
        room = await lookups.room(room_id)
        for sender in names:
            remote = not room.known or room.portal.is_remote(sender)
            policy.bridged.record(sender, room_id, remote=remote)
