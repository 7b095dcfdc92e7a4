"""A sandboxed service with open work goes from a release to the current code, and to 0.11.

The steps are those of docs/how-to/upgrade.md, except that nobody waits for the work to end.
"""

import shutil
import subprocess
from contextlib import AsyncExitStack
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import asyncpg
import pytest

from corral.local.servers import wait
from corral.local.servers.matrix_client import Person
from corral.runner.handoff.commands import NO_OFFER
from tests.contract.bridge.ledger.test_automatic_retries import DUE as RETRY_DUE
from tests.contract.bridge.ledger.test_automatic_retries import WAITING
from tests.contract.bridge.ledger.test_timed_retries import DUE
from tests.contract.compat.releases import sample_since
from tests.contract.compat.test_deployments import roll_back, run_unit, shell, upgrade
from tests.contract.local.kit import WAIT_S, Shell
from tests.contract.local.test_several_machines import AgentRoom
from tests.harness.bridge.homeserver import ready_to_start
from tests.unit.runner.turns.conftest import STUB
from tests.unit.runner.turns.test_background_work import run_call

__all__ = ["shell"]  # a fixture


class Service:
    """The installed service, its user's shell, and that user's chats."""

    def __init__(self, shell, stack, *options):
        self.shell = shell
        self.stack = stack
        self.work = shell.folder / "work"
        for name in ("home", "work", "agent"):
            (shell.folder / name).mkdir()
        variables = {"HOME": str(shell.folder / "home"), "DECISIONS": "decisions"}
        self.user = Shell(self.work, shell.env | variables)
        *python, script = STUB
        script = shutil.copy(script, shell.folder / "agent")
        flags = ("--bridge", "--sandbox", f"--sandbox-readable={script}", "--env=DECISIONS")
        self.install(*flags, *options, "--acp", "--", *python, script, "claude-agent-acp")
        self.base = self.user.deployment("--bridge")
        self.person = None
        self.chats = {}
        self.conversation = None
        self.terminal = None

    def install(self, *options):
        installed = self.user.run("service", "install", *options, status=1)  # nothing starts it
        assert "service: installed" in installed.stderr
        self.shell.reserve_ports()

    async def open_chat(self, name):
        if self.person is None:
            self.person, _ = await self.stack.enter_async_context(self.user.room())
        self.chats[name] = await AgentRoom.open(self.person, "scout")
        return self.chats[name]

    async def open_group(self):
        """Return one room as its two people see it. The second is no admin."""
        first = await AgentRoom.open(self.person, "scout")
        guest = await self.stack.enter_async_context(Person(self.person.url, "guest"))
        secret = (self.base / "synapse/shared.secret").read_text().strip()
        await guest.register_with_secret(secret, "password")
        await self.person.invite(first.room, guest.user_id)
        await guest.join(first.room)
        return first, replace(first, person=guest)

    def is_running(self, name):
        """Whether the command of `start_command` holds its lock. The sandbox hides its pid."""
        return (
            subprocess.run(["flock", "-n", self.work / name, "true"], check=False).returncode == 1
        )

    async def open_terminal(self, word):
        """Add a word to the history of the chat `desk`, and leave the terminal open."""
        if self.conversation is None:  # it is the only one so far
            self.conversation = self.user.run("resume", "--list").stdout.split()[0]
        opening = self.user.terminal("resume", self.conversation)
        self.terminal = await self.stack.enter_async_context(opening)
        await self.terminal.shows("stub> ")
        self.terminal.type(f"echo {word} >>$SESSION; expr 4800 + 15")
        await self.terminal.shows("4815")

    async def close_terminal(self, farewell):
        self.terminal.type("exit")
        await self.terminal.shows(farewell)

    async def query(self, statement, *arguments):
        ledger = await asyncpg.connect((self.base / "database").read_text())
        try:
            return await ledger.fetchval(statement, *arguments)
        finally:
            await ledger.close()

    async def wait_for_open_jobs(self, count):
        statement = "SELECT count(*) = $1 FROM bridge_delegations WHERE terminal_at IS NULL"
        await wait.until_async(lambda: self.query(statement, count), WAIT_S, f"{count} open jobs")

    def count_runs(self, name):
        return len((self.work / name).read_text().split())

    async def continue_now(self, name, make_due):
        statement = f"{make_due} AND room_id = $1 RETURNING true"
        assert await self.query(statement, self.chats[name].room)
        await wait.until_true(lambda: self.count_runs(name) == 2, WAIT_S, "the continuation")
        await self.wait_for_open_jobs(1)  # the automatic retry fails again, and waits

    def check_health(self):
        assert self.user.run("doctor").stdout.endswith(" 0 failed\n")


async def ask(chat, text, reply):
    await chat.say(text)
    await chat.sees(reply)


async def leave_question(service, name):
    """A command waits behind the question."""
    chat = await service.open_chat(name)
    await ask(chat, "run deploy", "**yes**")
    await chat.say("!mode plan")


async def finish_question(service, name):
    """The agent that asked is gone, so only the answer to a new question counts."""
    chat = service.chats[name]
    await chat.sees("It was not approved")
    await chat.sees("- `!mode plan`")  # with `auto_continue`, the command behind it does not run
    decisions = service.work / "decisions"
    assert not decisions.exists() or "allow" not in decisions.read_text()

    asked = await chat.count("**yes**")
    await chat.say("run deploy")

    async def is_asked_again():
        return await chat.count("**yes**") > asked

    async def is_allowed():
        return "allow_once" in await chat.read()  # the whole reply; questions list that option

    await wait.until_async(is_asked_again, WAIT_S, "the question")
    await chat.say("yes")
    await wait.until_async(is_allowed, WAIT_S, "the reply")
    assert decisions.read_text().count("allow") == 1
    assert not await chat.count("The mode is now")
    decisions.unlink()


def fail_at_limit(name):
    reset = datetime.now(UTC) + timedelta(hours=2)
    return f"sh echo ran >>{name}\nerror You hit your session limit, resets {reset:%I:%M%p} (UTC)"


async def leave_continuations(service, names):
    for name in names:
        await ask(await service.open_chat(name), fail_at_limit(name), "I will continue")


async def start_command(service, chat, name):
    call = run_call(name, f"sh flock {name} sleep 600 >/dev/null 2>&1 &")
    await ask(chat, f"@scout started {name}\n{call}", f"started {name}")
    await wait.until_true(lambda: service.is_running(name), WAIT_S, "the command")


async def leave_work_of_the_release(service):
    desk = await service.open_chat("desk")
    await ask(desk, "otter", "otter")
    await service.open_terminal("wren")
    await ask(desk, "show history", "open in a terminal")
    await desk.say("!mode plan\nshow mode")  # 0.6 would give both lines to the model
    await desk.say("!handoff")
    await leave_question(service, "upgraded")
    await service.wait_for_open_jobs(5)


async def finish_work_of_the_release(service):
    await finish_question(service, "upgraded")
    desk = service.chats["desk"]
    assert not await desk.count("wren")
    await ask(desk, "!takeback", "Taken back")
    await desk.sees("otter\nwren\nshow history")
    await desk.sees("The mode is now **plan**")
    await desk.sees(NO_OFFER)
    await service.close_terminal("The chat took the conversation back")
    await service.wait_for_open_jobs(0)


async def leave_current_work(service):
    await leave_continuations(service, ["waiting"])
    await service.open_terminal("finch")
    desk = service.chats["desk"]
    await desk.say("!mode default\nshow mode")
    await desk.say("show history")
    await leave_question(service, "rolled back")
    await service.wait_for_open_jobs(5)


async def finish_current_work(service):
    await finish_question(service, "rolled back")
    chats = service.chats
    assert not await chats["desk"].count("finch")
    await service.close_terminal("The conversation is back in its chat")
    await chats["desk"].sees("finch\nshow mode\nshow history")
    await ask(chats["waiting"], "!stop", "Canceled by")


@pytest.mark.timeout(900)
@pytest.mark.parametrize("release", ["0.6"])
async def test_commands_questions_a_terminal_and_continuations_cross_both_ways(shell):
    ready_to_start()
    async with AsyncExitStack() as stack:
        service = Service(shell, stack)
        directory = f"--dir={service.base}"
        with run_unit(shell):
            await leave_work_of_the_release(service)

        upgrade(shell)
        service.install(directory, "--auto-continue", "--mode=acceptEdits")
        with run_unit(shell):
            await finish_work_of_the_release(service)
            service.check_health()
            await leave_current_work(service)

        roll_back(shell)
        service.install(directory)
        with run_unit(shell):
            await finish_current_work(service)
            service.check_health()

        upgrade(shell)
        service.install(directory)
        with run_unit(shell):
            service.check_health()
        assert service.count_runs("waiting") == 1


@pytest.mark.timeout(900)
@pytest.mark.parametrize("release", sample_since("0.7"))
async def test_retries_and_background_work_of_two_people_cross_both_ways(shell):
    ready_to_start()
    async with AsyncExitStack() as stack:
        service = Service(shell, stack, "--auto-continue")
        directory = f"--dir={service.base}"
        with run_unit(shell):
            await leave_continuations(service, ["stopped"])
            owner, guest = await service.open_group()
            service.chats["automatic"] = owner
            await ask(owner, f"@scout {fail_at_limit('automatic')}", "I will continue")
            direct = await AgentRoom.open(guest.person, "scout")
            await start_command(service, direct, "old-server")
            timed = await service.open_chat("timed")
            await ask(timed, "sh echo ran >>timed\nerror Your credit balance is too low", "!retry")
            await ask(timed, "!retry in 2h", "will run again")

        upgrade(shell)
        service.install(directory)
        with run_unit(shell):
            await ask(service.chats["stopped"], "!stop", "Canceled by")
            assert not service.is_running("old-server")
            await ask(direct, "!status", "No open requests")
            await ask(guest, "@scout !stop", "no open request")
            await ask(guest, "@scout !status", "waiting for an automatic retry")
            await service.continue_now("automatic", RETRY_DUE)
            await service.continue_now("timed", DUE)
            await leave_continuations(service, ["rolled-back", "cancelled"])
            await wait.until_async(
                lambda: service.query(f"SELECT ({WAITING}) = 3"), WAIT_S, "retries"
            )
            await ask(service.chats["cancelled"], "!stop", "Canceled by")
            await start_command(service, direct, "new-server")
            await ask(direct, "!status", "the command `new-server`")

        roll_back(shell)
        service.install(directory)
        with run_unit(shell):
            assert not service.is_running("new-server")
            await ask(direct, "show history", "started old-server\nstarted new-server")
            assert service.count_runs("rolled-back") == 1
            await ask(owner, "@scout !stop", "Canceled by")
            await service.continue_now("rolled-back", RETRY_DUE)
        runs = {name: service.count_runs(name) for name in service.chats}
        assert runs == {"automatic": 2, "stopped": 1, "timed": 2, "rolled-back": 2, "cancelled": 1}
