"""SIGKILL the bridge while it receives a webhook, with a real Synapse and a sender that retries."""

import contextlib
from functools import partial

import aiohttp
import pytest

from corral.bridge import crashpoints as job_points
from corral.bridge.ledger.database import Target, connection
from corral.bridge.webhooks import crashpoints
from corral.local.servers import wait
from corral.local.servers.matrix_client import shown
from corral.local.stack.bridge import PERSON, Options, room_alias
from tests.crash.test_bridge_matrix_kills import TIMEOUT_S, Killed, folder, of_ghost  # noqa: F401
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.process import over
from tests.harness.bridge.warm_stack import WarmStack
from tests.harness.bridge.webhook_sender import sign, write_secret

# Each point, and the result of the retry.
KILLS = {
    crashpoints.VERIFIED: "accepted",
    crashpoints.WRITTEN: "accepted",
    crashpoints.COMMITTED: "duplicate",
    job_points.REPLY_SENT: "accepted",
}


@pytest.mark.suite("ci")
def test_every_point_is_killed_at():
    assert {value for name, value in vars(crashpoints).items() if name.isupper()} <= set(KILLS)


@contextlib.asynccontextmanager
async def running(base, **changes):
    ready_to_start()
    hook = {"agent": "echo", "room": room_alias(PERSON), "prompt": "Repeat.", "auth": "bearer"}
    settings = {
        "welcome": False,
        "placeholder_after_s": 600,
        "agent_budget": {"runs": 100},  # the admission then has several statements
        "webhooks": {"ci": hook | {"secret_file": write_secret(base)}},
        **changes,
    }
    async with WarmStack(Options(base / "stack", settings=settings)) as stack:
        killed = Killed(stack)
        await stack.start()
        async with await stack.person() as person, aiohttp.ClientSession() as http:
            yield killed, person, await stack.room(person), http


async def post(http, stack, body):
    """Return the result of a 2xx, or None."""
    with contextlib.suppress(aiohttp.ClientError):
        async with http.post(
            stack.webhook_url("ci"), data=body, headers=sign("bearer", body)
        ) as got:
            return (await got.json())["result"] if got.ok else None


async def test_each_delivery_gets_one_run_and_one_reply(folder):  # noqa: F811
    async with running(folder) as (killed, person, room_id, http):
        stack = killed.stack
        for count, (point, expected) in enumerate(KILLS.items(), 1):
            await killed.arm(point)
            result = await wait.until_async(
                partial(post, http, stack, point.encode()), TIMEOUT_S, "a 2xx"
            )
            await wait.until_true(lambda at=point: at in killed.kills(), TIMEOUT_S, point)
            await over(Target(stack.postgres.dsn("bridge")), count)
            assert result == expected
        replies = [shown(event) for event in await of_ghost(person, room_id, stack.ghost)]
        assert [reply.split("\n")[-2] for reply in replies] == list(KILLS)
        assert killed.starts() == len(KILLS)
        async with connection(Target(stack.postgres.dsn("bridge"))) as ledger:
            assert await ledger.fetchval("SELECT sum(runs) FROM bridge_usage") == len(KILLS)


async def test_a_delivery_that_waits_past_the_budget_runs_once_when_redelivered(folder):  # noqa: F811
    async with running(folder, unprompted_budget={"cost": 1}) as (killed, person, room_id, http):
        stack, target = killed.stack, Target(killed.stack.postgres.dsn("bridge"))

        async def deliver():
            return await wait.until_async(partial(post, http, stack, b"late"), TIMEOUT_S, "a 2xx")

        await killed.arm(job_points.FINISHED)
        async with connection(target) as ledger:
            # Keep the job waiting until the budget is spent.
            await ledger.execute(
                "ALTER TABLE bridge_delegations ALTER due_at SET DEFAULT '2100-01-01'"
            )
            assert await deliver() == "accepted"
            await ledger.execute(
                "INSERT INTO bridge_usage VALUES (now(), 'echo', '', true, 1, 0, 1);"
                "ALTER TABLE bridge_delegations ALTER due_at SET DEFAULT statement_timestamp();"
                "UPDATE bridge_delegations SET due_at = now()"
            )
            await wait.until_true(killed.kills, TIMEOUT_S, "the kill after the refusal")
            await ledger.execute("DELETE FROM bridge_usage")
            await wait.until_async(
                partial(of_ghost, person, room_id, stack.ghost), TIMEOUT_S, "a notice"
            )
        assert [await deliver(), await deliver()] == ["accepted", "duplicate"]
        await over(target, 2)
        notice, reply = map(shown, await of_ghost(person, room_id, stack.ghost))
        assert ("used up" in notice, "late" in reply, killed.starts()) == (True, True, 1)
