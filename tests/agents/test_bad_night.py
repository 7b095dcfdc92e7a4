"""Eight issues of a real Gitea outlast four shared faults in a row, with kills during each."""

import contextlib
import os
from urllib.parse import urlsplit

import pytest

from corral.bridge import crashpoints
from corral.bridge.ledger.database import Target, connection
from corral.local.servers.postgres import PostgresServer, choose_postgres
from corral.local.servers.wait import until_async, until_true
from corral.runner.crashpoints import CLONING
from tests.agents.test_backlog import WORK, ask
from tests.agents.test_forge import gitea, read_post, shop
from tests.agents.test_isolation import lab
from tests.agents.test_overnight import WAIT_S, Night, kill_everything
from tests.agents.test_private_home import run_script
from tests.contract.bridge.ledger.test_issue_tasks import DUE
from tests.contract.conftest import reachable
from tests.contract.local.test_account import BOT, accept_chat, alice, bot, server
from tests.harness.agents.lab import write
from tests.harness.bridge.nio_person import shown
from tests.harness.forge.gitea import OWNER

__all__ = ["alice", "bot", "gitea", "lab", "reachable", "server", "shop"]
pytestmark = [pytest.mark.skipif(os.geteuid() != 0, reason="needs root"), pytest.mark.timeout(1200)]
ISSUES = range(1, 9)
NOTICES = {  # and whether each rings
    "the agent's disk is full": True,
    "the forge refuses the project's token": True,
    "the forge does not respond": False,
    "the model's rate or usage limit is reached": False,
}
DISK, TOKEN, OUTAGE, LIMIT = NOTICES
HOLD = """WITH held AS (UPDATE bridge_queue_pauses SET due_at = now() + interval '1 hour'
                         WHERE (SELECT true FROM bridge_intake FOR UPDATE))
          SELECT bool_and(state = 'waiting') FROM bridge_issues"""


def fill_disk(lab, shop):
    """Put the clones on a small file system that has no room for one. Return the file to delete."""
    clones = shop.base / "agents/state/scout/channels/checkouts-scout"
    run_script(lab, f"umask 077; mkdir -p {clones}")
    options = f"size=16m,mode=700,uid={clones.stat().st_uid}"
    filler = clones / "filler"
    mount = f"mount -n -t tmpfs -o {options} tmpfs {clones}"
    run_script(lab, f"{mount}; head -c 16M /dev/zero >{filler}", user=())
    return filler


def revoke_token(gitea, token):
    tokens = gitea.call("GET", f"/users/{OWNER}/tokens")
    (found,) = (one for one in tokens if token.endswith(one["token_last_eight"]))
    gitea.call("DELETE", f"/users/{OWNER}/tokens/{found['id']}")


def check_outcome(shop, night):
    pulls = shop.list_pulls()
    assert len({pull["head"]["label"] for pull in pulls}) == len(pulls) == len(ISSUES)
    messages = [shown(one) for one in night.person.messages(night.room, BOT)]
    notices = [one for one in messages if one["body"].startswith("Your issue tasks")]
    for notice, (cause, rings) in zip(notices, NOTICES.items(), strict=True):
        assert cause in notice["body"]
        assert bool(notice.get("m.mentions", {}).get("user_ids")) is rings
    assert not [post for post in night.list_posts() if "!retry" in post or "interrupted" in post]


async def query(shop, statement):
    postgres = shop.base / "pg"
    dsn = PostgresServer(postgres, choose_postgres(postgres)).dsn("bridge")
    async with connection(Target(dsn)) as ledger:
        return await ledger.fetchval(statement)


async def hold_tries(shop):
    """Let no task try until `DUE`. One may have begun while the first query ran."""
    for _ in range(2):
        await until_async(lambda: query(shop, HOLD), WAIT_S, "the end of each try")


async def test_a_backlog_outlasts_a_bad_night(lab, shop, gitea, alice):
    async def kill_in_probe(point):
        """Kill every process when a try reaches that point. Return the new `corral up`."""
        trap = lab.home / point
        trap.touch()
        await query(shop, DUE)
        await until_true(lambda: not trap.exists(), WAIT_S, point)
        kill_everything(up.pid)
        return stack.enter_context(shop.shell.up(f"--dir={shop.base}"))

    for number in ISSUES:
        shop.forge.add_issue(f"Part {number}", "The shop needs it.", OWNER)
    limit = lab.home / "provider/limit"
    write(limit, "API Error: 429 rate_limit_error")
    options = [*shop.prepare_stub(), f"--sandbox-readable={limit.parent}"]
    relay = lab.root / f"{urlsplit(gitea.url).port}.sock"

    with contextlib.ExitStack() as stack:
        up = stack.enter_context(shop.shell.up(*options))
        night = Night(alice, await accept_chat(alice), shop.base)
        filler = fill_disk(lab, shop)
        await alice.say(night.room, f"!issue {' '.join(map(str, ISSUES))}: {WORK}\noutage {limit}")
        await read_post(night, DISK)

        await hold_tries(shop)
        revoke_token(gitea, shop.token)
        run_script(lab, f"rm {filler}", user=())
        up = await kill_in_probe(crashpoints.ISSUE_SETBACK)
        await read_post(night, TOKEN)

        await hold_tries(shop)
        relay.rename(relay.with_suffix(".off"))
        write(lab.home / "token", f"GH_TOKEN={gitea.create_token()}\n")
        up = await kill_in_probe(crashpoints.ISSUE_END_WRITTEN)
        await read_post(night, OUTAGE)

        await hold_tries(shop)
        relay.with_suffix(".off").rename(relay)
        up = await kill_in_probe(CLONING)
        await read_post(night, LIMIT)
        await hold_tries(shop)
        overview = await ask(night, "!issues", "8 issues")
        assert f"- 1, 2, 3, 4, 5, 6, 7, 8: waits, because {LIMIT}" in overview

        since = len(night.list_posts())  # a pause that needs a person may have had a summary
        limit.unlink()
        await query(shop, DUE)
        for count in ISSUES:  # no wait has to outlast the whole queue
            await until_true(lambda count=count: len(shop.list_pulls()) >= count, WAIT_S, "a pull")
        await read_post(night, "Summary for `shop`: 8 issues", since)

    check_outcome(shop, night)
