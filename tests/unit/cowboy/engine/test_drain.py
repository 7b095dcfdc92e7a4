"""A drain counts the turns that a restart would interrupt, and never outlasts its purpose."""

from unittest.mock import AsyncMock, Mock

import pytest

from corral.core.errors import UsageError
from corral.cowboy import planned_restart
from corral.cowboy.daemon.drain import Drain
from corral.runner.protocol.names import session_id
from tests.unit.cowboy.engine.deployment import ModelDeployment


@pytest.fixture
def daemon(tmp_path, blockbuster):
    """It has one running turn, in the channel `red`."""
    blockbuster.deactivate()  # the daemon creates its drain before its loop runs
    model = ModelDeployment()
    model.deliver(channel=b"red")
    model.talk()
    daemon = Mock(agent="scout", engines={"a2a": Mock(machine=model.driver.machine)})
    daemon.settings.runtime_path.return_value = tmp_path
    daemon.clock.mono_s.return_value = 0
    daemon.runner.runner_id = "first"
    daemon.writer.submit = AsyncMock(side_effect=lambda read: read(None))
    return daemon


async def test_a_drain_outlasts_its_daemon_but_not_its_lease_or_runner(daemon):
    with pytest.raises(UsageError):
        await Drain(daemon).renew({"lease_s": 301})
    await Drain(daemon).renew({"lease_s": 10})
    for now_s, runner_id, is_active in (
        (9, "first", True),
        (10, "first", False),
        (9, "new", False),
    ):
        daemon.clock.mono_s.return_value = now_s
        daemon.runner.runner_id = runner_id
        assert Drain(daemon).is_active() == is_active


async def test_only_the_callers_own_turn_is_not_awaited(daemon):
    for channel, running in ((b"blue", 1), (b"red", 0)):
        request = {"lease_s": 10, "caller": session_id("scout", "a2a", channel)}
        assert await Drain(daemon).renew(request) == {"running": running}


@pytest.mark.parametrize("limit_s", [0, 300])
def test_a_restart_interrupts_a_turn_only_after_its_limit(tmp_path, monkeypatch, limit_s):
    responses = [{"running": count} for count in (1, 1, 0, 0)]
    monkeypatch.setattr(planned_restart, "ask", Mock(side_effect=responses))
    monkeypatch.setattr(planned_restart, "POLL_S", 0)
    monkeypatch.setattr(planned_restart, "WAIT_MAX_S", limit_s)
    lines = []
    planned_restart.drain_agents({"scout": tmp_path}, lines.append)
    assert ("interrupts 1" in lines[-1]) == (limit_s == 0)
