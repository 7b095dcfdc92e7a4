"""The newest release's bridge works with the current gateway and agents, and the reverse."""

import asyncio
import re
import shutil
import sqlite3
import sys
from collections import Counter
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta

import pytest

from corral.local.servers import wait
from corral.local.servers.ports import free_port
from corral.local.stack.topology import private_base
from tests.contract.compat.releases import NEWEST
from tests.contract.compat.test_stores import release
from tests.contract.local.kit import WAIT_S, Shell
from tests.contract.local.test_several_machines import AgentRoom, count_prompts
from tests.harness.agents import acp_scripted
from tests.harness.bridge.homeserver import ready_to_start

__all__ = ["release"]  # a fixture

LOCAL = f"""
[agents.scout]
kind = "acp"
command = ["{sys.executable}", "{acp_scripted.__file__}", "agent"]
turns_concurrent_max = 1
modes = ["plan"]
"""
REMOTE = """
[agents.remote]
url = "{url}"
token_file = "{token}"
idempotent = true
"""
LIMITED = "fail You hit your weekly limit, resets 3pm (Asia/Tokyo)"
CRASHES_ONCE = "sh test -e tried && expr 4800 + 15 || { touch tried; kill -9 $PPID; }"


def start(stack, config, *options, **variables):
    shell = Shell(private_base())
    stack.callback(shutil.rmtree, shell.folder)
    shell.folder.chmod(0o711)  # for PostgreSQL's user
    shell.env |= variables
    (shell.folder / "corral.toml").write_text(config)
    shell.options = options
    shell.process = stack.enter_context(shell.up("--config", "corral.toml", *options))
    return shell


def count_tasks(agents):
    (file,) = agents.glob("gateway.db")
    with closing(sqlite3.connect(file)) as database:
        return database.execute("SELECT count(*) FROM tasks").fetchone()[0]


async def start_turn(chat, state, name):
    await chat.say(f"wait {name}")
    await wait.until_true(lambda: count_prompts(state)[f"wait {name}"], WAIT_S, "the turn")


async def queue_requests(chat, other, agents):
    """One request waits in the bridge, and one in the gateway."""
    state = agents.folder / "agent"
    await start_turn(chat, state, "first")
    await other.say("queued")
    await chat.say("!now correction")
    await wait.until_true(lambda: count_tasks(agents) == 3, WAIT_S, "the queued task")
    await chat.sees("It is queued as a new request")
    (state / "first").touch()
    await chat.sees("waiting done")
    await other.sees("echo: queued")


async def retry_failures(chat):
    await chat.say(CRASHES_ONCE)
    await chat.sees("result unknown")
    await chat.say("!retry")
    await chat.sees("4815")
    await chat.say(LIMITED)
    await chat.sees("To continue then, send `!retry at ")


async def talk(bridge, agents):
    state = agents.folder / "agent"
    async with bridge.room() as (person, _):
        chat, other = [await AgentRoom.open(person, "remote") for _ in range(2)]
        await chat.say("hello")
        await chat.sees("echo: hello")
        await queue_requests(chat, other, agents)
        await chat.sees("echo: correction")

        await chat.say("run tests")
        await chat.sees("**yes**")
        await chat.say("yes")
        await chat.sees("ran tests")

        await start_turn(chat, state, "never")
        await chat.say("!cancel")
        await chat.sees("Canceled")
        await wait.until_true((state / "cancelled").exists, WAIT_S, "the cancellation")

        await other.say("later built report")
        await other.sees("I will report.")
        (state / "built").touch()
        await other.sees("echo: report")

        await other.say("!diff")
        await other.sees("There is no diff")

        await retry_failures(chat)
        assert [await chat.count("echo: "), await other.count("echo: ")] == [2, 2]
    once = ["hello", "wait first", "queued", "correction", "run tests", "wait never", LIMITED]
    assert count_prompts(state) == Counter([*once, "later built report", *2 * [CRASHES_ONCE]])
    assert (state / "ran").read_text() == "tests\n"


def start_agents(stack, *options, config=LOCAL, **variables):
    """Return the shell, and the table with which a bridge reaches its agent."""
    address = f"127.0.0.1:{free_port()}"
    shell = start(stack, config, "--agents-only", "--listen", address, *options, **variables)
    url = re.search('url = "(.*)"', shell.printed)[1]
    (token,) = shell.glob("gateway/token")
    return shell, REMOTE.format(url=url, token=token)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", [NEWEST], indirect=True)
@pytest.mark.parametrize("old_side", ["bridge", "gateway"])
def test_a_bridge_works_with_the_other_releases_pinned_gateway(release, old_side):
    ready_to_start()
    variables = {"bridge": {}, "gateway": {}, old_side: {"PYTHONPATH": release}}
    with ExitStack() as stack:
        agents, table = start_agents(stack, **variables["gateway"])
        assert "#sha256=" in table
        bridge = start(stack, table, **variables["bridge"])
        asyncio.run(talk(bridge, agents))
        findings = bridge.run("doctor").stdout
        assert findings.endswith(" 0 failed\n")
        assert "task_timeout_s" not in findings
        asyncio.run(set_mode_first(bridge, agents))


async def set_mode_first(bridge, agents):
    async with bridge.room() as (person, _):
        chat = await AgentRoom.open(person, "remote")
        await chat.say("!mode plan\nconfig")
        await chat.sees("small plan")
        await chat.say("! diff.")
        await chat.sees("There is no diff")
    assert not [text for text in count_prompts(agents.folder / "agent") if "!" in text[:1]]


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", [NEWEST], indirect=True)
@pytest.mark.parametrize("old_side", ["bridge", "runner"])
def test_a_bridge_retries_the_failures_of_the_other_releases_runner(release, old_side):
    reset = datetime.now(UTC) + timedelta(hours=2)
    notices = {
        "529 overloaded": "I will keep trying",
        f"You hit your limit, resets {reset:%I:%M%p} (UTC)": "I will continue at",
        "status 429": "I will keep trying",
        "status 429 spend limit reached": "Send !retry",
    }

    async def fail(bridge):
        async with bridge.room() as (person, _):
            for error, notice in notices.items():
                chat = await AgentRoom.open(person, "remote")
                await chat.say(f"fail {error}")
                await chat.sees(notice)

    ready_to_start()
    variables = {"bridge": {}, "runner": {}, old_side: {"PYTHONPATH": release}}
    with ExitStack() as stack:
        _, table = start_agents(stack, config=f"{LOCAL}auto_continue = true", **variables["runner"])
        asyncio.run(fail(start(stack, table, **variables["bridge"])))


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", ["0.10"], indirect=True)
def test_a_request_for_an_outdated_gateway_runs_after_its_upgrade(release):
    async def ask(bridge, agents):
        async with bridge.room() as (person, _):
            chat = await AgentRoom.open(person, "remote")
            await chat.say("hello")
            await chat.sees("needs Corral 0.11 or newer")
            assert "upgrade Corral on the agent's machine" in bridge.run("doctor", status=1).stdout

            agents.process.terminate()
            agents.process.wait(WAIT_S)
            agents.env["PYTHONPATH"] = bridge.env["PYTHONPATH"]
            with agents.up("--config", "corral.toml", *agents.options):
                await chat.say("!retry")
                await chat.sees("echo: hello")

    ready_to_start()
    with ExitStack() as stack:
        agents, table = start_agents(stack, PYTHONPATH=release)
        asyncio.run(ask(start(stack, table), agents))
        assert count_prompts(agents.folder / "agent") == Counter(["hello"])
