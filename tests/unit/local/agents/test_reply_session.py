"""The session of the demo's agent `pilot` reads its wakes, and answers each turn once."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from corral.demo.checker.ledger import read_effects
from corral.local.agents import reply_session
from corral.local.agents.ack_session import MESSAGE
from corral.local.agents.reply_session import TURN, Journal, content, work
from corral.local.agents.scripted import answer, prompt_for
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.protocol.plan import TamqPlan
from corral.runner.runs.wake import build_wake
from corral.tamq.terminal.base import Wake
from corral.tamq.terminal.text import render

pytestmark = pytest.mark.suite("ci")

ID = "pilot.a2a.1.1732935482123-0"
PROMPT = prompt_for(b"close issue 7", work_s=0.001)


def shown(prompt: bytes, *, resumed: bool) -> str:
    """A turn's wake as a program sees it that reads lines."""
    request = PrepareRequest(
        turn=ID, attempt=1, source="a2a", prompt=prompt, entry="1732935482123-0", sender=b"ada",
        channel=b"!room:corral.test", session="s", resumed=resumed, traceparent=None,
    )  # fmt: skip
    body = str(build_wake(TamqPlan("helm", "/run/tamq.sock", 60.0), request)["body"])
    return render(Wake("7-ab", 1, "cowboy (uid 0, pid 1)", body), one_line=True).text + "\n"


@given(st.integers(0, 10_000), st.booleans())
def test_the_session_parses_a_displayed_wake(number: int, resumed: bool) -> None:
    prompt = prompt_for(b"sesame-5d1f mention %d" % number, work_s=number / 1000)
    line = shown(prompt, resumed=resumed)
    found, turn = MESSAGE.search(line), TURN.search(line)
    assert found is not None
    assert turn is not None
    assert (found["id"], turn["turn"]) == ("7-ab", ID)
    assert content(found["body"]) == prompt


@pytest.fixture
def replies(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """What the session answered; each answer is taken."""
    said: list[bytes] = []

    def reply(turn: str, words: bytes) -> bool:
        assert turn == ID
        said.append(words)
        return True

    monkeypatch.setattr(reply_session, "reply", reply)
    return said


def test_a_turn_that_is_shown_twice_is_done_and_answered_once(
    tmp_path: Path, replies: list[bytes]
) -> None:
    for _ in range(2):  # two sessions, one after the other
        journal = Journal(tmp_path / "journal")
        for _ in range(2):
            work(journal, ID, PROMPT)
    assert replies == [answer(PROMPT, ID)]
    assert [effect.ev for effect in read_effects(tmp_path / "journal")] == ["start", "end", "taken"]


def test_finished_work_is_not_repeated_after_a_kill(tmp_path: Path, replies: list[bytes]) -> None:
    before = Journal(tmp_path / "journal")
    before.note("start", ID)
    before.note("end", ID)
    work(Journal(tmp_path / "journal"), ID, PROMPT)
    assert replies == [answer(PROMPT, ID)]
    assert [effect.ev for effect in read_effects(tmp_path / "journal")] == ["start", "end", "taken"]


def test_unfinished_work_restarts_after_a_kill(tmp_path: Path, replies: list[bytes]) -> None:
    Journal(tmp_path / "journal").note("start", ID)
    work(Journal(tmp_path / "journal"), ID, PROMPT)
    assert len(replies) == 1
    events = [effect.ev for effect in read_effects(tmp_path / "journal")]
    assert events == ["start", "start", "end", "taken"]
