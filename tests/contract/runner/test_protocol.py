"""The runner's socket protocol: authorised peers, the active connection and idempotent requests."""

import contextlib
import json
import os
import socket
import stat
import warnings
from dataclasses import replace
from pathlib import Path

import pytest

from corral.local.servers.wait import until
from corral.runner.protocol import messages as protocol
from corral.runner.protocol.messages import (
    Finished,
    Forget,
    Go,
    Hello,
    Kill,
    Prepared,
    Query,
    Refused,
    Rejected,
    RunPhase,
    RunState,
)
from corral.runner.server import CONNECTIONS_MAX
from corral.runner.supervision import processes
from tests.unit.runner import runner_host
from tests.unit.runner.launch import Program
from tests.unit.runner.runner_host import (
    AGENT,
    LEDGER,
    WAIT_S,
    RunnerHost,
    prepare_request,
    shell,
)

DAEMON_UID, THIRD_UID = 61_234, 61_235
TURN = "scout.a2a.1.1732935482123-0"


def test_a_run_from_hello_to_forget(host: RunnerHost) -> None:
    daemon = host.up()
    assert daemon.welcome is not None
    assert daemon.welcome.boot == processes.boot_id()
    prepared = daemon.prepare(TURN, prompt=b"\x00\xff bytes")
    assert runner_host.alive(prepared.run.pid)
    assert prepared.run.group == f"pgid:{prepared.run.pid}"
    assert daemon.phase(TURN) is RunPhase.PREPARED
    daemon.forget(TURN)  # not over: ignored
    assert daemon.phase(TURN) is RunPhase.PREPARED
    daemon.send(Go(TURN, 1))
    result = daemon.expect(Finished).result
    assert (result.outcome, result.went) == ("output_invalid", True)
    assert daemon.state(TURN) == RunState(TURN, 1, RunPhase.FINISHED, result)
    daemon.forget(TURN)
    assert daemon.state(TURN) == RunState(TURN, 1, RunPhase.UNKNOWN, None)
    assert host.records == []


@pytest.mark.suite("ci")
def test_prepare_and_go_are_idempotent(host: RunnerHost) -> None:
    ran = host.directory / "ran"
    host.program(*shell(f"echo $$ >> {ran}; cat"))
    daemon = host.up()
    first = daemon.prepare(TURN)
    assert [daemon.prepare(TURN) for _ in range(3)] == [first] * 3
    daemon.send(*[Go(TURN, 1)] * 3)
    result = daemon.expect(Finished).result
    assert result.reply == b"hello"
    assert daemon.prepare(TURN) == first
    daemon.send(Go(TURN, 1), Kill(TURN, 1, "late"))
    assert [daemon.expect(Finished).result for _ in range(2)] == [result] * 2
    assert ran.read_text().split() == [str(first.run.pid)]


def test_requests_for_an_unknown_run_return_its_state(host: RunnerHost) -> None:
    daemon = host.up()
    daemon.send(Go(TURN, 1), Kill(TURN, 1, "cancel"), Forget(TURN, 1), Query(((TURN, 1),)))
    expected = RunState(TURN, 1, RunPhase.UNKNOWN, None)
    assert [daemon.expect(RunState) for _ in range(3)] == [expected] * 3


@pytest.mark.suite("ci")
def test_attempts_of_one_turn_never_overlap(host: RunnerHost) -> None:
    host.program(*shell("read line; echo $line"))
    daemon = host.up()
    daemon.prepare(TURN, 2, prompt=b"second\n")
    for attempt in (1, 3):
        daemon.send(prepare_request(TURN, attempt))
        assert daemon.expect(Refused) == Refused(TURN, attempt, "other_attempt_not_over")
    daemon.send(Go(TURN, 2))
    assert daemon.expect(Finished).result.reply == b"second\n"
    daemon.send(prepare_request(TURN, 1))
    assert daemon.expect(Refused).reason == "later_attempt_known"
    assert daemon.state(TURN, 1).state is RunPhase.UNKNOWN
    daemon.prepare(TURN, 3)  # says that the result of attempt 2 is not wanted any more
    assert daemon.state(TURN, 2).state is RunPhase.UNKNOWN
    assert daemon.kill(TURN, 3).went is False
    assert host.records == [f"{TURN}.3.json"]


def test_a_refused_run_leaves_nothing(host: RunnerHost) -> None:
    daemon = host.up()
    for changes, reason in (
        ({"source": "nowhere"}, "source_unknown"),
        ({"sender": b"a\0b"}, "metadata_invalid: CORRAL_SENDER contains a NUL byte"),
        ({"channel": b"\0"}, "metadata_invalid: CORRAL_CHANNEL contains a NUL byte"),
        ({"traceparent": b"\0"}, "metadata_invalid: TRACEPARENT contains a NUL byte"),
        ({"entry": "1\0"}, "metadata_invalid: CORRAL_ENTRY_ID contains a NUL byte"),
        ({"session": "\ud800"}, "metadata_invalid: CORRAL_SESSION_ID is not text"),
    ):
        daemon.send(prepare_request(TURN, 1, **changes))
        assert daemon.expect(Refused) == Refused(TURN, 1, reason)
        assert daemon.state(TURN).state is RunPhase.UNKNOWN
    assert host.records == []
    assert daemon.run(TURN).outcome == "completed"  # the same attempt may still be prepared


@pytest.mark.suite("quick")
def test_a_new_hello_fences_the_old_connection_and_its_unread_bytes(host: RunnerHost) -> None:
    old = host.up()
    prepared = old.prepare(TURN)
    half = protocol.encode_request(Go(TURN, 1))
    old.socket.sendall(half[:-5])  # an order that is on its way when the connection is replaced
    new = host.daemon()
    assert old.next() is None
    with contextlib.suppress(ConnectionError):
        old.socket.sendall(half[-5:])
    assert new.phase(TURN) is RunPhase.PREPARED
    assert new.prepare(TURN) == prepared
    new.send(Go(TURN, 1))
    assert new.expect(Finished).result.outcome == "completed"


def test_a_connection_without_a_hello_does_not_fence(host: RunnerHost) -> None:
    daemon = host.up()
    stranger = host.connect()
    assert daemon.phase(TURN) is RunPhase.UNKNOWN
    stranger.send(Query(((TURN, 1),)))
    assert "begins with a hello" in stranger.expect(Rejected).reason
    assert stranger.next() is None
    assert daemon.phase(TURN) is RunPhase.UNKNOWN


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        (Hello(2, AGENT, LEDGER), "protocol 2 is not supported; use 1"),
        (Hello(1, "other", LEDGER), "this runner serves 'scout', not 'other'"),
    ],
)
def test_another_protocol_or_agent_is_rejected_and_does_not_fence(
    host: RunnerHost, hello: Hello, reason: str
) -> None:
    daemon = host.up()
    other = host.connect()
    other.send(hello)
    assert other.expect(Rejected).reason == reason
    assert other.next() is None
    assert daemon.phase(TURN) is RunPhase.UNKNOWN


def test_noise_closes_the_connection_and_nothing_else(host: RunnerHost) -> None:
    daemon = host.up()
    daemon.prepare(TURN)
    daemon.socket.sendall(b"\xff\xfe\n" + protocol.encode_request(Go(TURN, 1)))
    assert daemon.expect(Rejected).reason == "the frame is not JSON"
    assert daemon.next() is None
    assert host.daemon().phase(TURN) is RunPhase.PREPARED


def test_a_frame_of_the_largest_size_is_served_and_a_longer_one_is_not(host: RunnerHost) -> None:
    daemon = host.up()
    bare = json.dumps({"op": "query", "turns": [[TURN, 1]], "pad": ""}).encode() + b"\n"
    padding = b"x" * (protocol.FRAME_MAX_BYTES - len(bare))
    daemon.socket.sendall(bare.replace(b'""', b'"' + padding + b'"'))
    assert daemon.expect(RunState).state is RunPhase.UNKNOWN
    daemon.socket.sendall(bare.replace(b'""', b'"' + padding + b'x"'))
    assert str(protocol.FRAME_MAX_BYTES) in daemon.expect(Rejected).reason
    assert host.daemon().phase(TURN) is RunPhase.UNKNOWN


def test_results_are_held_while_no_daemon_is_there_and_offered_until_forget(
    host: RunnerHost,
) -> None:
    gate = host.directory / "gate"
    os.mkfifo(gate)
    host.program(*shell(f"cat; cat {gate}"))
    first = host.up()
    run = first.prepare(TURN).run
    first.send(Go(TURN, 1))
    assert first.phase(TURN) is RunPhase.RUNNING
    first.close()
    gate.write_bytes(b" world")  # opens when the program reads: it is running without a daemon
    until(lambda: '"run_over"' in host.log, WAIT_S, "the run to be over")
    runner_host.wait_gone(run.pid)
    for _ in range(2):
        again = host.daemon()
        state = again.state(TURN)
        assert state.result is not None
        assert (state.state, state.result.reply) == (RunPhase.FINISHED, b"hello world")
        again.close()
    last = host.daemon()
    last.forget(TURN)
    assert last.phase(TURN) is RunPhase.UNKNOWN


def test_after_hello_the_runner_sends_nothing_by_itself(host: RunnerHost) -> None:
    daemon = host.up()
    daemon.run(TURN)
    again = host.daemon()
    # The answer to the first question is the first thing to arrive.
    assert again.state("other").turn == "other"


def test_the_socket_is_private_and_the_records_too(host: RunnerHost) -> None:
    daemon = host.up()
    daemon.prepare(TURN)
    assert stat.S_IMODE(host.socket.stat().st_mode) == 0o600
    runs = Path(host.launch.runs)
    assert stat.S_IMODE(runs.stat().st_mode) == 0o700
    assert [stat.S_IMODE(path.stat().st_mode) for path in runs.iterdir()] == [0o600]
    text = (runs / f"{TURN}.1.json").read_text()
    assert "hello" not in text
    assert json.loads(text)["phase"] == "prepared"


def as_other_user(path: Path, uid: int) -> str:
    """What a process of another user gets when it says hello. Only root can ask."""
    read, write = os.pipe()
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # pytest's threads
        pid = os.fork()
    if pid == 0:
        answer = b"nothing"
        try:
            os.setgroups([])
            os.setresgid(uid, uid, uid)
            os.setresuid(uid, uid, uid)
            daemon = runner_host.Daemon(path)
            with contextlib.suppress(BrokenPipeError):  # a refusal does not wait for the hello
                daemon.send(Hello(1, AGENT, LEDGER))
            answer = type(daemon.next()).__name__.encode()
        except OSError as error:
            answer = type(error).__name__.encode()
        finally:
            os.write(write, answer)
            os._exit(0)
    os.close(write)
    os.waitpid(pid, 0)
    answer = os.read(read, 100)
    os.close(read)
    return answer.decode()


@pytest.fixture
def open_directory(host: RunnerHost, reachable: Path) -> None:
    """Lets other users reach the socket, so that only its own protection is tested."""
    host.launch = replace(host.launch, socket=str(reachable / "runner.sock"))


@pytest.mark.usefixtures("open_directory")
def test_other_users_cannot_reach_the_socket(host: RunnerHost) -> None:
    if os.getuid() != 0:
        pytest.skip("needs root")
    host.up()
    assert as_other_user(host.socket, DAEMON_UID) == "PermissionError"
    host.socket.chmod(0o666)  # and if it were open, the runner would look at the peer
    assert as_other_user(host.socket, DAEMON_UID) == "Rejected"
    assert as_other_user(host.socket, 0) == "Welcome"


@pytest.mark.usefixtures("open_directory")
def test_with_a_daemon_uid_that_user_is_served_and_no_third_one(host: RunnerHost) -> None:
    host.start(daemon_uid=DAEMON_UID)
    mine = host.connect()
    assert stat.S_IMODE(host.socket.stat().st_mode) == 0o666
    if os.getuid() != 0:  # its own uid, which every run has, is not served either
        with contextlib.suppress(BrokenPipeError):  # it need not be asked to say so
            mine.send(Hello(protocol.PROTOCOL_VERSION, AGENT, LEDGER))
        assert isinstance(mine.next(), Rejected)
        return  # tests/unit/runner/test_server.py has the rule
    assert as_other_user(host.socket, DAEMON_UID) == "Welcome"
    assert as_other_user(host.socket, THIRD_UID) == "Rejected"
    assert as_other_user(host.socket, 0) == "Welcome"


def test_a_second_runner_is_refused(host: RunnerHost) -> None:
    daemon = host.up()
    daemon.prepare(TURN)
    second = host.start()
    assert second.wait(WAIT_S) == 69
    assert "another runner holds" in host.log
    host.runners.pop()
    assert daemon.phase(TURN) is RunPhase.PREPARED


def test_a_stale_socket_is_replaced(host: RunnerHost) -> None:
    host.up()
    host.kill_runner()
    assert host.socket.exists()
    assert host.up().phase(TURN) is RunPhase.UNKNOWN


def test_a_socket_that_something_listens_on_is_left_alone(host: RunnerHost) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
        listener.bind(str(host.socket))
        listener.listen(1)
        assert host.start().wait(WAIT_S) == 69
        assert "another program listens at" in host.log
    assert host.socket.exists()


def test_a_file_in_the_place_of_the_socket_is_left_alone(host: RunnerHost) -> None:
    host.socket.write_text("precious")
    assert host.start().wait(WAIT_S) == 78
    assert "config_invalid: runtime_dir" in host.log
    assert host.socket.read_text() == "precious"


@pytest.mark.parametrize(("length", "status"), [(107, None), (108, 78)])
def test_the_longest_socket_path(
    tmp_path_factory: pytest.TempPathFactory, length: int, status: int | None
) -> None:
    base = tmp_path_factory.mktemp("p")
    with contextlib.closing(RunnerHost(base)) as host:
        path = base / ("s" * (length - len(str(base)) - 1))
        host.launch = replace(host.launch, socket=str(path))
        if status is None:
            assert host.up().phase(TURN) is RunPhase.UNKNOWN
        else:
            assert host.start().wait(WAIT_S) == status
            assert f"has a path of {length} bytes, the limit is 107" in host.log


def test_connections_max(host: RunnerHost) -> None:
    daemon = host.up()
    more = [host.connect() for _ in range(CONNECTIONS_MAX - 1)]
    surplus = host.connect()
    assert surplus.next() is None
    assert daemon.phase(TURN) is RunPhase.UNKNOWN
    for connection in more:
        connection.close()
    assert host.daemon().phase(TURN) is RunPhase.UNKNOWN


def test_runs_max_follows_from_the_limit_of_descriptors(host: RunnerHost) -> None:
    host.program(*shell("exec sleep 1000"))
    daemon = host.up(nofile=64 + 3 * 6 + 5)
    for number in range(3):
        daemon.prepare(f"t{number}")
    daemon.send(prepare_request("t3"))
    assert daemon.expect(Refused).reason == "runs_max"
    daemon.kill("t0")
    assert isinstance(daemon.prepare("t3"), Prepared)


def test_an_echo_source_answers_with_the_prompt(host: RunnerHost) -> None:
    host.launch = replace(host.launch, programs={"a2a": Program(reply_max_bytes=5)})
    daemon = host.up()
    assert daemon.prepare(TURN, prompt=b"12345").run.group == "none"
    assert daemon.phase(TURN) is RunPhase.PREPARED
    daemon.send(Go(TURN, 1))
    assert daemon.expect(Finished).result.reply == b"12345"
    assert daemon.run("t2", prompt=b"123456").outcome == "reply_too_large"
    assert daemon.run("t3", prompt=b"\xff").outcome == "output_invalid"
    daemon.prepare("t4")
    assert daemon.kill("t4") == replace(daemon.kill("t4"), outcome="killed", went=False)
    host.kill_runner()
    assert host.up().phase("t4") is RunPhase.NEVER_WENT
