"""A failed run is attributed to a resource limit by the counters of the runner's cgroup."""

import pytest

from corral.runner.protocol.messages import RunResult
from corral.runner.replies.outcome import add_diagnostics
from corral.runner.supervision.cgroup import LimitEvents

KILLED = RunResult("exit_nonzero", b"", "signal 9", True)
REPLIED = RunResult("completed", b"fine", "", True)


@pytest.mark.parametrize(
    ("file", "counters", "limit"),
    [
        ("memory.events", "max 90\noom 4\noom_kill {}\noom_group_kill 0\n", "memory limit"),
        ("pids.events", "max {}\n", "task limit"),
    ],
)
def test_only_an_event_during_a_failed_run_counts(tmp_path, file, counters, limit):
    (tmp_path / file).write_text(counters.format(4))
    exceeded = LimitEvents(tmp_path / "subgroup").watch()
    assert add_diagnostics(KILLED, b"", b"", exceeded) == KILLED
    (tmp_path / file).write_text(counters.format(5))
    assert add_diagnostics(KILLED, b"", b"", exceeded) == RunResult(
        "limit_exceeded", b"", limit, True
    )
    assert add_diagnostics(REPLIED, b"", b"", exceeded) == REPLIED
