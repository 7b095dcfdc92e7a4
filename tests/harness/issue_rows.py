"""Write issue tasks straight into a bridge's ledger, for the tests of what reads them."""

from datetime import UTC, datetime

from corral.core import codec
from corral.core.wire.issues import PauseCause
from corral.core.wire.pulls import Checks, Lifecycle, PullFacts

REPOSITORY = "https://forge.example/team/shop"
FACTS = """
INSERT INTO bridge_issue_facts (task_id, pull, pull_number, pull_lifecycle, pull_facts,
                                pull_read_at, confirmed_at)
SELECT task_id, lpad(to_hex(pull_number), 32, '0'), pull_number, $2, $3, now(), now()
  FROM bridge_issues WHERE task_id = $1
ON CONFLICT (task_id) DO UPDATE SET pull_lifecycle = $2, pull_facts = $3
"""
COST = "INSERT INTO bridge_task_costs (ghost, task, cost, issue) VALUES ($1, $2, $3, $2)"
ANSWERED = {"reason": "answered"}
PASSES = {"checks": Checks.PASSED, "has_conflict": False, "has_requested_changes": False}
# By issue: the task's state, its columns, and the facts of its pull request.
BACKLOG = {
    1: ("ready", ANSWERED, PASSES),
    2: ("unchecked", ANSWERED, PASSES | {"checks": Checks.NONE}),
    3: ("checking", ANSWERED, PASSES | {"checks": Checks.PENDING}),
    4: ("checks_failed", ANSWERED, PASSES | {"checks": Checks.FAILED}),
    5: ("conflict", ANSWERED, PASSES | {"has_conflict": True}),
    6: ("merged", ANSWERED, {"lifecycle": Lifecycle.MERGED}),
    7: ("rejected", ANSWERED, {"lifecycle": Lifecycle.CLOSED}),
    8: ("unfinished", {"reason": "stopped", "stopped_by": "@bob:example.org"}, PASSES),
    9: ("asks", ANSWERED | {"outcome": "asks"}, None),
    10: ("no_change", ANSWERED | {"outcome": "no_change"}, None),
    11: ("gave_up", ANSWERED | {"outcome": "failed"}, None),
    12: ("replied", ANSWERED, None),
    13: ("capped", {"reason": "task_cap"}, None),
    14: ("failed", {"reason": "run_failed"}, None),
    15: ("not_started", {"reason": "expired"}, None),
    16: ("withdrawn", {"reason": "withdrawn"}, None),
    17: ("stopped", {"reason": "stopped", "stopped_by": "@bob:example.org"}, None),
    18: ("dropped", {"reason": "dropped"}, None),
    19: ("queued", {}, None),
    20: ("budget", {"wait_cause": "budget"}, None),
    21: ("paused", {"wait_cause": PauseCause.LIMIT}, None),
    22: ("held", {"wait_cause": PauseCause.CREDIT}, None),
    23: ("blocked", {"own_wait": "blocker", "blockers": ["1"]}, None),
}


async def add_task(sql, number, cost=None, **columns):
    """Add `backlog-NUMBER`, a task that has ended if it has a `reason`. Its texts say "secret"."""
    row = {
        "task_id": f"backlog-{number}", "ghost": "scout", "project": "shop", "number": number,
        "repository": REPOSITORY, "digest": "", "by_label": False, "owner": "@alice:example.org",
        "room_id": "!room:example.org", "plain": True, "context_key": f"key-{number}",
        "context_id": f"context-{number}", "continues": False, "model_name": "opus",
        "title": "a secret title", "outcome_line": "a secret line", "reply_start": "a secret reply",
        "due_at": datetime(2100, 1, 1, tzinfo=UTC),
    }  # fmt: skip
    if "reason" in columns:
        row |= {"state": "ended", "ended_at": datetime.now(UTC), "summarised": True}
    if "pull_number" in columns:
        row["pull_url"] = f"{REPOSITORY}/pull/{columns['pull_number']}"
    row |= columns
    places = ", ".join(f"${place}" for place in range(1, len(row) + 1))
    await sql.execute(
        f"INSERT INTO bridge_issues ({', '.join(row)}) VALUES ({places})", *row.values()
    )
    if cost is not None:
        await sql.execute(COST, row["ghost"], row["task_id"], cost)


async def set_pull(sql, number, **facts):
    """Store what the forge says about the pull request of `backlog-NUMBER`."""
    task_id = f"backlog-{number}"
    pull, url = await sql.fetchrow(
        "SELECT pull_number, pull_url FROM bridge_issues WHERE task_id = $1", task_id
    )
    read = PullFacts(pull=f"{pull:032x}", url=url, **facts)
    await sql.execute(FACTS, task_id, read.lifecycle, codec.encode(read))


async def add_backlog(sql, **columns):
    """Add a task for each row of `BACKLOG`."""
    for number, (_, own, pull) in BACKLOG.items():
        if pull is not None:
            own = {"pull_number": 100 + number, **own}  # noqa: PLW2901
        await add_task(sql, number, 1234.5 if number == 1 else None, **columns, **own)
        if pull is not None:
            await set_pull(sql, number, **pull)
