"""At every crash point, kill the process itself, its peer, Redis, or all three."""

import pytest

from tests import suites
from tests.crash.conftest import Trials
from tests.harness.armed import known_points
from tests.harness.inbound import boundaries
from tests.harness.inbound.trial import Trial


@pytest.mark.parametrize("trial", boundaries.trials(), ids=lambda trial: trial.name)
def test_kill(trial: Trial, trials: Trials) -> None:
    result = trials.judge(trial)
    assert result.report.summary.kills > 0
    armed = {text.split(":")[0] for starts in trial.arms.values() for (text,) in starts.values()}
    assert armed <= {point for point, _ in result.kills}


def test_every_crash_point_is_exercised() -> None:
    exercised = {point for boundary in boundaries.BOUNDARIES for point in boundary.points}
    assert exercised | boundaries.ELSEWHERE == set(known_points())


def test_every_point_is_killed_in_the_quick_suite() -> None:
    killed = {
        trial.name.rpartition("-")[0]
        for trial in boundaries.trials()
        if suites.includes("quick", f"tests/crash/test_boundaries.py::test_kill[{trial.name}]")
    }
    assert killed == {point for boundary in boundaries.BOUNDARIES for point in boundary.points}
