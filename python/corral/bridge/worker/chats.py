"""Describe a job's chat to its agent: the place, whether it is a group, and the sender's rank."""

import asyncio
import contextlib
from dataclasses import replace
from typing import Final

from corral.bridge.context_keys import ContextKey
from corral.bridge.ledger.jobs import Job
from corral.bridge.matrix.directory import Room
from corral.bridge.origins import Origin
from corral.bridge.worker.homeserver import Homeserver
from corral.core.chat.grammar import Kind
from corral.core.ids import hex_id
from corral.core.wire.chats import PEOPLE_MAX, Chat, digest_user

LOOKUP_TIMEOUT_S: Final = 3.0
ADMIN_POWER_LEVEL: Final = 100  # what clients call "Admin"


async def describe_chat(job: Job, homeserver: Homeserver, lineage: str = "") -> Chat:
    """If the homeserver does not say, the room is a group and the sender is no admin."""
    key = ContextKey.parse(job.context_key or job.room_id)
    is_isolated = key.branch == job.job_id and not job.task_id  # it has no place in its room
    if is_isolated and job.origin is Origin.WEBHOOK:
        return Chat(unprompted=True, one_off=True, webhook=job.origin_name or "")
    chat = Chat(unprompted=not job.has_event)
    place = hex_id("corral.bridge.place/1", job.ghost, str(key._replace(branch="")))
    # A webhook's text is not its approver's.
    group = job.has_event or job.rules.acts_for_owner
    admin = False
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(LOOKUP_TIMEOUT_S):
            room = await homeserver.directory.get(job.room_id)
            if isinstance(room, Room):
                chat = _add_people(chat, job.room_id, room)
                group = group and not room.has_one_person
            # Only commands depend on the rank, so other messages cost no request.
            if job.has_event and job.summary.kind is not Kind.REQUEST:
                level = await homeserver.client.power_level(job.room_id, job.sender)
                admin = level is not None and level >= ADMIN_POWER_LEVEL
    if is_isolated:
        return replace(chat, one_off=not job.has_event)
    return replace(
        chat,
        place=place,
        group=group,
        admin=admin,
        retry=job.repeats_work,
        lineage=lineage,
        start_by_ms=job.start_by_ms or 0,
    )


def _add_people(chat: Chat, room_id: str, room: Room) -> Chat:
    is_group = bool(room.ghosts) and not room.has_one_person
    if not (room.people or is_group):
        return chat
    people = sorted(map(digest_user, room.people)) if len(room.people) <= PEOPLE_MAX else []
    return replace(chat, room=hex_id("corral.bridge.room/1", room_id), people=tuple(people))
