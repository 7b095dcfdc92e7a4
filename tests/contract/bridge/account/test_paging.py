"""An account on a homeserver that pages as tuwunel and continuwuity do."""

import contextlib
import random

import aiohttp
import pytest
from aiohttp.test_utils import RawTestServer

from corral.bridge.account.timeline import SYNC_EVENTS
from corral.bridge.ledger.database import connection
from corral.local.servers.ports import LOOPBACK
from corral.local.stack.bridge import BRIDGE
from tests.harness.bridge.account_stack import ALICE, account_stack
from tests.harness.bridge.counter_paging import CounterPaging
from tests.harness.bridge.encrypted_stack import GHOST, encryption_on
from tests.harness.bridge.nio_person import ok
from tests.harness.postgres import hold_lock

MESSAGES = 100
SETTINGS = {
    "welcome": False,
    "merge_messages": False,
    "sender_rate_per_min": 0,
    "room_rate_per_min": 0,
    "room_queue_capacity": MESSAGES,
}
NO_RATE_LIMIT = {"rc_message": {"per_second": 1000, "burst_count": 1000}}
POSITION = "SELECT position FROM bridge_accounts"
HAS_JOBS = "SELECT count(*) >= $1 FROM bridge_delegations"
GAP_END = "SELECT until FROM bridge_sync_gaps"


@contextlib.asynccontextmanager
async def delay_admissions(stack):
    async with connection(stack.target) as database, database.transaction():
        await hold_lock(
            database,
            "LOCK bridge_appservice_transactions, bridge_encrypted_events IN EXCLUSIVE MODE",
        )
        yield


async def create_room(stack, alice, **options):
    """The account joins it before the bridge has ever run."""
    room = await alice.room(**options)
    ok(await alice.client.room_invite(room, GHOST))
    await stack.bot.join(room)
    await alice.membership(room, GHOST, "join")
    return room


async def move_position(stack, alice, room):
    """The position then is the number of an event in this room, and of none in any other."""
    await stack.idle()
    before = await stack.value(POSITION)
    await alice.send(room, {}, "org.example.filler")
    await stack.until(f"{POSITION} WHERE position <> $1", before)


async def write_during_slow_admission(stack, say, count, *, is_killed):
    """Each message wakes a sync, whose position is then that event's own number."""
    await stack.idle()  # a kill during a call would leave its outcome unknown
    async with contextlib.AsyncExitStack() as slow:
        await slow.enter_async_context(delay_admissions(stack))
        for _ in range(count):
            before = await stack.value(GAP_END)
            await say(1)
            await stack.until(f"{GAP_END} WHERE until IS DISTINCT FROM $1", before)
        if is_killed:  # a new process has only the stored gap
            async with stack.down():
                await slow.aclose()
    await stack.until(f"SELECT NOT EXISTS ({GAP_END})")


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "encrypted", [False, pytest.param(True, marks=pytest.mark.variant(every=5))]
)
async def test_messages_run_once_through_slow_admissions_and_an_outage(seed, encrypted):
    rng = random.Random(seed)
    sent = []

    async def say(count):
        for _ in range(count):
            sent.append(f"message {len(sent)}")
            await alice.say(room, sent[-1])

    async with (
        account_stack(NO_RATE_LIMIT, encryption=encrypted, **SETTINGS) as stack,
        stack.sender(ALICE) as alice,
        aiohttp.ClientSession() as http,
    ):
        proxy = CounterPaging(http, stack.homeserver.url)
        async with RawTestServer(proxy.forward, host=LOOPBACK) as server:
            stack.configure(homeserver_url=f"http://{LOOPBACK}:{server.port}")
            state = encryption_on() if encrypted else ()
            room = await create_room(stack, alice, initial_state=state)
            other = await create_room(stack, alice)
            await alice.say(room, "from before the first start")
            await stack.start(BRIDGE)
            if encrypted:  # Alice's client must learn of the new device
                await stack.device()
                await alice.sync(0)
                alice.client.invalidate_outbound_session(room)

            await move_position(stack, alice, other)
            async with stack.down():
                await say(2 * SYNC_EVENTS)
            await stack.until(HAS_JOBS, len(sent))
            for is_killed in (False, True) * 2:
                count = rng.randint(5, 14)
                await write_during_slow_admission(stack, say, count, is_killed=is_killed)
            await say(MESSAGES - len(sent))

            await stack.until(HAS_JOBS, MESSAGES)
            await stack.idle()
            assert stack.agent.prompts == sent
            assert not await stack.value(HAS_JOBS, MESSAGES + 1)
            assert proxy.overruns
            await stack.supervisor.stop(BRIDGE)
