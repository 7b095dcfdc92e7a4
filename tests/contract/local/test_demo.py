"""`./corral demo`: interruption, an unfinished run, real wakes, and the agent in a terminal."""

import random
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from corral.demo import main as demo
from corral.demo.checker.mentions import LIVE
from corral.demo.checker.wakes import check_wakes
from corral.demo.deployment import Deployment
from corral.demo.scenarios.live_session import PILOT_SESSION, PROCESSES, REPO, Pilot, woken_in
from corral.demo.scenarios.wakes import Wakes
from corral.local.agents.scripted import answer, prompt_for
from corral.local.servers import wait
from corral.local.servers.supervisor import Supervisor, left_behind
from corral.local.stack.cowboy import Options
from corral.local.stack.topology import base_environment, private_base

ENDS_WITHIN_S = 30.0
PATIENCE_S = 60.0


@pytest.mark.variant("number")
@pytest.mark.parametrize("after_ms", [0, 2, 5, 12, 40])
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupt_stops_the_demo_while_readers_connect(
    tmp_path: Path, number: signal.Signals, after_ms: int
) -> None:
    # A client that is cancelled while it connects may go on as if it had not been.
    printed = tmp_path / "printed"
    with (
        printed.open("w") as file,
        subprocess.Popen(
            [sys.executable, "-m", "corral.demo.main", "--seed", "6"],
            env=base_environment(),
            cwd=tmp_path,
            stdout=subprocess.DEVNULL,
            stderr=file,
        ) as process,
    ):
        try:
            wait.until(lambda: "while nothing runs" in printed.read_text(), 60, "it to begin")
            moment = time.monotonic() + after_ms / 1000
            wait.until(lambda: time.monotonic() >= moment, 5, "the moment")
            process.send_signal(number)
            assert process.wait(ENDS_WITHIN_S) == 130
        finally:
            process.kill()


def test_queued_messages_are_not_reported_as_lost(tmp_path, monkeypatch, capsys):
    """The demo reaches its limit while the agent has a backlog."""

    async def give_up(_task, measure, *_):
        await wait.until_true(lambda: measure()[1] >= 5, PATIENCE_S, "five kills")
        raise wait.WaitTimeoutError("still working")

    monkeypatch.setattr(demo, "wait_while_progressing", give_up)
    status = demo.main(["--no-rooms", "--seed=1", "--messages=300", f"--keep={tmp_path}"])
    printed = capsys.readouterr().out
    assert status == 1
    assert "INCOMPLETE: the run did not finish" in printed, printed
    assert "still open, 0 lost, 0 duplicated" in printed


async def test_wakes_survive_kills_of_tamq(tmp_path: Path, seed: int) -> None:
    """TAMQ with a session in tmux and one on a pty, killed three times, as the demo shows it."""
    base = private_base()  # short enough for sockets, whatever the test's own folder is called
    try:
        async with Wakes(base / "wakes", random.Random(seed)) as wakes:
            await wakes.play()
            evidence = await wakes.evidence()
        report = check_wakes(evidence)
        wakes.keep(evidence, tmp_path / "kept")
        assert not report.violations, (tmp_path / "kept" / "tamq.log").read_text()
        assert report.summary.killed_between >= 1
        assert report.summary.sessions_alive == 2
        assert not left_behind(str(base))
    finally:
        shutil.rmtree(base)


async def test_a_turn_whose_session_is_killed_is_ended_by_the_next_one() -> None:
    prompt = prompt_for(b"close issue 7", work_s=5.0)  # the kill has to fall into it
    said: dict[str, str | bytes] = {"content": prompt, "sender": "ada", "message_id": "m-1"}
    async with Deployment(Options(others={LIVE: woken_in("wakes")})) as deployment:
        wakes = Wakes(deployment.base / "wakes", random.Random(1), repos=[REPO])
        pilot = Pilot(deployment, wakes.environment)
        supervisor = Supervisor(deployment.base / "live")
        for service in pilot.services():
            supervisor.add(service)

        async with wakes, pilot:
            try:
                await supervisor.start(*PROCESSES, timeout_s=PATIENCE_S)
                words = [word for pair in said.items() for word in pair]
                entry = (await deployment.ask("XADD", f"{LIVE}:a2a:inbox", "*", *words)).decode()
                await wait.until_true(pilot.is_busy, PATIENCE_S, "the session to begin")
                assert supervisor.kill(PILOT_SESSION)
                await wait.until_true(lambda: not pilot.is_busy(), PATIENCE_S, "it to be answered")
                left = await pilot.left(supervisor)
                ((_, fields),) = await deployment.ask("XRANGE", f"{LIVE}:a2a:outbox", "-", "+")
            finally:
                await supervisor.abandon()
    (turn,) = left.turns
    assert (turn.entry_id, turn.outcome, turn.starts) == (entry, "completed", 2)
    assert fields[b"content"] == answer(prompt, turn.turn_id)
    assert not left.trouble
    events = [effect.ev for effect in left.effects]
    assert events == ["shown", "start", "shown", "start", "end", "taken"]
