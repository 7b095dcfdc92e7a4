"""The whole bridge service in the test's process, assembled from its settings as it ships.

The ledger is real. The homeserver is a stub, and the agent is the scripted one of `peers`.
"""

import asyncio
import contextlib
from dataclasses import dataclass, field, replace
from unittest.mock import patch

import aiohttp
from aiohttp.test_utils import RawTestServer

from corral.bridge import ports, service
from corral.bridge.account import ownership
from corral.bridge.settings import BridgeSettings
from corral.local.servers import wait
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.servers.wait import until_async, until_true
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.contract.bridge.ledger.stub_homeserver import StubHomeserver
from tests.contract.bridge.ledger.warm_pools import spare_connections
from tests.harness.bridge import peers
from tests.unit.bridge.sample_events import text

SCOUT, CAROL, DIRECT = "@scout:example.org", "@carol:example.org", "!direct:example.org"
PATIENCE_S = 20.0
SETTINGS = {
    "server_name": "example.org",
    "as_token": "as-token-of-the-tests",
    "hs_token": "hs-token-of-the-tests",
    "concurrency": 2,
    "claim_interval_s": 0.1,
    "retry_initial_s": 0.01,
    "placeholder_after_s": 60,
    "catch_up_interval_s": 0,
    "shutdown_timeout_s": 0,
    "sender_rate_per_min": 0,
    "merge_messages": False,
}


@dataclass
class Agent(peers.Agent):
    """Its question asks for a tool. It reports the tasks in `late` as its own."""

    late: asyncio.Queue = field(default_factory=asyncio.Queue)

    async def send(self, submission):
        response = await super().send(submission)
        if isinstance(response, ports.Task):
            return ports.Task(replace(response.view, asks_approval=True))
        return response

    def sends_late_output(self, _agent):
        return True

    async def list_late(self, _agent, _after):
        return [await self.late.get()]

    async def close(self):
        pass


class InProcessBridge:
    """Scout is in `ROOM` with Alice and Bob, and in `DIRECT` with Alice."""

    def __init__(self, target):
        self.agent, self.server, self.ledger = Agent(), StubHomeserver(), service.Ledger(target, 1)
        self.server.create_room(ROOM, ALICE, BOB, SCOUT)
        self.server.create_room(DIRECT, ALICE, SCOUT)
        self._target, self._serving = target, None

    @contextlib.asynccontextmanager
    async def open(self):
        async with (
            RawTestServer(self.server.handle) as stub,
            aiohttp.ClientSession() as self.http,
            self.ledger,
        ):
            self.url = f"http://{stub.host}:{stub.port}"
            with (
                patch.object(service, "HttpAgents", return_value=self.agent),
                patch.object(service, "limit_collections"),  # it would outlast the test
                patch.object(wait, "POLL_FIRST_S", 0.015),  # a poll costs a query
                patch.object(ownership, "SETTLE_S", 0),
            ):
                try:
                    yield self
                finally:
                    if self._serving and self.bridge._coordinator:
                        spare_connections(self.bridge._coordinator)
                    await self.stop()

    async def start(self, *, scout=(), unready=None, is_dead=bool, **settings):
        """Start or restart the bridge. `scout` has the agent's own settings.

        The wait for readiness also ends once `is_dead()`.
        """
        await self.stop()
        given = SETTINGS | {"agents": {"scout": {"url": self.url, **dict(scout)}}} | settings
        given |= {"homeserver_url": self.url, "database": self._target.dsn}
        given |= {"listen_port": free_port(), "webhook_port": free_port()}
        checked = await asyncio.to_thread(BridgeSettings, **given)
        after_s = settings.get("alert_after_s", 0.1)  # below the setting's minimum
        hurried = checked.model_copy(update={"alert_after_s": after_s})
        self.bridge = await asyncio.to_thread(service.Bridge, hurried)
        self._stop = asyncio.Event()
        self._serving = asyncio.create_task(self.bridge._serve(self._stop))

        async def has_started():
            if is_dead():
                return True
            if self._serving.done():
                await self.stop()  # raises the bridge's error
                raise AssertionError("the bridge has stopped")
            return await self.bridge.ready() == unready

        await until_async(has_started, PATIENCE_S, unready or "readiness")

    def request_stop(self):
        self._stop.set()

    async def stop(self):
        serving, self._serving = self._serving, None
        if serving:
            self._stop.set()
            await serving

    async def deliver(self, event, status=200):
        """Send the bridge a transaction, and return the event's id."""
        assert await self.try_delivery(event) == status
        return event["event_id"]

    async def try_delivery(self, event, transaction=""):
        """Return the response's status, or None if there is no connection."""
        url = f"http://{LOOPBACK}:{self.bridge.settings.listen_port}/transactions/"
        url += transaction or event["event_id"]
        token, body = {"access_token": SETTINGS["hs_token"]}, {"events": [event]}
        with contextlib.suppress(aiohttp.ClientConnectionError):
            async with self.http.put(url, params=token, json=body) as response:
                return response.status
        return None

    async def call_hook(self, name, body, headers):
        url = f"http://{LOOPBACK}:{self.bridge.settings.webhook_port}/hooks/{name}"
        async with self.http.post(url, data=body, headers=headers) as response:
            return response.status

    def add_message(self, body, sender=ALICE, room=ROOM, **content):
        return self.server.add(room, sender, "m.room.message", text(body, **content))

    async def write(self, body, sender=ALICE, room=ROOM, **content):
        return await self.deliver(self.add_message(body, sender, room, **content))

    async def ask(self, body, sender=ALICE, room=ROOM, **content):
        return await self.outcome(await self.write(body, sender, room, **content))

    async def react(self, target, key, sender=ALICE):
        relation = {"m.relates_to": {"rel_type": "m.annotation", "event_id": target, "key": key}}
        return await self.deliver(self.server.add(ROOM, sender, "m.reaction", relation))

    async def outcome(self, event_id):
        """Wait for the event's job, and return why it ended. None: the event has no job."""
        queued = "SELECT count(event) = 0 FROM bridge_encrypted_events WHERE event_id = $1"
        await self.wait_for_row(queued, event_id)
        job = "FROM bridge_delegations WHERE event_id = $1 AND failed_job IS NULL"
        await self.wait_for_row(f"SELECT count(*) = count(terminal_at) {job}", event_id)
        return await self.ledger.fetchval(f"SELECT reason {job}", event_id)

    async def count_controls(self, kind):
        counted = "SELECT count(*) FROM bridge_delegation_controls WHERE kind = $1"
        return await self.ledger.fetchval(counted, kind)

    async def wait_for_row(self, query, *values):
        return await until_async(lambda: self.ledger.fetchval(query, *values), PATIENCE_S, query)

    async def wait_for(self, condition, what):
        return await until_true(condition, PATIENCE_S, what)

    async def wait_for_question(self, number=1):
        query = "SELECT event_id FROM bridge_delegation_controls WHERE kind = 'question'"
        return await self.wait_for_row(f"{query} AND input_generation = $1", number)

    async def wait_for_post(self, words, room=ROOM):
        return (await self.wait_for(lambda: self.find_posts(words, room), repr(words)))[0]

    def find_posts(self, words, room=ROOM):
        posts = [event for event in self.server.timeline(room) if event["sender"] == SCOUT]
        return [post for post in posts if words in str(post["content"])]

    @property
    def prompts(self):
        """The texts that reached the agent, including answers to its questions."""
        return [sent.text for sent in self.agent.sends]


def edit(original, body):
    return {
        "m.new_content": text(body),
        "m.relates_to": {"rel_type": "m.replace", "event_id": original},
    }
