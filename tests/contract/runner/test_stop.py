"""On SIGTERM the runner rejects new runs, kills active ones and waits briefly for commits."""

from corral.local.servers.wait import until
from corral.runner.protocol.messages import Go, RunPhase
from tests.unit.runner import runner_host
from tests.unit.runner.runner_host import (
    WAIT_S,
    RunnerHost,
    prepare_request,
    shell,
    wait_lines,
)
from tests.unit.runner.supervision.trees import STAY


def test_sigterm_kills_runs_and_leaves_their_outcome_unknown(host: RunnerHost) -> None:
    pids = host.directory / "pids"
    host.program(*shell(f"setsid sh -c 'echo $$ >> {pids}; {STAY}' & {STAY}"))
    daemon = host.up()
    waiting = daemon.prepare("waiting").run.pid
    leader = daemon.prepare("t").run.pid
    daemon.send(Go("t", 1))
    family = [leader, int(wait_lines(pids, 1)[0])]
    host.runners[-1].terminate()
    assert host.runners[-1].wait(WAIT_S) == 0
    assert daemon.next() is None
    assert runner_host.gone(waiting, *family)
    assert not host.socket.exists()
    again = host.up()
    assert again.phase("t") is RunPhase.UNKNOWN
    assert again.phase("waiting") is RunPhase.NEVER_WENT


def test_sigterm_waits_a_moment_for_results_to_be_committed(host: RunnerHost) -> None:
    daemon = host.up(stop_linger_s=1000)
    result = daemon.run("t")
    host.runners[-1].terminate()
    until(lambda: "runner_stopping" in host.log, WAIT_S, "the stop")
    assert daemon.state("t").result == result
    daemon.send(prepare_request("t2"))  # no answer: not refused, only not now
    assert daemon.state("t2").state is RunPhase.UNKNOWN
    assert host.runners[-1].poll() is None
    daemon.forget("t")
    assert host.runners[-1].wait(WAIT_S) == 0


def test_the_wait_for_commits_times_out(host: RunnerHost) -> None:
    daemon = host.up(stop_linger_s=0.01)
    daemon.run("t")
    host.runners[-1].terminate()
    assert host.runners[-1].wait(WAIT_S) == 0
    assert daemon.next() is None


def test_a_stop_without_a_daemon_is_immediate(host: RunnerHost) -> None:
    daemon = host.up(stop_linger_s=1000)
    daemon.run("t")
    daemon.close()
    until(lambda: "daemon_disconnected" in host.log, WAIT_S, "the runner to notice")
    host.runners[-1].terminate()
    assert host.runners[-1].wait(WAIT_S) == 0
