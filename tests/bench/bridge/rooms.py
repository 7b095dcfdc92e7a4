"""Latency and load on a real Synapse.

- Mention to reply, one at a time, alternating with a bare echo bot.
- From an SDK agent's finish to the room, for long and instant tasks.
- Ten rooms with ten two-second mentions each. Rooms are serial, so 20 s is the minimum.
"""

import asyncio
import contextlib
import shutil
import statistics
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from corral.bridge.matrix.messages import PARTIAL
from corral.local.servers.matrix_client import Person, shown
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.servers.wait import at
from corral.local.stack.bridge import BridgeStack, Options
from corral.local.stack.topology import base_environment, passable_base
from tests.bench.bridge import echo_bot
from tests.bench.figures import compare_series, percentiles
from tests.bench.process import Process
from tests.harness.a2a.peers import sdk_agent
from tests.harness.bridge.homeserver import OPEN_REGISTRATION

Progress = Callable[[str], None]

ROOMS = 10
MENTIONS = 10
WORKS_S = 2.0
LONG_S = 60.0
LONG_TASKS = 9
WARM_UP = 2
SETTLE_S = 0.5  # so that one exchange does not pay for the end of the previous one
ANSWER_S = 300.0
SETTINGS = {"concurrency": 10, "sender_rate_per_min": 0, "catch_up_interval_s": 15}


class Stack(BridgeStack):
    """Registers the bare bot with the same Synapse."""

    def __init__(self, options, bot_port):
        self._bot = echo_bot.registration(bot_port)
        super().__init__(options)

    def _synapse_options(self):
        options = super()._synapse_options()
        return replace(
            options, registrations=[*options.registrations, self._bot], overrides=OPEN_REGISTRATION
        )


@contextlib.asynccontextmanager
async def running():
    """Yield the stack, with the echo agent and an SDK agent, and a person."""
    async with contextlib.AsyncExitStack() as exits:
        base = passable_base("corral-bench-")
        exits.callback(shutil.rmtree, base, ignore_errors=True)
        echo, bot, sdk = free_port(), free_port(), exits.enter_context(sdk_agent("1"))
        agents = {"echo": {"url": f"http://{LOOPBACK}:{echo}/"}, "sdk": {"url": sdk.url}}
        stack = Stack(Options(base, settings=SETTINGS, agents=agents), bot)
        await exits.enter_async_context(stack)
        for module, *words in (
            ("corral.local.agents.a2a_echo", str(echo)),
            (echo_bot.__name__, str(bot), stack.homeserver.url),
        ):
            argv = [sys.executable, "-P", "-m", module, *words]
            process = Process(argv, base_environment(), base / f"{module}.log")
            process.start()
            exits.callback(process.kill)
        await stack.start()
        yield stack, await exits.enter_async_context(await stack.person())


async def measure(alone: int, progress: Progress, *, mentions: int = MENTIONS) -> dict[str, Any]:
    async with running() as (stack, person):
        progress("mention to reply, beside a bare bot")
        figures = await latency(stack, person, alone)
        progress(f"tasks of {LONG_S:g} s, beside instant ones")
        figures |= await finish_to_room(stack, person)
        rooms = [await _room(stack, person, stack.ghost) for _ in range(ROOMS)]
        await _answers(person, stack.ghost, rooms, ["warm up"])
        texts = [f"slow {WORKS_S:g} answer {number}" for number in range(mentions)]
        load_s = await _answers(person, stack.ghost, rooms, texts)
    return figures | {"load_s": load_s, "jobs": ROOMS * mentions}


async def latency(stack, person, count):
    users = (stack.ghost, echo_bot.USER)
    rooms = {user: await _room(stack, person, user) for user in users}
    waited = {user: [] for user in users}
    for number in range(WARM_UP + count):
        for user, room_id in rooms.items():
            await at(time.monotonic() + SETTLE_S)
            waited[user].append(1000 * await _answers(person, user, [room_id], [f"alone {number}"]))
    ours, bare = (waited[user][WARM_UP:] for user in users)
    return {
        "alone_ms": percentiles(ours),
        "bare_ms": percentiles(bare),
        "of_bare_bot": compare_series(ours, bare),
    }


async def finish_to_room(stack, person):
    """The agent replies with its monotonic clock. Long and instant tasks finish alternately."""
    ghost = stack.ghosts[1]
    quick, *rooms = [await _room(stack, person, ghost) for _ in range(LONG_TASKS + 1)]

    def stamps(room_id):
        texts = map(shown, person.timeline.get(room_id, []))
        return [float(text.split()[1]) for text in texts if text.startswith("finished ")]

    async def delay_ms(room_id, count):
        async with asyncio.timeout(ANSWER_S):
            while len(stamps(room_id)) < count:
                await person.sync()
        return (time.monotonic() - stamps(room_id)[-1]) * 1000

    for room_id in rooms:
        await person.say(room_id, f"{ghost} stamp {LONG_S}", mention=[ghost])
        await at(time.monotonic() + LONG_S / (2 * LONG_TASKS))
    long, instant = [], []
    for count, room_id in enumerate(rooms, 1):
        long.append(await delay_ms(room_id, 1))
        await at(time.monotonic() + 2 * SETTLE_S)
        await person.say(quick, f"{ghost} stamp 0", mention=[ghost])
        instant.append(await delay_ms(quick, count))
    medians = {"long": statistics.median(long), "instant": statistics.median(instant)}
    return {"finish_ms": medians, "long_of_instant": compare_series(long, instant)}


async def _room(stack: BridgeStack, person: Person, user: str) -> str:
    room_id = await person.create_room("load", [user])
    await stack.joined(person, room_id, user)
    return room_id


async def _answers(person: Person, user: str, rooms: list[str], texts: list[str]) -> float:
    """Seconds from the first mention until the person has seen every answer, each in its room."""
    began = time.perf_counter()
    wanted = {(room_id, answer_to(text)) for room_id in rooms for text in texts}

    async def ask(room_id: str) -> None:
        for text in texts:
            await person.say(room_id, f"{user} {text}", mention=[user])

    asking = asyncio.gather(*(ask(room_id) for room_id in rooms))
    seen: set[tuple[str, str]] = set()
    try:
        async with asyncio.timeout(ANSWER_S):
            while not wanted <= seen:
                await person.sync()
                seen |= {
                    (room_id, shown(event))
                    for room_id in rooms
                    for event in person.timeline.get(room_id, [])
                    if event["sender"] == user and PARTIAL not in event["content"]
                }
        await asking
    finally:
        asking.cancel()
    return time.perf_counter() - began


def answer_to(text: str) -> str:
    """What the agent answers."""
    return text.split(" ", 2)[2] if text.startswith("slow ") else text
