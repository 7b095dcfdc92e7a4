"""Compare a warm ACP turn, from inbox to outbox, with the same turn by a direct SDK client."""

import asyncio
import contextlib
import statistics
import sys
import tempfile
import time
from functools import partial

import acp
from acp.schema import TextContentBlock

from tests.bench.figures import compare_series
from tests.bench.report import Bounds, finish, judged, make_parser, show_bounds
from tests.contract.agents import confine_runner, house_with, scripted
from tests.harness.agents.lab import AGENTS, AgentLab

MODEL_MS = 200
WARM_UP_TURNS = 2
BOUNDS: Bounds = {"turn, of a direct client": (("ratio",), 1.2, 1.2, False)}


class SilentClient:
    async def session_update(self, **_):
        pass


async def direct_turns(stack, command, directory, text):
    spawned = acp.spawn_agent_process(SilentClient(), *command, cwd=directory)
    agent, _ = await stack.enter_async_context(spawned)
    await agent.initialize(protocol_version=1)
    session = await agent.new_session(cwd=directory, mcp_servers=[])

    async def turn():
        prompt = [TextContentBlock(type="text", text=text)]
        response = await agent.prompt(session_id=session.session_id, prompt=prompt)
        assert response.stop_reason == "end_turn"

    return turn


async def cowboy_turns(stack, command, directory, text, *, sandbox):
    runner = {"kind": "acp", "command": command, "working_directory": directory}
    house = await stack.enter_async_context(house_with(runner, progress=True))
    if sandbox:
        confine_runner(house, directory)
    await house.start()
    redis, last_id = await house.deployment.admin(), "0"

    async def turn():
        nonlocal last_id
        await house.send("a2a", text)
        outcome = b"progress"
        while outcome == b"progress":
            if await redis.xread({"scout:a2a:outbox": last_id}, block=1000):
                ((last_id, fields),) = await redis.xrevrange("scout:a2a:outbox", count=1)
                outcome = fields[b"outcome"]
        assert outcome == b"completed"

    return turn


async def measure(turns, *agent, sandbox=False):
    """Return the figures. The two sides alternate, so both see the same load."""
    async with contextlib.AsyncExitStack() as stack:
        through_cowboy = partial(cowboy_turns, sandbox=sandbox)
        sides = {await side(stack, *agent): [] for side in (direct_turns, through_cowboy)}
        for _ in range(WARM_UP_TURNS + turns):
            for turn, times in sides.items():
                start = time.perf_counter()
                await turn()
                times.append((time.perf_counter() - start) * 1000)
    direct_ms, cowboy_ms = (times[WARM_UP_TURNS:] for times in sides.values())
    return {
        "direct_ms": statistics.median(direct_ms),
        "cowboy_ms": statistics.median(cowboy_ms),
        "ratio": compare_series(cowboy_ms, direct_ms),
    }


def show(figures):
    print(f"direct client   {figures['direct_ms']:.1f} ms")
    print(f"through cowboy  {figures['cowboy_ms']:.1f} ms")
    show_bounds(figures["bounds"])


def main():
    parser = make_parser("acp", __doc__)
    kinds = parser.add_mutually_exclusive_group()  # a sandbox cannot enter the real agents' lab
    kinds.add_argument("--sandbox", action="store_true", help="confine the agent behind cowboy")
    kinds.add_argument("--agent", choices=AGENTS, help="default: the scripted SDK agent")
    parser.add_argument("--quick", action="store_true", help="10 turns instead of 50")
    given = parser.parse_args()
    with contextlib.ExitStack() as stack:
        if given.agent:
            lab = stack.enter_context(AgentLab())
            agent = lab.acp(given.agent), str(lab.work), f"DELAY{MODEL_MS}"
        else:
            directory = stack.enter_context(tempfile.TemporaryDirectory())
            agent = scripted(directory)["command"], directory, f"think {MODEL_MS}"
        turns = 10 if given.quick else 50
        figures = asyncio.run(measure(turns, *agent, sandbox=given.sandbox))
    figures["bounds"] = judged(figures, BOUNDS)
    return finish(given, figures, show)


if __name__ == "__main__":
    sys.exit(main())
