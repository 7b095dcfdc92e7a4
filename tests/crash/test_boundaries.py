"""At every crash point, kill the process itself, its peer, Redis, or all three."""

import pytest

from tests.crash.conftest import Trials
from tests.harness.armed import known_points
from tests.harness.inbound import boundaries
from tests.harness.inbound.trial import Trial


def choose_suite(trial: Trial) -> pytest.MarkDecorator:
    """CI kills the process that owns each point."""
    if trial.name in {"cowboy.go.sent-daemon", "runner.go.written-runner"}:
        return pytest.mark.suite("quick")
    point, _, victim = trial.name.rpartition("-")
    owner = "runner" if point.startswith("runner.") else "daemon"
    return pytest.mark.suite("ci") if victim == owner else pytest.mark.suite("full")


@pytest.mark.variant(every=8)
@pytest.mark.parametrize(
    "trial",
    [pytest.param(one, id=one.name, marks=choose_suite(one)) for one in boundaries.trials()],
)
def test_kill(trial: Trial, trials: Trials) -> None:
    result = trials.judge(trial)
    assert result.report.summary.kills > 0
    armed = {text.split(":")[0] for starts in trial.arms.values() for (text,) in starts.values()}
    assert armed <= {point for point, _ in result.kills}


@pytest.mark.suite("ci")
def test_every_crash_point_is_exercised() -> None:
    exercised = {point for boundary in boundaries.BOUNDARIES for point in boundary.points}
    assert exercised | boundaries.ELSEWHERE == set(known_points())


@pytest.mark.suite("ci")
def test_every_point_is_killed_in_ci() -> None:
    killed = {
        trial.name.rpartition("-")[0]
        for trial in boundaries.trials()
        if choose_suite(trial).args != ("full",)
    }
    assert killed == {point for boundary in boundaries.BOUNDARIES for point in boundary.points}
