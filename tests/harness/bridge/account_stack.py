"""A killable bridge whose agents are ordinary accounts on a Synapse with default rate limits."""

import asyncio
import contextlib
import json
import re
import shutil
import sqlite3

from aiohttp.test_utils import TestServer

from corral.local.servers import synapse, wait
from corral.local.servers.matrix_client import Person
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.stack.bridge import BRIDGE, POSTGRES, SERVER_NAME, SYNAPSE, Options
from corral.local.stack.topology import passable_base
from tests.harness.bridge.encrypted_stack import (
    GHOST,
    SECRET,
    TIMEOUT_S,
    EncryptedStack,
    FileAgent,
    Member,
)
from tests.harness.bridge.homeserver import OPEN_REGISTRATION, ready_to_start
from tests.harness.bridge.nio_person import ok

BOT_PASSWORD = "password of the bot"
ALICE, BOB = (f"@{name}:{SERVER_NAME}" for name in ("alice-1", "bob-1"))
# An empty table gives Synapse's defaults. Only the tests' users register.
STOCK_LIMITS = OPEN_REGISTRATION | {
    f"rc_{name}": {} for name in ("message", "joins", "invites", "login", "room_creation")
}


class AccountStack(EncryptedStack):
    def _synapse_options(self):
        port, changes = self.facts["synapse_port"], self.options.synapse_settings
        return synapse.Options(SERVER_NAME, port, settings=STOCK_LIMITS | changes)

    def lift_limits(self, user_id):
        """Synapse caches the answer, so this must come before the user's first request."""
        path = self.homeserver.directory / "synapse.db"
        with contextlib.closing(sqlite3.connect(path, timeout=TIMEOUT_S)) as database, database:
            database.execute("INSERT INTO ratelimit_override VALUES (?, 0, 0)", [user_id])

    @contextlib.asynccontextmanager
    async def sender(self, user_id):
        await asyncio.to_thread(self.lift_limits, user_id)
        async with Member(self.homeserver.url, user_id[1:].partition(":")[0], self.base) as member:
            yield member

    def configure(self, agent=(), **settings):
        config = json.loads(self.config_file.read_text()) | settings
        entry = config["agents"]["echo"] | dict(agent)
        config["agents"]["echo"] = {key: value for key, value in entry.items() if value is not None}
        self.config_file.write_text(json.dumps(config))

    def use_token(self, token):
        (self.base / "token").write_text(token)
        self.configure({"account_password_file": None, "account_token_file": f"{self.base}/token"})

    async def restart_homeserver(self, **changes):
        await self.supervisor.stop(SYNAPSE)
        file = self.homeserver.config_file
        file.write_text(json.dumps(json.loads(file.read_text()) | changes))
        await self.start(SYNAPSE)

    async def accept_chat(self, person):
        """Join the direct chat that the agent has opened."""
        (room,) = await person.until(lambda: list(person.client.invited_rooms), "an invitation")
        ok(await person.client.join(room))
        await person.membership(room, person.user_id, "join")
        return room

    async def findings(self, command="status"):
        """The findings of `status` or `doctor`, by code."""
        _, output = await self.run("bridge", command, "--json")
        return {found["code"]: found for found in json.loads(output)["checks"]}

    async def problem(self, code):
        await self.until("SELECT true FROM bridge_accounts WHERE problem = $1", code)
        return (await self.findings())[code]

    @contextlib.asynccontextmanager
    async def starting(self):
        """Start the bridge. The block must let it become ready."""
        started = asyncio.ensure_future(self.start(BRIDGE))
        try:
            await wait.until_async(self._has_accounts, TIMEOUT_S, "the ledger")
            yield
            await started
        finally:
            started.cancel()

    async def _has_accounts(self):
        return await self.value("SELECT to_regclass('bridge_accounts') IS NOT NULL")

    def log(self):
        return super().log() if self.supervisor.log_file(BRIDGE).exists() else ""

    def logins(self):
        return self.log().count('"logged in"')


@contextlib.asynccontextmanager
async def account_stack(homeserver=(), **settings):
    """The account exists, and `bot` is its first login. The bridge is not started."""
    ready_to_start()
    base, port = passable_base("corral-account-"), free_port()
    agent = FileAgent(f"http://{LOOPBACK}:{port}/")
    (base / "password").write_text(BOT_PASSWORD)
    entry = {"url": agent.url, "account": GHOST, "account_password_file": str(base / "password")}
    settings = {"encryption": True, "allowed_senders": [ALICE], "retry_max_s": 2} | settings
    options = Options(
        base, settings=settings, agents={"echo": entry}, synapse_settings=dict(homeserver)
    )
    try:
        async with (
            TestServer(agent.application(), host=LOOPBACK, port=port),
            AccountStack(options, agent) as stack,
        ):
            await asyncio.gather(stack.start(POSTGRES), stack.start(SYNAPSE))
            async with Person(stack.homeserver.url, "echo") as stack.bot:
                await stack.bot.register(BOT_PASSWORD)
                try:
                    yield stack
                finally:
                    print(re.sub(r".*bridge.audit.*\n", "", stack.log()))
            banned = (SECRET, BOT_PASSWORD, "syt_", "syr_", "internal error", "Traceback")
            leaks = [line for line in stack.log().splitlines() if any(b in line for b in banned)]
            assert not leaks, leaks
    finally:
        shutil.rmtree(base, ignore_errors=True)
