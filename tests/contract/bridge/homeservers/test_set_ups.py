"""Deployments with settings of their own, behind the proxy that imitates other homeservers."""

from unittest.mock import AsyncMock

from corral.local.servers import wait
from corral.local.stack.bridge import BRIDGE
from tests.contract.bridge.conversation.deployment import ECHO, SCRIBE
from tests.contract.bridge.homeservers.conftest import QuirkyDeployment, scratch_folder
from tests.harness.bridge.nio_person import TIMEOUT_S, NioPerson
from tests.harness.bridge.quirks import Quirk


async def test_an_agent_missing_from_the_registration_does_not_stop_the_others():
    with scratch_folder() as folder:
        bridge = QuirkyDeployment(folder)
        users = bridge.registration["namespaces"]["users"]
        users[:] = [user for user in users if "echo" not in user["regex"]]  # the first agent
        bridge.stack.homeserver.write()
        bridge.stack.supervisor.services[BRIDGE].ready = AsyncMock(
            return_value=True
        )  # /readyz is 503
        async with bridge.running(), NioPerson(bridge.url, "alice") as alice:
            room_id = await alice.room(SCRIBE)
            bridge.proxy.quirks.add(Quirk.LOSES_TRANSACTIONS)
            await alice.say(room_id, "lost in transit")
            await alice.sees(room_id, SCRIBE, "lost in transit")
            await wait.until_async(bridge.warnings, TIMEOUT_S, "a warning")
            assert await bridge.problems() == {"ghost_not_ours"}
            [line] = [line for line in bridge.log().splitlines() if "skipping an agent" in line]
            assert "echo" in line


async def test_a_wrong_state_event_does_not_make_a_plain_room_encrypted():
    with scratch_folder() as folder:
        bridge = QuirkyDeployment(folder, encryption=True)
        async with bridge.running(), NioPerson(bridge.url, "alice") as alice:
            room_id = await alice.room(ECHO)
            await bridge.settled(await alice.say(room_id, "in the clear"))
            await alice.sync(0)
            assert "m.room.encrypted" not in {event["type"] for event in alice.timeline[room_id]}
            await alice.sees(room_id, ECHO, "in the clear")
