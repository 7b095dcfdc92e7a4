"""A deployment on a small disk survives its checks: two kills, a daemon, and endless writes."""

import os
from pathlib import Path

import pytest

from corral.runner.checks import runs
from tests.agents.test_forge import gitea, kill_runner, read_post, shop
from tests.agents.test_full_disk import WRITER
from tests.agents.test_isolation import lab
from tests.agents.test_overnight import Night
from tests.agents.test_private_home import run_script
from tests.agents.test_sandbox import NOBODY
from tests.contract.conftest import reachable
from tests.contract.local.test_account import accept_chat, alice, bot, server

__all__ = ["alice", "bot", "gitea", "lab", "reachable", "server", "shop"]
pytestmark = [pytest.mark.skipif(os.geteuid() != 0, reason="needs root"), pytest.mark.timeout(1200)]
CHECK = f"""(setsid sleep 9999 &); cat /proc/*/environ >~/seen; git config -l >>~/seen
git ls-remote >>~/seen 2>&1; echo run >>~/runs
if [ -e filler ]; then {WRITER} >~/log; fi"""
SMALL_DISK = f"""mv up earlier; mkdir up; mount -n -t tmpfs -o size=400m,mode=700 small up
cp -p earlier/corral.toml up; chown {NOBODY} up"""


async def test_a_check_leaves_nothing_after_a_kill_and_cannot_fill_the_disk(lab, shop, alice):
    shop.shorten_waits()
    options = [*shop.prepare_stub(), f"--project-check=shop={CHECK}"]
    run_script(lab, f"cd {lab.home}; {SMALL_DISK}", user=())
    with shop.shell.up(*options) as process:
        shop.base = Path(f"/proc/{process.pid}/root{shop.base}")
        home = shop.base / "homes/scout.people/owner/check"
        night = Night(alice, await accept_chat(alice), shop.base)
        traps = [lab.home / point for point in (runs.CLONED, runs.STARTED)]
        for trap in traps:
            trap.touch()
        await alice.say(night.room, "sh ./step first")
        for trap in traps:
            await kill_runner(shop, trap)
        await night.wait_for((home / "runs").exists, "the third run")
        await alice.say(night.room, "sh cowboy pr wait --settle 1 >/dev/null; echo ended: $?")
        await read_post(night, "ended: 0")
        seen = (home / "seen").read_text()
        assert "unable to access" in seen  # the forge is closed
        assert "CORRAL_ISOLATED=1" in seen
        assert shop.token not in seen
        assert (home / "runs").read_text() == "run\n"

        await alice.say(night.room, "sh ./step add filler")
        await read_post(night, "filling the disk")
        assert not home.exists()
        assert not list(shop.base.glob("clones/ci-*"))
        await alice.say(night.room, "sh echo still $((6 * 7))")
        await read_post(night, "still 42")
