"""A scheduled run that waits behind a question, or for an agent that is offline."""

import pytest

from corral.bridge import ports
from corral.bridge.domain import Limits, ScheduleLimits
from corral.bridge.worker.job import waits
from corral.local.servers.wait import until_async
from tests.contract.bridge.ledger.bridge import PATIENCE_S, Bridge
from tests.contract.bridge.ledger.kit import ALICE, BOB, mention
from tests.contract.bridge.ledger.test_schedules import command, history, notices, tick

pytestmark = pytest.mark.suite("quick")

OFFLINE = ports.Unreachable("a2a_timeout")


async def fall_due(bridge, seconds_ago):
    """Make the schedules due, and return the notices that follow."""
    await tick(bridge, seconds=seconds_ago)
    await tick(bridge)
    return await notices(bridge)


@pytest.mark.suite("ci")
async def test_a_run_behind_a_question_is_reported_once_unless_it_is_quiet(bridge):
    text = "reply " + "long " * 30 + "reminder"
    await command(bridge, f"!schedule every 1h {text}", sender=BOB)
    await command(bridge, "!schedule quiet every 1h reply news")
    await bridge.receive(mention("a", text="quiz 2 colour"))
    await bridge.wait_for_question()
    [notice] = await fall_due(bridge, 50)
    assert f"`{ALICE}` has not answered" in notice
    assert text in notice
    assert await fall_due(bridge, 40) == []
    await bridge.answer()
    await bridge.wait_for_question(2)
    await tick(bridge)
    assert await notices(bridge) == []
    assert await fall_due(bridge, 30) == [notice]
    await bridge.answer(question=2)
    assert await bridge.quiet(3) == [("delivered", "answered")] * 3


@pytest.mark.suite("ci")
async def test_runs_that_find_the_agent_offline_post_once_and_pause_nothing(one_target):
    limits = Limits(schedules=ScheduleLimits(failures_max=1))
    async with Bridge(one_target, limits=limits, attempts_max=1) as bridge:
        agent = bridge.peers.agent
        online = agent.card_answer
        await command(bridge, "!schedule every 1h reply news")
        for number, card in enumerate([OFFLINE, OFFLINE, online, OFFLINE]):
            agent.card_answer = card
            assert await fall_due(bridge, 50 - 10 * number) == []
            await bridge.quiet(number + 1)
        unreachable = "NOTICE agent_unreachable"
        assert bridge.peers.rooms.said() == [unreachable, "news", unreachable]
        assert len(await history(bridge)) == 4


async def test_one_run_waits_for_an_offline_agent_unless_its_schedule_is_removed(
    one_target, monkeypatch
):
    monkeypatch.setattr(waits, "OFFLINE_AFTER_S", 0)
    async with Bridge(one_target, is_attempt_limit_set=False) as bridge:
        agent = bridge.peers.agent
        online = agent.card_answer
        agent.card_answer = OFFLINE
        await command(bridge, "!schedule every 1h reply kept")
        await command(bridge, "!schedule every 1h reply removed", sender=BOB)
        await tick(bridge, seconds=50)
        is_offline = "SELECT true FROM bridge_delegations WHERE wait_cause = 'offline'"
        await until_async(lambda: bridge.pool.fetchval(is_offline), PATIENCE_S, "the outage")
        assert ["is offline" in text for text in await fall_due(bridge, 40)] == [True, True]
        assert await fall_due(bridge, 30) == []
        await bridge.pool.execute(
            "UPDATE bridge_delegations SET state = 'a2a_prepared', attempts = 1, never_left = 1"
            " WHERE sender = $1",
            BOB,
        )
        await command(bridge, "!unschedule", sender=BOB)
        agent.card_answer = online
        await bridge.quiet(2)
        assert bridge.peers.rooms.said() == ["kept", "NOTICE canceled"]
