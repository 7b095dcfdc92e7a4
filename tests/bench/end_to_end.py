"""`./corral bench end-to-end`: time from a mention to its reply, through every service.

    python -m tests.bench.end_to_end [--mentions N] [--account] [--quick] [--check] [--json]

Synapse (SQLite), PostgreSQL, the bridge, the gateway, Redis and cowboy run locally with the `echo`
agent. Mentions are first sent one at a time, with pauses that expose polling delays, alternating
with a bare echo bot. Memory is read next, and then mentions are sent all at once in six rooms. The
client, the homeserver and Redis share one clock. Exit status: 0; 1 if `--check` finds a result past
its limit; 69 if something could not be run. With `--account`, the agent and the bare bot are
ordinary accounts that sync, instead of appservices.
"""

import argparse
import asyncio
import random
import shutil
import sqlite3
import sys
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from corral.bridge.matrix.messages import PARTIAL
from corral.core.errors import CorralError, UnavailableError
from corral.demo.checker.ledger import copy_ledger
from corral.demo.deployment import Deployment
from corral.local.servers import synapse, wait
from corral.local.servers.matrix_client import Event, Person, replies_to
from corral.local.servers.ports import free_port
from corral.local.stack.bridge import BRIDGE, POSTGRES, SERVER_NAME, SYNAPSE, BridgeStack, ghost_of
from corral.local.stack.bridge import Options as BridgeOptions
from corral.local.stack.cowboy import Options
from corral.local.stack.gateway import GATEWAY, SOURCE, Front
from corral.local.stack.topology import base_environment, passable_base
from tests.bench.bridge import echo_bot
from tests.bench.bridge.rooms import Stack
from tests.bench.figures import compare_series, disk, parse_options, percentiles
from tests.bench.process import Process
from tests.bench.report import Bounds, finish, judged, listed, make_parser, show_bounds, show_disk
from tests.harness.bridge.homeserver import OPEN_REGISTRATION

AGENT = "scout"
BARE = "the same with a bare echo bot"
ROOMS = 6
PAUSE_S = (0.2, 0.7)
ANSWER_S = 60.0
ALL_S = 300.0
WARM_UP = 5
TOGETHER = 60
QUICK = {"mentions": 40}
BOUNDS: Bounds = {
    "mention to answer, p50 ms": (("alone_ms", "mention to answer", "p50"), 150.0, 250.0, False),
    "reply time, of a bare bot": (("of_bare_bot",), 1.15, 1.8, False),
    "memory of the chain, MiB": (("pss_mib", "total"), 150.0, 300.0, False),
}
ACCOUNT_BOUNDS: Bounds = BOUNDS | {"reply time, of a bare bot": (("of_bare_bot",), 1.3, 1.8, False)}
SETTINGS = {"concurrency": 16, "loop_turns_max": 0, "catch_up_interval_s": 15}
ENTRIES = "SELECT entry, outbox_id FROM turns ORDER BY entry"


@dataclass
class Way:
    """Everything up, one person in every room."""

    deployment: Deployment
    bridge: BridgeStack
    person: Person
    rooms: list[str]
    bare_room: str

    async def ask(self, room_id: str, user: str, text: str) -> tuple[float, Event, float]:
        """When it was sent, the answer, and when that was seen; in ms of the wall clock."""
        sent_ms = time.time() * 1000
        event_id = await self.person.say(room_id, text, mention=[user])
        async with asyncio.timeout(ANSWER_S):
            while True:
                for event in self.person.timeline.get(room_id, []):
                    if replies_to(event) == event_id:
                        return sent_ms, event, time.time() * 1000
                await self.person.sync()

    def told(self, room_id: str, event_id: str) -> int:
        """The homeserver's time of an event that was seen."""
        found = (one for one in self.person.timeline[room_id] if one["event_id"] == event_id)
        return int(next(found)["origin_server_ts"])


class AccountStack(BridgeStack):
    """A Synapse without appservices."""

    def _synapse_options(self) -> synapse.Options:
        return synapse.Options(SERVER_NAME, self.facts["synapse_port"], overrides=OPEN_REGISTRATION)


def _build_stack(base: Path, agents: dict[str, Any], bot_port: int) -> BridgeStack:
    if bot_port:
        return Stack(BridgeOptions(base / "rooms", agents=agents, settings=SETTINGS), bot_port)
    password = base / "password"
    agents[AGENT] |= {"account": ghost_of(AGENT), "account_password_file": str(password)}
    settings = SETTINGS | {"allowed_senders": [ghost_of("*")]}
    stack = AccountStack(BridgeOptions(base / "rooms", agents=agents, settings=settings))
    password.write_text(stack.facts["password"])
    return stack


@asynccontextmanager
async def everything(*, account: bool = False) -> AsyncIterator[Way]:
    """Started in a private directory, and removed at the end."""
    base = passable_base("corral-way-")
    try:
        async with AsyncExitStack() as stack:
            deployment = await stack.enter_async_context(Deployment(Options(edit=_echo)))
            front = Front(deployment, base, {AGENT: "Says it again."})
            bot_port = 0 if account else free_port()
            bridge = _build_stack(base, front.agent_entries(), bot_port)
            await stack.enter_async_context(bridge)
            argv = [sys.executable, "-P", "-m", echo_bot.__name__, str(bot_port)]
            bot = Process([*argv, bridge.homeserver.url], base_environment(), base / "bot.log")
            bridge.supervisor.add(front.service())
            await deployment.start()
            await bridge.supervisor.start(GATEWAY)
            await bridge.start(POSTGRES, SYNAPSE)
            bot.start()
            stack.callback(bot.kill)
            if account:
                await bridge.person(AGENT)
            await bridge.start(BRIDGE)
            person = await stack.enter_async_context(await bridge.person())
            rooms = []
            for number, user in enumerate([*[ghost_of(AGENT)] * ROOMS, echo_bot.USER]):
                rooms.append(await person.create_room(f"room {number}", [user]))
                await bridge.joined(person, rooms[-1], user)
            yield Way(deployment, bridge, person, rooms[:ROOMS], rooms[ROOMS])
    finally:
        shutil.rmtree(base, ignore_errors=True)


def _echo(sources: dict[str, Any]) -> None:
    sources["sources"][SOURCE]["runner"] = {"kind": "echo"}


async def alone(way: Way, count: int) -> dict[str, list[float]]:
    """One at a time, with pauses: each mention's ms, for each hop and the whole."""
    rng = random.Random("end-to-end")
    took: dict[str, list[float]] = defaultdict(list)
    times: list[tuple[float, float, float, float]] = []
    bare: list[float] = []
    for number in range(WARM_UP + count):
        await wait.at(time.monotonic() + rng.uniform(*PAUSE_S))
        sent_ms, _, seen_ms = await way.ask(way.bare_room, echo_bot.USER, f"mention {number}")
        bare.append(seen_ms - sent_ms)
        await wait.at(time.monotonic() + rng.uniform(*PAUSE_S))
        sent_ms, answer, seen_ms = await way.ask(way.rooms[0], ghost_of(AGENT), f"mention {number}")
        heard_ms = float(way.told(way.rooms[0], replies_to(answer)))
        times.append((sent_ms, heard_ms, float(answer["origin_server_ts"]), seen_ms))
    entries = await asyncio.to_thread(_entries, way.deployment)
    pairs = list(zip(times, entries, strict=True))[WARM_UP:]
    for (sent_ms, heard_ms, told_ms, seen_ms), (inbox_ms, outbox_ms) in pairs:
        took["person to homeserver"].append(heard_ms - sent_ms)
        took["homeserver, bridge, gateway to inbox"].append(inbox_ms - heard_ms)
        took["cowboy: inbox to outbox"].append(outbox_ms - inbox_ms)
        took["outbox, gateway, bridge to homeserver"].append(told_ms - outbox_ms)
        took["homeserver to person"].append(seen_ms - told_ms)
        took["mention to answer"].append(seen_ms - sent_ms)
    took[BARE] = bare[WARM_UP:]
    return took


def _entries(deployment: Deployment) -> list[tuple[int, int]]:
    """When each turn's entry came, and its answer was added; ms of the server's clock. Blocks."""
    ledger = deployment.topology.ledger(deployment.agent)
    copy = copy_ledger(ledger, deployment.base / "copy")
    with closing(sqlite3.connect(copy)) as conn:
        found = conn.execute(ENTRIES).fetchall()
    return [
        (int.from_bytes(entry[:8], "big"), int(outbox.partition(b"-")[0]))
        for entry, outbox in found
    ]


def read_memory(way: Way) -> dict[str, float]:
    """Each service's proportional set size in MiB, with its child processes. Synapse is omitted."""
    services = way.bridge.supervisor.services | way.deployment.supervisor.services
    sizes = {
        name: read_pss_kib(service.process.pid) / 1024
        for name, service in services.items()
        if name != SYNAPSE and service.process
    }
    return sizes | {"total": sum(sizes.values())}


def read_pss_kib(pid: int | str) -> int:
    proc = Path(f"/proc/{pid}")
    try:
        own = (proc / "smaps_rollup").read_text().partition("\nPss:")[2].split()[0]
        children = " ".join(path.read_text() for path in proc.glob("task/*/children"))
    except FileNotFoundError, ProcessLookupError:  # such as an autovacuum worker
        return 0
    return int(own) + sum(map(read_pss_kib, children.split()))


async def together(way: Way, count: int) -> dict[str, float]:
    """All at once, spread over the rooms: from the first word to the last answer."""
    began = time.monotonic()
    sent = {}

    async def say(number: int) -> None:
        room_id = way.rooms[number % ROOMS]
        asked_ms = time.time() * 1000
        event_id = await way.person.say(room_id, f"all {number}", mention=[ghost_of(AGENT)])
        sent[event_id] = asked_ms

    await asyncio.gather(*(say(number) for number in range(count)))
    waits: dict[str, float] = {}
    while len(waits) < count:
        if time.monotonic() - began > ALL_S:
            raise UnavailableError(f"{count - len(waits)} mentions have no answer")
        await way.person.sync()
        now_ms = time.time() * 1000
        for event in (one for room in way.person.timeline.values() for one in room):
            asked = replies_to(event)
            if asked in sent and PARTIAL not in event["content"]:
                waits.setdefault(asked, now_ms - sent[asked])
    took_s = time.monotonic() - began
    return {"per_s": count / took_s, "seconds": took_s, **percentiles(list(waits.values()))}


async def measure(options: argparse.Namespace) -> dict[str, Any]:
    async with everything(account=options.account) as way:
        print("bench: one mention at a time …", file=sys.stderr, flush=True)
        took = await alone(way, options.mentions)
        figures: dict[str, Any] = {
            "alone_ms": {name: percentiles(values) for name, values in took.items()},
            "pss_mib": read_memory(way),
            "of_bare_bot": compare_series(took["mention to answer"], took[BARE]),
        }
        print(f"bench: {TOGETHER} at once …", file=sys.stderr, flush=True)
        figures["together"] = await together(way, TOGETHER)
    return figures


def show(figures: Mapping[str, Any]) -> None:
    """For a person."""
    show_disk(figures)
    print(f"{'one at a time, ms':<40}{'p50':>9}{'p95':>9}{'p99':>9}{'max':>9}")
    for name, values in figures["alone_ms"].items():
        print(f"{name:<40}" + "".join(f"{value:>9.1f}" for value in values.values()))
    print(f"\nmemory (PSS), MiB: {listed(figures['pss_mib'])}")
    print(f"\n{TOGETHER} at once in {ROOMS} rooms: {listed(figures['together'])}")
    show_bounds(figures["bounds"])


def main(arguments: Sequence[str] | None = None) -> int:
    parser = make_parser("end-to-end")
    parser.add_argument("--mentions", type=int, default=100, help="one at a time")
    parser.add_argument("--account", action="store_true", help="use ordinary Matrix accounts")
    options = parse_options(parser, arguments, QUICK)
    if options.mentions < 2:
        parser.error("--mentions is too small")
    try:
        figures = {"disk": disk(), **asyncio.run(measure(options))}
    except CorralError as error:
        print(f"bench: {error}", file=sys.stderr)
        return error.exit_code
    figures["bounds"] = judged(figures, ACCOUNT_BOUNDS if options.account else BOUNDS)
    return finish(options, figures, show)


if __name__ == "__main__":
    sys.exit(main())
