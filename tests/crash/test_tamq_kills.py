"""SIGKILL the TAMQ daemon at each of its crash points, with both kinds of live session.

The session must survive, and the message must keep its id and appear at least once. It may appear
twice only if the outcome is unknown: in tmux, after a kill between Enter and its commit.
"""

import importlib
import os
import pkgutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

import corral.tamq
from corral.core import crashpoints
from corral.local.servers.wait import until
from corral.tamq import crashpoints as of_queue
from corral.tamq.terminal import crashpoints as of_terminal
from corral.tamq.terminal import process as processes
from tests import suites
from tests.crash.tamq_kit import (
    AT_SEND,
    BODY,
    PATIENCE_S,
    Armed,
    Pane,
    acknowledge,
    in_a_pty,
    send,
)

# At these points the text was submitted, but that was not recorded.
SUBMITTED_UNKNOWN = {of_terminal.SUBMITTED, of_queue.INJECTED}
AT_OTHER_TIMES = [
    of_queue.REGISTERED,
    of_queue.ACKED,
    of_queue.EXPIRED,
    of_queue.GONE,
    of_queue.RETRIED,
    of_queue.REBOUND,
]


@pytest.fixture
def tamq(tmp_path: Path) -> Iterator[Armed]:
    made = Armed(tmp_path)
    made.environ |= {"TAMQ_LEASE_MS": "9000", "TAMQ_RETRY_DELAYS_MS": "[200]"}
    try:
        yield made
    finally:
        made.close()


@pytest.fixture
def pane(tamq: Armed, tmp_path: Path) -> Iterator[Pane]:
    made = Pane(tamq, tmp_path)
    try:
        yield made
    finally:
        made.tmux.close()


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    "point", suites.mark_cases(AT_SEND, "tamq.send.committed", pytest.mark.suite("quick"))
)
def test_killed_while_a_message_goes_into_a_pane(tamq: Armed, pane: Pane, point: str) -> None:
    tamq.start_armed(point)
    assert pane.attach() == 0
    message_id = send(tamq)
    leased = point not in (of_queue.ADMITTED, of_queue.RECORDED)
    if leased:
        tamq.expire_lease()
    if tamq.point:
        tamq.restart()
    tamq.wait_for(message_id, "awaiting_ack")
    assert tamq.receipt(message_id)["attempt_count"] == (2 if leased else 1)
    shown = [text for text in pane.submitted if message_id in text]
    assert shown == pane.submitted
    assert len(shown) == (2 if point in SUBMITTED_UNKNOWN else 1)
    assert ["may repeat" in text for text in shown[1:]] == [True] * (len(shown) - 1)
    assert all(BODY in text for text in shown)
    acknowledge(tamq, message_id)


@pytest.mark.parametrize("point", [of_queue.LEASED, of_queue.INJECTED, of_queue.RECORDED])
def test_killed_while_a_message_goes_into_a_pty_it_is_shown_once(
    tamq: Armed, tmp_path: Path, point: str
) -> None:
    """`tamq run` remembers what it wrote, so even an unrecorded result is known."""
    tamq.start_armed(point)
    with in_a_pty(tamq, tmp_path) as (hosted, agent):
        message_id = send(tamq)
        if tamq.point:
            tamq.restart()
        tamq.wait_for(message_id, "awaiting_ack")
        assert len(agent.submitted) == 1
        assert hosted.program.poll() is None
        acknowledge(tamq, message_id)


@pytest.mark.parametrize("point", [of_queue.INJECTED, of_queue.RECORDED])
def test_killed_while_it_waits_for_the_acknowledgement_it_is_delivered_again(
    tamq: Armed, tmp_path: Path, point: str
) -> None:
    """What `tamq run` remembers settles the attempt that was cut off, and none after it."""
    tamq.environ["TAMQ_ACK_DEADLINE_MS"] = "1000"
    tamq.start_armed(point)
    with in_a_pty(tamq, tmp_path) as (hosted, agent):
        message_id = send(tamq)
        if tamq.point:
            tamq.restart()
        until(lambda: len(agent.submitted) > 1, PATIENCE_S, "the redelivery")
        assert hosted.program.poll() is None
        acknowledge(tamq, message_id)
        shown = [str(text) for text in agent.submitted]
        assert all(message_id in text and BODY in text for text in shown)
        assert ["may repeat" in text for text in shown] == [False] + [True] * (len(shown) - 1)


def test_killed_before_the_registration_is_answered(tamq: Armed, pane: Pane) -> None:
    tamq.start_armed(of_queue.REGISTERED)
    assert pane.attach() != 0
    tamq.restart()
    assert pane.attach() == 0
    assert len(tamq.endpoints) == 1


@pytest.mark.suite("ci")
def test_killed_before_the_acknowledgement_is_answered(tamq: Armed, pane: Pane) -> None:
    tamq.start_armed(of_queue.ACKED)
    assert pane.attach() == 0
    message_id = send(tamq)
    tamq.wait_for(message_id, "awaiting_ack")
    assert tamq.run("ack", message_id).returncode != 0
    tamq.restart()
    assert tamq.state(message_id) == "acknowledged"
    assert len(pane.submitted) == 1


def test_killed_when_the_session_has_ended(tamq: Armed, pane: Pane) -> None:
    tamq.start_armed(of_queue.GONE)
    assert pane.attach() == 0
    os.kill(tamq.endpoints[0]["terminal"]["process"]["pid"], signal.SIGKILL)
    tamq.restart()
    assert tamq.endpoints == []


def test_killed_before_a_retry_is_answered(tamq: Armed, tmp_path: Path) -> None:
    pane = Pane(tamq, tmp_path, "--swallow", "3")
    try:
        tamq.start_armed(of_queue.RETRIED)
        assert pane.attach("--max-attempts", "1") == 0
        message_id = send(tamq)
        tamq.wait_for(message_id, "failed")
        assert tamq.run("retry", message_id, "--why", "tested").returncode != 0
        tamq.restart()
        tamq.wait_for(message_id, "awaiting_ack")
        assert len(pane.submitted) == 1
    finally:
        pane.tmux.close()


def test_killed_before_a_rebinding_is_answered(tamq: Armed, pane: Pane, tmp_path: Path) -> None:
    (tmp_path / "old").mkdir()
    old = Pane(tamq, tmp_path / "old")
    tamq.start_armed(of_queue.REBOUND)
    try:
        assert old.attach() == 0
        old.tmux.type("-l", "a draft")
        old.tmux.see("a draft")
        message_id = send(tamq)
    finally:
        old.tmux.close()
    until(lambda: not tamq.endpoints, PATIENCE_S, "the end of the old session")
    assert pane.attach() == 0
    assert tamq.run("rebind", message_id, "--why", "tested").returncode != 0
    tamq.restart()
    tamq.wait_for(message_id, "awaiting_ack")
    assert len(pane.submitted) == 1
    [decision] = tamq.receipt(message_id)["rebindings"]
    assert decision["why"] == "tested"
    again = tamq.run_json("rebind", message_id, "--why", "nobody answered")
    assert "'rebound': False" in str(again)  # nothing to do, and nothing to record
    assert len(tamq.receipt(message_id)["rebindings"]) == 1


def test_the_tmux_server_is_killed_while_a_message_waits(tamq: Armed, pane: Pane) -> None:
    tamq.start()
    assert pane.attach() == 0
    pane.tmux.type("-l", "a draft")
    pane.tmux.see("a draft")
    message_id = send(tamq)
    os.kill(pane.tmux.pid, signal.SIGKILL)
    until(lambda: processes.read(pane.tmux.pid) is None, PATIENCE_S, "its end")
    until(lambda: not tamq.endpoints, PATIENCE_S, "gone")
    assert tamq.state(message_id) == "pending"
    assert tamq.receipt(message_id)["attempt_count"] == 0


@pytest.mark.suite("ci")
def test_every_point_of_tamq_is_killed_at() -> None:
    for info in pkgutil.walk_packages(corral.tamq.__path__, prefix="corral.tamq."):
        importlib.import_module(info.name)
    registered = {name for name in crashpoints.registered() if name.startswith("tamq.")}
    assert registered == {*AT_SEND, *AT_OTHER_TIMES}


def test_a_half_submitted_text_goes_before_an_older_message(tamq: Armed, pane: Pane) -> None:
    """Killed between paste and Enter of the second, while the first waits to be acknowledged.

    To the first, written again, the second one's text would be a draft, and the session stuck.
    """
    tamq.environ["TAMQ_ACK_DEADLINE_MS"] = "600000"
    tamq.start()
    assert pane.attach() == 0
    first = send(tamq)
    tamq.wait_for(first, "awaiting_ack")
    assert tamq.stop() == 0
    tamq.start_armed(of_terminal.PASTED)
    second = str(tamq.run_json("send", "--repo", "shop", "--key", "k2", "look again")["message_id"])
    tamq.wait_for_kill()
    tamq.environ["TAMQ_ACK_DEADLINE_MS"] = "3000"  # counts from the start now
    tamq.restart()

    def order() -> list[str]:
        return [one for text in pane.submitted for one in (first, second) if one in text]

    until(lambda: order()[1:].count(first), PATIENCE_S, "the first message, again")
    assert order()[:3] == [first, second, first]
    for one in (first, second):
        tamq.run_json("ack", one)
