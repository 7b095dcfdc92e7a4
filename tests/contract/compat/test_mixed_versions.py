"""A release's bridge works with the current gateway and agents, and the reverse."""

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
from corral.local.testing import acp_scripted
from tests.contract.compat.releases import read_version, sample_since
from tests.contract.compat.test_stores import release
from tests.contract.local.kit import WAIT_S, Shell
from tests.contract.local.test_several_machines import AgentRoom, count_prompts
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
    shell.process = stack.enter_context(shell.up("--config", "corral.toml", *options))
    return shell


def count_tasks(agents):
    (file,) = agents.glob("gateway.db")
    with closing(sqlite3.connect(file)) as database:
        return database.execute("SELECT count(*) FROM tasks").fetchone()[0]


async def start_turn(chat, state, name):
    await chat.say(f"wait {name}")
    await wait.until_true(lambda: count_prompts(state)[f"wait {name}"], WAIT_S, "the turn")


async def queue_requests(chat, other, agents, *, knows_now):
    """One request waits in the bridge, and one in the gateway."""
    state = agents.folder / "agent"
    await start_turn(chat, state, "first")
    await other.say("queued")
    await chat.say("!now correction")
    await wait.until_true(lambda: count_tasks(agents) == 3, WAIT_S, "the queued task")
    if knows_now:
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


async def talk(bridge, agents, *, knows_now=True, diff="There is no diff"):
    state = agents.folder / "agent"
    correction = "correction" if knows_now else "!now correction"
    async with bridge.room() as (person, _):
        chat, other = [await AgentRoom.open(person, "remote") for _ in range(2)]
        await chat.say("hello")
        await chat.sees("echo: hello")
        await queue_requests(chat, other, agents, knows_now=knows_now)
        await chat.sees(f"echo: {correction}")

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
        await other.sees(diff)

        await retry_failures(chat)
        assert [await chat.count("echo: "), await other.count("echo: ")] == [2, 2]
    once = ["hello", "wait first", "queued", correction, "run tests", "wait never", LIMITED]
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
@pytest.mark.parametrize("release", sample_since("0.6"), indirect=True)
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
        is_supported = old_side == "bridge" or read_version(release) != "0.6.0"
        asyncio.run(set_mode_first(bridge, agents, is_supported=is_supported))


async def set_mode_first(bridge, agents, *, is_supported):
    async with bridge.room() as (person, _):
        chat = await AgentRoom.open(person, "remote")
        await chat.say("!mode plan\nconfig")
        await chat.sees("small plan" if is_supported else "Nothing was run")
        await chat.say("! diff.")
        await chat.sees("There is no diff")
    assert not [text for text in count_prompts(agents.folder / "agent") if "!" in text[:1]]


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", ["0.6"], indirect=True)
def test_commands_that_an_older_bridge_has_queued_follow_the_current_rules(release):
    ready_to_start()
    with ExitStack() as stack:
        agents, table = start_agents(stack)
        state = agents.folder / "agent"
        bridge = start(stack, table, PYTHONPATH=release)

        async def queue():
            async with bridge.room() as (person, _):
                chat = await AgentRoom.open(person, "remote")
                await chat.say("wait first")
                await wait.until_true(state.exists, WAIT_S, "the agent")
                for text in ("/compact", "/clear push it", "!status"):
                    await chat.say(text)
                await chat.sees("3. remote")
                return chat.room, chat.ghost

        async def stop(room, ghost):
            async with bridge.room() as (person, _):
                chat = AgentRoom(person, room, ghost)
                await chat.say("stop")
                await chat.sees("/clear push it")
                await chat.sees("echo: /compact")

        place = asyncio.run(queue())
        bridge.process.terminate()
        bridge.process.wait(WAIT_S)
        bridge.env |= {"PYTHONPATH": agents.env["PYTHONPATH"]}
        with bridge.up("--config", "corral.toml"):
            asyncio.run(stop(*place))
        assert count_prompts(state) == Counter(["wait first", "/compact"])


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", ["0.5"], indirect=True)
def test_each_bridge_works_with_the_other_releases_gateway(release):
    """That release has no TLS, `--agents-only`, `!now` or `!diff`."""
    ready_to_start()
    with ExitStack() as stack:
        new_agents, table = start_agents(stack, "--no-tls")
        old = start(stack, LOCAL + table, PYTHONPATH=release)
        (token,) = old.glob("gateway/token")
        url = f"unix:{token.with_name('socket')}:/a2a/scout/"
        new_bridge = start(stack, REMOTE.format(url=url, token=token))

        async def talk_both_ways():
            async with asyncio.TaskGroup() as group:
                group.create_task(talk(old, new_agents, knows_now=False))
                group.create_task(talk(new_bridge, old, diff="gateway, 0.6 or newer"))

        asyncio.run(talk_both_ways())
        for shell in (old, new_bridge):
            findings = shell.run("doctor").stdout
            assert findings.endswith(" 0 failed\n")
            assert "set agents.remote.task_timeout_s" in findings


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", sample_since("0.8"), indirect=True)
@pytest.mark.parametrize("old_side", ["bridge", "runner"])
def test_a_bridge_retries_the_failures_of_the_other_releases_runner(release, old_side):
    reset = datetime.now(UTC) + timedelta(hours=2)
    waits_out_rate_limits = old_side == "bridge" or read_version(release) != "0.8.0"
    notices = {
        "529 overloaded": "I will keep trying",
        f"You hit your limit, resets {reset:%I:%M%p} (UTC)": "I will continue at",
        "status 429": "I will keep trying" if waits_out_rate_limits else "Send !retry",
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
