"""Filters for a ghost's `/sync`, and the events and invitations in its response."""

import math
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from corral.bridge.matrix.fields import as_dict, as_int, as_list, as_text

SYNC_WAIT_S: Final = 30  # of a long poll
_FILTER: Final = (
    '{"room":{"timeline":%s,"state":{"types":[]},"ephemeral":{"types":[]},'
    '"account_data":{"types":[]}},"presence":{"types":[]},"account_data":{"types":[]}}'
)
ONLY_INVITES: Final = _FILTER % '{"types":[]}'
ONLY_MESSAGES: Final = _FILTER % (
    '{"types":["m.room.message","m.room.encrypted","m.reaction","m.room.redaction",'
    '"m.sticker","org.matrix.msc3381.poll.start",'
    '"m.room.member","m.room.encryption","m.room.tombstone",'
    '"m.bridge","uk.half-shot.bridge","io.element.functional_members"],"limit":100}'
)


@dataclass(frozen=True)
class News:
    """New events, each with its `room_id` and in room order, and invitations as (room, inviter)."""

    position: str
    events: Sequence[dict[str, Any]]
    invitations: Sequence[tuple[str, str]]


def parse_response(position: str, answer: Mapping[str, Any], user_id: str) -> News:
    """Parse the sync response of the ghost `user_id`, skipping anything malformed."""
    events: list[dict[str, Any]] = []
    for room_id, room in as_dict(answer.get("rooms"), "join").items():
        events += since_invitation(
            as_list(as_dict(room, "timeline").get("events")), room_id, user_id
        )
    invited = as_dict(answer.get("rooms"), "invite").items()
    return News(position, events, [(room_id, _inviter(room, user_id)) for room_id, room in invited])


def age_s(event: object) -> float:
    """Return an event's age, or infinity. A homeserver need not send `age`."""
    age_ms = as_int(as_dict(event, "unsigned").get("age"))
    sent_ms = as_int(as_dict(event).get("origin_server_ts"))
    if age_ms is not None:
        return age_ms / 1000
    return math.inf if sent_ms is None else time.time() - sent_ms / 1000


def since_invitation(timeline: list[Any], room_id: str, user_id: str) -> list[dict[str, Any]]:
    """Drop the room's history from before the ghost was invited: it was not meant for the agent."""
    kept: list[dict[str, Any]] = []
    for event in timeline:
        if _is_about(event, user_id) and as_dict(event, "content").get("membership") == "invite":
            kept.clear()
        elif isinstance(event, dict):
            kept.append({**event, "room_id": room_id})
    return kept


def _is_about(event: Any, user_id: str) -> bool:
    return as_dict(event).get("type") == "m.room.member" and event.get("state_key") == user_id


def _inviter(room: object, user_id: str) -> str:
    for event in as_list(as_dict(room, "invite_state").get("events")):
        if _is_about(event, user_id):
            return as_text(event.get("sender")) or ""
    return ""
