"""An issue has one comment with its task's last state, whichever process is killed."""

import pytest
import pytest_asyncio

from corral.bridge.issues.comments import publisher
from corral.local.servers.wait import until_async, until_true
from corral.local.stack.bridge import BRIDGE
from corral.local.stack.cowboy import RUNNER
from corral.runner.crashpoints import COMMENT_WRITTEN
from tests.crash.test_chain_labels import LabelStack, room
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.chain.stack import PATIENCE_S
from tests.harness.night.pull_stack import PROJECT, WRITERS

__all__ = ["room"]
pytestmark = pytest.mark.asyncio(loop_scope="module")
KILLS = [
    (BRIDGE, publisher.ORDERED),
    (RUNNER, COMMENT_WRITTEN),
    (BRIDGE, publisher.ANSWERED),
    (BRIDGE, publisher.RECORDED),
]
SETTLED = """SELECT (SELECT count(*) = $1 FROM bridge_issues WHERE summarised)
                AND bool_and(published IS NOT NULL) FROM bridge_issue_comments"""


class CommentStack(LabelStack):
    def _configure_agent(self):
        agent = super()._configure_agent()
        agent["projects"][PROJECT]["forge_comments"] = True
        return agent


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain():
    ready_to_start()
    async with CommentStack(1) as made:
        made.forge.has_real_times = True
        yield made


async def test_a_kill_leaves_one_current_comment(chain, room):
    forge = chain.forge

    def has_record():
        return any(chain.base.glob("**/labels-*/*/*.json"))

    async def is_current():
        notes = forge.issues[number].comments
        is_settled = await chain.pool.fetchval(SETTLED, number)
        return is_settled and notes and "add the label `corral` anew" in notes[0].text

    await until_true(has_record, PATIENCE_S, "the first poll")
    for victim, point in KILLS:
        await chain.arm(victim, f"{point}:1")
        number = forge.add_issue("Fix the cart", "It is empty.", WRITERS[0])
        forge.set_label(number, "corral", WRITERS[1])
        await chain.killed(victim)
        await chain.start(victim)
        await until_async(is_current, PATIENCE_S, "the comment to say how to go on")
    assert [len(issue.comments) for issue in forge.issues.values()] == [1] * len(KILLS)
    assert room.posts("cannot comment") == room.posts("is gone") == []
