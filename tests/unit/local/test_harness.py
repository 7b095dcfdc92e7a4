"""The crash harness itself: arming, hit logs, seeded trials and boundary trials."""

import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from corral.local.stack.topology import base_environment
from tests.harness.armed import Arm, known_points, read_hits
from tests.harness.inbound import boundaries, draw

pytestmark = pytest.mark.suite("ci")

POINTS = sorted(known_points())


def test_hits_are_written_before_the_kill(tmp_path: Path) -> None:
    code = (
        "import sys; from corral.core import crashpoints; from tests.harness import armed\n"
        "crashpoints.register('x.y', 'doc'); crashpoints.register('x.z', 'doc')\n"
        "def cli():\n    for _ in range(5): crashpoints.crashpoint('x.z'); "
        "crashpoints.crashpoint('x.y')\n"
        "armed.main(sys.argv[1:], cli=cli)"
    )
    hits = ["--hits", str(tmp_path / "p.hits"), "--pids", str(tmp_path)]
    argv = [sys.executable, "-c", code, *hits]
    done = subprocess.run([*argv, "x.y:3", "--", "run"], env=base_environment(), timeout=60)
    assert done.returncode == -9
    assert read_hits(tmp_path) == ({"x.y", "x.z"}, [("x.y", "self")])
    with subprocess.Popen(["sleep", "600"]) as other:
        (tmp_path / "redis").write_text(str(other.pid))
        done = subprocess.run([*argv, "x.z:2=redis"], env=base_environment(), timeout=60)
        assert (done.returncode, other.wait(10)) == (0, -9)
    assert read_hits(tmp_path)[1] == [("x.y", "self"), ("x.z", "redis")]


def test_packaged_services_cannot_be_armed(tmp_path: Path) -> None:
    """No argument and no variable of the environment arms a process that is not the launcher."""
    environment = base_environment() | {
        "CORRAL_CRASHPOINT": "core.sqlite.commit.before:1",
        "COWBOY_CRASHPOINT": "core.sqlite.commit.before:1",
    }
    code = "from corral.core import crashpoints as c; print(c.passes() if c._armed else 'unarmed')"
    done = subprocess.run(
        [sys.executable, "-c", code, "core.sqlite.commit.before:1"],
        env=environment,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.stdout.strip() == "unarmed"


@given(st.integers(0, 2**31))
def test_drawn_trials_repeat_and_are_known(seed: int) -> None:
    trial = draw.draw(seed, POINTS, servers=["redis", "valkey"])
    assert trial == draw.draw(seed, POINTS, servers=["redis", "valkey"])
    assert trial.faults
    for process, starts in trial.arms.items():
        for (text,) in starts.values():
            arm = Arm.parse(text)
            assert arm.point in POINTS
            assert draw._belongs(arm.point, process)
    assert draw.draw(seed, POINTS, server="valkey", protocol=2).server == "valkey"


def test_boundary_trials_arm_known_points() -> None:
    trials = boundaries.trials()
    assert len({trial.name for trial in trials}) == len(trials)
    armed = {
        (Arm.parse(text).point, process)
        for trial in trials
        for process, starts in trial.arms.items()
        for (text,) in starts.values()
    }
    assert {point for point, _ in armed} == set(POINTS) - boundaries.ELSEWHERE
    assert all(boundaries.owner(point) == process for point, process in armed)
