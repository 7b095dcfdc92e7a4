"""A runner checks its pull requests on a mock of GitHub, with real sandboxes and homes."""

import pytest

from tests.unit.runner.turns.test_cloning import COMMIT
from tests.unit.runner.turns.test_follow_ups import COWBOY
from tests.unit.runner.turns.test_issue_tasks import backlog, mock

__all__ = ["backlog", "mock"]
pytestmark = pytest.mark.suite("full")
CHECK = "test ! -e cart.sh || sh cart.sh"
FORGET = f"echo '. ./tax.sh' >cart.sh; echo : >tax.sh; git add cart.sh; {COMMIT} Cart; git push -q"


async def test_only_the_first_command_without_a_check_says_how_to_set_one(backlog):
    async def suggests(*numbers):
        return (await backlog.ask(*numbers)).suggests_check

    assert not await suggests(9)
    assert await suggests(1)
    assert not await suggests(2)
    assert await suggests(1)  # its reply may have been lost
    await backlog.send(1, "show cwd")
    await backlog.restart()
    assert not await suggests(1)
    assert not list(backlog.runner.channels.glob("checks-*"))


async def test_a_forgotten_file_fails_the_check_and_a_turn_repairs_it(backlog, mock):
    await backlog.restart(project={"check": CHECK, "check_timeout_s": 3600})
    assert not (await backlog.ask(1)).suggests_check
    opening = f"{FORGET}; {CHECK} && {COWBOY} pr open --title Cart"
    waiting = f'{COWBOY} pr wait --settle 1; echo "wait: $?"'
    reply, _ = await backlog.send(1, f"show prompt\nsh {opening}; {waiting}")
    assert CHECK in reply
    assert "asking for a host stalls this task" in reply
    assert "wait: 1" in reply
    assert "A check has failed." in reply.rpartition("Pushed")[2]

    await backlog.hear("pushed")
    event, notice = await backlog.hear("turn")
    assert "A check has failed: `Corral's check`." in notice
    repair = f"echo : >tax.sh; git add .; {COMMIT} Tax; git push -q"
    reply = await backlog.run_job(event, f"show prompt\nsh {COWBOY} pr show; {repair}")
    assert CHECK in reply
    log = reply.partition("The end of this check's log:")[2].splitlines()
    assert any(line.startswith("|") and "tax.sh" in line for line in log)
    assert "A check is still pending." in reply
    assert "The checks have passed" in (await backlog.hear("notice"))[1]
