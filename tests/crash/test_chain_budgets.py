"""A daily budget stops running and waiting turns through every service, whatever is killed."""

import contextlib
import os
import subprocess

import pytest

from corral.bridge import crashpoints
from corral.local.servers.wait import until_async, until_true
from corral.local.stack.bridge import BRIDGE
from corral.local.stack.gateway import SOURCE
from tests.contract.bridge.ledger.test_budgets import ZONE
from tests.contract.bridge.ledger.test_spending import SPENT, STOPPED
from tests.crash.test_chain_acp import GHOST, AcpChain, Room
from tests.crash.test_chain_continuations import query
from tests.crash.test_chain_issue_pauses import COST
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import NioPerson
from tests.harness.chain.stack import PATIENCE_S, SETTINGS
from tests.harness.night.backlog_stack import BacklogStack
from tests.unit.runner.turns.test_background_work import run_call

PROMPT_COST = 0.25  # the scripted agent reports it when a prompt begins


class BudgetChain(AcpChain):
    def __init__(self, turns):
        self.turns = turns
        self.runner_settings = {"processes_max": turns}
        super().__init__()

    def _edit(self, sources):
        super()._edit(sources)
        sources["sources"][SOURCE] |= {"turns_concurrent_max": self.turns, "late_output": True}

    def count_prompts(self, text):
        return sum(file.read_text().count(text) for file in self.state.iterdir() if file.is_file())


@contextlib.asynccontextmanager
async def open_rooms(turns, count):
    """Yield a chain whose budget is used up by as many prompts as it runs at once."""
    ready_to_start()
    async with BudgetChain(turns) as chain, NioPerson(chain.person.url, "ann") as person:
        chain.settings = {"agent_budget": {"cost": turns * PROMPT_COST}, "time_zone": ZONE}
        await chain.restart_bridge(**chain.settings)
        yield chain, [Room(person, await person.room(GHOST)) for _ in range(count)]


async def test_a_turn_in_cowboys_queue_does_not_start_after_the_budget_is_used_up():
    async with open_rooms(turns=1, count=3) as (chain, rooms):
        await chain.kill(BRIDGE)  # so that all three are admitted before any has a cost
        for room in rooms:
            await room.ask("think 1000")
        await chain.restart_bridge(**chain.settings)
        unstarted = "SELECT count(*) = 2 FROM bridge_delegations WHERE reason ~ 'budget'"
        await until_async(lambda: query(chain, unstarted), PATIENCE_S, "two refusals")
        assert chain.count_prompts("think 1000") == 1


@pytest.mark.parametrize("point", [crashpoints.BUDGET_STOP, crashpoints.CANCEL_CALLED])
async def test_six_running_turns_stop_once_through_a_kill_of_the_bridge(point):
    async with open_rooms(turns=6, count=6) as (chain, rooms):
        await chain.arm(BRIDGE, f"{point}:1")
        for room in rooms:
            await room.ask("wait forever")
        await chain.killed(BRIDGE)
        await chain.restart_bridge(**chain.settings)
        for room in rooms:
            assert "!retry" in (await room.final(STOPPED))["body"]
        assert await query(chain, SPENT) == 6 * PROMPT_COST
        assert chain.count_prompts("wait forever") == 6


async def test_a_cost_outside_a_turn_is_charged_once_through_a_kill_of_the_bridge():
    async with open_rooms(turns=6, count=1) as (chain, [room]):
        await room.ask("later go spend 0.5")
        await room.final("I will report.")
        await chain.arm(BRIDGE, f"{crashpoints.COST_REPORTED}:1")
        (chain.state / "go").touch()
        await chain.killed(BRIDGE)
        await chain.restart_bridge(**chain.settings)
        is_charged = f"SELECT ({SPENT}) = {PROMPT_COST + 0.5}"
        await until_async(lambda: query(chain, is_charged), PATIENCE_S, "the cost")


class ResumableStack(BacklogStack):
    """Its agent goes on after a turn's end once the test writes to the pipe `continue`."""

    def _configure_agent(self):
        agent = super()._configure_agent()
        agent["environment"]["CONTINUE"] = str(self.model_folder / "continue")
        return agent


async def test_the_unprompted_budget_ends_a_schedules_background_work_and_no_persons():
    def start_command(name):
        return run_call(name, f"sh flock {chain.model_folder / name} sleep 600 >/dev/null 2>&1 &")

    def is_running(name):
        probe = subprocess.run(["flock", "-n", chain.model_folder / name, "true"], check=False)
        return probe.returncode == 1

    ready_to_start()
    async with ResumableStack() as chain, NioPerson(chain.person.url, "ann") as person:
        pipe = chain.model_folder / "continue"
        os.mkfifo(pipe)
        await chain.restart_bridge(**SETTINGS, unprompted_budget={"cost": 1}, time_zone=ZONE)
        room = Room(person, await person.room(GHOST))
        await room.ask(f"begun by Ann\n{start_command('asked')}")
        await room.final("begun by Ann")
        steps = f"begun by a schedule\n{start_command('scheduled')}\nend\nupdate {COST}"
        await room.ask(f"!schedule every 1h {steps}")
        make_due = "UPDATE bridge_schedules SET next_at = now(), wake_at = now() RETURNING true"
        await until_async(lambda: chain.pool.fetchval(make_due), PATIENCE_S, "the schedule")
        has_run = "SELECT terminal_at FROM bridge_delegations WHERE origin = 'schedule'"
        await until_async(lambda: chain.pool.fetchval(has_run), PATIENCE_S, "its run")
        await until_true(lambda: is_running("scheduled"), PATIENCE_S, "its command")

        pipe.write_text("x")
        notice = await room.final("A daily budget is used up")
        assert "scheduled" in notice["body"]
        await until_true(lambda: not is_running("scheduled"), PATIENCE_S, "its command's end")
        assert is_running("asked")
