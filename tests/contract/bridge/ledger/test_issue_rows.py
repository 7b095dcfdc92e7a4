"""An issue's row stays true and private after a second attempt, a move or background work."""

from datetime import UTC, datetime

import pytest

from corral.bridge.issues import lists
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.issue_tasks import backlogs, forge_facts, overview
from corral.bridge.ledger.issue_tasks.issues import ENDED_BY_PERSON, IssueTask
from corral.core.wire.pulls import Lifecycle
from tests.contract.bridge.ledger.kit import mention
from tests.contract.bridge.ledger.test_listing import admit
from tests.harness.issue_rows import ANSWERED, PASSES, add_task, set_pull

pytestmark = pytest.mark.suite("ci")


async def show(sql):
    tasks = list(map(IssueTask.of, await sql.fetch("SELECT * FROM bridge_issues")))
    now = datetime.now(UTC)
    facts = await overview.read_facts(sql, tasks)
    return lists.format_summary(overview.group_issues(facts, now), now)


async def test_an_open_pull_requests_issue_is_watched_after_another_attempts_merge(target, sql):
    for number, facts in {1: PASSES, 2: {"lifecycle": Lifecycle.MERGED}}.items():
        await add_task(sql, number, pull_number=100 + number, **ANSWERED)
        await set_pull(sql, number, **facts)
    await sql.execute("UPDATE bridge_issues SET number = 1")
    async with Ledger(target, 1) as ledger:
        [watched] = await forge_facts.list_watched(ledger, "scout")
    assert (watched.query.pulls, watched.query.issues) == ((101,), (1,))


async def test_a_guest_of_the_first_chat_sees_no_text_of_a_moved_task(sql):
    moved = {"ghost": "cody", "moved_from": "scout", "first_room_id": "!first:example.org"}
    await add_task(sql, 1, **ANSWERED, **moved)
    assert "secret" in await show(sql)
    await sql.execute(
        """INSERT INTO bridge_room_notices (notice_id, room_id, ghost, kind, sender)
           VALUES ('n', '!first:example.org', 'scout', 'guest', '@bob:example.org')"""
    )
    assert "secret" not in await show(sql)


async def test_background_work_that_is_no_longer_watched_is_not_said_to_run(sql):
    await add_task(sql, 1, **ANSWERED, outcome="no_change", has_background_work=True)
    await sql.execute(backlogs.SQL["close"], ["backlog-1"], ["backlog-1"])
    await sql.execute("UPDATE bridge_issues SET outcome = NULL")  # as a reply does
    assert "it replied without a pull request" in await show(sql)


@pytest.mark.parametrize(("summaries", "awaits"), [(0, True), (1, False)])
async def test_a_reply_awaits_no_summary_that_endless_background_work_holds_back(
    target, sql, summaries, awaits
):
    await add_task(
        sql, 1, **ANSWERED, has_background_work=True, summarised=False, summaries=summaries
    )
    await admit(target, mention("a"))
    job_id, ghost = await sql.fetchrow(
        "UPDATE bridge_delegations SET issue = 'backlog-1' RETURNING job_id, ghost"
    )
    await sql.execute("UPDATE bridge_issues SET ghost = $1", ghost)
    row = await sql.fetchrow(backlogs.SQL["read_ringing"], job_id, ENDED_BY_PERSON)
    assert row["awaits_summary"] is awaits
