"""A budget pauses an issue task once, and it goes on once in its clone, whatever is killed."""

import json

from corral.bridge import crashpoints
from corral.local.servers.wait import until_async
from corral.local.stack.bridge import BRIDGE
from corral.local.stack.cowboy import RUNNER
from tests.contract.bridge.ledger.test_budgets import ZONE
from tests.contract.bridge.ledger.test_issue_pauses import NEXT_DAY, PAUSED
from tests.contract.bridge.ledger.test_issue_tasks import DUE
from tests.crash.test_chain_acp import GHOST, Room
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import NioPerson
from tests.harness.chain.stack import PATIENCE_S, SETTINGS
from tests.harness.night.backlog_stack import BacklogStack

# Each task is killed once on its way into the pause, and once on its way out.
KILLS = [
    (crashpoints.BUDGET_STOP, crashpoints.ISSUE_START_WRITTEN),
    (crashpoints.CANCEL_CALLED, crashpoints.ISSUE_STARTED),
    (crashpoints.ISSUE_PAUSED, crashpoints.PREPARED),
    (crashpoints.RESULT, crashpoints.CALLED),
    (crashpoints.REPLY_SENT, crashpoints.RESULT),
    (crashpoints.ISSUE_END_WRITTEN, crashpoints.ISSUE_END_WRITTEN),
    (crashpoints.ISSUE_ENDED, crashpoints.ISSUE_ENDED),
]
BRIDGE_SETTINGS = {
    **SETTINGS,
    "placeholder_after_s": 60,
    "order": "conversation",
    "agent_budget": {"cost": 1},
    "time_zone": ZONE,
}
USAGE = {"sessionUpdate": "usage_update", "used": 1, "size": 9}
COST = json.dumps(USAGE | {"cost": {"amount": 1, "currency": "USD"}})
# The first start leaves a file, spends the budget and works on. The second one reads that file.
SCRIPT = (
    r"echo begun >>draft; printf 'sh echo found $(cat draft)\nshow prompt' >~/next-steps"
    f"\nupdate {COST}\nawait-cancel"
)
IS_IN_STATE = "SELECT state = $2 AND summarised = $3 FROM bridge_issues WHERE number = $1"
IS_POSTED = "SELECT count(*) = count(done_at) FROM bridge_room_notices"


async def test_each_task_is_paused_once_and_goes_on_once():
    async def wait_for_row(*query):
        await until_async(lambda: chain.pool.fetchval(*query), PATIENCE_S, query[0])

    async def restart_after_kill():
        await chain.killed(BRIDGE)
        await chain.restart_bridge(**BRIDGE_SETTINGS)

    ready_to_start()
    async with BacklogStack() as chain, NioPerson(chain.person.url, "owner") as person:
        await chain.restart_bridge(**BRIDGE_SETTINGS)
        room = Room(person, await person.room(GHOST))
        for number, (on_pause, on_start) in enumerate(KILLS, 1):
            await chain.arm(BRIDGE, f"{on_pause}:1")
            await person.say(room.id, chain.compose_command(1, SCRIPT))
            await restart_after_kill()
            await wait_for_row(IS_IN_STATE, number, "waiting", False)
            await person.say(room.id, f"!issues {number}")
            await room.sees(f"Issue {number} in")
            assert "State: paused until" in room.posts(f"Issue {number} in")[0]["body"]
            if number == 1:
                await chain.kill(RUNNER)
                await chain.start(RUNNER)

            await chain.arm(BRIDGE, f"{on_start}:1")
            await chain.pool.execute(NEXT_DAY)
            await chain.pool.execute(DUE)
            await restart_after_kill()
            await wait_for_row(IS_IN_STATE, number, "ended", True)
            await wait_for_row(IS_POSTED)
            await room.sees(f"- {number} `Work`: it replied")

        results = [post["body"] for post in room.posts("found begun")]
        assert len(results) == len(room.posts(PAUSED)) == len(KILLS)
        assert len(room.posts("it replied without a pull request")) == len(KILLS)
        assert not room.posts("Your issue tasks wait")
        for result in results:
            assert "begun begun" not in result
            assert "a command may have been cut off" in result
