"""An isolated agent's homes, granted hosts and work records go from one release to another."""

import ast
import json
import subprocess
from contextlib import AsyncExitStack

import pytest

from tests.contract.agents import create_repository
from tests.contract.compat.releases import NEWEST, sample_since
from tests.contract.compat.test_deployments import roll_back, run_unit, shell, upgrade
from tests.contract.compat.test_open_work import Service, ask
from tests.contract.local.test_several_machines import AgentRoom
from tests.harness.bridge.homeserver import ready_to_start
from tests.unit.runner.turns.test_background_work import SLEEP, TIMER, run_call
from tests.unit.runner.turns.test_isolation import request_hosts

__all__ = ["shell"]  # a fixture

HOST = "docs.corral.test"
QUESTION = "Allow the agent to reach"


async def open_chats(service):
    """Return a chat for each of three homes."""
    owner = await service.open_chat("owner")
    group, second = await service.open_group()
    return {"owner": owner, "group": group, "guest": await AgentRoom.open(second.person, "scout")}


async def leave_files(chat, name):
    await ask(chat, f"@scout left {name}\nsh touch ~/{name}.mark {name}.mark", f"left {name}")


async def check_files(chat, name):
    """The chat's home and working directory have the files of this name, and no others."""
    listing = f"has {name}.mark {name}.mark only"
    await ask(chat, "@scout sh echo has *.mark $(cd; ls *.mark) only", listing)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", sample_since("0.8", pytest.mark.suite("ci")))
async def test_each_chat_keeps_its_home_session_hosts_and_work_record(shell):
    ready_to_start()
    async with AsyncExitStack() as stack:
        service = Service(shell, stack, "--isolate")
        with run_unit(shell):
            chats = await open_chats(service)
            for name, chat in chats.items():
                await leave_files(chat, name)
            guest = chats["guest"]
            await ask(guest, request_hosts(HOST), QUESTION)
            await ask(guest, "yes", "Allowed")
            await ask(guest, f"working\n{run_call('old-server', SLEEP)}\n{TIMER}", "working")
            await service.wait_for_open_jobs(0)

        upgrade(shell)
        with run_unit(shell):
            await ask(guest, "show prompt", "show prompt")
            (prompt,) = [text for text in await guest.read() if "show prompt" in text]
            assert "old-server" in prompt
            assert "timers do not fire" in prompt
            for name, chat in chats.items():
                await ask(chat, "@scout show history", f"left {name}\n")
                await check_files(chat, name)
            await ask(guest, request_hosts(HOST, "localhost:1"), f"Allowed: `{HOST}`. Denied")
            assert await guest.count(QUESTION) == 1
            await ask(chats["owner"], request_hosts(HOST), QUESTION)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", [NEWEST])
@pytest.mark.parametrize("options", [[], ["--isolate"]], ids=["shared", "isolated"])
async def test_two_people_keep_their_conversations_and_clones_both_ways(shell, options):
    async def check_chats(word):
        for name, chat in chats.items():
            await ask(chat, f"@scout sh echo {word} *.mark only", f"{word} {name}.mark only")
            # The stub's history has the first line of each prompt.
            await ask(chat, f"@scout {word}\nshow history", f"only\n{word}")
            assert await chat.count(f"{word}left {name}\nsh echo")

    ready_to_start()
    project = create_repository(shell.folder / "shop", README="shop")["path"]
    projects = (f"--project=shop={project}", "--default-project=shop")
    async with AsyncExitStack() as stack:
        service = Service(shell, stack, *options, *projects)
        with run_unit(shell):
            chats = await open_chats(service)
            for name, chat in chats.items():
                await leave_files(chat, name)
            await service.wait_for_open_jobs(0)

        upgrade(shell)
        with run_unit(shell):
            await check_chats("upgraded")
            await service.wait_for_open_jobs(0)

        roll_back(shell)
        service.install(f"--dir={service.base}")
        with run_unit(shell):
            await check_chats("rolled-back")


async def read_servers(chat, word):
    """Return the MCP servers of the chat's session."""
    await ask(chat, f"show mcpServers\n{word}", word)
    (reply,) = [text for text in await chat.read() if word in text]
    return ast.literal_eval(reply[reply.index("[") : reply.rindex("]") + 1])


def list_tools(server):
    request = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "tools/list"})
    command = [server["command"], *server["args"]]
    printed = subprocess.check_output(command, env={}, input=f"{request}\n", text=True)
    return {tool["name"] for tool in json.loads(printed)["result"]["tools"]}


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", ["0.7", "0.9", NEWEST])
async def test_a_service_starts_without_a_reinstall_and_its_session_has_its_tools(release, shell):
    ready_to_start()
    async with AsyncExitStack() as stack:
        service = Service(shell, stack, *([] if release == "0.7" else ["--isolate"]))
        with run_unit(shell):
            chat = await service.open_chat("owner")
            stored = await read_servers(chat, "before")
            tools = list(map(list_tools, stored))
            await service.wait_for_open_jobs(0)
        assert any("schedule" in names for names in tools)

        upgrade(shell)
        with run_unit(shell):
            given = await read_servers(chat, "after")
            await ask(chat, "show history", "show mcpServers\nshow mcpServers\nshow history")
        for servers in (stored, given):
            assert set().union(*tools) <= set().union(*map(list_tools, servers))
