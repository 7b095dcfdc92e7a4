"""An agent learns who has ever been in a room, because that decides which home serves it."""

from unittest.mock import AsyncMock, Mock

import pytest

from corral.bridge.matrix.directory import RoomDirectory
from corral.bridge.origins import Origin
from corral.bridge.ports import Unreachable
from corral.bridge.worker.job.chats import describe_chat
from corral.core.wire.chats import digest_user

ADA, BOB, SCOUT, ROOM = "@ada:a.test", "@bob:a.test", "@scout:a.test", "!room:a.test"


def member(user, membership="join"):
    return {"type": "m.room.member", "state_key": user, "content": {"membership": membership}}


async def describe(*others, joined=frozenset([ADA, SCOUT]), **fields):
    client = AsyncMock(user_id=lambda _: SCOUT, options=Mock(ghosts=["scout"]))
    client.joined_members.return_value = joined
    create = {"type": "m.room.create", "state_key": "", "content": {}}
    client.state_events.return_value = [create, member(ADA), member(SCOUT), *others]
    job = Mock(job_id="job", room_id=ROOM, ghost="scout", has_event=False, task_id=None)
    job.configure_mock(**{"context_key": None} | fields)
    return await describe_chat(job, Mock(directory=RoomDirectory(client)))


@pytest.mark.parametrize("membership", ["invite", "leave", "ban"])
async def test_a_person_who_is_not_there_now_still_counts(membership):
    assert (await describe()).people == (digest_user(ADA),)
    assert len((await describe(member(BOB, membership))).people) == 2


async def test_a_room_that_cannot_be_read_is_not_named():
    assert not (await describe(joined=Unreachable("down"))).room


async def test_only_a_webhook_with_its_own_conversation_is_named():
    hook = {"origin": Origin.WEBHOOK, "origin_name": "ci"}
    assert (await describe(context_key=f"{ROOM}\njob", **hook)).webhook == "ci"
    assert not (await describe(**hook)).webhook
    assert (await describe(context_key=f"{ROOM}\njob", origin=Origin.SCHEDULE)).people
