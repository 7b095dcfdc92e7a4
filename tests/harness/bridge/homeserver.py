"""A homeserver and the bridge intake that it delivers to, for tests of their interaction."""

import asyncio
import importlib.util
import os
import sqlite3
import subprocess
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from aiohttp import web

from corral.bridge.appservice.registration import Registration
from corral.bridge.appservice.server import Intake, Options, runner
from corral.bridge.incoming import Admission, Admitted, Committed, Incoming, Mention
from corral.bridge.intake.parsing.events import Invite, Users
from corral.bridge.intake.parsing.mentions import Ghosts
from corral.bridge.limits import Policy, Rate
from corral.bridge.matrix.client import Options as RoomsOptions
from corral.core.metrics import Metrics
from corral.local.servers import wait
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.servers.synapse import PYTHON_VARIABLE, Synapse

ROOT = Path(__file__).resolve().parents[3]
SERVER_NAME = "corral.test"
AGENTS = {"scout": "scout", "clerk": "clerk"}  # local part to agent
FREE = Rate(0, 1)
DELIVERED_S = 30.0
OPEN_REGISTRATION = {"enable_registration": True}  # for tests whose people sign up with a client


def ready_to_start() -> None:
    """Create the Synapse environment, once per checkout, unless Synapse is installed."""
    if PYTHON_VARIABLE in os.environ or importlib.util.find_spec("synapse"):
        return
    subprocess.run([ROOT / "corral", "setup", "--synapse"], check=True)


def users() -> Users:
    ghosts = Ghosts.of(SERVER_NAME, AGENTS)
    return Users(ghosts, frozenset([*ghosts.by_user, f"@bridge:{SERVER_NAME}"]))


def registration(port: int) -> Registration:
    return Registration(
        id="corral-bridge",
        url=f"http://{LOOPBACK}:{port}",
        server_name=SERVER_NAME,
        sender_localpart="bridge",
        ghosts=tuple(AGENTS),
        as_token="as-token-of-the-tests",
        hs_token="hs-token-of-the-tests",
    )


def client_options(homeserver: Synapse, port: int, **more: Any) -> RoomsOptions:
    """Options for the bridge's Matrix client."""
    ours = registration(port)
    return RoomsOptions(
        homeserver=homeserver.url,
        server_name=ours.server_name,
        appservice_id=ours.id,
        as_token=ours.as_token,
        ghosts={agent: local for local, agent in AGENTS.items()},
        **more,
    )


async def _until_noted(homeserver: Synapse, what: str, condition: str, *values: str) -> None:
    """Wait until a query on the homeserver's SQLite database returns true."""

    def noted() -> bool:
        with closing(sqlite3.connect(homeserver.directory / "synapse.db")) as database:
            return bool(database.execute(condition, values).fetchone()[0])

    await asyncio.to_thread(wait.until, noted, DELIVERED_S, f"the homeserver to {what}")


async def passed_on(homeserver: Synapse, event_id: str) -> None:
    """Wait until Synapse records that it passed the event to its appservice sender."""
    passed = """SELECT noted.stream_ordering >= events.stream_ordering
        FROM appservice_stream_position AS noted, events WHERE event_id = ?"""
    await _until_noted(homeserver, "hand the event over", passed, event_id)


async def held_back(homeserver: Synapse, event_id: str) -> None:
    """Wait until the event is in an unacknowledged transaction."""
    stored = "SELECT count(*) FROM application_services_txns WHERE instr(event_ids, ?)"
    await _until_noted(homeserver, "hold the event back", stored, event_id)


async def delivered(homeserver: Synapse) -> None:
    """Wait until Synapse records all transactions as acknowledged and the appservice as up.

    An event sent while Synapse finishes a backlog may be stored but not delivered until the next
    failure. A full bridge finds it by catching up. A test with only the intake must wait here
    first.
    """
    idle = """SELECT NOT EXISTS (SELECT 1 FROM application_services_txns)
        AND NOT EXISTS (SELECT 1 FROM application_services_state WHERE state = 'down')"""
    await _until_noted(homeserver, "note its deliveries", idle)


async def restart_delivered(homeserver: Synapse) -> None:
    """Kill and restart a homeserver on SQLite, so that its transaction ids start at 1 again.

    This needs all deliveries to be recorded first. Otherwise the ids would continue from the last.
    """
    await delivered(homeserver)
    homeserver.kill()
    homeserver.start()


@dataclass
class Recording:
    """Records each transaction and passes it to `ledger`. Without one, everything is committed.

    `fail` holds exceptions to raise for the next transactions.
    """

    ledger: Admission | None = None
    received: list[Incoming] = field(default_factory=list)
    mentions: list[Mention] = field(default_factory=list)
    fail: list[Exception] = field(default_factory=list)
    results: list[Admitted] = field(default_factory=list)

    async def admit(self, incoming: Incoming) -> Admitted:
        self.received.append(incoming)
        if self.fail:
            raise self.fail.pop(0)
        self.results.append(await self.ledger.admit(incoming) if self.ledger else Committed())
        self.mentions += [item for item in incoming.classified if isinstance(item, Mention)]
        return self.results[-1]

    async def fresh(self, mentions: Sequence[Mention]) -> Sequence[Mention]:
        return await self.ledger.fresh(mentions) if self.ledger else mentions


@dataclass
class Holding(Recording):
    """Receives a transaction, and responds only once `go` is set."""

    arrived: asyncio.Event = field(default_factory=asyncio.Event)
    go: asyncio.Event = field(default_factory=asyncio.Event)

    async def admit(self, incoming: Incoming) -> Admitted:
        self.arrived.set()
        await self.go.wait()
        return await super().admit(incoming)


async def _always_ready() -> str | None:
    return None


@dataclass
class Endpoint:
    """The intake on its own port.

    `lose` is the number of transactions whose connection is cut after their commit.
    """

    admission: Recording = field(default_factory=Recording)
    port: int = field(default_factory=free_port)
    body_max_bytes: int = 16 * 1024 * 1024
    policy: Policy = field(default_factory=lambda: Policy(FREE, FREE))
    ready: Callable[[], Awaitable[str | None]] = _always_ready
    powerful: Callable[[str, str], Awaitable[bool]] | None = None
    lose: int = 0
    hs_token: str = "hs-token-of-the-tests"
    paths: list[str] = field(default_factory=list)
    invites: list[Invite] = field(default_factory=list)

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[str]:
        """Serve, and yield the base URL. The context can be entered again."""
        self.metrics = Metrics("bridge")
        intake = Intake(
            Options(self.hs_token, self.body_max_bytes, time.monotonic),
            admission=self.admission,
            users=users(),
            policy=self.policy,
            metrics=self.metrics,
            ready=self.ready,
            invited=self.invites.extend,
            powerful=self.powerful,
        )
        self.intake = intake
        app = intake.application()
        app.middlewares.insert(0, self._record)
        served = runner(app)
        await served.setup()
        site = web.TCPSite(served, LOOPBACK, self.port, reuse_address=True)
        await site.start()
        try:
            yield f"http://{LOOPBACK}:{self.port}"
        finally:
            await served.cleanup()

    @web.middleware
    async def _record(self, request: web.Request, handler: Any) -> Any:
        if "/transactions/" not in request.path:
            return await handler(request)
        self.paths.append(request.path)
        response = await handler(request)
        if self.lose and response.status == 200:
            self.lose -= 1
            if request.transport is not None:
                request.transport.abort()
        return response
