"""The checker of `./corral chaos bridge` detects a violation of each rule."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import pytest

from corral.bridge.domain import TERMINAL_STATE_OF, Reason
from corral.bridge.ports import Submission, TaskState
from tests.contract.bridge.ledger.kit import ALICE, mention
from tests.harness.bridge import chaos
from tests.harness.bridge.checker import check_turns, violations
from tests.harness.bridge.peers import OneTask, StubPeers
from tests.harness.bridge.trial import Result, Trial

TEXTS = ("reply zero", "task 0 one", "ask two", "fail")


def row(number: int, reason: Reason) -> dict[str, Any]:
    return {
        "event_id": f"$m{number}", "room_id": "!room", "seq": number + 1, "reason": reason.value,
        "state": TERMINAL_STATE_OF[reason].value, "a2a_message_id": f"message-{number}",
        "prompt": None, "thread_root": None,
        "result": None, "artifacts": None, "job_id": number, "primary_event_id": f"$ours{number}",
    }  # fmt: skip


@dataclass
class Ended:
    """Four mentions in one room, each with its end."""

    peers: StubPeers = field(default_factory=StubPeers)
    rows: list[dict[str, Any]] = field(default_factory=list)
    controls: list[dict[str, Any]] = field(default_factory=list)
    cancelled: frozenset[str] = frozenset()
    texts: tuple[str, ...] = TEXTS

    def __post_init__(self) -> None:
        reasons = (Reason.ANSWERED, Reason.ANSWERED, Reason.ANSWERED, Reason.TASK_FAILED)
        self.rows = [row(number, reason) for number, reason in enumerate(reasons)]
        self.controls = [{"kind": "question", "state": "applied", "payload": None}]
        for number, text in enumerate(("zero", "one", "PLACEHOLDER", "FAILED fail")):
            self.post(text, f"$m{number}")
        self.post("QUESTION two", "$m2")
        self.post("two: blue", "$m2", edits="$ours2")
        for number in range(4):
            asked = Submission("scout", f"message-{number}", None, None, "text", ALICE)
            self.peers.agent.sends.append(asked)
            self.peers.agent.begun.append(asked)
            self.peers.agent.tasks[f"t{number}"] = OneTask(asked, f"t{number}", "c", 0, 0, "")

    def post(self, text: str, reply_to: str, **more: str) -> None:
        content = {"body": text, "our_id": "x", "reply_to": reply_to, "thread": None, **more}
        txn = f"txn{len(self.peers.rooms.events)}"
        asyncio.run(self.peers.rooms.send("scout", "!room", txn, "m.room.message", content))

    def judged(self) -> list[str]:
        mentions = [mention(f"m{n}", text=text, room="!room") for n, text in enumerate(self.texts)]
        return violations(mentions, self.cancelled, self.peers, self.rows, self.controls)


def changed(number: int, **values: Any) -> Callable[[Ended], object]:
    return lambda ended: ended.rows[number].update(values)


def again(calls: str) -> Callable[[Ended], object]:
    return lambda ended: getattr(ended.peers.agent, calls).append(ended.peers.agent.begun[-1])


def swapped(ended: Ended) -> None:
    begun = ended.peers.agent.begun
    begun[0], begun[1] = begun[1], begun[0]


DROPPED = {
    "kind": "continuation", "state": "denied", "payload": None, "source_event": "$yes",
    "message_id": "yes", "job_id": 2,
}  # fmt: skip
MISBOUND = Submission("scout", "yes", "c", "t2", "yes", ALICE, question_id="q2")
BROKEN: tuple[tuple[str, Callable[[Ended], object]], ...] = (
    ("jobs and mentions differ", lambda ended: ended.rows.pop()),
    ("$m0 (reply zero) ended task_lost", changed(0, reason="task_lost", state="ambiguous")),
    ("$m0 is dead for answered", changed(0, state="dead")),
    ("$m1: content is left", changed(1, result="one")),
    (
        "control question is prepared, payload None",
        lambda e: e.controls[0].update(state="prepared"),
    ),
    ("message- left 2 times", again("sends")),
    ("message- begun 2 times", again("begun")),
    ("task-1 was cancelled 2 times", lambda e: e.peers.agent.cancels.extend(["task-1"] * 2)),
    ("order in !room: 1 after 2", swapped),
    ("$m0 was told 2 times", lambda e: e.post("zero", "$m0")),
    ("$m0 got 'other', not 'zero'", lambda e: e.post("other", "$m0", edits="$ours0")),
    ("$m9 was told, and nobody asked", lambda e: e.post("nine", "$m9")),
    ("$m2 has a placeholder still", lambda e: e.post("PLACEHOLDER", "$m2", edits="$ours2")),
    ("2 events for 1 controls: QUESTION", lambda e: e.post("QUESTION two", "$m2")),
    ("$m2: 2 questions for 0 answers", lambda e: e.post("QUESTION two", "$m2")),
    ("answer $yes has 0 outcomes", lambda e: e.controls.append(DROPPED)),
    ("$m2: answers were bound to ['q2']", lambda e: e.peers.agent.begun.append(MISBOUND)),
    ("!room has a pin still", lambda e: e.peers.rooms.pinned.update({"!room": ("$ours2",)})),
)


def test_a_correct_run_has_no_violations() -> None:
    assert Ended().judged() == []


@pytest.mark.parametrize(("sign", "breaks"), BROKEN, ids=[sign for sign, _ in BROKEN])
def test_a_broken_rule_is_found(sign: str, breaks: Callable[[Ended], object]) -> None:
    ended = Ended()
    breaks(ended)
    assert sign in ended.judged()


def test_a_call_that_a_kill_interrupted_is_uncertain_and_told() -> None:
    ended = Ended()
    ended.rows[0] |= {"reason": "call_uncertain", "state": "ambiguous"}
    assert ended.judged() == []


def test_a_cancelled_job_may_have_completed_first() -> None:
    ended = Ended()
    ended.rows[1] |= {"reason": "task_canceled", "state": "denied"}
    assert ended.judged() == ["$m1 (task 0 one) ended task_canceled"]
    ended.cancelled = frozenset({"$m1"})
    assert ended.judged() == ["$m1 ended task_canceled, and its task is working"]
    ended.peers.agent.tasks["t1"].state = TaskState.CANCELED
    assert ended.judged() == []


def test_a_cancellation_at_a_question_must_succeed_unless_it_was_interrupted() -> None:
    ended = Ended(cancelled=frozenset({"$m2"}), texts=(*TEXTS[:2], "quiz 1 two", TEXTS[3]))
    assert ended.judged() == ["$m2: its cancellation was lost"]
    ended.controls.append({"kind": "cancel", "state": "ambiguous", "payload": None, "job_id": 2})
    assert ended.judged() == []


def test_an_interrupted_cancellation_closes_a_question_but_not_a_working_task() -> None:
    ended = Ended(cancelled=frozenset({"$m2"}))
    ended.rows[2] |= {"reason": "canceled", "state": "denied"}
    task = ended.peers.agent.tasks["t2"]
    task.state = TaskState.CANCELED
    assert ended.judged() == ["$m2 ended canceled, and its task is canceled"]
    ended.controls.append({"kind": "cancel", "state": "ambiguous", "payload": None, "job_id": 2})
    assert ended.judged() == []
    task.state = TaskState.WORKING
    assert ended.judged() == ["$m2 was started, though the room was told that it was not"]


def test_kills_of_an_idle_bridge_prove_nothing() -> None:
    total = chaos.Total(2, ("bridge.claim.woken",))
    total.add(Result(Trial(1), kills=4, kills_in_flight=2))
    assert total.ok
    total.add(Result(Trial(2), kills=4, kills_in_flight=1))
    assert total.in_flight_share == pytest.approx(3 / 8)
    assert not total.ok


@pytest.mark.parametrize(("error", "edits", "last"), [
    ("$m0 ran as 'text', not 'new'", {"$m0": "new"}, {}),
    ("$m3 was merged into no earlier job of its room", {}, {"reason": "merged"}),
    ("$m2 ran as 'text', not 'text\\n\\ntext'", {}, {"reason": "merged", "merged_into": 2}),
    ("$m1 was retried 1 times", {}, {"retry_of": 1}),
])  # fmt: skip
def test_a_lost_edit_a_lost_merged_message_and_a_wrong_retry_are_found(error, edits, last):
    ended = Ended()
    rows = [row | {"merged_into": None} for row in ended.rows]
    rows[3] |= last
    mentions = [mention(f"m{n}", text="text") for n in range(4)]
    mentions[3].retry_of = last.get("retry_of")
    assert check_turns(mentions, edits, set(), ended.peers, rows)[0] == [error]
