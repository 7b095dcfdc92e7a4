"""What real bubblewrap makes of a sandbox's plan."""

import os
import select
import subprocess
import sys
from pathlib import Path

import pytest

import corral
from corral.core.errors import ConfigError
from corral.runner.sandbox.confinement import Grant, Sandbox, SandboxPlan
from tests.contract.agents import AgentChannel, confine_runner, files_of, scripted
from tests.contract.cowboy.test_voice import speak
from tests.contract.kit import PAIRS, House
from tests.harness.agents.lab import write
from tests.unit.runner.runner_host import WAIT_S

SECRETS = ("work/key", "work/a/b/secret", "shelf/key", "shelf/box/key")


def build_sandbox(home):
    for name in ("key", "work/config", "shelf/book", "lent", "private/.profile", *SECRETS):
        write(home / name, "text")
    hidden = ("work/a/b", "work/key", "work/keys", "shelf/key", "shelf/box")
    plan = SandboxPlan(
        home=home / "private",
        user_home=home,
        readable=[home / "shelf"],
        workplaces=[home / "work"],
        hidden=[home / name for name in hidden],
        frozen=[home / "work/config"],
    )
    return Sandbox(plan)


@pytest.mark.suite("quick")
def test_a_process_has_only_the_listed_paths_and_cannot_move_a_hidden_one(tmp_path):
    sandbox, work = build_sandbox(tmp_path), tmp_path / "work"
    allowed = ["touch a/new", "cat ../shelf/book ../lent config"]
    installed = (corral.__file__, sys.prefix)
    denied = [
        *(f"grep text ../{name}" for name in ("key", *SECRETS)),
        *(f"touch {name}" for name in ("../shelf/new", "../lent", "config")),
        *(f"test -w '{path}'" for path in installed if os.access(path, os.W_OK)),
        "mv a c",
        f"kill -0 {os.getpid()}",
        # The terminal's session. In another PID namespace, its id is 0.
        f"cut -d' ' -f6 /proc/self/stat | grep -Ex '0|{os.getsid(0)}'",
        f"readlink /proc/self/ns/ipc | grep {Path('/proc/self/ns/ipc').stat().st_ino}",
    ]
    if os.geteuid() == 0:  # with capabilities, it could undo the mounts
        denied.append("grep 'CapEff:.*[1-9a-f]' /proc/self/status")
    script = 'for one; do eval "$one" >&2 && echo "$one"; done'
    command = ["sh", "-c", script, "sh", *allowed, *denied]
    confined = sandbox.confine(command, os.defpath, work, Grant([work], [tmp_path / "lent"]))
    for argv, expected in ((confined, allowed), (command, allowed + denied)):
        done = subprocess.run(argv, cwd=work, capture_output=True, text=True, check=False)
        assert done.stdout.splitlines() == expected, done.stderr


@pytest.mark.suite("quick")
def test_no_process_survives_bubblewrap(tmp_path):
    script = "until grep ') S' /proc/1/stat; do :; done; cat"  # bubblewrap's init is ready
    argv = build_sandbox(tmp_path).confine(["sh", "-c", script], os.defpath, Path("/"), Grant())
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline()
        process.kill()
        assert select.select([process.stdout], [], [], WAIT_S)[0], "cat still runs"


@pytest.mark.suite("quick")
def test_a_secret_behind_a_link_that_the_agent_can_change_is_refused(tmp_path):
    sandbox = build_sandbox(tmp_path)
    (tmp_path / "work/keys").symlink_to("../key")
    with pytest.raises(ConfigError, match="could redirect"):
        sandbox.check()


@pytest.mark.suite("quick")
def test_a_bubblewrap_that_the_agent_can_replace_counts_as_none(tmp_path, monkeypatch):
    sandbox, work = build_sandbox(tmp_path), tmp_path / "work"
    (work / "bwrap").symlink_to("/bin/true")
    monkeypatch.setenv("PATH", str(work))
    with pytest.raises(OSError, match=r"sandbox cannot start.*install the package"):
        sandbox.confine(["sh"], os.defpath, work, Grant())


@pytest.mark.suite("quick")
def test_a_secret_in_a_locked_folder_does_not_count_as_missing(reachable):
    sandbox, uid = build_sandbox(reachable), os.geteuid()
    sandbox.check()
    (reachable / "work/a").chmod(0)
    os.seteuid(uid or 65_534)  # no folder is locked for root
    try:
        with pytest.raises(ConfigError, match="not accessible"):
            sandbox.check()
    finally:
        os.seteuid(uid)
        (reachable / "work/a").chmod(0o700)


@pytest.mark.suite("quick")
def test_git_outside_gets_no_program_or_configuration_of_the_agents(tmp_path):
    work = tmp_path / "work"
    given = {"PATH": f"{work}/bin:.:/usr/bin", "GIT_CONFIG_GLOBAL": f"{work}/config", "KEY": "1"}
    outside = build_sandbox(tmp_path).adapt_for_outside(given)
    assert outside == {"PATH": "/usr/bin", "HOME": str(tmp_path), "KEY": "1"}


async def test_voice_files_late_output_and_timeouts_work_inside(tmp_path):
    home = tmp_path / "private"
    home.mkdir()
    write(tmp_path / "key", "text")
    changes = {
        "a2a": {"runner": scripted(home, transcriber=["sh"]), "late_output": True},
        "chat": {"runner": {"kind": "exec", "command": ["sh"]}},
        "echo": {"runner": {"kind": "exec", "command": ["sleep", "600"], "turn_timeout_s": 1}},
    }
    file = {"corral_attachments": '[{"name": "a.txt", "base64": "aGk="}]'}
    async with House(PAIRS[0], changes=changes) as house:
        confine_runner(house, home)
        await house.start()
        chat = AgentChannel(house)
        assert "Heard: “hidden”" in await speak(chat, f"cat {tmp_path}/key || echo hidden")
        await chat.say(f"sh rm -r corral-attachments; ln -s {tmp_path} corral-attachments; echo x")
        assert (await chat.say("sh cat corral-attachments/a.txt", **file)).content == b"hi"
        assert not (tmp_path / "a.txt").exists()
        await chat.say("later gate marked built")
        (home / "gate").touch()
        assert (await chat.late(1))[0].content == b"echo: built"
        assert b"corral sandbox --login" in (await chat.say("fail login")).content
        copy = "cp $CORRAL_ATTACHMENTS_DIR/* $CORRAL_OUTPUT_DIR"
        assert files_of(await AgentChannel(house, "chat").say(copy, **file)) == {"a.txt": b"hi"}
        assert (await AgentChannel(house, "echo").say("hi")).outcome == "timeout"
