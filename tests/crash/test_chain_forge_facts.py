"""The ledger learns what becomes of a task's issue and pull request, whatever is killed."""

import pytest
import pytest_asyncio

from corral.bridge import crashpoints
from corral.local.servers.wait import until_async
from corral.local.stack.bridge import BRIDGE
from corral.local.stack.cowboy import RUNNER
from tests.crash.test_chain_acp import room
from tests.crash.test_chain_drops import DropStack
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.chain.stack import PATIENCE_S
from tests.harness.night.pull_stack import CONSTANTS, WRITERS

__all__ = ["room"]
pytestmark = pytest.mark.asyncio(loop_scope="module")
OPEN = (
    "sh echo one >cart && git add cart && git commit -qm Cart && git push -q origin HEAD"
    " && $COWBOY pr open --title Cart --body Fixed #"  # the quoted message follows
)


class FactsStack(DropStack):
    constants = (*CONSTANTS, "follow.watches.watcher.POLL_INTERVAL_S=3")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain():
    ready_to_start()
    async with FactsStack(1) as made:
        yield made


async def test_each_change_reaches_the_ledger_and_no_chat_sees_a_signal(chain, room):
    async def wait_until(condition):
        query = f"SELECT {condition} FROM bridge_issue_facts"
        await until_async(lambda: chain.pool.fetchval(query), PATIENCE_S, condition)

    forge = chain.forge
    issue = forge.add_issue("Fix the cart", "It is empty.", WRITERS[0])
    await room.ask(f"!issue {issue}")
    await wait_until("confirmed_at IS NOT NULL")
    forge.set_issue_state(issue, "closed")
    await wait_until("is_issue_closed")

    await chain.arm(BRIDGE, f"{crashpoints.LATE_LISTED}:1")
    forge.set_issue_state(issue, "open")
    await chain.killed(BRIDGE)
    await chain.start(BRIDGE)
    await wait_until("NOT is_issue_closed")

    result = "SELECT primary_event_id FROM bridge_delegations WHERE origin = 'issue'"
    await room.ask(OPEN, reply_to=await chain.pool.fetchval(result))
    await wait_until("pull_lifecycle = 'open'")
    await room.ask("!pulls")
    overview = await room.final("Open pull requests")
    assert f"(for issue {issue}, +1 \N{MINUS SIGN}0) It " in overview["body"]

    await chain.arm(RUNNER, "runner.late.stored:1")
    forge.end_pull(forge.pulls[0].number, "merged")
    await chain.killed(RUNNER)
    await chain.start(RUNNER)
    await wait_until("pull_lifecycle = 'merged'")
    assert await chain.pool.fetchval("SELECT skipped_task FROM bridge_late_cursors") is None
