"""Follow docs/how-to/several-machines.md on three machines, and cut the link to one of them."""

import asyncio
import json
import os
import re
import shutil
import socket
import sys
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest

from corral.local.servers import wait
from corral.local.servers.matrix_client import Person, shown
from corral.local.stack.bridge import ghost_of
from corral.local.stack.topology import private_base
from tests.contract.local.kit import WAIT_S, Shell
from tests.harness.agents import acp_scripted
from tests.harness.machines import create_machine

PAGE = Path(__file__).parents[3] / "docs/how-to/several-machines.md"
SHORT_OUTAGE_S = 15  # long enough for the agent to count as offline
LONG_OUTAGE_S = 620  # longer than the bridge's default timeouts for a task and for a question
pytestmark = [
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can link network namespaces"),
    pytest.mark.timeout(LONG_OUTAGE_S + 900),
]


@dataclass
class AgentRoom:
    person: Person
    room: str
    ghost: str

    @classmethod
    async def open(cls, person, agent):
        ghost = ghost_of(agent)
        room = await person.create_room(invite=[ghost])
        await wait.until_async(lambda: person.joined(room, [ghost]), WAIT_S, "the agent to join")
        return cls(person, room, ghost)

    async def say(self, text):
        return await self.person.say(self.room, text)

    async def read(self):
        """Return the agent's messages as an app shows them, after edits."""
        texts = {}
        for event in await self.person.history(self.room):
            relation = event["content"].get("m.relates_to", {})
            original = relation if relation.get("rel_type") == "m.replace" else event
            if event["sender"] == self.ghost:
                texts[original["event_id"]] = shown(event)
        return list(texts.values())

    async def count(self, text):
        return sum(text in message for message in await self.read())

    async def sees(self, text):
        try:
            await wait.until_async(lambda: self.count(text), WAIT_S, text, sparing=True)
        except wait.WaitTimeoutError:
            pytest.fail(f"{text!r} is not in {await self.read()}")


def read_options(pattern):
    return re.search(pattern, PAGE.read_text())[1].split()


def open_shell(stack, machine):
    shell = Shell(private_base())
    stack.callback(shutil.rmtree, shell.folder)
    shell.folder.chmod(0o711)  # for PostgreSQL's user
    shell.program = (*machine.prefix, *shell.program)
    shell.env["HOME"] = str(shell.folder)
    return shell


def start_agents(stack, shell, options):
    """Run the scripted agent with a preset's timeouts, and return the printed table and path."""
    agent = (sys.executable, acp_scripted.__file__, str(shell.folder / "agent"))
    stack.enter_context(shell.up(*options, "--preset", "opencode", "--", *agent))
    table = re.search(r"\[agents\.scout\].*idempotent = true\n", shell.printed, re.DOTALL)[0]
    return table, re.search(r"Copy (\S+) to", shell.printed)[1]


@pytest.mark.parametrize(
    "outage_s", [SHORT_OUTAGE_S, pytest.param(LONG_OUTAGE_S, marks=pytest.mark.suite("exhaustive"))]
)
def test_each_request_runs_once_and_is_answered_after_an_outage(outage_s):
    with ExitStack() as stack:
        machines = [stack.enter_context(create_machine()) for _ in range(3)]
        server, home, office = (open_shell(stack, machine) for machine in machines)
        machines[0].connect(machines[1], 1)
        machines[0].connect(machines[2], 0)

        table, token = start_agents(stack, home, read_options("corral up (--agents.*) --preset"))
        shutil.copy(token, server.folder / "agents-token")
        tables = table.replace(f"//{socket.gethostname()}:", "//10.0.1.2:")
        private = read_options("`(--listen 10.*? --no-tls)`")
        table, token = start_agents(stack, office, ["--agents-only", *private])
        shutil.copy(token, server.folder / "office-token")
        table = table.replace("agents.scout", "agents.office").replace("agents-", "office-")
        tables += table.replace("idempotent = true", "")
        (server.folder / "corral.toml").write_text(tables)
        stack.enter_context(server.up(*read_options("corral up (--config.*)")))
        assert "0 failed" in server.run("doctor").stdout
        assert server.say("hello") == "echo: hello"

        with machines[0].entered():
            event_id = asyncio.run(talk(server, machines[1], home.folder / "agent", outage_s))
        hops = json.loads(server.run("trace", "--json", event_id).stdout)["hops"]
        task_id = next(hop["id"] for hop in hops if hop["kind"] == "task")
        assert "scout.a2a." in home.run("trace", task_id).stdout
        assert "agents-token" in server.run("backup", "copy").stderr
        assert "gateway" in home.run("backup", "copy").stderr


async def use_every_feature(chat):
    await chat.say("run tests")
    await chat.sees("**yes**")
    await chat.say("yes")
    await chat.sees("ran tests")
    await chat.say("remind in 5s")
    await chat.sees("Schedule ")
    await chat.sees("echo: ")
    await chat.say("sh cowboy post unasked")
    await chat.sees("unasked")


async def talk(server, home, state, outage_s):
    """Return the event of the turn that finished during the outage."""
    async with server.room() as (person, _):
        chats = [await AgentRoom.open(person, "scout") for _ in range(5)]
        turn, question, cancellation, late, new = chats
        await late.say("later finished report")
        await late.sees("I will report.")
        event_id = await turn.say("wait finished")
        await cancellation.say("wait forever")
        started = {"wait finished", "wait forever"}
        await wait.until_true(lambda: started <= set(count_prompts(state)), WAIT_S, "both turns")
        await question.say("run deploy")
        await question.sees("**yes**")

        home.ip("link set uplink down")
        returns_s = time.monotonic() + outage_s
        (state / "finished").touch()
        await question.say("yes")
        await cancellation.say("!cancel")
        await new.say("anybody there")
        await use_every_feature(await AgentRoom.open(person, "office"))
        await new.sees("offline")
        await cancellation.sees("may still")
        await wait.at(returns_s)
        assert not (state / "ran").exists()
        assert not (state / "cancelled").exists()

        home.ip("link set uplink up")
        await wait.until_true((state / "cancelled").exists, WAIT_S, "the cancellation")
        await cancellation.say("next")
        replies = ["waiting done", "ran deploy", "echo: next", "echo: report", "echo: anybody"]
        for chat, reply in zip(chats, replies, strict=True):
            await chat.sees(reply)
        for chat, reply in zip(chats, replies, strict=True):
            assert await chat.count(reply) == 1, await chat.read()
            assert not await chat.count("unknown"), await chat.read()
    check_single_runs(state)
    return event_id


def count_prompts(state):
    lines = [line for file in state.iterdir() for line in file.read_text().splitlines()]
    return Counter(json.loads(line) for line in lines if line.startswith('"'))


def check_single_runs(state):
    sent = ["hello", "later finished report", "wait finished", "run deploy", "wait forever"]
    assert count_prompts(state) == Counter([*sent, "anybody there", "next"])
    assert (state / "ran").read_text() == "deploy\n"
