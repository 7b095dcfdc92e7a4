"""An account that an app has set up, on stock Synapse and with a mock of MAS.

matrix-js-sdk is the app of the people, and the one that made the agent's account.
"""

import asyncio
import contextlib
import os
import re
import shlex
import signal
from dataclasses import dataclass

import pytest

from corral.bridge.encryption.verification import EXPLANATION
from corral.bridge.matrix.devices import DEVICE_PREFIX
from corral.local.servers import synapse, wait
from corral.local.servers.matrix_client import Person
from corral.local.stack import lifecycle
from tests.contract.local.kit import WAIT_S, Shell
from tests.harness.bridge.account_stack import ALICE, BOB, STOCK_LIMITS
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.js_person import js_person
from tests.harness.bridge.mas import DEVICE_LIMIT, Mas

pytestmark = pytest.mark.timeout(600)

BOT = "@bot:corral.test"
SECOND = "@second:corral.test"
PASSWORD = "everybody's password"
TRUSTED = {"shield": 0}
CANCELLED = "m.unknown_method"
STARTED = "Ctrl-C ends it"
# `restart` runs the unit's command without a terminal, and returns once it has started.
SYSTEMCTL = """#!/bin/sh
case $3 in
show) printf 'ActiveState=active\\nSubState=running\\nUnitFileState=enabled\\n' ;;
restart)
    : >journal
    setsid sh -c "exec $(sed -n 's/^ExecStart=//p' systemd/user/corral.service)" \\
        </dev/null >>journal 2>&1 &
    echo $! >service.pid
    until grep -q 'shows how to use it' journal; do kill -0 $! || exit 1; sleep 0.2; done ;;
esac
"""


@dataclass
class AccountSetup:
    shell: Shell
    url: str
    mas: Mas | None
    exits: contextlib.AsyncExitStack

    @property
    def flags(self):
        return (
            "--account",
            BOT,
            "--allow",
            ALICE,
            "--homeserver",
            self.url,
            "--password-file",
            "password",
        )

    async def sign_up(self, user_id, *, is_strict=False):
        localpart = user_id[1:].partition(":")[0]
        if self.mas:
            await self.mas.register(localpart, PASSWORD)
        else:
            async with Person(self.url, localpart) as person:
                await person.register(PASSWORD)
        app = js_person(self.url, user_id, PASSWORD, is_strict=is_strict)
        return await self.exits.enter_async_context(app)

    async def run(self, *words, status=0):
        done = await asyncio.to_thread(self.shell.run, *words, status=status)
        return done.stdout + done.stderr

    async def wait_for_status(self, holds):
        async def check():
            return holds(await self.run("status"))

        await wait.until_async(check, WAIT_S, "the status")

    def stub_systemd(self):
        folder = self.shell.folder
        (folder / "systemctl").write_text(SYSTEMCTL)
        (folder / "systemctl").chmod(0o700)
        path = f"{folder}:{self.shell.env['PATH']}"
        self.shell.env |= {"PATH": path, "XDG_CONFIG_HOME": str(folder)}
        self.exits.push_async_callback(asyncio.to_thread, self._stop_service)

    def _stop_service(self):
        os.kill(int((self.shell.folder / "service.pid").read_text()), signal.SIGTERM)
        base = self.shell.deployment(*self.flags)
        wait.until(lambda: not lifecycle.running(base), WAIT_S, "the service's end")


@pytest.fixture
async def account(request, reachable):
    ready_to_start()
    mas = Mas() if getattr(request, "param", "") == "mas" else None
    settings = STOCK_LIMITS | (mas.synapse_settings if mas else {})
    server = synapse.Synapse(reachable / "public", synapse.Options(settings=settings))
    (reachable / "password").write_text(PASSWORD)
    async with contextlib.AsyncExitStack() as exits:
        exits.callback(server.stop)
        if mas:
            await exits.enter_async_context(mas.serve(server))
        await asyncio.to_thread(server.start)
        yield AccountSetup(Shell(reachable), (mas or server).url, mas, exits)


@pytest.mark.variant("command")
@pytest.mark.parametrize("account", ["stock", "mas"], indirect=True)
@pytest.mark.parametrize("command", ["up", "service install"])
async def test_a_yes_gives_a_chat_that_a_strict_app_trusts(account, command):
    bot = await account.sign_up(BOT)
    alice = await account.sign_up(ALICE, is_strict=True)
    original = await bot("masterKey", BOT)
    if command != "up":
        account.stub_systemd()
    async with account.shell.terminal(*command.split(), *account.flags) as terminal:
        await terminal.shows(f"keys of {BOT}? [y/N]")
        assert "invitations wait" in await account.run("status")
        assert await bot("joinedRooms") == []
        assert await bot("masterKey", BOT) == original
        terminal.type("y")
        if account.mas:
            link = f"{account.url}/account/?action=org.matrix.cross_signing_reset"
            await terminal.shows(f"{link} in a browser, signed in as {BOT}")
            assert await bot("joinedRooms") == []
            await account.mas.approve_reset("bot")
        shown = await terminal.shows("accept the invitation")
        assert "Next step" not in shown
        assert "warning" not in shown
        assert command != "up" or "up: ready" in shown
        room = await alice("accept", BOT)
        assert await alice("ask", room, "hello") == TRUSTED
        await bot("becomeUnverified")
        assert not await alice("hasIdentityChanged", BOT)
        assert await alice("verifyInRoom", BOT, room) == CANCELLED
        await alice("see", room, EXPLANATION)
        assert await alice("verifyDevice", BOT, DEVICE_PREFIX) == CANCELLED
        assert (await account.run("doctor")).endswith(" 0 with warnings, 0 failed\n")


async def test_the_default_keeps_the_keys_and_the_next_step_works_once(account):
    bot = await account.sign_up(BOT)
    alice = await account.sign_up(ALICE, is_strict=True)
    bob = await account.sign_up(BOB)
    original = await bot("masterKey", BOT)
    command = ("up", *account.flags, "--allow", BOB, "--save")
    async with account.shell.terminal(*command) as terminal:
        await terminal.shows("[y/N]")
        terminal.type("")
        shown = await terminal.shows("accept the invitation")
        assert "up: ready" not in shown
        advice = re.search(r"--replace-cross-signing [^,]+", shown)[0]
        assert advice in await account.run("status")
        assert (await bob("ask", await bob("accept", BOT), "hello"))["shield"] > 0
        room = await alice("accept", BOT)
        assert await alice("ask", room, "hello") == "unreadable"
        assert await alice("verifyInRoom", BOT, room) == CANCELLED
        assert await bot("verifyDevice", BOT, DEVICE_PREFIX) == CANCELLED
    assert await bot("masterKey", BOT) == original

    async with account.shell.terminal(*command, *shlex.split(advice)) as terminal:
        assert "up: ready" in await terminal.shows(STARTED)
        await wait.until_async(lambda: alice("hasIdentityChanged", BOT), WAIT_S, "the new keys")
        assert await alice("ask", room, "hello again") == TRUSTED
        await bot("resetKeys", PASSWORD)
        reset = await bot("masterKey", BOT)
        await account.wait_for_status(lambda status: advice in status)
    async with account.shell.terminal(*command) as terminal:
        await terminal.shows(advice)
    assert await bot("masterKey", BOT) == reset

    for flags in (shlex.split(advice), ()):  # Synapse does not accept the earlier keys again
        async with account.shell.terminal(*command, *flags) as terminal:
            assert "up: ready" in await terminal.shows(STARTED)
            assert await alice("ask", room, f"with {len(flags)} more words") == TRUSTED


@pytest.mark.parametrize("account", ["mas"], indirect=True)
async def test_a_service_awaits_the_approval_of_one_account_across_a_kill(account):
    await account.sign_up(BOT)
    await account.sign_up(SECOND)
    alice = await account.sign_up(ALICE, is_strict=True)
    original = await alice("masterKey", BOT)
    config = f'[bridge]\nallowed_senders = ["{ALICE}"]\nhomeserver_url = "{account.url}"\n'
    for name, user_id in (("first", BOT), ("echo", SECOND)):
        config += f'[agents.{name}]\naccount = "{user_id}"\naccount_password_file = "password"\n'
        if name == "first":
            config += 'command = ["cat"]\n'
    (account.shell.folder / "my.toml").write_text(config)
    account.stub_systemd()
    await account.mas.approve_reset("bot")  # which is no consent
    shown = await account.run(
        "service", "install", "--config", "my.toml", "--replace-cross-signing", SECOND
    )
    for text in (shown, await account.run("status")):
        assert f"cross_signing_reset in a browser, signed in as {SECOND}" in text
        assert f"--replace-cross-signing {BOT}" in text
    account.shell.kill("bridge")
    await account.mas.approve_reset("second")
    assert await alice("ask", await alice("accept", SECOND), "hello") == TRUSTED
    assert "cross_signing_reset" not in await account.run("service", "status")
    assert await alice("masterKey", BOT) == original


@pytest.mark.parametrize("account", ["mas"], indirect=True)
async def test_a_refused_login_has_the_reason_of_the_server(account):
    await account.sign_up(BOT)
    account.mas.devices_max = 1
    shown = await account.run("up", *account.flags, status=78)
    assert DEVICE_LIMIT in shown
    assert "password is wrong" not in shown
    account.mas.is_limiting = True
    assert 'a pause: "Slow down"' in await account.run("up", *account.flags, status=78)


async def test_ctrl_c_at_the_question_of_an_installation_means_no(account):
    bot = await account.sign_up(BOT)
    original = await bot("masterKey", BOT)
    account.stub_systemd()
    async with account.shell.terminal("service", "install", *account.flags) as terminal:
        await terminal.shows("[y/N]")
        terminal.process.send_signal(signal.SIGINT)
        await terminal.shows(f"--replace-cross-signing {BOT}")
    await wait.until_async(lambda: bot("joinedRooms"), WAIT_S, "the direct chat")
    assert await bot("masterKey", BOT) == original


async def test_a_token_that_cannot_replace_the_keys_is_told_to_use_the_password(account):
    await account.sign_up(BOT)
    async with Person(account.url, "bot") as login:
        await login.login(PASSWORD)
    (account.shell.folder / "token").write_text(login.token)
    flags = (*account.flags[:-2], "--token-file", "token", "--replace-cross-signing")
    async with account.shell.terminal("up", *flags) as terminal:
        assert "up: ready" not in await terminal.shows("account_password_file in place of")


@pytest.mark.parametrize("account", ["mas"], indirect=True)
async def test_a_service_takes_over_from_a_terminal_which_says_why_it_stopped(account):
    alice = await account.sign_up(ALICE, is_strict=True)
    await account.mas.register("bot", PASSWORD)
    async with account.shell.terminal("up", "--dir", "old", *account.flags) as old:
        await old.shows(STARTED)
        room = await alice("accept", BOT)
        account.stub_systemd()
        install = ("service", "install", *account.flags, "--allow", "@alcie:corral.test")
        assert "add --take-over" in await account.run(*install, status=69)
        async with account.shell.terminal(*install, "--take-over") as new:
            await new.shows("[y/N]")
            await account.mas.approve_reset("bot")
            new.type("y")
            assert "@alcie:corral.test may not exist" in await new.shows("write: hello")
        await old.shows(f"up: {BOT} was taken over by another deployment")
        await wait.until_async(lambda: alice("hasIdentityChanged", BOT), WAIT_S, "the new keys")
        assert await alice("ask", room, "hello") == TRUSTED


async def test_the_status_of_a_service_says_that_its_account_was_taken_over(account):
    await account.sign_up(BOT)
    account.stub_systemd()
    await account.run("service", "install", *account.flags)
    async with account.shell.terminal("up", "--dir", "new", *account.flags, "--take-over") as new:
        await new.shows("[y/N]")
        journal = account.shell.folder / "journal"
        await wait.until_true(lambda: "taken over" in journal.read_text(), WAIT_S, "the journal")
        status = await account.run("service", "status", status=1)
    assert f"{BOT} was taken over" in status
    assert "--replace-cross-signing" not in status
