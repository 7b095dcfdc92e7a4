"""A real Synapse and a killable bridge with encryption enabled, and matrix-nio users."""

import asyncio
import base64
import contextlib
import io
import secrets
import shutil
import signal
import sys
from dataclasses import replace

import nio
from aiohttp.test_utils import TestServer
from nio.crypto.attachments import decrypt_attachment

from corral.bridge.ledger.database import Target, connection
from corral.core.system import procfs
from corral.local.agents.a2a_echo import EchoAgent
from corral.local.servers import wait
from corral.local.servers.matrix_client import Person, replies_to
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.stack.bridge import BRIDGE, POSTGRES, SYNAPSE, Options, ghost_of
from corral.local.stack.topology import passable_base
from tests.harness.armed import read_hits
from tests.harness.bridge.homeserver import OPEN_REGISTRATION, ready_to_start
from tests.harness.bridge.nio_person import PASSWORD, NioPerson, ok
from tests.harness.bridge.warm_stack import WarmStack

GHOST = ghost_of("echo")
SECRET = "confidential"
TIMEOUT_S = 60.0


def secret_text():
    return f"{SECRET}-{secrets.token_hex(4)}"


class FileAgent(EchoAgent):
    """Records its prompts, and returns each file reversed."""

    def __init__(self, url):
        super().__init__(url)
        self.prompts = []
        self._methods = self._methods | {"SendMessage": FileAgent._send}

    def _send(self, params):
        parts = params["message"]["parts"]
        self.prompts.append(" ".join(part.get("text", "") for part in parts))
        response = super()._send(params)
        for part in parts:
            if "raw" in part:
                raw = base64.b64encode(base64.b64decode(part["raw"])[::-1]).decode()
                response["task"]["artifacts"] = [
                    {"artifactId": "f", "parts": [part | {"raw": raw}]}
                ]
        return response

    def finish(self):
        """End the `slow` tasks."""
        for task in self._tasks.values():
            task.takes_s = 0

    def starts(self, text):
        return sum(text in prompt for prompt in self.prompts)


def encryption_on(**settings):
    """A room's `initial_state`."""
    content = {"algorithm": "m.megolm.v1.aes-sha2", **settings}
    return [{"type": "m.room.encryption", "content": content}]


class Member(NioPerson):
    async def encrypted_room(self, *others, **settings):
        room = await self.room(GHOST, initial_state=encryption_on(**settings))
        for other in others:
            ok(await self.client.room_invite(room, other.user_id))
            ok(await other.client.join(room))
            for person in (self, other):
                await person.membership(room, other.user_id, "join")
        return room

    async def ask(self, room):
        """Mention the agent and return its decrypted reply."""
        text = secret_text()
        await self.say(room, text, mention=[GHOST])
        return await self.sees(room, GHOST, text)

    def replies(self, room, event_id):
        return [one for one in self.messages(room, GHOST) if replies_to(one) == event_id]

    async def exchange_file(self, room, data, **options):
        """Send a file, and return the one that comes back."""
        sent, file = await self.client.upload(io.BytesIO(data), encrypt=True, filesize=len(data))
        file["url"] = ok(sent).content_uri
        asked = await self.say(room, f"{SECRET}.bin", msgtype="m.file", file=file, **options)

        def files():
            return [one["content"] for one in self.replies(room, asked) if "file" in one["content"]]

        (content,) = await self.until(files, "the agent's file")
        file = content["file"]
        download = ok(await self.client.download(file["url"]))
        assert "url" not in content
        assert SECRET not in str(download.filename)
        return decrypt_attachment(
            download.body, file["key"]["k"], file["hashes"]["sha256"], file["iv"]
        )

    def raw(self):
        """The same login without encryption: it sees what the homeserver sees."""
        return Person(self.client.homeserver, self.name, self.user_id, self.client.access_token)

    async def ciphertexts(self, room):
        """The ghost's events as stored on the homeserver. Asserts that none is readable."""
        async with self.raw() as raw:
            events = [one for one in await raw.history(room) if one["sender"] == GHOST]
        assert SECRET not in str(events)
        kinds = {one["type"] for one in events}
        assert kinds <= {"m.room.encrypted", "m.room.redaction", "m.reaction"}
        return [one for one in events if "ciphertext" in one["content"]]

    def can_decrypt(self, event):
        try:
            self.client.decrypt_event(nio.Event.parse_encrypted_event(event))
        except nio.EncryptionError:
            return False
        return True


@contextlib.asynccontextmanager
async def second_device(stack, person):
    device = Member(stack.homeserver.url, person.name, stack.base)
    try:
        ok(await device.client.login(PASSWORD))
        device.user_id = person.user_id
        await device.sync(0)
        yield device
    finally:
        await device.close()


class EncryptedStack(WarmStack):
    def __init__(self, options, agent):
        synapse_settings = OPEN_REGISTRATION | dict(options.synapse_settings)
        super().__init__(replace(options, synapse_settings=synapse_settings))
        self.agent = agent
        self.target = Target(self.postgres.dsn("bridge"))
        self.next_arms = []  # one crash point for each following start
        self.bridge = self.supervisor.services[BRIDGE]
        self.bridge.command = self._command
        (self.base / "hits").mkdir()

    def _command(self, start):
        arms = [self.next_arms.pop(0)] if self.next_arms else []
        program = [sys.executable, "-P", "-m", "tests.harness.armed", "--program", "bridge"]
        files = ["--hits", f"{self.base}/hits/{start}.hits", "--orders", f"{self.base}/orders"]
        return [*program, *files, *arms, "--", "run"]

    def member(self, name):
        return Member(self.homeserver.url, name, self.base)

    def kills(self):
        return [point for point, _ in read_hits(self.base / "hits")[1]]

    @contextlib.asynccontextmanager
    async def killed_at(self, point):
        """Arm the running bridge. The block must make it pass the point."""
        await self.supervisor.ready(BRIDGE, TIMEOUT_S)
        before, orders = self.kills().count(point), self.base / "orders"
        orders.write_text(point)
        procfs.pidfd_send_signal(self.bridge.pidfd, signal.SIGUSR2)
        await wait.until_true(lambda: not orders.exists(), TIMEOUT_S, "the bridge to be armed")
        yield
        await wait.until_true(lambda: self.kills().count(point) > before, TIMEOUT_S, point)

    @contextlib.asynccontextmanager
    async def down(self):
        await self.supervisor.ready(BRIDGE, TIMEOUT_S)
        self.supervisor.let_end(BRIDGE)
        self.supervisor.kill(BRIDGE)
        await self.supervisor.ended(BRIDGE, TIMEOUT_S)
        try:
            yield
        finally:
            await self.start(BRIDGE)

    async def value(self, query, *arguments):
        async with connection(self.target) as made:
            return await made.fetchval(query, *arguments)

    async def until(self, query, *arguments):
        async with connection(self.target) as made:
            return await wait.until_async(
                lambda: made.fetchval(query, *arguments), TIMEOUT_S, query
            )

    async def outcome(self, event_id):
        return await self.until(
            "SELECT outcome FROM bridge_encrypted_events WHERE event_id = $1", event_id
        )

    async def idle(self):
        """Wait until nothing is left to post, except alerts, which may have no room to go to."""
        await self.until(
            "SELECT NOT EXISTS (SELECT FROM bridge_encrypted_events WHERE outcome IS NULL) AND NOT"
            " EXISTS (SELECT FROM bridge_delegations WHERE terminal_at IS NULL"
            " OR notice_pending IS NOT NULL) AND NOT"
            " EXISTS (SELECT FROM bridge_room_notices WHERE done_at IS NULL AND kind <> 'alert')"
        )

    async def device(self, other_than=""):
        query = "SELECT device_id FROM bridge_devices WHERE published AND device_id <> $1"
        return await self.until(query, other_than)

    async def run(self, module, *words, **variables):
        """Run a command with this stack's settings; return its exit status and output."""
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", f"corral.{module}.main", *words),
            env={**self.bridge.environment, **variables},
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        output, _ = await process.communicate()
        return process.returncode, output.decode()

    def log(self):
        return self.supervisor.log_file(BRIDGE).read_text()


@contextlib.asynccontextmanager
async def encrypted_stack(*first_arms, **settings):
    """On exit, checks that the bridge logged no plaintext, key or internal error."""
    ready_to_start()
    base, port = passable_base("corral-e2ee-"), free_port()
    agent = FileAgent(f"http://{LOOPBACK}:{port}/")
    settings |= {"encryption": True, "welcome": False, "plain_direct_chats": False}
    options = Options(base, settings=settings, agents={"echo": {"url": agent.url}})
    try:
        async with (
            TestServer(agent.application(), host=LOOPBACK, port=port),
            EncryptedStack(options, agent) as stack,
        ):
            stack.next_arms += first_arms
            await asyncio.gather(stack.start(POSTGRES), stack.start(SYNAPSE))
            await stack.start(BRIDGE)
            await stack.device()
            yield stack
            key = stack.settings.encryption_key.get_secret_value()
            banned = (SECRET, key, "session_key", "ciphertext", "internal error", "Traceback")
            leaks = [line for line in stack.log().splitlines() if any(b in line for b in banned)]
            assert not leaks, leaks
    finally:
        shutil.rmtree(base, ignore_errors=True)
