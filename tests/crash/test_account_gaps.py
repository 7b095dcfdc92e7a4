"""An account's bridge is killed around the stored gap of a room whose `/messages` fails."""

import sys
from collections import Counter

import pytest
import pytest_asyncio

from corral.bridge import crashpoints
from corral.bridge.account.timeline import PAGE_EVENTS
from corral.local.servers.ports import LOOPBACK
from corral.local.stack.bridge import BRIDGE
from tests.crash.test_account_kills import HOMESERVER, SETTINGS
from tests.harness.bridge.account_stack import ALICE, account_stack
from tests.harness.bridge.encrypted_stack import GHOST, encryption_on, secret_text
from tests.harness.fault_proxy import Fault, FaultProxy, Place

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def deployment():
    async with (
        account_stack(HOMESERVER, **SETTINGS) as stack,
        FaultProxy(Place(port=stack.facts["synapse_port"]), Place()) as proxy,
        stack.sender(ALICE) as alice,
    ):
        url = f"http://{LOOPBACK}:{proxy.port}"
        stack.configure({"account_rate_per_min": 0}, homeserver_url=url, merge_messages=False)
        await stack.start(BRIDGE)
        yield stack, proxy, alice, await stack.accept_chat(alice)


@pytest.mark.parametrize(
    ("storing", "filling", "state"),
    [
        (crashpoints.GAP_STORED, crashpoints.GAP_ADMITTED, []),
        (crashpoints.GAP_STORED, crashpoints.GAP_FILLED, encryption_on()),
        (crashpoints.POSITION, crashpoints.GAP_ADMITTED, encryption_on()),
        (crashpoints.BATCH_ADMITTED, crashpoints.INTAKE, []),
    ],
)
async def test_each_message_is_recorded_once_and_in_order(deployment, storing, filling, state):
    stack, proxy, alice, other = deployment
    room = await alice.room(GHOST, initial_state=state)
    await alice.ask(room)
    await stack.idle()
    texts, kills = [secret_text() for _ in range(3)], Counter(stack.kills())
    async with stack.down():
        needle = f"/messages?dir=b&limit={PAGE_EVENTS}&from=".encode()
        rule = proxy.arm(needle, Fault.CUT_REQUEST, times=sys.maxsize)
        asked = [await alice.say(room, texts[0])]
        for number in range(PAGE_EVENTS + 5):
            await alice.send(room, {"number": number}, "org.example.filler")
        asked.append(await alice.say(room, texts[1]))
        await alice.send(other, {}, "org.example.filler")
        stack.next_arms.append(storing)
    alice.client.invalidate_outbound_session(room)
    asked.append(await alice.say(room, texts[2]))
    await alice.ask(other)
    assert room in (await stack.findings("doctor"))["sync_gap"]["text"]
    assert not any(map(stack.agent.starts, texts))
    async with stack.killed_at(filling):
        rule.times = 0
    await alice.ask(room)
    assert Counter(stack.kills()) - kills == {storing: 1, filling: 1}
    jobs = "SELECT array_agg(event_id ORDER BY seq) FROM bridge_delegations WHERE room_id = $1"
    assert (await stack.value(jobs, room))[1:-1] == asked
    assert [len(alice.replies(room, one)) for one in asked] == [1, 1, 1]
    assert max(map(stack.agent.starts, texts)) == 1
    await stack.until("SELECT count(*) = 0 FROM bridge_sync_gaps")
