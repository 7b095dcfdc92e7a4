"""An agent on an ordinary account is killed around its login, its chats and its sync position.

CORRAL_ACCOUNT_SEEDS sets the number of random runs; CORRAL_SEED repeats them.
"""

import os
import time

import pytest
import pytest_asyncio

from corral.bridge import crashpoints
from corral.bridge.domain import Reason
from corral.bridge.encryption import crashpoints as keys
from corral.bridge.matrix.messages import NOTICES, PARTIAL, PLACEHOLDER
from corral.local.servers import wait
from corral.local.servers.synapse import UNLIMITED
from corral.local.stack.bridge import BRIDGE, POSTGRES
from tests.crash import test_encrypted_rooms as rooms
from tests.harness.bridge import unprompted_trial
from tests.harness.bridge.account_stack import ALICE, account_stack
from tests.harness.bridge.encrypted_stack import GHOST, TIMEOUT_S, encryption_on, secret_text
from tests.harness.bridge.nio_person import shown
from tests.harness.bridge.unprompted_trial import WORKER

pytestmark = pytest.mark.asyncio(loop_scope="module")

SEEDS = int(os.environ.get("CORRAL_ACCOUNT_SEEDS", "3"))
SETUP = [crashpoints.TOKEN_ISSUED, *rooms.SETUP, crashpoints.CHAT_CREATED]
AROUND_POSITION = [crashpoints.BATCH_ADMITTED, crashpoints.POSITION]
POINTS = [*AROUND_POSITION, crashpoints.INTAKE, keys.SYNCED, keys.KEYS, keys.QUEUED, keys.ADMITTED]
FAULTS = {(BRIDGE,): 3, (WORKER,): 2, (BRIDGE, WORKER): 2, (POSTGRES,): 1, (): 4}  # (): a point
SETTINGS = unprompted_trial.SETTINGS | {
    "welcome": False,
    "plain_direct_chats": False,
    "max_task_progress_posts": 3,
    "loop_turns_max": 0,
}
HOMESERVER = {"refreshable_access_token_lifetime": "5s", "rc_message": UNLIMITED}
HOMESERVER |= {"rc_joins": {"local": UNLIMITED}, "rc_invites": {"per_user": UNLIMITED}}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def stack():
    """The agent's messages are not rate limited here, but its logins are."""
    async with account_stack(HOMESERVER, **SETTINGS) as made:
        made.configure({"account_rate_per_min": 0})
        made.next_arms += SETUP
        yield made


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def alice(stack):
    async with stack.sender(ALICE) as person:
        await stack.start(BRIDGE)
        yield person


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def room(stack, alice):
    return await stack.accept_chat(alice)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def worker(stack, alice):
    await unprompted_trial.add_worker(stack)
    yield
    await stack.supervisor.stop(WORKER)


async def test_kills_during_setup_leave_one_device_and_one_chat(stack, alice, room):
    assert stack.kills() == SETUP
    devices = (await stack.bot.call("GET", "/devices"))["devices"]
    assert sum(device["device_id"].startswith("CORRAL") for device in devices) == 1
    assert (await stack.bot.call("GET", "/joined_rooms"))["joined_rooms"] == [room]


@pytest.mark.parametrize("point", [*POINTS, keys.QUEUING, keys.DECRYPTED, crashpoints.REPLY_SENT])
async def test_one_readable_reply_after_a_kill(stack, alice, room, point):
    await rooms.test_one_readable_reply_after_a_kill(stack, alice, room, point)


@pytest.mark.parametrize("point", AROUND_POSITION)
async def test_a_repeated_batch_runs_no_request_or_command_twice(stack, alice, point):
    plain, text = await alice.room(GHOST), secret_text()
    kills = stack.kills().count(point)
    async with stack.down():
        asked = [await alice.say(plain, one) for one in (text, "!status")]
        stack.next_arms.append(point)
    await alice.until(lambda: all(alice.replies(plain, one) for one in asked), "both replies")
    await alice.ask(plain)
    assert stack.kills().count(point) == kills + 1
    assert [len(alice.replies(plain, one)) for one in asked] == [1, 1]
    assert stack.agent.starts(text) == 1


test_a_question_and_an_edit_appear_once = rooms.test_a_question_and_an_edit_appear_once
test_progress_and_a_file_appear_once = rooms.test_progress_and_a_file_appear_once


async def inflict_fault(stack, rng, send):
    [names] = rng.choices(list(FAULTS), list(FAULTS.values()))
    if names:
        await send()
        await wait.at(time.monotonic() + rng.uniform(0, 0.25))
        for name in names:
            assert stack.supervisor.kill(name)
    else:
        async with stack.killed_at(rng.choice(POINTS)):
            await send()
    await send()  # while it restarts
    for name in (POSTGRES, BRIDGE, WORKER):
        await stack.supervisor.ready(name, TIMEOUT_S)


@pytest.mark.parametrize("run", range(SEEDS))
async def test_random_kills(stack, alice, worker, rng, run):
    """Each message starts the agent at most once, in order, and gets one final reply."""
    asked = {await alice.room(GHOST, initial_state=state): {} for state in ([], encryption_on())}

    async def send():
        for room_id, texts in asked.items():
            alice.client.invalidate_outbound_session(room_id)
            text = secret_text()
            texts[await alice.say(room_id, rng.choice(["", "slow 0.7 "]) + text)] = text

    for _ in range(2):
        await inflict_fault(stack, rng, send)
    for room_id, texts in asked.items():
        await alice.ask(room_id)  # the room has everything before this reply
        finals = [
            shown(event)["body"]
            for event in alice.messages(room_id, GHOST)[:-1]
            if not event["content"].get(PARTIAL) and "% done" not in shown(event)["body"]
        ]
        finals = [body for body in finals if body != PLACEHOLDER]
        assert len(finals) == len(texts), finals
        for body, text in zip(finals, texts.values(), strict=True):
            assert body in (text, NOTICES[Reason.CALL_UNCERTAIN])
            assert stack.agent.starts(text) <= 1
    assert stack.logins() <= 2


async def test_schedules_and_webhooks_end_exactly_once(stack, alice, worker, rng):
    async with stack.down():
        stack.configure(max_task_progress_posts=0)
    stack.supervisor.kill(WORKER)
    violations, ends = await unprompted_trial.run_trial(stack, alice, rng)
    assert violations == []
    assert ends["schedule", "answered"]
