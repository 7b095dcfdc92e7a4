"""An isolated agent's homes, granted hosts and work records go from one release to another."""

import subprocess
from contextlib import AsyncExitStack

import pytest

from tests.contract.agents import create_repository
from tests.contract.compat.releases import sample_since
from tests.contract.compat.test_deployments import roll_back, run_unit, shell, upgrade
from tests.contract.compat.test_open_work import Service, ask, fail_at_limit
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
@pytest.mark.parametrize("release", ["0.8"])
async def test_a_rollback_keeps_new_clones_and_ends_a_message_behind_a_retry(release, shell):
    ready_to_start()
    upgrade(shell)
    project = create_repository(shell.folder / "shop", README="shop")["path"]
    options = ("--auto-continue", f"--project=shop={project}", "--default-project=shop")
    async with AsyncExitStack() as stack:
        service = Service(shell, stack, "--isolate", *options)
        with run_unit(shell):
            chats = await open_chats(service)
            for name, chat in chats.items():
                await leave_files(chat, name)
            guest = chats["guest"]
            await guest.say(f"sh until test -e go; do sleep 0.1; done\n{fail_at_limit('runs')}")
            await ask(guest, "queued", "This waits")
            (mark,) = service.base.glob("clones/*/guest.mark")
            mark.with_name("go").touch()
            await guest.sees("I will continue")

        roll_back(shell, release)
        service.install(f"--dir={service.base}")
        with run_unit(shell):
            await guest.sees("I did not run this message, because Corral was rolled back")
            await ask(guest, "!status", "waiting for an automatic retry")
            for name, chat in chats.items():
                await ask(chat, "@scout show history", f"left {name}\n")
                await check_files(chat, name)


def copy_folders(folders, target):
    target.mkdir()
    subprocess.run(["cp", "-a", *folders, target], check=True)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", ["0.7"])
async def test_the_manuals_rollback_keeps_others_files_from_the_owner(release, shell):
    ready_to_start()
    upgrade(shell)
    async with AsyncExitStack() as stack:
        service = Service(shell, stack, "--isolate", "--save")
        with run_unit(shell):
            chats = await open_chats(service)
            for name, chat in chats.items():
                await leave_files(chat, name)
            await service.wait_for_open_jobs(0)

        folders = (service.base / "homes/scout", service.work)
        copy_folders(folders, shell.folder / "copies")
        config = service.base / "corral.toml"
        isolated = config.read_text()
        unconfined = isolated.replace("sandbox = true\n", "")
        config.write_text(unconfined.replace("isolate = true", "sandbox = true"))
        roll_back(shell, release)
        service.install(f"--dir={service.base}")
        with run_unit(shell):
            await leave_files(chats["guest"], "meanwhile")
            await ask(chats["guest"], "show history", "left meanwhile\nshow history")
            assert not await chats["guest"].count("left guest\n")
            await service.wait_for_open_jobs(0)

        for folder in folders:
            assert (folder / "meanwhile.mark").exists()
            folder.rename(shell.folder / f"shared-{folder.name}")
            (shell.folder / "copies" / folder.name).rename(folder)
        config.write_text(isolated)
        upgrade(shell)
        service.install(f"--dir={service.base}")
        with run_unit(shell):
            await ask(chats["owner"], "show history", "left owner\nshow history")
            for name, chat in chats.items():
                await check_files(chat, name)
            service.check_health()
