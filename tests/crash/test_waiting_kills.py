"""Kill the gateway, the daemon and the runner while a task waits, with progress off."""

import sys
from dataclasses import replace

import pytest

from corral.bridge.ports import TaskState
from corral.core.wire.waits import TEXTS, Wait
from corral.gateway import crashpoints
from corral.local.servers.wait import until_async, until_true
from tests.contract.kit import AGENT, PAIRS, House
from tests.crash.test_gateway_kills import WAIT_S, message, running, starts, task_of
from tests.harness.agents import acp_scripted
from tests.harness.gateway_process import SOURCE, GatewayProcess

pytestmark = pytest.mark.suite("ci")


@pytest.fixture
async def house(tmp_path):
    command = [sys.executable, "-P", acp_scripted.__file__, str(tmp_path)]
    changes = {SOURCE: {"runner": {"kind": "acp", "command": command, "processes_max": 1}}}
    async with House(PAIRS[1], only=(SOURCE,), changes=changes) as made:
        await made.start()
        yield made


@pytest.fixture
def gateway(house):
    return GatewayProcess(house.base / "gateway", house.topology, AGENT)


async def wait_for(agents, sent, state, text=""):
    async def matches():
        view = (await task_of(agents, sent)).view
        return view.state is state and text in view.text

    await until_async(matches, WAIT_S, f"{state} with {text!r}")


NEWCOMER = replace(message("hello"), message_id="m-2", context_id="c-2")


async def test_a_newcomer_waits_across_kills_and_runs_once(house, gateway):
    async with gateway.client() as agents:
        with running(gateway):
            await wait_for(agents, message("run build"), TaskState.INPUT_REQUIRED)
        with running(gateway, crashpoints.SETTLED):
            await task_of(agents, NEWCOMER)
            await gateway.died()
        await house.slay("daemon")
        await house.start("daemon")
        with running(gateway):
            await wait_for(agents, NEWCOMER, TaskState.SUBMITTED, TEXTS[Wait.QUESTIONS])
            await house.slay("runner")
            await wait_for(agents, NEWCOMER, TaskState.SUBMITTED, TEXTS[Wait.AGENT])
            await house.start("runner")
            await wait_for(agents, NEWCOMER, TaskState.COMPLETED, "echo: hello")
    assert starts(house) == 2


async def test_a_timeout_lists_the_actions_across_a_kill(house, gateway, tmp_path):
    hung = message(f"sh touch {tmp_path}/began; sleep 600")
    behind = replace(message("hello"), message_id="m-2")
    async with gateway.client() as agents:
        with running(gateway):
            await wait_for(agents, hung, TaskState.WORKING)
            await until_true((tmp_path / "began").exists, WAIT_S, "the tool call")
            await wait_for(agents, behind, TaskState.SUBMITTED, TEXTS[Wait.CONVERSATION])
        gateway.environ["GATEWAY_TASK_TIMEOUT_S"] = "0.001"
        with running(gateway, crashpoints.SWEPT):
            await gateway.died()
        with running(gateway):
            await wait_for(agents, hung, TaskState.FAILED, "There may be more.")
            await wait_for(agents, behind, TaskState.FAILED, "Nothing ran")
    assert starts(house) == 1
