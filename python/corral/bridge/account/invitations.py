"""Find the invitations to direct chats that were not accepted."""

from collections.abc import AsyncIterator
from typing import Any

from mautrix.api import Path

from corral.bridge.matrix.addresses import resolve_room
from corral.bridge.matrix.client import MatrixRooms
from corral.bridge.matrix.directory import RoomDirectory
from corral.bridge.matrix.fields import as_dict, as_id, as_list
from corral.bridge.settings import BridgeSettings
from corral.core.diagnosis.findings import Finding, warning


async def check_invitations(settings: BridgeSettings, client: MatrixRooms) -> list[Finding]:
    """Somebody who has opened a direct chat of their own needs no invitation."""
    findings = []
    directory = RoomDirectory(client)
    for agent in settings.agents:
        account = client.user_id(agent)
        chats = as_dict(await client.get(agent, Path.v3.user[account].account_data["m.direct"]))
        for person in settings.list_people(agent):
            verb = await _describe_answer(client, agent, person, chats.get(person))
            if not verb:
                continue
            own_chat = await resolve_room(client, directory, agent, person)
            if isinstance(own_chat, str):
                continue
            text = f"{person} {verb} the invitation from {account}"
            hint = f"check that user id; its owner can also start a direct chat with {account}"
            findings.append(warning(f"account {agent}", "invitation_unaccepted", text, hint))
    return findings


async def has_answered(client: MatrixRooms, agent: str, person: str) -> bool:
    """Whether the person is known to have accepted or declined, or to have a chat of their own."""
    account = client.user_id(agent)
    chats = as_dict(await client.get(agent, Path.v3.user[account].account_data["m.direct"]))
    async for member in _read_memberships(client, agent, person, chats.get(person)):
        if as_dict(member, "content").get("membership") != "invite":
            return True
    return isinstance(await resolve_room(client, RoomDirectory(client), agent, person), str)


async def _describe_answer(
    client: MatrixRooms, agent: str, person: str, room_ids: object
) -> str | None:
    """Return the words for an open or declined invitation, or None if there is neither."""
    async for member in _read_memberships(client, agent, person, room_ids):
        before = as_dict(member, "unsigned", "prev_content").get("membership")
        after = as_dict(member, "content").get("membership")
        if after == "invite":
            return "has not accepted"
        if before == "invite" and after == "leave":
            return "has declined"
    return None


async def _read_memberships(
    client: MatrixRooms, agent: str, person: str, room_ids: object
) -> AsyncIterator[dict[str, Any]]:
    for entry in as_list(room_ids):
        room_id = as_id(entry)
        if not room_id:
            continue
        for member in as_list(await client.member_events(agent, room_id)):
            if member.get("state_key") == person:
                yield member
