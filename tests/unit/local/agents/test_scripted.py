"""The demo agent, run as the runner runs it: a program with a prompt on its standard input."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from corral.demo.checker.ledger import read_effects
from corral.local.agents import scripted
from corral.local.servers.wait import until

pytestmark = pytest.mark.suite("ci")

PROGRAM = [sys.executable, "-S", "-E", "-I", scripted.__file__]


def run(prompt: bytes, effects: Path, turn: str = "t.1") -> subprocess.CompletedProcess[bytes]:
    environment = {scripted.EFFECTS: str(effects), "CORRAL_TURN_ID": turn, "CORRAL_ENTRY_ID": "1-1"}
    return subprocess.run(PROGRAM, input=prompt, capture_output=True, env=environment, timeout=20)


def test_answers_and_logs_its_effects(tmp_path: Path) -> None:
    prompt = scripted.prompt_for(b"hello", work_s=0.1)
    done = run(prompt, tmp_path / "log")
    assert (done.returncode, done.stdout) == (0, scripted.answer(prompt, "t.1"))
    effects = read_effects(tmp_path / "log")
    events = [effect.ev for effect in effects]
    assert (events[0], events[-1]) == ("start", "end")
    assert {(effect.turn, effect.run) for effect in effects} == {("t.1", effects[0].run)}
    assert effects[0].entry_id == "1-1"
    times = [effect.at_ms for effect in effects]
    assert times == sorted(times)
    assert times[-1] - times[0] >= 95


def test_the_agent_logs_heartbeats(tmp_path: Path) -> None:
    log = tmp_path / "log"
    environment = {scripted.EFFECTS: str(log), "CORRAL_TURN_ID": "t.1"}
    with subprocess.Popen(PROGRAM, stdin=subprocess.PIPE, env=environment, process_group=0) as one:
        try:
            assert one.stdin is not None
            one.stdin.write(scripted.prompt_for(b"hello", work_s=600))
            one.stdin.close()
            until(lambda: [e.ev for e in read_effects(log)].count("beat") >= 2, 30, "two beats")
        finally:
            os.killpg(one.pid, signal.SIGKILL)
    assert {(effect.turn, effect.run) for effect in read_effects(log)} == {("t.1", one.pid)}


@pytest.mark.parametrize("prompt", [b"", b"\xff\x00 binary"])
def test_any_prompt_is_answered(prompt: bytes, tmp_path: Path) -> None:
    done = run(prompt, tmp_path / "log")
    assert (done.returncode, done.stdout) == (0, scripted.answer(prompt, "t.1"))


@pytest.mark.parametrize(
    ("action", "code", "stdout"),
    [("exit", 3, b""), ("garbage", 0, b"\xff\xfe\x80"), ("big", 0, None)],
)
def test_misbehaves_as_told(action: str, code: int, stdout: bytes | None, tmp_path: Path) -> None:
    done = run(scripted.prompt_for(b"x", action=action, work_s=0.01), tmp_path / "log")
    assert done.returncode == code
    if stdout is None:
        assert len(done.stdout) == scripted.BIG_REPLY_BYTES
    else:
        assert done.stdout == stdout


def test_instructions_are_read_back() -> None:
    for action in scripted.ACTIONS:
        assert scripted.parse(scripted.prompt_for(b"x", action=action, work_s=1.25)) == (
            action,
            1.25,
        )
    assert scripted.parse(b"no instructions\n#work s=9") == ("answer", scripted.DEFAULT_WORK_S)
    with pytest.raises(ValueError, match="unknown action"):
        scripted.parse(b"#work do=dance")
