"""An accepted issue is one task with one result in a real room, wherever the bridge is killed.

The agent has no project, so each task's result is the notice that it did not start.
"""

import pytest
import pytest_asyncio

from corral.bridge import crashpoints
from corral.bridge.ledger.database import connection
from corral.bridge.ledger.issue_tasks import issues
from corral.bridge.ledger.queue import unprompted
from corral.local.servers.wait import until_async
from corral.local.stack.bridge import BRIDGE
from tests.crash.test_chain_acp import room
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.chain.stack import PATIENCE_S, ChainStack

__all__ = ["room"]
pytestmark = pytest.mark.asyncio(loop_scope="module")
KILLS = [
    crashpoints.ISSUE_START_WRITTEN,
    crashpoints.ISSUE_STARTED,
    crashpoints.RESULT,
    crashpoints.REPLY_SENT,
    crashpoints.ISSUE_END_WRITTEN,
    crashpoints.ISSUE_ENDED,
    crashpoints.SUMMARY_WRITTEN,
    crashpoints.SUMMARY_COMMITTED,
    crashpoints.ROOM_NOTICE_SENT,
]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain():
    ready_to_start()
    async with ChainStack() as made:
        yield made


async def test_each_issue_has_one_task_one_result_and_one_summary(chain, room):
    async def accept(number):
        request = issues.IssueRequest(
            source="$command",
            ghost=job["ghost"],
            project="app",
            repository="r1",
            number=number,
            owner=room.person.user_id,
            room_id=room.id,
        )
        async with connection(chain.ledger) as ledger, ledger.transaction():
            await unprompted.lock_intake(ledger)
            await issues.accept(ledger, request)

    async def is_settled():
        async with connection(chain.ledger) as ledger:
            return await ledger.fetchval(
                """SELECT bool_and(summarised)
                          AND NOT EXISTS (SELECT FROM bridge_room_notices WHERE done_at IS NULL)
                          AND NOT EXISTS (SELECT FROM bridge_delegations WHERE terminal_at IS NULL)
                     FROM (SELECT summarised FROM bridge_issues UNION SELECT true) AS tasks"""
            )

    request = await room.ask("hello")
    await room.final("HELLO")
    (job,) = await chain.jobs(request)
    await until_async(is_settled, PATIENCE_S, "the request to end")
    for number, point in enumerate(KILLS, 1):
        await chain.arm(BRIDGE, f"{point}:1")
        await accept(number)
        await chain.killed(BRIDGE)
        await accept(number)
        await chain.start(BRIDGE)
        await until_async(is_settled, PATIENCE_S, "the summary")
        await room.sees(f"- {number}: not started")

    results = [post["body"].split(":")[0] for post in room.posts("I did not start")]
    assert results == [f"Issue {number}" for number in range(1, len(KILLS) + 1)]
    assert len(room.posts("Summary for")) == len(KILLS)
