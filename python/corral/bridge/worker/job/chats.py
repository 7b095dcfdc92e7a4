"""Describe a job's chat to its agent: the place, whether it is a group, and the sender's rank."""

import asyncio
import contextlib
from dataclasses import replace
from typing import Final

from corral.bridge.context_keys import ContextKey, find_task
from corral.bridge.ledger.queue.jobs import Job
from corral.bridge.matrix.chats import describe_room, identify_place
from corral.bridge.matrix.directory import Room
from corral.bridge.origins import Origin
from corral.bridge.worker.job.homeserver import Homeserver
from corral.core.chat.grammar import Kind
from corral.core.wire.chats import Chat

LOOKUP_TIMEOUT_S: Final = 3.0
ADMIN_POWER_LEVEL: Final = 100  # what clients call "Admin"


async def describe_chat(job: Job, homeserver: Homeserver, lineage: str = "") -> Chat:
    """If the homeserver does not say, the room is a group and the sender is no admin."""
    key = ContextKey.parse(job.context_key or job.room_id)
    is_isolated = key.branch == job.job_id and not job.task_id  # it has no place in its room
    if is_isolated and job.origin is Origin.WEBHOOK:
        return Chat(unprompted=True, one_off=True, webhook=job.origin_name or "")
    chat = Chat()
    place = identify_place(job.ghost, str(key))
    # A webhook's text is not its approver's.
    group = job.has_event or job.rules.acts_for_owner
    admin = False
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(LOOKUP_TIMEOUT_S):
            room = await homeserver.directory.get(job.room_id)
            if isinstance(room, Room):
                chat = describe_room(job.room_id, room)
                group = group and not room.has_one_person
            # Only commands depend on the rank, so other messages cost no request.
            if job.has_event and job.summary.kind is not Kind.REQUEST:
                level = await homeserver.client.power_level(job.room_id, job.sender)
                admin = level is not None and level >= ADMIN_POWER_LEVEL
    chat = replace(chat, unprompted=not job.has_event)
    if is_isolated:
        return replace(chat, one_off=not job.has_event)
    chat = replace(chat, retry=job.repeats_work, start_by_ms=job.start_by_ms or 0)
    if job.origin is Origin.PULL:
        return replace(chat, one_off=True, pull=job.pull or "", pull_event=job.pull_event or "")
    if find_task(job.context_key):  # a reply gives the conversation none of a chat's rights
        chat = replace(chat, one_off=True)
    return replace(chat, place=place, group=group, admin=admin, lineage=lineage)
