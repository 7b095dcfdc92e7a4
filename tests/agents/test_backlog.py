"""`!issue` turns the issues of a real Gitea into one pull request each, whatever is killed.

The agent is the stub, which runs the line `sh …` of the command's instructions.
"""

import contextlib
import os

import pytest

from corral.bridge import crashpoints
from corral.local.servers.wait import until_true
from tests.agents.test_forge import gitea, read_post, shop
from tests.agents.test_isolation import lab
from tests.agents.test_overnight import WAIT_S, Night, kill_everything
from tests.contract.conftest import reachable
from tests.contract.local.test_account import accept_chat, alice, bot, server

__all__ = ["alice", "bot", "gitea", "lab", "reachable", "server", "shop"]
pytestmark = [pytest.mark.skipif(os.geteuid() != 0, reason="needs root"), pytest.mark.timeout(1200)]
WORK = "Work.\nsh ./step change-$(date +%N)"


async def ask(night, command, answer):
    since = len(night.list_posts())
    await night.person.say(night.room, command)
    return await read_post(night, answer, since)


async def test_each_issue_gets_one_pull_request(lab, shop, alice):
    for title in ("Cart", "Prices", "Tax", "Done"):
        shop.forge.add_issue(title, "The shop needs it.", "owner")
    shop.call("PATCH", "/issues/4", {"state": "closed"})
    link = shop.call("GET", "/issues/2")["html_url"]
    rounds = (
        (crashpoints.ISSUE_COMMAND_WRITTEN, f"#1, {link} 4 99", "All 2 issue tasks have ended, 2 "),
        (crashpoints.ISSUE_COMMAND_COMMITTED, "1 3", "Your issue task has ended."),
    )
    with contextlib.ExitStack() as stack:
        up = stack.enter_context(shop.shell.up(*shop.prepare_stub()))
        night = Night(alice, await accept_chat(alice), shop.base)
        for point, issues, summary in rounds:
            trap = lab.home / point
            trap.touch()
            await alice.say(night.room, f"!issue {issues}: {WORK}")
            await until_true(lambda trap=trap: not trap.exists(), WAIT_S, point)
            kill_everything(up.pid)
            up = stack.enter_context(shop.shell.up(f"--dir={shop.base}"))
            await read_post(night, summary)

        posts = night.list_posts()
        first, second = (post for post in posts if "Taken" in post)
        assert "- #1 `Cart`\n- #2 `Prices`" in first
        assert "- #4: it is closed.\n- #99: there is no such issue." in first
        assert "- #3 `Tax`" in second
        assert "- #1: its pull request " in second
        pulls = shop.list_pulls()
        assert len({pull["head"]["label"] for pull in pulls}) == len(pulls) == 3

        overview = await ask(night, "!issues", "Issue tasks:")
        followed = await ask(night, "!pulls", "Open pull requests")
        for number in (1, 2, 3):
            (result,) = (post for post in posts if post.startswith(f"Issue {number}:"))
            (pull,) = (pull for pull in pulls if pull["html_url"] in result)
            assert f"Issue {number}: [pull request {pull['number']}]" in overview
            assert pull["html_url"] in followed

        assert "issue 2" in shop.shell.run("messages", f"--dir={shop.base}").stdout
        trace = shop.shell.run("trace", f"--dir={shop.base}", "issue:2").stdout
        assert "task for issue 2" in trace
