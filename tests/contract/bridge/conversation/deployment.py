"""A real Synapse, PostgreSQL and bridge, with an echo agent that records what it receives."""

import base64
import contextlib
import dataclasses
import json
import struct
import zlib

import aiohttp
import asyncpg
from aiohttp import web
from yarl import URL

from corral.bridge.settings import BridgeSettings
from corral.core.wire.a2a import NOTICE_KEY
from corral.core.wire.decisions import APPROVAL_KEY
from corral.local.agents.a2a_echo import EchoAgent
from corral.local.servers import wait
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.stack.bridge import BRIDGE, Options, ghost_of
from tests.crash.test_bridge_matrix_kills import Killed
from tests.harness.bridge.homeserver import OPEN_REGISTRATION
from tests.harness.bridge.nio_person import TIMEOUT_S
from tests.harness.bridge.warm_stack import WarmStack

ECHO, SCRIBE, VAULT, DIGEST = map(ghost_of, ("echo", "scribe", "vault", "digest"))
ATTACHMENT_MAX_BYTES = 1_000
APPROVAL = "approval"  # a state in a script: a question that is marked as the gateway marks one
RATES = ("sender_rate_per_min", "sender_burst", "room_rate_per_min", "room_burst")
SYNAPSE = OPEN_REGISTRATION | {"bcrypt_rounds": 4}  # every test registers new users


def avatar():
    """A PNG of a white ring on green."""

    def chunk(data):
        return struct.pack(">I", len(data) - 4) + data + struct.pack(">I", zlib.crc32(data))

    def pixel(x, y):
        return b"\xff\xff\xff" if 20 < abs(complex(x - 48, y - 48)) < 30 else b"\x0d\xbd\x8b"

    rows = b"".join(b"\0" + b"".join(pixel(x, y) for x in range(96)) for y in range(96))
    header = b"IHDR" + struct.pack(">IIBBBBB", 96, 96, 8, 2, 0, 0, 0)
    return b"\x89PNG\r\n\x1a\n" + b"".join(
        map(chunk, (header, b"IDAT" + zlib.compress(rows), b"IEND"))
    )


@dataclasses.dataclass
class Received:
    text: str
    files: list
    context: str
    task: str


class Deployment:
    """The registration forbids appservice login, as on an OAuth homeserver. The bridge reaches
    Synapse through a proxy that records requests and can fail them."""

    def __init__(self, folder, **changes):
        self.ports = free_port(), free_port()
        agent_url, proxy_url = (f"http://{LOOPBACK}:{port}/" for port in self.ports)
        self.agent = EchoAgent(agent_url)
        self.received, self.requests, self.failing, self.script = [], [], {}, {}
        self._notices = {}
        self.data_parts = {}  # added to the reply to a text
        self.files = {}  # the name of a file in the reply to a text
        self.agent_status = None  # the agent's response to every call
        self.rewrite_url = self.rewrite_body = None  # imitate another homeserver
        (folder / "echo.png").write_bytes(avatar())
        agents = {
            "echo": {"display_name": "Echo", "avatar": str(folder / "echo.png")},
            "scribe": {
                "display_name": "Note Taker",
                "context": "thread",
                "description": "Takes notes.",
            },
            "digest": {"history_messages": 3},
            "vault": {"allowed_senders": ["@alice-*"], "allowed_inviters": ["@alice-*"]},
        }
        settings = {name: BridgeSettings.model_fields[name].default for name in RATES} | {
            "homeserver_url": proxy_url,
            "placeholder_after_s": 0,
            "plain_direct_chats": False,
            "attachment_max_bytes": ATTACHMENT_MAX_BYTES,
            "attachment_types": ["text/*", "image/*"],
            "catch_up_interval_s": 0,
            "retry_max_s": 1,
            **changes,
        }
        agents = {name: {"url": agent_url, **fields} for name, fields in agents.items()}
        options = Options(folder / "s", settings=settings, agents=agents, synapse_settings=SYNAPSE)
        self.stack = self.build_stack(options)
        self.url = self.stack.homeserver.url
        self.killed = Killed(self.stack)

    def build_stack(self, options):
        stack = WarmStack(options)
        stack.homeserver.options.registrations[0]["io.element.msc4190"] = True
        stack.homeserver.write()
        return stack

    @contextlib.asynccontextmanager
    async def running(self):
        agent, proxy = self.agent.application(), web.Application()
        agent.middlewares.append(self._record)
        proxy.router.add_route("*", "/{path:.*}", self._forward)
        async with contextlib.AsyncExitStack() as exits:
            self.http = await exits.enter_async_context(aiohttp.ClientSession())
            for app, port in zip((agent, proxy), self.ports, strict=True):
                runner = web.AppRunner(app, access_log=None, shutdown_timeout=1)
                await runner.setup()
                exits.push_async_callback(runner.cleanup)
                await web.TCPSite(runner, LOOPBACK, port).start()
            await exits.enter_async_context(self.stack)
            await self.stack.start()
            self.sql = await asyncpg.connect(self.stack.postgres.dsn("bridge"))
            exits.push_async_callback(self.sql.close)
            yield self

    @web.middleware
    async def _record(self, request, handler):
        """`script` replaces the echo agent's reply to a text with (state, reply, notice)."""
        if self.agent_status and request.method == "POST":
            return web.Response(status=self.agent_status)
        response = await handler(request)
        call = await request.json() if request.method == "POST" else {}
        if call.get("method") == "GetTask":
            return self._add_notice(response)
        if call.get("method") != "SendMessage":
            return response
        parts, body = call["params"]["message"]["parts"], json.loads(response.body)
        text = "".join(part.get("text", "") for part in parts)
        files = [
            (part["filename"], part["mediaType"], base64.b64decode(part["raw"]))
            for part in parts
            if "raw" in part
        ]
        task = self.agent._tasks[body["result"]["task"]["id"]]
        self.received.append(Received(text, files, task.context_id, task.task_id))
        task.state, task.text, *notice = self.script.get(text, (task.state, task.text))
        if is_approval := task.state == APPROVAL:
            task.state = "TASK_STATE_INPUT_REQUIRED"
        view = task.view()
        if is_approval:
            view["status"]["message"]["metadata"] = {APPROVAL_KEY: {"id": "1"}}
        if text in self.data_parts:
            view["artifacts"] = [{"artifactId": "data", "parts": [{"data": self.data_parts[text]}]}]
        if text in self.files:
            part = {"raw": "eA==", "filename": self.files[text], "mediaType": "image/png"}
            view["artifacts"] = [{"artifactId": "file", "parts": [part]}]
        for outcome in notice:
            self._notices[task.task_id, view["status"]["state"]] = outcome
            view["status"]["message"]["metadata"] = {NOTICE_KEY: {"outcome": outcome}}
        return web.json_response(body | {"result": {"task": view}})

    def _add_notice(self, response):
        body = json.loads(response.body)
        task = body.get("result", {"id": "", "status": {"state": ""}})
        if outcome := self._notices.get((task["id"], task["status"]["state"])):
            task["status"]["message"]["metadata"] = {NOTICE_KEY: {"outcome": outcome}}
        return web.json_response(body)

    async def _forward(self, request):
        self.requests.append(request.path)
        for fragment, (status, errcode) in self.failing.items():
            if fragment in request.path:
                return web.json_response({"errcode": errcode}, status=status)
        url = URL(self.url + request.raw_path, encoded=True)
        if self.rewrite_url:
            url = url.with_path(self.rewrite_url(url.path)).with_query(url.query)
        async with self.http.request(
            request.method, url, data=await request.read(), headers=request.headers
        ) as got:
            body = await got.read()
        if self.rewrite_body and "/event/" in request.path:
            body = self.rewrite_body(body.decode()).encode()
        return web.Response(status=got.status, body=body)

    def prompts(self):
        return [one.text for one in self.received]

    def finish(self):
        """End the agent's `slow` tasks."""
        for task in self.agent._tasks.values():
            task.takes_s = 0

    async def until(self, query, *values):
        await wait.until_async(lambda: self.sql.fetchval(query, *values), TIMEOUT_S, query)

    async def admitted(self, event_id):
        await self.until(
            "SELECT true FROM bridge_appservice_transactions WHERE $1 = ANY (event_ids)", event_id
        )

    async def settled(self, event_id):
        """Wait until the bridge has this event and no work left."""
        await self.admitted(event_id)
        await self.until(
            "SELECT NOT EXISTS (SELECT FROM bridge_room_notices WHERE done_at IS NULL) AND NOT "
            "EXISTS (SELECT FROM bridge_delegations "
            "WHERE terminal_at IS NULL OR notice_pending IS NOT NULL)"
        )

    async def deliver(self, event):
        """Deliver an event as the homeserver would, for what one Synapse cannot produce."""
        url = f"{self.stack.settings.appservice_url}/transactions/{event['event_id']}"
        headers = {"Authorization": f"Bearer {self.stack.facts['hs_token']}"}
        async with self.http.put(url, json={"events": [event]}, headers=headers) as response:
            assert response.status == 200

    @contextlib.asynccontextmanager
    async def bridge_down(self, **settings):
        """Stop the bridge, and start it afterwards with these settings changed."""
        await self.stack.supervisor.stop(BRIDGE)
        file = self.stack.config_file
        file.write_text(json.dumps(json.loads(file.read_text()) | settings))
        try:
            yield
        finally:
            await self.stack.start(BRIDGE)

    @contextlib.asynccontextmanager
    async def configured(self, **settings):
        """Run the bridge with these settings for the duration of the block."""
        before = self.stack.config_file.read_text()
        async with self.bridge_down(**settings):
            pass
        try:
            yield
        finally:
            async with self.bridge_down():
                self.stack.config_file.write_text(before)

    def log(self):
        return (self.stack.base / "logs" / "bridge.log").read_text()
