"""`./corral up` keeps its state, prints replies, and stops only the processes that it started."""

import json
import os
import select
import shlex
import signal
import socket
import subprocess
import sys
from contextlib import contextmanager

import pytest

from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.servers.supervisor import Event, left_behind
from corral.local.servers.wait import until
from corral.local.stack.crash_loops import find_crash_loop
from tests.contract.local.kit import WAIT_S, Shell


@pytest.fixture
def shell(reachable):
    return Shell(reachable)


@pytest.fixture
def state(reachable):
    return reachable / "state"


@contextmanager
def up(shell, state, *processes):
    """Run the deployment during the block, then press Ctrl-C."""
    with shell.up(*processes, "--dir", str(state)) as process:
        yield
        process.send_signal(signal.SIGINT)
        assert process.wait(WAIT_S) == 0
    assert f"everything is kept in {state}" in shell.printed


def run_cowboy(state, *words):
    """Run a cowboy command in a shell that has sourced `env`."""
    script = f'. {shlex.quote(str(state / "env"))}; exec "$0" -m corral.cowboy.main "$@"'
    return Shell(state, program=("sh", "-c", script, sys.executable)).run(*words).stdout


def read_secrets(state):
    secrets = {path.name: path.read_text() for path in (state / "credentials").iterdir()}
    assert len(set(secrets.values())) > 3
    return secrets


def test_messages_sent_while_stopped_are_answered_after_up(shell, state):
    with up(shell, state, "redis"):
        run_cowboy(state, "send", "scout", "echo", "--content", "sent while nothing runs")
        run_cowboy(state, "send", "scout", "a2a", "--content", "for the agent")
        secrets = read_secrets(state)
    with up(shell, state):
        replies = ("'sent while nothing runs'", "a2a: completed")
        until(lambda: all(reply in shell.printed for reply in replies), WAIT_S, "both replies")
        status = run_cowboy(state, "status")
        assert status.startswith("agent scout: healthy")
        assert "smith" not in status  # an agent of the example that does not run
        run_cowboy(state, "doctor")
    assert read_secrets(state) == secrets


def test_status_and_doctor_report_a_running_and_a_stopped_deployment(shell, state):
    with up(shell, state):
        status = shell.run("status", "--dir", str(state)).stdout
        assert "scout/echo" in status
        assert status.endswith("3 ok, 0 with warnings, 0 failed\n")
        report = json.loads(shell.run("doctor", "--dir", str(state), "--json").stdout)
        assert report["healthy"]
        assert {line["what"] for line in report["lines"]} > {"scout: disk", "scout: clock"}
    assert f"up --dir {state}" in shell.run("status", "--dir", str(state), status=1).stdout
    report = json.loads(shell.run("doctor", "--dir", str(state), "--json", status=1).stdout)
    assert not report["healthy"]
    assert any(line["level"] == "bad" and line["hint"] for line in report["lines"])


def test_status_fails_without_any_service(shell):
    assert "no Corral service found" in shell.run("status", status=69).stderr


def test_a_shell_that_sourced_the_environment_survives_the_stop(shell, state):
    with up(shell, state, "redis"):
        environment = {**os.environ, "COWBOY_CONFIG_DIR": str(state / "config")}
        bystander = subprocess.Popen(["/bin/sleep", "1000"], env=environment)
    with bystander:
        survived = bystander.poll() is None
        bystander.kill()
    assert survived


def test_a_second_deployment_in_the_same_directory_is_refused(shell, state):
    with up(shell, state, "redis"):
        second = shell.run("up", "--dir", str(state), status=69)
    assert f"another `corral up` uses {state}" in second.stderr


def test_a_start_warns_of_dead_servers_and_fails_if_its_port_is_taken(shell, reachable):
    state, dead = reachable / 'a "[b]', f"http://{LOOPBACK}:{free_port()}"
    flags = ("--dir", str(state), "--a2a", dead, "--model-url", dead, "--model", "m")
    with shell.up(*flags):
        assert shell.printed.count(f"cannot use the A2A server at {dead}") == 1
        assert shell.printed.count(f"cannot use the model server at {dead}") == 1
    port = json.loads((state / "facts.json").read_text())["bridge_port"]
    redis_pid = state / "agents/pids/redis"
    redis_pid.unlink()
    with shell.start("up", *flags) as process:
        until(redis_pid.exists, WAIT_S, "Redis' process")
        with socket.create_server((LOOPBACK, port)) as other:
            assert process.wait(WAIT_S) == 69
            assert not select.select([other], [], [], 0)[0]
        assert f"port {port}, which bridge needs, is in use" in process.stderr.read()


@pytest.mark.suite("ci")
def test_ctrl_c_while_the_servers_start_leaves_no_process(shell, state):
    with shell.start("up", "--dir", str(state), "--bridge", "--", "rev") as process:
        until((state / "agents" / "pids" / "gateway").exists, WAIT_S, "the gateway's process")
        process.send_signal(signal.SIGINT)
        assert process.wait(WAIT_S) == 0
        assert f"everything is kept in {state}" in process.stderr.read()
    pids = [file.read_text() for file in state.glob("**/pids/*")]
    assert len(pids) >= 5
    assert not [pid for pid in pids if os.access(f"/proc/{pid}", os.F_OK)]
    assert not left_behind(str(state))


def test_an_unknown_process_is_refused(shell):
    error = shell.run("up", "postgres", status=64).stderr
    assert "no process postgres; there are: redis runner daemon" in error


def test_a_directory_too_deep_for_sockets_is_refused_with_a_hint(shell, state):
    error = shell.run("up", "--dir", str(state / ("d" * 100)), status=69).stderr
    assert "bytes, more than 107" in error
    assert "--dir" in error


def git(shell, *words):
    return Shell(shell.folder, program=("git",)).run(*words).stdout


@pytest.fixture
def repository(reachable):
    shell = Shell(reachable / "project")
    shell.folder.mkdir()
    shell.env["XDG_STATE_HOME"] = str(reachable / "state")
    git(shell, "init")
    (shell.folder / ".git/info/exclude").write_text("up.log\n")
    return shell


@pytest.mark.suite("ci")
def test_git_can_neither_stage_nor_delete_a_new_deployment(repository):
    with repository.up("--", "sh", "-c", "git add -A && git ls-files && git clean -qffdx; rev"):
        assert "warning" not in repository.printed
        assert repository.say("stressed") == "desserts"
        assert repository.run("status").stdout.endswith(" 0 failed\n")
    assert git(repository, "ls-files") == ""
    assert read_secrets(repository.deployment())


def test_a_deployment_in_the_old_place_still_opens_and_is_ignored_by_git(repository):
    old = repository.folder / ".corral/up"
    with repository.up("redis", "--dir", str(old), "--", "rev"):
        secrets = read_secrets(old)
    for file in repository.glob(".gitignore"):  # as an earlier release left it
        file.unlink()
    (old.with_name("bridge")).mkdir()
    (old.with_name("bridge") / "as_token").write_text("secret")
    with repository.up():
        assert "is inside the agent's working directory" in repository.printed
        git(repository, "add", "-A")
        git(repository, "clean", "-fd")
        trace = repository.run("say", "stressed")
        assert trace.stdout == "reply: desserts\n"
        assert repository.run("doctor").stdout.endswith(" 0 failed\n")
    assert git(repository, "ls-files") == ""
    assert read_secrets(old) == secrets


@pytest.mark.parametrize("options", [(), ("--bridge",)])
def test_up_prints_the_cause_of_a_crash_loop_and_exits(shell, reachable, options):
    server = reachable / "bin/redis-server"
    server.parent.mkdir()
    server.write_text(
        '#!/bin/sh\n[ "$1" = --version ] && exec echo v=7.2\necho no libfoo; exit 127'
    )
    server.chmod(0o755)
    shell.env["PATH"] = f"{server.parent}:{shell.env['PATH']}"
    error = shell.run("up", *options, status=69).stderr
    assert "up: redis keeps exiting (status 127)" in error
    assert "\n    no libfoo\n" in error


def test_a_crash_loop_after_the_start_stops_every_process(shell, state):
    with shell.up("--dir", str(state)) as process:
        (state / "config/scout/sources.json").write_text("{")
        os.kill(int((state / "pids/daemon").read_text()), signal.SIGKILL)
        assert process.wait(WAIT_S) == 69
    assert "daemon keeps exiting (status 78)" in shell.printed
    assert "sources.json" in shell.printed.partition("keeps exiting")[2]
    assert not left_behind(str(state))


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    ("code", "uptime_ms", "count", "loops"),
    [
        (1, 500, 21, True),
        (0, 3000, 5, True),
        (-signal.SIGSEGV, 3000, 5, True),
        (-signal.SIGKILL, 500, 21, True),
        (-signal.SIGKILL, 3000, 50, False),
        (1, 100, 20, False),
        (1, 60_000, 50, False),
    ],
)
def test_only_repeated_early_exits_are_a_crash_loop(code, uptime_ms, count, loops):
    timeline = []
    for at_ms in range(0, uptime_ms * count, uptime_ms):
        timeline += [
            Event(at_ms, "a", "started"),
            Event(at_ms + uptime_ms, "a", "ended", code=code),
        ]
    assert bool(find_crash_loop(timeline)) is loops
