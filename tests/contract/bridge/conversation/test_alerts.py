"""Faults notify the operator once at their start and once at their end, across kills."""

import asyncio
import contextlib
import os
import signal
import subprocess

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from corral import programs
from corral.bridge import crashpoints
from corral.bridge.alerts import watch
from corral.core.crashpoints import registered
from corral.local.servers import wait
from corral.local.servers.ports import free_port
from corral.local.stack.bridge import BRIDGE
from tests.contract.bridge.conversation.deployment import ECHO
from tests.contract.bridge.conversation.test_notifications import CAUSE, FAILURE, notifications
from tests.harness.bridge.nio_person import TIMEOUT_S, ok
from tests.harness.bridge.webhook_sender import SECRET, write_secret

pytestmark = pytest.mark.asyncio(loop_scope="session")

KILLS = (watch.WRITTEN, watch.COMMITTED, crashpoints.ROOM_NOTICE_SENT)
RESET = """
    TRUNCATE bridge_alerts, bridge_failed_runs, bridge_reported_faults;
    UPDATE bridge_delegations SET resolved_at = now() WHERE state IN ('ambiguous', 'dead')
"""
CALM = """
    SELECT NOT EXISTS (SELECT FROM bridge_alerts WHERE state <> 'ended')
       AND NOT EXISTS (SELECT FROM bridge_room_notices WHERE done_at IS NULL AND kind = 'alert')
"""


class Operator:
    def __init__(self, bridge, person):
        self.bridge, self.person = bridge, person

    async def alerts(self):
        """The alerts that the homeserver would push to the operator, oldest first."""
        bodies = [one["content"].get("body", "") for one in await notifications(self.person)]
        return [body for body in bodies if body.startswith(("Fault:", "Resolved:"))]

    async def is_told(self, text):
        async def arrived():
            return any(text in body for body in await self.alerts())

        await wait.until_async(arrived, TIMEOUT_S, text)

    @contextlib.asynccontextmanager
    async def sees_fault(self, text):
        """Wait for the fault's alert, and kill the bridge. The block must end the fault."""
        await self.is_told(text)
        self.bridge.stack.supervisor.kill(BRIDGE, signal.SIGKILL)
        yield
        await self.is_told("Resolved:")
        await self.bridge.until(CALM)
        begun, ended = await self.alerts()
        assert begun.startswith("Fault:")
        assert "Next step:" in begun
        assert ended.startswith("Resolved:")


@contextlib.asynccontextmanager
async def watched(bridge, person, address=None, **settings):
    await bridge.sql.execute(RESET)
    operator = address or person.user_id
    async with bridge.configured(operator=operator, alert_after_s=1, **settings):
        yield Operator(bridge, person)


async def run_command(bridge, *words):
    (program,) = programs.find_configured(variables := bridge.stack.environment())
    (answer,) = await programs.query(program, [programs.Question("", words)], variables)
    return answer.data


async def fail_runs(bridge, person, room, runs):
    bridge.script["my secret"] = FAILURE
    for _ in range(runs):
        await bridge.settled(await person.say(room, "my secret"))


@pytest.mark.suite("ci")
async def test_every_point_is_killed_at():
    assert {one for one in registered() if one.startswith("alerts.")} <= set(KILLS)


@pytest.mark.parametrize("point", KILLS)
async def test_a_failing_agent(bridge, alice, direct, point):
    async with watched(bridge, alice) as operator:
        await fail_runs(bridge, alice, direct, 2)
        await bridge.killed.arm(point)
        await fail_runs(bridge, alice, direct, 1)
        await wait.until_true(lambda: point in bridge.killed.kills(), TIMEOUT_S, point)
        async with operator.sees_fault(f"agent echo: its last 3 runs failed: {CAUSE}"):
            for command in ("status", "doctor"):
                checks = (await run_command(bridge, command))["checks"]
                (check,) = [one for one in checks if one["code"] == "agent_failing"]
                assert (check["level"], CAUSE in check["text"]) == ("fault", True)
            await alice.say(direct, "hello")
        assert "secret" not in str(await operator.alerts())


async def test_a_request_that_a_refused_token_blocks(bridge, alice, direct):
    async with watched(bridge, alice) as operator:
        bridge.agent_status = 401
        asked = await alice.say(direct, "hello")
        await bridge.until(
            "UPDATE bridge_delegations SET created_at = created_at - interval '61 s' "
            "WHERE event_id = $1 AND error_code IS NOT NULL RETURNING true",
            asked,
        )
        async with operator.sees_fault("1 request has got stuck: the bridge's token is refused"):
            bridge.agent_status = None


async def test_an_unknown_outcome_in_an_operators_room(bridge, alice, bob, group):
    async with watched(bridge, bob, group) as operator:
        bridge.script["deploy"] = ("TASK_STATE_FAILED", "Interrupted.", "interrupted")
        asked = await alice.say(group, "@echo deploy")
        async with operator.sees_fault("the agent was interrupted"):
            query = "SELECT job_id FROM bridge_delegations WHERE event_id = $1"
            job_id = await bridge.sql.fetchval(query, asked)
            assert await run_command(bridge, "resolve", job_id, "--note", "it had not started")


@pytest.fixture
def small_disk(tmp_path):
    mount = ["mount", "-t", "tmpfs", "-o", "size=10m", "small", str(tmp_path)]
    if os.geteuid() or subprocess.run(mount, check=False).returncode:
        pytest.skip("needs root, to mount a small disk")
    yield tmp_path
    subprocess.run(["umount", str(tmp_path)], check=True)


async def test_a_filling_disk(bridge, alice, direct, small_disk):
    async with watched(bridge, alice, watched_disks=[str(small_disk)]) as operator:
        await asyncio.to_thread((small_disk / "file").write_bytes, bytes(9_900_000))
        async with operator.sees_fault("is nearly full: 0 of 10 MiB are free"):
            assert not (await run_command(bridge, "status"))["healthy"]
            await asyncio.to_thread((small_disk / "file").unlink)


async def test_a_watched_path_that_is_missing(bridge, alice, direct, tmp_path):
    disk = tmp_path / "data"
    disk.mkdir()
    async with watched(bridge, alice, watched_disks=[str(disk)]) as operator:
        disk.rmdir()
        async with operator.sees_fault("so its disk is not watched"):
            disk.mkdir()


async def test_a_spent_budget(bridge, alice, direct):
    await bridge.sql.execute("TRUNCATE bridge_usage")
    async with watched(bridge, alice, sender_budget={"runs": 1}) as operator:
        await alice.say(direct, "hello")
        async with operator.sees_fault(f"budget of {alice.user_id} is used up: runs"):
            await bridge.sql.execute("TRUNCATE bridge_usage")  # as on the next day


async def test_only_an_authenticated_webhook_that_is_refused(bridge, alice, direct):
    port, secret_file = free_port(), write_secret(bridge.stack.base)
    hook = {"agent": "echo", "room": direct, "prompt": "Look.", "auth": "bearer", "burst": 1}
    hook |= {"rate_per_min": 1, "secret_file": secret_file}

    async def deliver(secret, body):
        url, headers = f"http://127.0.0.1:{port}/hooks/in", {"Authorization": f"Bearer {secret}"}
        async with bridge.http.post(url, data=body, headers=headers) as response:
            return response.status

    async with watched(bridge, alice, webhooks={"in": hook}, webhook_port=port) as operator:
        assert await deliver("wrong", "0") == 401
        await bridge.until("SELECT refusal = 'signature_wrong' FROM bridge_webhooks")
        assert not await bridge.sql.fetchval("SELECT count(loss) FROM bridge_webhooks")
        assert [await deliver(SECRET, body) < 400 for body in "12"] == [True, False]
        async with operator.sees_fault("an authenticated request was refused: rate_limited"):
            async with bridge.bridge_down():
                pass
            assert await deliver(SECRET, "2") < 400


async def test_a_reported_fault_arrives_after_an_outage_and_the_heartbeat_stops(
    bridge, alice, direct
):
    beats = []

    async def record(_request):
        beats.append(True)
        return web.Response()

    async with (
        RawTestServer(record) as server,
        watched(bridge, alice, heartbeat_url=str(server.make_url("/ping"))) as operator,
    ):
        await wait.until_true(lambda: beats, TIMEOUT_S, "a heartbeat")
        bridge.failing["/_matrix/"] = 502, "M_UNKNOWN"
        await bridge.until("SELECT true FROM bridge_alerts WHERE state = 'open'")
        beats.clear()
        await run_command(bridge, "report", "backup", "--fault", "backup", "it failed", "retry")
        await bridge.until("SELECT state = 'open' FROM bridge_alerts WHERE subject = 'backup'")
        await run_command(bridge, "report", "backup")
        await bridge.until("SELECT state = 'ended' FROM bridge_alerts WHERE subject = 'backup'")
        assert not beats
        bridge.failing.clear()
        await operator.is_told("Resolved: homeserver")
        assert [body.split(":")[:2] for body in await operator.alerts()] == [
            ["Fault", " homeserver"],
            ["Fault", " backup"],
            ["Resolved", " backup\nIt was"],
            ["Resolved", " homeserver\nIt was"],
        ]
        await wait.until_true(lambda: beats, TIMEOUT_S, "another heartbeat")


async def test_an_operator_without_a_chat_is_invited_and_a_busy_stack_sends_nothing(
    bridge, alice, bob, direct
):
    async with watched(bridge, bob) as operator:
        (room,) = await bob.until(lambda: list(bob.client.invited_rooms), "the invitation")
        checks = (await run_command(bridge, "doctor"))["checks"]
        assert "operator_unreachable" in [one["code"] for one in checks]
        ok(await bob.client.join(room))
        asked = await asyncio.gather(*(alice.say(direct, f"hello {n}") for n in range(8)))
        for event_id in asked:
            await bridge.settled(event_id)
        await run_command(bridge, "report", "host", "--fault", "certificate", "expired", "renew")
        async with operator.sees_fault("Fault: certificate: expired\nNext step: renew"):
            await run_command(bridge, "report", "host")
        assert {one["sender"] for one in await notifications(bob)} == {ECHO}


async def test_a_new_chat_ends_the_warning_before_the_next_check(bridge, bob):
    await bridge.sql.execute(watch.SQL["store_room"], bob.user_id, None, None, "no_direct_chat")
    async with bridge.configured(operator=bob.user_id, alert_after_s=3600):
        await bob.room(ECHO)
        await bridge.until(
            "SELECT problem IS NULL FROM bridge_operator_rooms WHERE operator = $1", bob.user_id
        )
