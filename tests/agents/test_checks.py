"""Corral checks a backlog's base and a pull request on a real Gitea, while its runner is killed."""

import os

import pytest

from corral.runner.checks import checker
from corral.runner.follow import base_checks, pull_checks
from tests.agents.test_forge import TURN, gitea, kill_runner, read_post, shop
from tests.agents.test_isolation import lab
from tests.agents.test_overnight import Night
from tests.contract.conftest import reachable
from tests.contract.local.test_account import BOT, accept_chat, alice, bot, server
from tests.harness.bridge.nio_person import shown

__all__ = ["alice", "bot", "gitea", "lab", "reachable", "server", "shop"]
pytestmark = [pytest.mark.skipif(os.geteuid() != 0, reason="needs root"), pytest.mark.timeout(1200)]
CHECK = "cat tests && test ! -e broken"
BASE_FAILS = "before any task's change"


async def test_each_result_is_told_once_through_a_kill_at_each_point(lab, shop, alice):
    def arm(*points):
        for point in points:
            (lab.home / point).touch()
        return [lab.home / point for point in points]

    shop.forge.add_issue("Cart", "The shop needs it.", "owner")
    shop.shorten_waits()
    options = [*shop.prepare_stub(), "--follow=fix", f"--project-check=shop={CHECK}"]
    with shop.shell.up(*options):
        night = Night(alice, await accept_chat(alice), shop.base)
        traps = arm(base_checks.REQUESTED, checker.COUNTED, checker.FOUND, base_checks.SPOOLED)
        await alice.say(night.room, "!issue 1")
        for trap in traps:
            await kill_runner(shop, trap)
        assert "tests: No such file" in await read_post(night, BASE_FAILS)

        shop.forge.add_commit("main", {"tests": "All passed.\n"})
        traps = arm(checker.STORED, pull_checks.WRITTEN)
        await alice.say(night.room, "sh ./step broken")
        for trap in traps:
            await kill_runner(shop, trap)
        await read_post(night, TURN)
        await alice.say(night.room, "sh git rm -q broken && git commit -qm mend && ./step merge")
        await read_post(night, "The checks have passed")

    posts = [shown(one) for one in alice.messages(night.room, BOT)]
    (notice,) = (post for post in posts if BASE_FAILS in post["body"])
    assert notice["msgtype"] == "m.text"
    assert sum(TURN in post for post in night.list_posts()) == 1
