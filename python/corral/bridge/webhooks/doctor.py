"""Check a webhook's secret, room and approver, for the doctor and the alerts."""

import asyncio

from corral.bridge.matrix.addresses import resolve_room
from corral.bridge.matrix.client import MatrixRooms
from corral.bridge.matrix.directory import RoomDirectory
from corral.bridge.ports import Forbidden
from corral.bridge.settings import BridgeSettings
from corral.bridge.webhooks.deliveries import load_hook
from corral.core.diagnosis.findings import Finding, fault, warning
from corral.core.errors import ConfigError


async def check_hook(
    settings: BridgeSettings,
    client: MatrixRooms,
    directory: RoomDirectory,
    name: str,
    known: str = "",
) -> Finding | None:
    """`known` is the id that the hook's room had last, which spares a search."""
    check = f"webhook {name}"
    hook = settings.webhooks[name]
    try:
        await asyncio.to_thread(load_hook, name, hook)
    except ConfigError as error:
        return fault(check, "webhook_secret", error.message, error.hint)
    room = await resolve_room(client, directory, hook.agent, hook.room, known)
    if isinstance(room, Forbidden):
        text = f"{hook.agent} cannot post to {hook.room} ({room.code}), so deliveries are refused"
        return fault(check, "webhook_room", text, f"invite {client.user_id(hook.agent)}")
    if hook.approver and isinstance(room, str):
        members = await client.joined_members(hook.agent, room)
        absent = isinstance(members, frozenset) and hook.approver not in members
        if absent or settings.intake_policy().access_refusal(hook.approver, room, hook.agent):
            text = f"the approver {hook.approver} is not in the room, or may not use the agent"
            return warning(check, "webhook_approver", text, "invite and allow that user")
    return None
