"""Several ledgers use one account on a real Synapse, and only one of them answers."""

import asyncio
import sys

import pytest

from corral.bridge import crashpoints
from corral.bridge.account.claims import RECORD_TYPE
from corral.bridge.account.problems import IN_USE, RESTORED_ELSEWHERE, TAKEN_OVER
from corral.local.accounts.checks import _fetch_json
from corral.local.servers import wait
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.servers.supervisor import Service
from corral.local.servers.synapse import UNLIMITED
from corral.local.stack.bridge import BRIDGE
from tests.contract.bridge.account.test_outages import copy_database
from tests.harness.bridge.account_stack import ALICE, account_stack
from tests.harness.bridge.encrypted_stack import GHOST, TIMEOUT_S

HOMESERVER = {"rc_login": {"address": UNLIMITED, "account": UNLIMITED}, "rc_message": UNLIMITED}
READY, STANDBY = "ready", "another_replica_takes_transactions"


@pytest.fixture
async def stack():
    async with account_stack(HOMESERVER, welcome=False) as made:
        try:
            yield made
        finally:
            await made.supervisor.stop(*(set(made.supervisor.services) - set(made.processes)))


@pytest.fixture
async def alice(stack):
    async with stack.sender(ALICE) as person:
        yield person


async def start_other(stack, name, copy_of=None):
    """Start a bridge on a copy of a database, or else on the stack's own. Return its URL."""
    port, argv = free_port(), [sys.executable, "-P", "-m", "corral.bridge.main", "run"]
    environment = {**stack.bridge.environment, "BRIDGE_LISTEN_PORT": str(port)}
    if copy_of:
        await copy_database(stack, copy_of, name)
        environment["BRIDGE_DATABASE"] = stack.postgres.dsn(name)
    stack.supervisor.add(Service(name, lambda _: argv, environment, stack.base))
    await stack.supervisor.start(name)
    return f"http://{LOOPBACK}:{port}"


async def wait_for_states(urls, *expected):
    async def has_settled():
        found = [await _fetch_json(f"{url}/readyz") for url in urls]
        states = [READY if one.get("ready") else one.get("reason", "") for one in found]
        return sorted(states) == sorted(expected)

    await wait.until_async(has_settled, TIMEOUT_S, str(expected))


async def list_devices(stack):
    devices = (await stack.bot.call("GET", "/devices"))["devices"]
    return [one["device_id"] for one in devices if one["device_id"].startswith("CORRAL")]


async def check_one_answers(stack, alice, room):
    await alice.sync(0)
    alice.client.invalidate_outbound_session(room)
    await alice.ask(room)
    prompts = stack.agent.prompts
    assert len(prompts) == len(set(prompts)) == len(alice.messages(room, GHOST))
    assert len(await list_devices(stack)) == 1


async def test_kills_during_a_refusal_and_a_take_over_leave_one_owner(stack, alice):
    old = await start_other(stack, "former", "template0")
    room = await stack.accept_chat(alice)
    devices = await list_devices(stack)
    points = [crashpoints.CLAIM_REFUSED, crashpoints.CLAIM_COMMITTED, crashpoints.CLAIM_PUBLISHED]
    stack.next_arms += points
    async with stack.starting():
        assert "--take-over" in (await stack.problem(IN_USE))["hint"]
        assert await list_devices(stack) == devices
        await check_one_answers(stack, alice, room)
        assert (await stack.run("bridge", "take-over", "nobody"))[0] == 64
        assert (await stack.run("bridge", "take-over"))[0] == 0
    assert stack.kills() == points
    await wait_for_states([old], TAKEN_OVER)
    await check_one_answers(stack, alice, room)

    await stack.run("bridge", "take-over", BRIDGE_DATABASE=stack.postgres.dsn("former"))
    await stack.problem(TAKEN_OVER)
    await wait_for_states([old], READY)
    await check_one_answers(stack, alice, room)
    await stack.supervisor.stop(BRIDGE)
    await wait_for_states([await start_other(stack, "restored", "bridge")], TAKEN_OVER)
    await check_one_answers(stack, alice, room)


async def test_kills_during_a_take_back_leave_one_notice_and_no_run(stack, alice):
    await stack.start(BRIDGE)
    room = await stack.accept_chat(alice)
    await alice.say(room, "slow 600 first")
    await stack.until("SELECT true FROM bridge_delegations WHERE state = 'awaiting_task'")
    await alice.say(room, "pay the invoice")
    await stack.until("SELECT true FROM bridge_delegations WHERE state = 'pending'")
    other = await start_other(stack, "other", "template0")
    await wait_for_states([other], IN_USE)
    await stack.run("bridge", "take-over", BRIDGE_DATABASE=stack.postgres.dsn("other"))
    await wait_for_states([other], READY)
    await stack.problem(TAKEN_OVER)
    await stack.supervisor.stop(BRIDGE)
    stack.next_arms += [crashpoints.CLAIM_COMMITTED, crashpoints.FINISHED]  # of the first job
    stack.next_arms += [crashpoints.RESULT, crashpoints.REPLY_SENT]
    async with stack.starting():
        await stack.run("bridge", "take-over")
    stack.agent.finish()
    await stack.idle()
    await alice.sync(0)
    alice.client.invalidate_outbound_session(room)
    await alice.ask(room)
    assert len(stack.kills()) == 4
    texts = [event["content"]["body"] for event in alice.messages(room, GHOST)]
    assert sum("took over my account" in text for text in texts) == 1
    assert stack.agent.starts("invoice") == 0


@pytest.mark.parametrize("has_record", [True, False], ids=["current", "release 0.4"])
async def test_each_restore_of_a_backup_stops_the_copy_before_it(stack, alice, has_record):
    await stack.start(BRIDGE)
    room = await stack.accept_chat(alice)
    await alice.ask(room)
    await stack.idle()
    async with stack.down():
        if not has_record:
            await stack.value("TRUNCATE bridge_account_claims, bridge_storage")
            await stack.bot.call("PUT", f"/user/{GHOST}/account_data/{RECORD_TYPE}", {})
            await wait_for_states([await start_other(stack, "fresh", "template0")], IN_USE)
        await copy_database(stack, "bridge", "backup")
    await check_one_answers(stack, alice, room)
    first = await start_other(stack, "first", "backup")
    await stack.problem(RESTORED_ELSEWHERE)
    await wait_for_states([first], READY)
    await check_one_answers(stack, alice, room)
    twins = await asyncio.gather(*(start_other(stack, name, "backup") for name in "ab"))
    await wait_for_states([first], RESTORED_ELSEWHERE)
    await wait_for_states(twins, READY, RESTORED_ELSEWHERE)
    await check_one_answers(stack, alice, room)


async def test_of_two_new_deployments_that_start_at_once_one_continues(stack, alice):
    twins = await asyncio.gather(*(start_other(stack, name, "template0") for name in "ab"))
    await wait_for_states(twins, READY, IN_USE)
    await check_one_answers(stack, alice, await stack.accept_chat(alice))


async def test_a_standby_is_the_same_deployment(stack, alice):
    await stack.start(BRIDGE)
    room = await stack.accept_chat(alice)
    standby = await start_other(stack, "standby")
    await wait_for_states([standby], STANDBY)
    await check_one_answers(stack, alice, room)
    await stack.supervisor.stop(BRIDGE)
    await wait_for_states([standby], READY)
    await check_one_answers(stack, alice, room)
    assert stack.logins() == 1
