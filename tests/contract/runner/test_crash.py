"""The start barrier, and the runner killed (SIGKILL) at each of its crash points."""

import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from corral.local.servers.wait import until
from corral.runner.main import RunnerOptions
from corral.runner.protocol.messages import (
    Event,
    Finished,
    Forget,
    Go,
    Prepared,
    RunPhase,
    RunState,
)
from tests.harness.armed import known_points
from tests.harness.inbound.boundaries import ELSEWHERE
from tests.unit.runner import runner_host
from tests.unit.runner.runner_host import (
    ROOT,
    WAIT_S,
    RunnerHost,
    prepare_request,
    shell,
    wait_gone,
    wait_lines,
)

assert RunnerOptions.__module__  # what is imported here registers every point


@pytest.fixture(autouse=True)
def _count_runs(host: RunnerHost) -> None:
    host.program(*shell(f"echo $$ >> {host.directory / 'ran'}; cat"))


def times_run(host: RunnerHost) -> int:
    ran = host.directory / "ran"
    return len(ran.read_text().splitlines()) if ran.exists() else 0


# --- the barrier ------------------------------------------------------------------------------

BARRIER_SCRIPT = """
import json, os, sys
from corral.runner.supervision import spawn
marker = sys.argv[1]
children = [
    spawn.spawn(["/bin/sh", "-c", f"touch {marker}.{n}"], {b"PATH": b"/bin"}, None, 256)
    for n in range(3)
]
first, second, third = children
first.close("barrier")  # as the death of the runner does; the others still wait
ended = spawn.reap(first)
waiting = [spawn.has_exited(child) for child in (second, third)]
os.write(third.barrier, b"x")  # not the byte
third_ended = spawn.reap(third)
os.write(second.barrier, spawn.GO)
second_ended = spawn.reap(second)
print(json.dumps([ended, waiting, third_ended, second_ended]))
"""


def test_end_of_file_at_the_barrier_means_exit_whoever_else_is_waiting(tmp_path: Path) -> None:
    marker = tmp_path / "ran"
    done = subprocess.run(
        [sys.executable, "-c", BARRIER_SCRIPT, str(marker)],
        env={"PYTHONPATH": str(ROOT / "python"), "PYTHONWARNINGS": "error"},
        capture_output=True,
        timeout=WAIT_S,
    )
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == [[0, None], [False, False], [0, None], [0, None]]
    assert [path.name for path in tmp_path.iterdir()] == ["ran.1"]


def descriptors(pid: int) -> list[str]:
    return sorted(path.name for path in Path(f"/proc/{pid}/fd").iterdir())


def end_at(pid: int, fd: int) -> str:
    """What a descriptor of a process is, such as ``pipe:[123]``."""
    return os.readlink(f"/proc/{pid}/fd/{fd}")  # noqa: PTH115


def wait_at_barrier(*pids: int) -> None:
    """Waits until the children have closed what is not theirs."""
    only = ["0", "1", "2", "3", "4"]
    until(lambda: all(descriptors(pid) == only for pid in pids), WAIT_S, "the barrier")


def holders(pipe: str) -> dict[int, int]:
    """Which processes hold an end of the pipe, and how many ends each."""
    found: dict[int, int] = {}
    for entry in Path("/proc").glob("[0-9]*/fd/*"):
        try:
            target = os.readlink(entry)  # noqa: PTH115
        except OSError:
            continue
        if target == pipe:
            pid = int(entry.parts[2])
            found[pid] = found.get(pid, 0) + 1
    return found


@pytest.mark.suite("ci")
def test_nobody_but_the_runner_holds_the_write_end_of_a_barrier(host: RunnerHost) -> None:
    daemon = host.up()
    pids = [daemon.prepare(f"t{number}").run.pid for number in range(8)]
    runner = host.runners[-1].pid
    wait_at_barrier(*pids)
    for pid in pids:
        barrier = end_at(pid, 3)
        assert barrier.startswith("pipe:")
        assert holders(barrier) == {runner: 1, pid: 1}
    # A run that goes keeps no end of anyone's barrier, its own included.
    gate = host.directory / "gate"
    host.program(*shell(f"echo $$ >> {gate}; exec sleep 1000"))
    host.kill_runner()
    daemon = host.up()
    waiting = daemon.prepare("waiting").run.pid
    daemon.prepare("goes")
    daemon.send(Go("goes", 1))
    going = int(wait_lines(gate, 1)[0])
    wait_at_barrier(waiting)
    assert holders(end_at(waiting, 3)) == {host.runners[-1].pid: 1, waiting: 1}
    # The shell's redirection and the start of `sleep` have files of their own for a moment.
    until(lambda: descriptors(going) == ["0", "1", "2"], WAIT_S, "the run to hold nothing else")


def test_prepared_runs_exit_with_the_runner_and_never_start(host: RunnerHost) -> None:
    daemon = host.up()
    turns = [f"t{number}" for number in range(8)]
    pids = [daemon.prepare(turn).run.pid for turn in turns]
    host.kill_runner()
    wait_gone(*pids)  # without any next runner
    daemon = host.up()
    assert {daemon.phase(turn) for turn in turns} == {RunPhase.NEVER_WENT}
    assert times_run(host) == 0
    # What never went may be prepared again, under the same attempt or the next.
    assert daemon.run("t0").outcome == "completed"
    assert daemon.run("t1", 2).outcome == "completed"
    daemon.send(Forget("t2", 1))
    assert [daemon.phase(turn) for turn in turns[:3]] == [
        RunPhase.FINISHED,
        RunPhase.UNKNOWN,
        RunPhase.UNKNOWN,
    ]
    assert times_run(host) == 2


# --- each crash point -------------------------------------------------------------------------

# After the runner died there: what the next runner says of the turn, and how often it may have run.
AFTER = {
    "runner.prepare.received": (RunPhase.UNKNOWN, {0}),
    "runner.prepared.recorded": (RunPhase.NEVER_WENT, {0}),
    "runner.prepared.sent": (RunPhase.NEVER_WENT, {0}),
    "runner.go.recorded": (RunPhase.UNKNOWN, {0}),
    "runner.go.written": (RunPhase.UNKNOWN, {0, 1}),
    "runner.run.over": (RunPhase.UNKNOWN, {1}),
    "runner.result.held": (RunPhase.UNKNOWN, {1}),
    "runner.result.sent": (RunPhase.UNKNOWN, {1}),
    "runner.forget.done": (RunPhase.UNKNOWN, {1}),
}
RECOVERY = ("runner.recover.before", "runner.recover.killed")


@pytest.mark.suite("ci")
def test_every_crash_point_of_the_runner_is_exercised_here() -> None:
    registered = {name for name in known_points() if name.startswith("runner.")}
    elsewhere = {point for point in ELSEWHERE if point.startswith("runner.")}
    assert registered == {*AFTER, *RECOVERY, *elsewhere}


@pytest.mark.parametrize("point", AFTER)
@pytest.mark.parametrize("use_cgroups", [False, True], ids=["group", "cgroup"])
def test_the_runner_dies_at(host: RunnerHost, point: str, use_cgroups: bool) -> None:
    daemon = host.up(crash_at=point, use_cgroups=use_cgroups)
    daemon.send(prepare_request("t"))
    received: list[Event] = []
    while (event := daemon.next()) is not None:
        received.append(event)
        with contextlib.suppress(ConnectionError):  # it may have died since
            if isinstance(event, Prepared):
                daemon.send(Go("t", 1))
            elif isinstance(event, Finished):
                daemon.send(Forget("t", 1))
    host.wait_killed()
    assert any(isinstance(event, Finished) for event in received) == (
        point in {"runner.result.sent", "runner.forget.done"}
    )
    phase, may_have_run = AFTER[point]
    again = host.up(use_cgroups=use_cgroups)
    assert again.state("t") == RunState("t", 1, phase, None)
    assert times_run(host) in may_have_run
    assert host.records == []
    assert runner_host.gone(*(event.run.pid for event in received if isinstance(event, Prepared)))
    assert again.run("t", 2).outcome == "completed"
    assert times_run(host) - 1 in may_have_run


@pytest.mark.parametrize("point", RECOVERY)
@pytest.mark.parametrize("use_cgroups", [False, True], ids=["group", "cgroup"])
def test_a_recovering_runner_dies_at(host: RunnerHost, point: str, use_cgroups: bool) -> None:
    pids = host.directory / "pids"
    host.program(*shell(f"setsid sh -c 'echo $$ >> {pids}; exec sleep 1000' & exec sleep 1000"))
    daemon = host.up(use_cgroups=use_cgroups)
    waiting = daemon.prepare("waiting").run.pid
    leader = daemon.prepare("going").run.pid
    daemon.send(Go("going", 1))
    family = [waiting, leader, int(wait_lines(pids, 1)[0])]
    host.kill_runner()
    host.start(crash_at=point, use_cgroups=use_cgroups)
    host.wait_killed()
    assert host.records == ["going.1.json", "waiting.1.json"]
    assert point != "runner.recover.killed" or runner_host.gone(*family)
    host.start(use_cgroups=use_cgroups)
    daemon = host.connect()
    assert runner_host.gone(*family)
    daemon.hello()
    assert daemon.phase("waiting") is RunPhase.NEVER_WENT
    assert daemon.phase("going") is RunPhase.UNKNOWN
    assert host.records == []


def test_a_runner_that_dies_with_many_runs_leaves_none(host: RunnerHost) -> None:
    """Runs in every phase at once, killed from outside at no point in particular."""
    host.program(*shell("cat; exec sleep 1000"))
    daemon = host.up()
    turns = [f"t{number}" for number in range(12)]
    for turn in turns:
        daemon.send(prepare_request(turn))
    pids = [daemon.expect(Prepared).run.pid for _ in turns]
    for turn in turns[::2]:
        daemon.send(Go(turn, 1))
    assert daemon.phase(turns[-2]) is RunPhase.RUNNING
    host.kill_runner()
    daemon = host.up()
    assert runner_host.gone(*pids)
    assert [daemon.phase(turn) for turn in turns] == [RunPhase.UNKNOWN, RunPhase.NEVER_WENT] * 6
