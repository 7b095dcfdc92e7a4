"""Issue tasks in `corral messages` and in the metrics."""

import json

import pytest

from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.operators import listing
from corral.bridge.ledger.operators.metrics import JobMetrics
from corral.core.clock import wall_ms
from corral.core.diagnosis.listing import Query
from corral.core.metrics import Metrics
from corral.core.wire.pulls import Checks, Lifecycle
from tests.contract.bridge.ledger.kit import mention
from tests.contract.bridge.ledger.test_listing import admit
from tests.harness.issue_rows import BACKLOG, REPOSITORY, add_backlog, add_task, set_pull

pytestmark = pytest.mark.suite("ci")
END_JOB = """UPDATE bridge_delegations
                SET origin = $2, issue = 'backlog-1', state = $3, reason = $4, terminal_at = now(),
                    prompt = NULL WHERE event_id = '$' || $1 RETURNING job_id"""


async def list_rows(target, **filters):
    async with Ledger(target, 1) as ledger:
        found = await listing.list_requests(ledger, Query(wall_ms(), **filters))
    return [row for one in found["ledgers"].values() for row in one["rows"]]


async def list_numbers(target, **filters):
    return sorted(row["issue"]["number"] for row in await list_rows(target, **filters))


@pytest.mark.suite("quick")
async def test_each_task_has_its_state_and_none_of_its_content(target, sql):
    await add_backlog(sql)
    rows = await list_rows(target)
    issues = {row["issue"]["number"]: row["issue"] for row in rows}
    assert {n: issue["state"] for n, issue in issues.items()} == {
        n: state for n, (state, *_) in BACKLOG.items()
    }
    assert issues[1]["pull_url"] == f"{REPOSITORY}/pull/101"
    assert issues[17]["text"] == "stopped by @bob:example.org"
    assert await list_numbers(target, attention=True) == [4, 5, 9, 11, 12, 13, 14, 15, 22]

    metrics = Metrics("bridge")
    async with Ledger(target, 1) as ledger:
        await JobMetrics(metrics).refresh(ledger)
        traces = [str(await listing.explain_jobless_task(ledger, f"issue:{n}")) for n in BACKLOG]
    assert all(issues[n]["text"] in trace for n, trace in zip(BACKLOG, traces, strict=True))
    assert 'bridge_issues{agent="scout",state="held"} 1.0' in metrics.render()
    assert "secret" not in json.dumps([rows, traces, metrics.render()])
    assert await list_rows(target, search="secret") == []


async def test_a_task_is_found_by_what_its_row_shows(target, sql):
    await add_backlog(sql)
    await add_task(sql, 30, room_id="!b", ghost="other")
    await sql.execute("INSERT INTO bridge_room_names (room_id, name) VALUES ('!b', 'The Shop')")
    for text in ("2", "#2", "Issue 2", "pull request 102", "backlog-2", "UNCHECKED"):
        assert await list_numbers(target, search=text) == [2]
    for filters in ({"room": "the shop"}, {"agent": "@Other:example.org"}, {"search": "e sho"}):
        assert await list_numbers(target, **filters) == [30]
    assert await list_numbers(target, limit=2, before={listing.BACKLOG: 5}) == [3, 4]
    assert await list_numbers(target, sender="@bob:example.org") == []


async def test_attention_ends_with_a_dismissal_or_another_attempt(target, sql):
    await add_task(sql, 1, reason="answered", pull_number=2)
    await set_pull(sql, 1, checks=Checks.FAILED)
    dismissed = {"attention": True, "dismissed": ["backlog-1 checks_failed"]}
    assert await list_numbers(target, **dismissed) == []
    await set_pull(sql, 1, has_conflict=True)
    assert await list_numbers(target, **dismissed) == [1]
    await add_task(sql, 1, task_id="again")
    assert await list_numbers(target, attention=True) == []


async def test_a_task_stands_for_its_starts_and_a_reply_shows_its_whole_cost(target, sql):
    await add_task(sql, 1, reason="answered", outcome="no_change", cost=1.35)
    await admit(target, *map(mention, ("lost", "failed", "start", "reply")))
    lost = await sql.fetchval(END_JOB, "lost", "issue", "ambiguous", "task_lost")
    await sql.fetchval(END_JOB, "failed", "issue", "delivered", "run_failed")
    start = await sql.fetchval(END_JOB, "start", "issue", "delivered", "answered")
    reply = await sql.fetchval(END_JOB, "reply", "message", "delivered", "answered")
    await sql.execute("UPDATE bridge_delegations SET cost = 1.35 WHERE job_id = $1", reply)
    rows = await list_rows(target, search="#1")
    assert [(row["id"], row["cost"]) for row in rows if row["id"] != lost] == [
        (reply, 2.7),
        (start, 2.7),
    ]
    assert [row["id"] for row in await list_rows(target, attention=True)] == [lost]


async def test_the_counters_of_pull_requests_never_fall(target, sql):
    metrics = Metrics("bridge")
    counts = JobMetrics(metrics)

    async def read():
        async with Ledger(target, 1) as ledger:
            await counts.refresh(ledger)
        lines = metrics.render().splitlines()
        assert "secret" not in "".join(lines)
        own = [line.split() for line in lines if line.startswith("bridge_pull_request")]
        assert all('agent="scout"' in name and 'model="opus"' in name for name, _ in own)
        return [float(value) for _, value in sorted(own)]

    for number in (1, 2, 3):
        await add_task(sql, number, reason="answered", pull_number=30 + number, cost=number)
    await add_task(sql, 4, reason="answered", cost=50)
    # The costs of the closed, merged and opened ones, and then their numbers.
    assert await read() == [0, 0, 6, 0, 0, 3]
    await set_pull(sql, 1, lifecycle=Lifecycle.MERGED)
    await set_pull(sql, 2, lifecycle=Lifecycle.CLOSED)
    assert await read() == await read() == [2, 1, 6, 1, 1, 3]
    await set_pull(sql, 2, lifecycle=Lifecycle.OPEN)
    await sql.execute(
        "INSERT INTO bridge_task_costs (ghost, task, cost, issue) "
        "VALUES ('scout', 'x', 4, 'backlog-1')"
    )
    assert await read() == [2, 5, 10, 1, 1, 3]
    await sql.execute("DELETE FROM bridge_issues; DELETE FROM bridge_task_costs")
    metrics = Metrics("bridge")
    counts = JobMetrics(metrics)
    assert await read() == [2, 5, 10, 1, 1, 3]
