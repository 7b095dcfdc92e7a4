"""Runs of real programs: input, output handling and limits."""

import json
import os
import resource
import sys
import time
from pathlib import Path

import pytest

from corral.local.servers.wait import until
from corral.runner.protocol import messages as protocol
from corral.runner.protocol.messages import Finished, Go, RunResult
from corral.runner.protocol.plan import session_uuid
from tests.unit.runner import runner_host
from tests.unit.runner.runner_host import WAIT_S, RunnerHost, prepare_request, python, shell

MIB = 1024 * 1024


def outcome(
    host: RunnerHost, *command: str, prompt: bytes = b"hello", **rules: object
) -> RunResult:
    host.program(*command, **rules)
    return host.up().run("t", prompt=prompt)


def environment_of(dump: bytes) -> dict[bytes, bytes]:
    return dict(line.split(b"=", 1) for line in dump.split(b"\0") if line)


def test_a_run_gets_exactly_its_environment(host: RunnerHost) -> None:
    environment = {"MODEL": "größer", "LANG": "de_DE.UTF-8"}
    host.program("/usr/bin/env", "-0", environment=environment, turn_timeout_s=604_800)
    daemon = host.up()
    result = daemon.run(
        "scout.a2a.1.5-0",
        sender="Ädä\n".encode(),
        channel=None,
        entry="5-0",
        resumed=True,
        traceparent=b"00-aa-bb-01",
    )
    found = environment_of(result.reply)
    token = found.pop(b"CORRAL_RUN_TOKEN")
    assert len(bytes.fromhex(token.decode())) == 16
    assert found == {
        b"PATH": b"/usr/local/bin:/usr/bin:/bin",
        b"LANG": b"de_DE.UTF-8",
        b"MODEL": "größer".encode(),
        b"CORRAL_AGENT": b"scout",
        b"CORRAL_SOURCE": b"a2a",
        b"CORRAL_TURN_ID": b"scout.a2a.1.5-0",
        b"CORRAL_TURN_TIMEOUT_S": b"604800",
        b"CORRAL_REPLY_MAX_BYTES": b"65536",
        b"CORRAL_ENTRY_ID": b"5-0",
        b"CORRAL_SENDER": "Ädä\n".encode(),
        b"CORRAL_SESSION_ID": b"00ff",
        b"CORRAL_SESSION_UUID": session_uuid("00ff").encode(),
        b"CORRAL_RESUMED": b"1",
        b"TRACEPARENT": b"00-aa-bb-01",
    }


def test_metadata_that_is_not_utf8_arrives_unchanged(host: RunnerHost) -> None:
    host.program("/usr/bin/printenv", "CORRAL_CHANNEL")
    daemon = host.up()
    channel = bytes(set(range(1, 128)) - {10})
    assert daemon.run("t", channel=channel).reply == channel + b"\n"
    # Output that is not UTF-8 is no reply, so this one is looked at through od.
    host.kill_runner()
    host.program(*shell("printenv CORRAL_CHANNEL | od -An -v -tx1 | tr -d ' \\n'"))
    assert host.up().run("t", channel=b"\xff\x80\xc3").reply == b"ff80c30a"


def test_a_run_inherits_nothing_else_of_the_runner(host: RunnerHost) -> None:
    script = """
import json, os, resource, signal
print(json.dumps({
    "fds": sorted(int(name) for name in os.listdir("/proc/self/fd")),
    "session": os.getsid(0) == os.getpid() == os.getpgrp(),
    "status": [line for line in open("/proc/self/status") if line[:6] in ("SigBlk", "SigIgn")],
    "nofile": resource.getrlimit(resource.RLIMIT_NOFILE),
    "umask": os.umask(0),
}))
"""
    result = outcome(host, sys.executable, "-I", "-S", "-c", script)
    seen = json.loads(result.reply)
    # 3 is the descriptor with which the program lists them.
    assert seen["fds"] == [0, 1, 2, 3]
    assert seen["session"]
    masks = {line.split(":")[0]: int(line.split()[1], 16) for line in seen["status"]}
    assert masks["SigBlk"] == 0
    # Python itself ignores SIGPIPE (13) and SIGXFSZ (25); everything else would be inherited.
    assert masks["SigIgn"] == 1 << 12 | 1 << 24
    assert seen["nofile"] == list(resource.getrlimit(resource.RLIMIT_NOFILE))
    assert seen["umask"] == os.umask(os.umask(0o022)) or seen["umask"] == 0o022


def test_signals_have_their_default_action_in_a_run(host: RunnerHost) -> None:
    ignored = outcome(host, *shell("grep SigIgn /proc/self/status")).reply
    assert int(ignored.split()[1], 16) == 0


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("exit 3", ("exit_nonzero", "exit status 3")),
        ("echo partial; exit 1", ("exit_nonzero", "exit status 1")),
        ("kill -TERM $$", ("exit_nonzero", "signal 15")),
        ("kill -KILL $$", ("exit_nonzero", "signal 9")),
        ("printf '\\377'", ("output_invalid", "not UTF-8")),
        ("printf 0123456789", ("completed", "")),
        ("printf 0123456789x", ("reply_too_large", "more than 10 bytes")),
        ("exec >&-; exit 0", ("completed", "")),
        ("exec 0<&- 1>&- 2>&-; exit 4", ("exit_nonzero", "exit status 4")),
    ],
)
def test_how_a_program_ends(host: RunnerHost, script: str, expected: tuple[str, str]) -> None:
    result = outcome(host, *shell(script), reply_max_bytes=10)
    assert (result.outcome, result.detail) == expected
    assert result.went
    assert result.reply == (b"0123456789" if script == "printf 0123456789" else b"")


@pytest.mark.parametrize(
    ("command", "detail"),
    [
        (("/does/not/exist",), "exist: No such file or directory"),
        (("no-such-program-anywhere",), "no-such-program-anywhere: No such file or directory"),
        (("/tmp",), "tmp: Permission denied"),
        (("/bin/echo", "x" * 200_000), "echo: Argument list too long"),
    ],
)
def test_a_program_that_cannot_start(
    host: RunnerHost, command: tuple[str, ...], detail: str
) -> None:
    result = outcome(host, *command)
    assert result == RunResult("start_failed", b"", detail, True)
    assert result.went


@pytest.mark.parametrize(
    ("text", "mode", "error"),
    [("#!/bin/sh\n", 0o644, "Permission denied"), ("echo hello\n", 0o755, "Exec format error")],
)
def test_a_script_that_cannot_start(host: RunnerHost, text: str, mode: int, error: str) -> None:
    script = host.directory / "script"
    script.write_text(text)
    script.chmod(mode)
    assert outcome(host, str(script)).detail == f"script: {error}"


def test_a_program_name_is_looked_up_in_the_path_of_the_run(host: RunnerHost) -> None:
    tools = host.directory / "tools"
    tools.mkdir()
    tool = tools / "my-agent"
    tool.write_text("#!/bin/sh\necho found\n")
    tool.chmod(0o755)
    environment = {"PATH": f"/nowhere:{tools}:/bin"}
    assert outcome(host, "my-agent", environment=environment).reply == b"found\n"


@pytest.mark.parametrize("state", ["completed", "input_required", "failed"])
def test_an_envelope_chooses_the_outcome(host: RunnerHost, state: str) -> None:
    text = json.dumps({"state": state, "text": "ä\n\0"})
    result = outcome(host, "/bin/cat", prompt=text.encode(), envelope=True)
    assert result == RunResult(state, "ä\n\0".encode(), "", True)


def test_a_broken_envelope_is_output_invalid(host: RunnerHost) -> None:
    result = outcome(host, "/bin/cat", prompt=b'{"state":"completed"}', envelope=True)
    assert (result.outcome, result.reply) == ("output_invalid", b"")


@pytest.mark.parametrize(("length", "expected"), [(9, "completed"), (10, "reply_too_large")])
def test_reply_max_bytes_of_an_envelope(host: RunnerHost, length: int, expected: str) -> None:
    text = b'{"state":"completed","text":"' + b"\\u0041" * length + b'"}'
    assert outcome(host, "/bin/cat", prompt=text, envelope=True, reply_max_bytes=9).outcome == (
        expected
    )


def test_the_largest_prompt_and_reply_pass_unchanged(host: RunnerHost) -> None:
    prompt = os.urandom(3 * MIB).hex().encode()[: protocol.REPLY_MAX_BYTES_LIMIT]
    result = outcome(host, "/bin/cat", prompt=prompt, reply_max_bytes=len(prompt))
    assert result == RunResult("completed", prompt, "", True)


def test_a_reply_one_byte_too_long_is_refused_at_any_size(host: RunnerHost) -> None:
    prompt = b"x" * (MIB + 1)
    result = outcome(host, "/bin/cat", prompt=prompt, reply_max_bytes=MIB)
    assert result == RunResult("reply_too_large", b"", f"more than {MIB} bytes", True)


def test_endless_output_is_cut_and_the_group_killed(host: RunnerHost) -> None:
    pids = host.directory / "pids"
    host.program(*shell(f"sleep 1000 & echo $! >> {pids}; echo $$ >> {pids}; yes"))
    result = host.up().run("t")
    assert result.outcome == "reply_too_large"
    assert runner_host.gone(*[int(pid) for pid in pids.read_text().split()])


def test_a_program_that_never_reads_its_prompt_ends_normally(host: RunnerHost) -> None:
    assert outcome(host, *shell("echo done"), prompt=b"x" * 2 * MIB).reply == b"done\n"


def test_a_program_that_closes_its_input_goes_on(host: RunnerHost) -> None:
    result = outcome(host, *shell("head -c 1; exec 0<&-; echo done"), prompt=b"x" * 2 * MIB)
    assert result.reply == b"xdone\n"


def test_a_prompt_is_followed_by_end_of_file_even_when_it_is_empty(host: RunnerHost) -> None:
    assert outcome(host, "/usr/bin/wc", "-c", prompt=b"").reply.strip() == b"0"


def test_a_slow_reader_does_not_stop_the_runner(host: RunnerHost) -> None:
    gate = host.directory / "gate"
    os.mkfifo(gate)
    host.program(*shell(f"cat {gate}; wc -c"))
    daemon = host.up()
    daemon.prepare("slow", prompt=b"x" * MIB)
    daemon.send(Go("slow", 1))
    daemon.prepare("other", prompt=b"12345")
    assert daemon.phase("slow") == "running"
    daemon.kill("other")
    gate.write_bytes(b"read: ")
    assert daemon.expect(Finished).result.reply == b"read: %d\n" % MIB


def test_error_output_is_drained_counted_and_never_logged(host: RunnerHost) -> None:
    script = f"yes private | head -c {3 * MIB} >&2; echo reply"
    assert outcome(host, *shell(script)).reply == b"reply\n"
    until(lambda: '"run_over"' in host.log, WAIT_S, "the log line")
    assert f'"stderr_bytes": {3 * MIB}' in host.log
    assert "private" not in host.log
    assert "hello" not in host.log


def test_a_timeout_kills_the_whole_group(host: RunnerHost) -> None:
    pids = host.directory / "pids"
    script = f"(trap '' TERM; echo $$ >> {pids}; sleep 1000) & echo $! >> {pids}; sleep 1000"
    result = outcome(host, *shell(script), turn_timeout_s=2)
    assert result == RunResult("timeout", b"", "after 2 s", True)
    assert runner_host.gone(*[int(pid) for pid in pids.read_text().split()])


def test_the_time_limit_counts_from_go(host: RunnerHost) -> None:
    host.program(*shell("cat"), turn_timeout_s=2)
    daemon = host.up()
    daemon.prepare("waits")
    result = daemon.run("sleeper", prompt=b"")
    assert result.outcome == "completed"
    began = time.monotonic()
    until(lambda: time.monotonic() - began > 2.2, WAIT_S, "longer than turn_timeout_s")
    daemon.send(Go("waits", 1))
    assert daemon.expect(Finished).result.outcome == "completed"


def test_the_result_is_the_leaders_and_does_not_wait_for_its_children(host: RunnerHost) -> None:
    pids = host.directory / "pids"
    host.program(*shell(f"sleep 1000 & echo $! > {pids}; printf answer"))
    result = host.up().run("t")
    assert result == RunResult("completed", b"answer", "", True)
    assert runner_host.gone(int(pids.read_text()))


def test_output_that_is_still_in_the_pipe_when_the_leader_ends_is_part_of_the_reply(
    host: RunnerHost,
) -> None:
    script = "import os; os.write(1, b'x' * 65536); os._exit(0)"
    host.program(*python(script), reply_max_bytes=65_536)
    daemon = host.up()
    for number in range(20):
        assert daemon.run(f"t{number}").reply == b"x" * 65_536


def test_a_child_that_floods_standard_output_cannot_delay_the_leaders_end(host: RunnerHost) -> None:
    script = "(setsid yes & ) ; exit 3"
    result = outcome(host, *shell(script), reply_max_bytes=protocol.REPLY_MAX_BYTES_LIMIT)
    assert result.outcome in {"exit_nonzero", "reply_too_large"}


def test_fifty_runs_at_once(host: RunnerHost) -> None:
    gate = host.directory / "gate"
    started = host.directory / "started"
    host.program(*shell(f"echo $$ >> {started}; until [ -e {gate} ]; do sleep 0.02; done; cat"))
    daemon = host.up()
    turns = [f"turn-{number}" for number in range(50)]
    for turn in turns:
        daemon.send(prepare_request(turn, prompt=turn.encode()))
    pids = {daemon.expect(protocol.Prepared).run.pid for _ in turns}
    for turn in turns:
        daemon.send(Go(turn, 1))
    assert {int(line) for line in runner_host.wait_lines(started, 50)} == pids
    assert [daemon.phase(turn) for turn in turns] == ["running"] * 50
    gate.touch()
    finished = [daemon.expect(Finished) for _ in turns]
    assert {(event.turn, event.result.reply) for event in finished} == {
        (turn, turn.encode()) for turn in turns
    }
    assert runner_host.gone(*pids)
    assert len(host.records) == 50
    for turn in turns:
        daemon.forget(turn)
    assert daemon.phase(turns[-1]) == "unknown"
    assert host.records == []


def test_nothing_of_a_hundred_runs_stays_behind(host: RunnerHost) -> None:
    host.program("/bin/cat")
    daemon = host.up()
    runner = host.runners[-1].pid
    daemon.run("warm-up")
    daemon.forget("warm-up")
    before = len(list(Path(f"/proc/{runner}/fd").iterdir()))
    for number in range(100):
        daemon.run(f"t{number}")
        daemon.forget(f"t{number}")
    assert daemon.phase("t99") == "unknown"
    assert len(list(Path(f"/proc/{runner}/fd").iterdir())) == before
    assert Path(f"/proc/{runner}/task/{runner}/children").read_text() == ""
    assert len(list(Path(f"/proc/{runner}/task").iterdir())) == 1
    assert host.records == []
