"""A chain of blockers on a real Gitea becomes one pull request after another, across kills."""

import contextlib
import os

import pytest

from corral.bridge import crashpoints
from corral.bridge.ledger.issue_tasks import blockers
from corral.local.servers.wait import until_true
from corral.runner.follow.labels import poller
from tests.agents.test_backlog import ask
from tests.agents.test_forge import gitea, read_post, shop
from tests.agents.test_isolation import lab
from tests.agents.test_overnight import WAIT_S, Night, kill_everything
from tests.contract.conftest import reachable
from tests.contract.local.test_account import accept_chat, alice, bot, server

__all__ = ["alice", "bot", "gitea", "lab", "reachable", "server", "shop"]
pytestmark = [pytest.mark.skipif(os.geteuid() != 0, reason="needs root"), pytest.mark.timeout(1200)]
KILLS = {1: crashpoints.ISSUE_LOOK_WRITTEN, 2: crashpoints.ISSUE_LOOKED}


def compose_task(number, word=""):
    return f"#{number} {word}: Work.\nsh ./step read {number} && ./step close {number}"


async def test_each_issue_of_a_chain_starts_after_the_merge_of_the_one_before(lab, shop, alice):
    forge = shop.forge
    for title in ("Schema", "API", "Page", "Typo"):
        forge.add_issue(title, "The shop needs it.", "owner")
    forge.links.block(2, by=1)
    forge.links.block(3, by=2)
    forge.links.assign(1, "colleague")
    forge.add_commit("typo")
    others = forge.add_pull("typo", body="Fixes #4", author="colleague")
    link = f"[pull request {others}]({shop.list_pulls()[0]['html_url']})"
    shop.extend_module(blockers, "LOOK_INTERVAL = timedelta(seconds=1)")
    shop.extend_module(poller, "INTERVAL_S = 5.0")
    with contextlib.ExitStack() as stack:
        up = stack.enter_context(shop.shell.up(*shop.prepare_stub(), "--issue-label=corral"))
        night = Night(alice, await accept_chat(alice), shop.base)
        command = "\n".join(["!issue", *map(compose_task, (3, 2, 1, 4))])
        reply = await ask(night, command, "Taken")
        assert "- #3 `Page` (with your instructions) (waits for issue 2)" in reply
        assert "- #1 `Schema` (with your instructions) (assigned to `colleague`)" in reply
        assert f"- #4: {link} is already open for it." in reply
        for number in (1, 2, 3):
            result = await read_post(night, f"/pulls/{others + number}")
            assert ("assigned to `colleague`" in result) == (number == 1)
            _, *pulls = shop.list_pulls()
            assert [pull["title"] for pull in pulls] == [f"Fix {n + 1}" for n in range(number)]
            assert pulls[-1]["merge_base"] == shop.list_branches()["main"]
            if number not in KILLS:
                break
            await ask(night, "!issues", "3 `Page`: waits for issue 2")
            trap = lab.home / KILLS[number]
            trap.touch()
            forge.end_pull(pulls[-1]["number"], "merged")
            await until_true(lambda trap=trap: not trap.exists(), WAIT_S, KILLS[number])
            kill_everything(up.pid)
            up = stack.enter_context(shop.shell.up(f"--dir={shop.base}"))

        forge.set_label(4, "corral", "colleague")
        assert link in await read_post(night, "Issue 4: its label starts nothing")
        await ask(night, f"!issue {compose_task(4, 'anyway')}", f"/pulls/{others + 4}")
        assert len(shop.list_pulls()) == 5
