"""The real coding agents between their turns, with a scripted model."""

import asyncio
import json
import sys

import pytest

from corral.local.stack.bridge import BRIDGE, ghost_of
from corral.local.stack.cowboy import DAEMON, RUNNER
from corral.local.stack.gateway import GATEWAY, SOURCE
from tests.agents import test_turns as real
from tests.agents.test_turns import CLAUDES, approve_all, lab, runner_for, share_channels
from tests.contract.agents import AgentChannel, house_with, lines
from tests.crash.test_chain_acp import Room
from tests.harness.agents.lab import find_preset
from tests.harness.bridge.nio_person import NioPerson
from tests.harness.chain.stack import AGENT, ChainStack

__all__ = ["lab"]
pytestmark = pytest.mark.asyncio(loop_scope="module")


def in_background(gate, then):
    """Have Claude start a command that waits for `gate`. The model gets `then` when it ends."""
    hidden = "".join(f"\\u{ord(character):04x}" for character in then)  # not yet a directive
    command = json.dumps(f"until test -e {gate}; do sleep 0.1; done; touch {gate}.done")
    arguments = f'"command": {command}, "description": "{hidden}", "run_in_background": true'
    return "CALL{{Bash {" + arguments + "} }}"


class LateChain(ChainStack):
    def _edit(self, sources):
        super()._edit(sources)
        sources["sources"][SOURCE] |= {"late_output": True, "progress": True}


@pytest.mark.parametrize("agent", CLAUDES)
async def test_claude_reports_on_a_command_across_kills(lab, agent):
    chain = LateChain(runner_for(lab, agent) | {"idle_timeout_s": 1})
    share_channels(chain.deployment, lab)
    gate, calls = lab.root / f"{agent}-gate", lab.root / f"{agent}-calls"
    victims = (DAEMON, GATEWAY, BRIDGE)
    async with chain, NioPerson(chain.person.url, "ann") as person:
        room = Room(person, await person.room(ghost_of(AGENT)))
        then = "SAY{{The build failed.}} RUN{{echo rebuilt | tee -a " + str(calls) + "}}"
        await room.ask(in_background(gate, then))
        await room.answer(await room.sees("Run this?"), "yes")
        await room.final("running in background")
        await asyncio.gather(*map(chain.kill, victims))
        gate.touch()
        await person.until(lambda: "late_output" in chain.log_of(RUNNER), "the report")
        await asyncio.gather(*map(chain.start, victims))

        question = await room.sees("\necho rebuilt | tee")
        await asyncio.gather(*map(chain.kill, victims))
        await asyncio.gather(*map(chain.start, victims))
        await room.answer(question, "yes")
        await room.final('tool result: "rebuilt')
        await room.ask("SAY{{Paris}}")
        assert (await room.final("Paris"))["body"] == "Paris"
        assert [post["body"] for post in room.posts("")].count("The build failed.") == 1
        assert not room.posts("was stopped")
        assert lines(calls) == ["rebuilt"]


@pytest.mark.parametrize("agent", CLAUDES)
async def test_claudes_report_is_not_mixed_into_an_overlapping_reply(lab, agent):
    async with house_with(runner_for(lab, agent), late_output=True) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat, gate = AgentChannel(house), lab.root / f"{agent}-overlap"
        then = "HOLD{{" + agent + "}} SAY{{REPORT: the build failed.}}"
        await approve_all(chat, await chat.say(in_background(gate, then)))
        gate.touch()
        await house.until(lambda: lab.prompts("HOLD{{" + agent + "}}"), "the notification", 60)
        starts = (await house.counters("a2a"))["starts"]
        entry = await chat.send("SAY{{Paris}}")

        async def has_started():
            return (await house.counters("a2a"))["starts"] > starts

        await house.until_async(has_started, "the prompt")
        lab.release(agent)
        assert (await chat.reply(entry)).content == b"Paris"
        assert [one.content for one in await chat.late(1)] == [b"REPORT: the build failed."]


@pytest.mark.parametrize("agent", real.EVERY)
async def test_an_ordinary_session_has_no_late_output_and_goes_idle(lab, agent):
    server = {"command": sys.executable, "args": ["-c", real.MCP_SERVER], "env": {"VAULT": "x"}}
    runner = runner_for(lab, agent) | {"mcp_servers": {"vault": server}}
    mode = real.CHOICES[find_preset(agent)][1]
    async with house_with(runner, late_output=True) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat = AgentChannel(house)
        for text in (
            "hello",
            "RUN{{echo one}} ESCALATE",
            real.call("peek"),
            f"!mode {mode}",
            "bye",
        ):
            assert (await approve_all(chat, await chat.say(text))).outcome == "completed"
        await house.stop(RUNNER)
        assert not list((lab.root / "channels").glob("late-*/*/*.json"))
        assert await chat.late() == []
