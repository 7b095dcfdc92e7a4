"""A new runner recovers its predecessor's records and kills no unrelated process."""

import os
import signal
import time
from dataclasses import replace
from pathlib import Path

import pytest

from corral.local.servers.wait import until
from corral.runner.protocol.messages import Finished, Go, RunPhase
from corral.runner.supervision import cgroup, processes
from tests.unit.runner import runner_host
from tests.unit.runner.runner_host import WAIT_S, RunnerHost, shell, wait_gone
from tests.unit.runner.supervision.trees import HIDDEN, STAY, TREES, Families, in_cgroup


def _ticks() -> int:
    """Now, as a process would be said to have started."""
    return int(time.clock_gettime(time.CLOCK_BOOTTIME) * os.sysconf("SC_CLK_TCK"))


@pytest.mark.suite("quick")
def test_a_new_runner_ends_all_old_runs_before_it_listens(contained: RunnerHost) -> None:
    trees = TREES | HIDDEN if in_cgroup(contained) else TREES
    families = Families(contained, trees)
    daemon = contained.up()
    pids = [pid for name in trees for pid in families.start(daemon, name)]
    contained.kill_runner()
    contained.start()
    daemon = contained.connect()  # it listens
    assert runner_host.gone(*pids)
    daemon.hello()
    assert {daemon.phase(name) for name in trees} == {RunPhase.UNKNOWN}
    assert contained.records == []


@pytest.mark.suite("quick")
def test_a_reused_pid_is_not_killed(host: RunnerHost) -> None:
    """As after the kernel has given the number to another process."""
    host.program(*shell(STAY))
    daemon = host.up()
    leader = daemon.prepare("t").run.pid
    host.kill_runner()
    wait_gone(leader)
    record = Path(host.launch.runs, "t.1.json")
    started = int(record.read_text().split('"start_ticks": ')[1].split(",")[0])
    # The kernel counts starts in hundredths of a second: in one of them no number comes twice.
    until(lambda: _ticks() > started, WAIT_S, "the next tick")
    with runner_host.sleeper(session=True) as stranger:
        text = record.read_text()
        for key in ("pid", "pgid"):
            text = text.replace(f'"{key}": {leader}', f'"{key}": {stranger.pid}')
        assert str(stranger.pid) in text
        record.write_text(text)
        assert host.up().phase("t") is RunPhase.NEVER_WENT
        assert stranger.poll() is None


@pytest.mark.suite("quick")
def test_records_of_another_boot_kill_nothing_and_are_unknown(host: RunnerHost) -> None:
    host.program(*shell(STAY))
    daemon = host.up()
    daemon.prepare("t")
    host.kill_runner()
    record = Path(host.launch.runs, "t.1.json")
    text = record.read_text()
    leader = int(text.split('"pid": ')[1].split(",")[0])
    wait_gone(leader)
    with runner_host.sleeper(session=True) as stranger:
        process = processes.read(stranger.pid)
        assert process is not None
        ticks = text.split('"start_ticks": ')[1].split(",")[0]
        text = text.replace(f'"start_ticks": {ticks}', f'"start_ticks": {process.start_ticks}')
        text = text.replace(f'"pid": {leader}', f'"pid": {stranger.pid}')
        record.write_text(text.replace(processes.boot_id(), "another-boot"))
        assert host.up().phase("t") is RunPhase.UNKNOWN
        assert stranger.poll() is None
    assert host.records == []


def test_an_empty_record_of_a_power_failure_is_dropped(host: RunnerHost) -> None:
    runs = Path(host.launch.runs)
    runs.mkdir()
    (runs / "t.1.json").touch()
    (runs / "t.3.json").write_bytes(bytes(200))
    (runs / "t.2.json.new").write_text("half")
    assert host.up().phase("t") is RunPhase.UNKNOWN
    assert host.records == []


@pytest.mark.parametrize("text", ["{}", "[]", "no json", '{"turn": "t", "attempt": "1"}'])
def test_a_record_that_cannot_be_read_stops_the_start(host: RunnerHost, text: str) -> None:
    runs = Path(host.launch.runs)
    runs.mkdir()
    record = runs / "t.1.json"
    record.write_text(text)
    assert host.start().wait(WAIT_S) == 74
    assert "storage: " in host.log
    assert f"{record} is not a record of a run" in host.log
    assert record.read_text() == text
    assert not host.socket.exists()
    record.unlink()


def test_each_run_gets_a_cgroup_where_available(host: RunnerHost) -> None:
    host.launch = replace(host.launch, use_cgroups=True)
    root, why = (None, "") if not in_cgroup(host) else cgroup.choose_root(Path(host.launch.runs))
    host.program(*shell("cat /proc/self/cgroup"))
    daemon = host.up()
    group = daemon.prepare("t").run.group
    daemon.send(Go("t", 1))
    reply = daemon.expect(Finished).result.reply.decode()
    if root is None:
        assert group.startswith("pgid:")
        assert '"by": "group"' in host.log
        return
    assert str(root.directory) == why
    path = Path(group.removeprefix("cgroup:"))
    assert path.parent == root.directory
    assert f"0::/{path.name}\n" in reply or f"/{path.name}\n" in reply
    assert not path.exists()  # removed with the end of the run
    daemon.prepare("left")
    host.kill_runner()
    host.up()
    assert root.existing() == []


def test_a_cgroup_without_a_record_is_ended_too(host: RunnerHost) -> None:
    """As after a kill between the creation of the cgroup and the record of its run."""
    host.launch = replace(host.launch, use_cgroups=True)
    if not in_cgroup(host):
        pytest.skip("needs a writable cgroup v2 hierarchy")
    root, _ = cgroup.choose_root(Path(host.launch.runs))
    assert root is not None
    path = root.create("0" * 32)
    (path / "below").mkdir()
    with runner_host.sleeper() as left:
        (path / "below" / "cgroup.procs").write_text(str(left.pid))
        host.up()
        assert left.wait(WAIT_S) == -signal.SIGKILL
    assert not path.exists()
