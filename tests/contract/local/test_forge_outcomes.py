"""A whole deployment tells the truth about its pushes after a stop, and after a restore."""

import json
import re
import subprocess
import threading
from dataclasses import replace
from pathlib import Path

import pytest

from corral.bridge.worker.job.cancellations import CONFIRMED, UNCONFIRMED
from corral.local.servers import wait
from tests.contract.compat.test_deployments import COMMIT, FORGE_CONFIG
from tests.contract.local.kit import WAIT_S, Shell
from tests.contract.local.test_several_machines import AgentRoom
from tests.harness.agents.lab import write
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.forge.mocks import GitHubMock
from tests.unit.runner.turns.conftest import STUB

WORK = f"sh {COMMIT} Work; git push -q; touch pushed; sleep 600"


def configure_project(user, forge):
    subprocess.run(["git", "clone", "-q", forge.bare, "shop"], cwd=user.folder, check=True)
    set_url = ["git", "remote", "set-url", "origin", forge.clone_url]
    subprocess.run(set_url, cwd=user.folder / "shop", check=True)
    write(user.folder / "token", f"SHOP_TOKEN={forge.token}")
    write(user.folder / "corral.toml", FORGE_CONFIG.format(command=json.dumps(STUB)))
    forge.set_role("lead", "write")
    forge.add_issue("Round the total", "It has three decimals.", "lead")


def list_branches(forge):
    return set(re.findall(r"corral/\w+", forge.git("branch")))


@pytest.mark.timeout(600)
async def test_a_stop_and_a_restore_leave_no_push_or_pull_request_untold(reachable):
    ready_to_start()
    user = Shell(reachable / "work", Shell(reachable).env)
    user.folder.mkdir()
    base = Path(user.env["XDG_STATE_HOME"], "up")
    directory = ("--dir", str(base))
    api_responds = threading.Event()

    def hold_api(request):
        if request.path.startswith("/api/"):
            api_responds.wait()

    async def wait_for_pushes(count):
        def have_pushed():
            return len(list(base.glob("clones/*/pushed"))) == count

        await wait.until_true(have_pushed, WAIT_S, "the pushes")

    with GitHubMock(reachable / "forge") as forge:
        configure_project(user, forge)
        forge.intercept = hold_api
        api_responds.set()
        options = (*directory, "--bridge", "--config=corral.toml")

        with user.up(*options):
            async with user.room() as (person, _):
                chat = await AgentRoom.open(person, "scout")
                await chat.say(WORK)
                await wait_for_pushes(1)
                api_responds.clear()
                try:
                    await chat.say("!stop")
                    await chat.sees("Pushed `corral/")
                finally:
                    api_responds.set()
                assert await chat.count(UNCONFIRMED) == await chat.count(CONFIRMED)
                await chat.say("next")
                await chat.sees("No new push.")
                assert await chat.count("Pushed `corral/") == 1
                (stopped,) = list_branches(forge)

                await chat.say(f"!issue 1: {WORK}")
                await wait_for_pushes(2)
                user.run("backup", *directory, str(reachable / "backup"))
        (branch,) = list_branches(forge) - {stopped}
        number = forge.add_pull(branch)  # as the task has done after the backup

        user.run("restore", *directory, "--replace", str(reachable / "backup"))
        with user.up(*options):
            async with user.room() as (person, _):
                chat = replace(chat, person=person)
                await chat.sees("Summary for")
                assert await chat.count(f"pull request {number}")
                assert not await chat.count("and it has no pull request")
