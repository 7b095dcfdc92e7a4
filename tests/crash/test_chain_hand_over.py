"""`!issue` below `!project` or `!model` takes its issues once, and only if that has worked."""

from corral.bridge import crashpoints
from corral.local.stack.bridge import BRIDGE
from tests.crash.test_chain_acp import GHOST, Room
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import NioPerson
from tests.harness.night.backlog_stack import BacklogStack
from tests.harness.night.pull_stack import PROJECT, WRITERS


async def test_a_list_below_a_choice_is_taken_once():
    ready_to_start()
    async with BacklogStack() as chain, NioPerson(chain.person.url, "owner") as person:
        room = Room(person, await person.room(GHOST))
        for _ in range(3):
            chain.forge.add_issue("Work", "It is needed.", WRITERS[0])
        for count, choice in enumerate(("!project none", "!model none"), 1):
            await person.say(room.id, f"{choice}\n!issue 3")
            await person.until(
                lambda count=count: len(room.posts("has not taken effect")) == count, "the refusal"
            )

        await chain.arm(BRIDGE, f"{crashpoints.ISSUE_COMMAND_WRITTEN}:1")
        link = f"{chain.forge.url}/{chain.forge.repository}/issues/2"
        lines = ["1. #1: Work.", "sh echo one$((0))", f"2. {link}: Work.", "sh echo two$((0))"]
        await person.say(room.id, "\n".join([f"!project {PROJECT}", "!issue:", *lines]))
        await chain.killed(BRIDGE)
        await chain.start(BRIDGE)
        await room.final("Taken, in")
        assert "Issue 1" in (await room.final("one0"))["body"]
        assert "Issue 2" in (await room.final("two0"))["body"]
        assert await chain.pool.fetchval("SELECT count(*) FROM bridge_issues") == 2
