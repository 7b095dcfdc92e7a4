"""Recognise that somebody enters a room in which one person was alone with agents. No I/O."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

from corral.bridge.matrix.fields import as_dict, as_id, as_int

MEMBERS_MAX: Final = 16  # a larger room was no direct chat a moment ago, so it is not examined
_PRESENT: Final = ("invite", "join")


def is_arrival(event: Mapping[str, Any]) -> bool:
    """Whether a member event invites or admits somebody who was neither invited nor joined."""
    before = as_dict(event, "unsigned", "prev_content") or as_dict(event, "prev_content")
    after = as_dict(event, "content")
    return after.get("membership") in _PRESENT and before.get("membership") not in _PRESENT


def ends_privacy(
    arrival: Mapping[str, Any], members: Sequence[Mapping[str, Any]], ignored: Collection[str]
) -> bool:
    """Whether at most one other person was there, and the conversation may be somebody else's.

    `members` are the current member events, which may be newer than the arrival. A newer one does
    not show that its user was there before, so in doubt the conversation ends.
    """
    arrived_ms = as_int(arrival.get("origin_server_ts")) or 0
    others = [
        event
        for event in members
        if as_id(event.get("state_key")) not in (*ignored, arrival["state_key"])
    ]
    present = 0
    for event in others:
        is_member = as_dict(event, "content").get("membership") in _PRESENT
        since_ms = as_int(event.get("origin_server_ts")) or 0
        if is_member and since_ms < arrived_ms:
            present += 1
    return bool(others) and present <= 1
