"""SIGKILL at each step of a hand-off and its way back: no session is lost, and no chat is stuck."""

import asyncio
import contextlib
import json
import os
import signal
import uuid

import pytest
import pytest_asyncio

from corral.bridge import crashpoints as bridge
from corral.local.stack.bridge import BRIDGE
from corral.local.stack.cowboy import DAEMON, REDIS, RUNNER
from corral.local.stack.gateway import GATEWAY
from corral.local.stack.operator_env import write_exports
from corral.runner.crashpoints import SESSION_CREATED
from corral.runner.handoff import commands, handlers, switches
from tests.contract.local.kit import Shell
from tests.crash.test_chain_acp import GHOST
from tests.harness.agents.lab import write
from tests.harness.agents.window import Window
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import NioPerson, shown
from tests.harness.chain.stack import PATIENCE_S, ChainStack
from tests.unit.runner.turns.test_handoff import CLAUDE, DESK_ID

pytestmark = pytest.mark.asyncio(loop_scope="module")
WAITING = "open in a terminal"


class DeskChain(ChainStack):
    def _edit(self, sources):
        self.work = self._folder("shop")
        self.runner = {
            "kind": "acp",
            "command": CLAUDE,
            "working_directory": str(self.work),
            "environment": {"HOME": str(self.base)},
        }
        super()._edit(sources)

    def _command(self, name):
        plain = super()._command(name)
        return lambda start: [*plain(start), *["--handoff=a2a"] * (name == RUNNER)]

    async def corral(self, *words, status=0):
        return await asyncio.to_thread(self.shell.run, *words, f"--dir={self.base}", status=status)

    async def offer(self, phone, status=0):
        return await self.corral("handoff", DESK_ID, f"--to={phone.user}", status=status)

    @contextlib.asynccontextmanager
    async def resume(self):
        command = [*self.shell.program, "resume", f"--dir={self.base}"]
        with Window(command, self.work, self.shell.env) as window:
            await asyncio.to_thread(window.shows, "Which conversation?")
            window.enter("1")
            yield window

    async def revive(self, name):
        await self.killed(name)
        await self.start(name)


class Phone:
    def __init__(self, person, room):
        self.person, self.room, self.user, self.seen = person, room, person.client.user_id, 0

    def read(self):
        events = self.person.messages(self.room, GHOST)[self.seen :]
        return [shown(one)["body"] for one in events]

    async def sees(self, text):
        def find():
            return next((body for body in self.read() if text in body), None)

        return await self.person.until(find, repr(text), PATIENCE_S)

    async def say(self, text, expected=None):
        self.seen += len(self.read())
        await self.person.say(self.room, text)
        return expected and await self.sees(expected)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain():
    ready_to_start()
    async with DeskChain() as made:
        names = [name for name in made.environment if name.startswith(("COWBOY_", "BRIDGE_"))]
        write_exports(made.base / "env", {name: made.environment[name] for name in names})
        made.shell = Shell(made.work)
        made.shell.env["HOME"] = str(made.base)
        prompt = {"type": "user", "cwd": str(made.work), "message": {"content": "heron"}}
        folder = made.base / ".claude/projects" / str(made.work).replace("/", "-")
        write(folder / f"{DESK_ID}.jsonl", json.dumps(prompt))
        yield made
        assert (folder / f"{DESK_ID}.jsonl").read_text() == json.dumps(prompt)


@pytest_asyncio.fixture(loop_scope="module")
async def phone(chain):
    async with NioPerson(chain.person.url, f"ann{uuid.uuid4().hex[:6]}") as person:
        made = Phone(person, await person.room(GHOST))
        await made.say("otter", "otter")
        yield made


async def tell_terminal(window, word):
    await asyncio.to_thread(window.shows, "stub>")
    window.enter(f'echo {word} >>"$SESSION"; echo {word}-"stored"')
    window.shows(f"{word}-stored")


async def test_an_offer_reaches_one_direct_chat_once(chain, phone):
    assert "--to" in (await chain.corral("handoff", DESK_ID, status=64)).stderr
    absent = await chain.corral("handoff", DESK_ID, "--to=@nobody:corral.test", status=69)
    assert "no direct chat" in absent.stderr
    await chain.arm(RUNNER, f"{handlers.OFFERED}:1")
    await chain.offer(phone, status=69)
    await chain.revive(RUNNER)
    await chain.arm(BRIDGE, f"{bridge.ROOM_NOTICE_SENT}:1")
    offered, _ = await asyncio.gather(chain.offer(phone), chain.revive(BRIDGE))
    assert "share its home" in offered.stderr
    assert str(chain.work) in await phone.sees("heron")
    async with NioPerson(chain.person.url, "bob") as bob:
        other = Phone(bob, await bob.room(GHOST))
        assert "heron" not in await other.say("!handoff accept", "No session is offered")
    assert sum("heron" in body for body in phone.read()) == 1
    assert "heron" not in await phone.say("show history", "otter")


@pytest.mark.parametrize(
    "point", [commands.COPIED, commands.FORKED, switches.SWITCH_STORED, switches.SWITCH_CLEARED]
)
async def test_a_switch_happens_whole_or_not_at_all(chain, phone, point):
    await chain.offer(phone)
    await chain.arm(RUNNER, f"{point}:1")
    await asyncio.gather(phone.say("!handoff accept", "interrupted"), chain.revive(RUNNER))
    if point in (commands.COPIED, commands.FORKED):
        await phone.say("show history", "otter")
        await phone.say("!handoff accept", "now continues")
    await phone.say("show history", "heron")
    await phone.say("!handoff back", "is back in")
    await phone.say("show history", "otter")


@pytest.mark.parametrize("depth", [1, 2], ids=["resume", "its program"])
async def test_a_waiting_message_outlives_every_process(chain, phone, depth):
    await chain.arm(RUNNER, f"{handlers.LENT}:1")
    async with chain.resume() as window:
        await chain.revive(RUNNER)
        await tell_terminal(window, "wren")
        assert "!takeback" in await phone.say("show history", WAITING)
        for name in (REDIS, RUNNER, DAEMON, GATEWAY, BRIDGE):
            await chain.kill(name)
            await chain.start(name)
        async with chain.resume() as second:
            second.shows("open in another terminal")
        await tell_terminal(window, "lark")
        os.kill(window.find_pid(depth), signal.SIGKILL)
        assert "otter\nwren\nlark" in await phone.sees("wren")


async def test_the_runner_dies_in_the_fork_after_the_terminal(chain, phone):
    async with chain.resume() as window:
        await tell_terminal(window, "wren")
        window.enter("exit")
        window.shows("back in its chat")
    await chain.arm(RUNNER, f"{SESSION_CREATED}:1")
    await asyncio.gather(phone.say("show history", "interrupted"), chain.revive(RUNNER))
    await phone.say("!retry", "wren")


@pytest.mark.parametrize(
    ("victim", "point"),
    [(RUNNER, commands.FORKED), (RUNNER, commands.TAKEN_BACK), (BRIDGE, bridge.STEERING_CALLED)],
)
async def test_a_take_back_passes_the_waiting_messages(chain, phone, victim, point):
    async with chain.resume() as window:
        await tell_terminal(window, "wren")
        await phone.say("show history", WAITING)
        await phone.say("/plan later")
        await chain.arm(victim, f"{point}:1")
        await phone.say("!takeback")
        await chain.revive(victim)
        if victim == RUNNER:
            await phone.sees("may have missed this")
            await phone.say("!takeback")
        for text in ("Taken back", "wren", "later"):
            await phone.sees(text)
        await tell_terminal(window, "lark")
        window.enter("exit")
        window.shows("took the conversation back")
    assert "lark" not in await phone.say("show history", "wren")


async def test_a_take_back_works_after_new(chain, phone):
    async with chain.resume() as window:
        await tell_terminal(window, "wren")
        for text in ("show history", "!new", "!takeback"):
            await phone.say(text)
        await phone.sees("wren")
