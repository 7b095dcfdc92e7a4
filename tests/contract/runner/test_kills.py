"""Killing a run kills all of its processes and no others, and yields one result."""

import os
import signal
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from corral.local.servers.wait import until
from corral.runner.protocol.messages import (
    Finished,
    Go,
    Kill,
    Query,
    RunPhase,
    RunResult,
    RunState,
)
from corral.runner.supervision import cgroup, processes
from tests.unit.runner import runner_host
from tests.unit.runner.runner_host import WAIT_S, RunnerHost, shell, wait_lines
from tests.unit.runner.supervision.trees import HIDDEN, STAY, TREES, Families, in_cgroup


def test_a_kill_ends_the_run_and_everything_it_started(contained: RunnerHost) -> None:
    families = Families(contained, TREES | HIDDEN)
    daemon = contained.up()
    for name in TREES | HIDDEN:
        family = families.start(daemon, name)
        assert all(runner_host.alive(pid) for pid in family), name
        assert daemon.kill(name) == RunResult("killed", b"", "cancel", True), name
        assert runner_host.gone(*family), name


def test_nothing_outlives_a_leader_that_ends_by_itself(contained: RunnerHost) -> None:
    ready = "until [ $(cat PIDS 2>/dev/null | wc -l) -ge COUNT ]; do sleep 0.01; done; echo ok"
    families = Families(contained, TREES | HIDDEN, ready)
    daemon = contained.up()
    for name in TREES | HIDDEN:
        assert daemon.run(name, source=name) == RunResult("completed", b"ok\n", "", True), name
        assert runner_host.gone(*families.descendants(name)), name


def test_a_helper_below_a_living_run_survives_the_end_of_another(host: RunnerHost) -> None:
    pids = host.directory / "pids"
    gate = host.directory / "gate"
    helper_script = f"setsid env -i sh -c 'echo $$ >> {pids}; {STAY}' &"
    script = f"{helper_script} until [ -e {gate} ]; do sleep 0.02; done"
    host.program(*shell(f'if [ "$CORRAL_TURN_ID" = long ]; then {script}; fi; echo done'))
    daemon = host.up()
    daemon.prepare("long")
    daemon.send(Go("long", 1))
    helper = int(wait_lines(pids, 1)[0])
    for number in range(5):
        assert daemon.run(f"short-{number}").reply == b"done\n"
    assert runner_host.alive(helper)
    gate.touch()
    assert daemon.expect(Finished).result.reply == b"done\n"
    assert runner_host.gone(helper)


def test_an_unrelated_process_with_the_token_is_killed(host: RunnerHost) -> None:
    """As when a run asks a server that is not its child to start something for it."""
    token = host.directory / "token"
    host.program(*shell(f"printenv CORRAL_RUN_TOKEN > {token}; echo >> {token}; {STAY}"))
    daemon = host.up()
    daemon.prepare("t")
    daemon.send(Go("t", 1))
    wait_lines(token, 2)
    environment = {"CORRAL_RUN_TOKEN": token.read_text().split()[0]}
    with runner_host.sleeper(environment) as stranger:
        assert daemon.kill("t").outcome == "killed"
        assert stranger.wait(WAIT_S) == -signal.SIGTERM


@pytest.mark.suite("quick")
def test_other_processes_are_never_killed(host: RunnerHost) -> None:
    environment = {"CORRAL_RUN_TOKEN": "0" * 32, "NOT_CORRAL_RUN_TOKEN": "x"}
    with runner_host.sleeper(environment) as bystander:
        host.program(*shell("(setsid sleep 1000 &); sleep 1000"))
        daemon = host.up()
        daemon.prepare("t")
        daemon.send(Go("t", 1))
        daemon.kill("t")
        host.kill_runner()
        host.up()
        assert bystander.poll() is None


@pytest.mark.suite("ci")
def test_a_kill_before_go_executes_nothing(host: RunnerHost) -> None:
    ran = host.directory / "ran"
    host.program(*shell(f"touch {ran}"))
    daemon = host.up()
    leader = daemon.prepare("t").run.pid
    expected = RunResult("killed", b"", "cancel", False)
    assert daemon.kill("t") == expected
    daemon.send(Go("t", 1))
    assert daemon.expect(Finished).result == expected
    assert runner_host.gone(leader)
    assert not ran.exists()


def test_a_go_right_behind_a_kill_starts_nothing(host: RunnerHost) -> None:
    ran = host.directory / "ran"
    host.program(*shell(f"touch {ran}"))
    daemon = host.up()
    for number in range(20):
        turn = f"t{number}"
        daemon.prepare(turn)
        daemon.send(Kill(turn, 1, "cancel"), Go(turn, 1))
        event = daemon.expect(Finished)
        assert (event.turn, event.result.went) == (turn, False)
    assert not ran.exists()


def test_a_child_killed_at_the_barrier_is_reported_as_not_started(host: RunnerHost) -> None:
    daemon = host.up()
    os.kill(daemon.prepare("t").run.pid, signal.SIGKILL)
    result = daemon.expect(Finished).result
    assert result == RunResult("killed", b"", "exited before the start signal", False)
    assert daemon.phase("t") is RunPhase.FINISHED


def test_a_kill_of_a_run_that_has_ended_gives_its_own_result(host: RunnerHost) -> None:
    daemon = host.up()
    result = daemon.run("t")
    assert daemon.kill("t") == result
    assert result.outcome == "completed"


def test_a_race_of_end_and_kill_has_one_result(host: RunnerHost) -> None:
    host.program(*shell("echo done"))
    daemon = host.up()
    seen = set()
    end = RunState("end", 1, RunPhase.UNKNOWN, None)
    for number in range(60):
        turn = f"t{number}"
        daemon.prepare(turn)
        daemon.send(Go(turn, 1))
        nothing = [Query((("nothing", 1),))] * number  # a little later each time
        daemon.send(*nothing, Kill(turn, 1, "cancel"))
        results = [daemon.skip_to(Finished).result]
        daemon.send(Query((("end", 1),)))
        while isinstance(event := daemon.next(), Finished) or event != end:
            results += [event.result] if isinstance(event, Finished) else []
        assert len(set(results)) == 1
        seen |= {(result.outcome, result.reply) for result in results}
    assert seen <= {("killed", b""), ("completed", b"done\n")}


def test_orphans_are_reaped_while_their_run_goes_on(host: RunnerHost) -> None:
    gate = host.directory / "gate"
    orphans = "for i in 1 2 3 4 5 6 7 8 9; do (sh -c 'exit 0' & ) ; done;"
    host.program(*shell(f"{orphans} until [ -e {gate} ]; do sleep 0.02; done"))
    daemon = host.up()
    leader = daemon.prepare("t").run.pid
    daemon.send(Go("t", 1))
    runner = host.runners[-1].pid
    children = Path(f"/proc/{runner}/task/{runner}/children")
    until(lambda: children.read_text().split() == [str(leader)], WAIT_S, "only the leader")
    gate.touch()
    assert daemon.expect(Finished).result.outcome == "completed"


def test_a_thread_that_outlives_its_leader_thread_is_found(host: RunnerHost) -> None:
    """Such a process looks like a zombie in /proc, and its environment like an empty one."""
    pids = host.directory / "pids"
    exit_of_thread = 60 if os.uname().machine == "x86_64" else 93
    script = f"""
import ctypes, os, threading, time
def stay():
    time.sleep(0.2)
    with open({str(pids)!r}, "a") as file:
        file.write(f"{{os.getpid()}}\\n")
    time.sleep(1000)
if os.fork():
    time.sleep(1000)
os.setsid()
threading.Thread(target=stay).start()
ctypes.CDLL(None).syscall({exit_of_thread}, 0)
"""
    host.program(sys.executable, "-I", "-S", "-c", script)
    daemon = host.up()
    leader = daemon.prepare("t").run.pid
    daemon.send(Go("t", 1))
    family = [leader, int(wait_lines(pids, 1)[0])]
    process = processes.read(family[1])
    assert process is not None
    assert process.alive
    host.kill_runner()
    host.up()
    assert runner_host.gone(*family)


def test_a_process_that_leaves_its_cgroup_is_found(host: RunnerHost) -> None:
    """Its uid may move it: to the runner's own cgroup, or to that of another run."""
    host.launch = replace(host.launch, use_cgroups=True)
    root = cgroup.choose_root(Path(host.launch.runs))[0] if in_cgroup(host) else None
    if root is None:
        pytest.skip("needs a writable cgroup v2 hierarchy")
    pids = host.directory / "pids"
    target = host.directory / "target"
    move = f"setsid env -i sh -c 'echo $$ > {target}/cgroup.procs; echo $$ >> {pids}; {STAY}'"
    host.programs({"stays": shell(STAY), "moves": shell(f"({move} &) ; {STAY}")})
    daemon = host.up()
    stays = daemon.prepare("stays", source="stays").run
    daemon.send(Go("stays", 1))

    def move_to(directory: str, turn: str) -> int:
        target.unlink(missing_ok=True)
        target.symlink_to(directory)
        pids.unlink(missing_ok=True)
        daemon.prepare(turn, source="moves")
        daemon.send(Go(turn, 1))
        moved = int(wait_lines(pids, 1)[0])
        assert daemon.kill(turn).outcome == "killed"
        return moved

    assert runner_host.gone(move_to(str(root.directory), "out"))
    over = move_to(stays.group.removeprefix("cgroup:"), "over")
    assert runner_host.alive(over)  # it is the other run's now
    assert runner_host.alive(stays.pid)
    daemon.kill("stays")
    assert runner_host.gone(over, stays.pid)
