"""Every decision and effect is audited. No log, metric or terminal row holds message content."""

import asyncio
import json
import logging
import os
from collections.abc import Iterator
from typing import Any

import prometheus_client  # noqa: F401  its import reads files, which must not happen on the loop
import pytest
import structlog

from corral.bridge import periodic
from corral.bridge.domain import Limits
from corral.bridge.errors import JobStateError
from corral.bridge.incoming import Cancel, Redaction, Refusal
from corral.bridge.ledger.database import Ledger, Target
from corral.bridge.ledger.operators import admin, explanations
from corral.bridge.ledger.operators.metrics import JobMetrics
from corral.bridge.ports import AuthFailed, NotSent, TooLarge, Unreachable
from corral.core import logs
from corral.core.metrics import Metrics
from corral.local.servers.wait import until_true
from tests.contract.bridge.ledger.bridge import PATIENCE_S, Bridge
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM, mention
from tests.harness.bridge.peers import Contents

WORD = "zanzibar"


class Log:
    """What the process logs from debug on, libraries and the loop included."""

    def __init__(self, capsys: pytest.CaptureFixture[str]) -> None:
        self._capsys = capsys
        self._text = ""

    def text(self) -> str:
        self._text += self._capsys.readouterr().err
        return self._text

    def audit(self) -> list[dict[str, Any]]:
        lines = [json.loads(line) for line in self.text().splitlines()]
        return [line for line in lines if line["logger"] == "bridge.audit"]


@pytest.fixture
def log(capsys: pytest.CaptureFixture[str]) -> Iterator[Log]:
    root, before = logging.getLogger(), structlog.get_config()
    handlers, level = list(root.handlers), root.level
    logs.configure("bridge", json=True, level="debug")
    yield Log(capsys)
    # As it was: others look at what is logged, too.
    root.handlers[:] = handlers
    root.setLevel(level)
    structlog.configure(**before)


async def test_each_decision_and_effect_has_a_record(one_target: Target, log: Log) -> None:
    async with Bridge(one_target, limits=Limits(room_queue_capacity=2)) as bridge:
        await bridge.receive(mention("a", text="ask x"))
        question = await bridge.wait_for_question()
        await bridge.wait_until_stored(question)
        answer = bridge.peers.rooms.answer(question, "yes", reply_to=question.event_id)
        await bridge.receive(
            mention("b"), mention("c"), Refusal(mention("d"), "sender_not_allowed")
        )
        await bridge.receive(Cancel("$e", ROOM, BOB, "$b", 0), Cancel("$f", ROOM, ALICE, "$b", 1))
        await bridge.receive(answer)
        await bridge.quiet(4)
        await bridge.receive(mention("h", room="!h"), Redaction("$i", "!h", BOB, "$h", 1))
        await bridge.quiet(5)
        job = await admin.read_job(bridge.pool, await admin.find_job(bridge.pool, "$a"))
    who = f"{ALICE} answered question 1 ({question.event_id}) with {answer.event_id}"
    assert f"{who}, which was passed on." in explanations.explain_job(job)
    (record,) = (line for line in log.audit() if line["event"] == "question answered")
    assert (record["by"], record["question_event_id"]) == (ALICE, question.event_id)
    told = [(line["event"], line.get("event_id")) for line in log.audit()]
    for decision in (
        ("admitted", "$a"), ("admitted", "$b"), ("denied", "$c"), ("denied", "$d"),
        ("canceled", "$f"), ("control admitted", answer.event_id), ("admitted", "$h"),
    ):  # fmt: skip
        assert told.count(decision) == 1, decision
    assert ("canceled", "$e") not in told  # it was not, by others
    found = {(line["event"], line.get("reason"), line.get("by")) for line in log.audit()}
    assert ("denied", "queue_room_capacity_rejected", ALICE) in found
    assert ("denied", "sender_not_allowed", ALICE) in found
    assert ("canceled", None, ALICE) in found
    assert ("job ended", "answered", None) in found
    names = [name for name, _ in told]
    assert names.count("redacted") == 1
    assert [line["what"] for line in log.audit() if line["event"] == "agent called"] == [
        "message", "answer",
    ]  # fmt: skip
    # Every event of ours in the room has one.
    posted = {line["event_id"] for line in log.audit() if line["event"] == "posted"}
    assert posted >= {one.event_id for one in bridge.peers.rooms.events}


async def test_operator_actions_are_audited(one_target: Target, log: Log) -> None:
    """Who, what, before and after; the note stays in the ledger."""
    async with Bridge(one_target) as bridge:
        await bridge.receive(mention("a", text="lost x", room="!a"))
        await bridge.receive(mention("b", text="task 600 x"), mention("c", text="reply never"))
        await bridge.reaches("awaiting_task")
        await bridge.reaches("ambiguous")
        jobs = [await admin.find_job(bridge.pool, name) for name in ("$a", "$b", "$c")]
        await admin.resolve(bridge.pool, jobs[0], f"note {WORD}", by="operator:ann")
        with pytest.raises(JobStateError):
            await admin.resolve(bridge.pool, jobs[0], "again", by="operator:ann")
        await admin.cancel(bridge.pool, jobs[2], by="operator:bob")
        await admin.cancel(bridge.pool, jobs[1], by="operator:bob")
        await bridge.quiet(3)
    found = [
        tuple(line[key] for key in ("event", "job_id", "by", "before", "after", "uid"))
        for line in log.audit()
        if line["event"].startswith("operator")
    ]
    uid = os.getuid()
    assert found == [
        ("operator resolved", jobs[0], "operator:ann", "ambiguous", "resolved", uid),
        ("operator canceled", jobs[2], "operator:bob", "pending", "denied", uid),
        ("operator canceled", jobs[1], "operator:bob", "awaiting_task", "cancel asked", uid),
    ]
    assert WORD not in log.text()


async def everything(bridge: Bridge, monkeypatch: pytest.MonkeyPatch) -> None:
    """Mentions, answers, questions, progress, files, and every kind of trouble, with the word."""
    rooms, real = bridge.peers.rooms, Contents.notice
    texts = [
        f"reply {WORD}", f"task 0.2 {WORD}", f"progress 0.8 {WORD}", f"artifacts 1 {WORD}",
        f"fail {WORD}", f"refuse {WORD}", f"lost {WORD}", f"down 2 {WORD}", f"reject {WORD}",
    ]  # fmt: skip
    rooms.problems = [Unreachable("x"), AuthFailed("x"), TooLarge()]
    await bridge.receive(*(mention(f"a{n}", text=one, room=f"!{n}") for n, one in enumerate(texts)))
    await until_true(lambda: not rooms.problems, PATIENCE_S, "no trouble left for the question")
    await bridge.receive(mention("q", text=f"ask {WORD}", room="!q"))
    bridge.peers.agent.unsent = [NotSent("refused")]
    await bridge.answer(WORD)
    await bridge.receive(mention("c", text=f"task 600 {WORD}", room="!c"))
    await bridge.reaches("awaiting_task")
    await bridge.receive(Cancel("$x", "!c", ALICE, "$c", 0))
    await bridge.quiet(len(texts) + 2)

    def faulty(contents: Contents, *args: Any, **more: Any) -> Any:
        if args[1] == "agent_refused":
            raise ValueError(WORD)
        return real(contents, *args, **more)

    monkeypatch.setattr(Contents, "notice", faulty)
    await bridge.receive(mention("f", text=f"refuse {WORD}", room="!f"))
    await bridge.quiet(len(texts) + 3)


@pytest.mark.suite("quick")
async def test_no_content_is_in_logs_metrics_or_terminal_rows(
    one_target: Target, log: Log, monkeypatch: pytest.MonkeyPatch
) -> None:
    metrics = Metrics("bridge")
    counts = JobMetrics(metrics)
    async with Bridge(one_target, placeholder_after_s=0.1) as bridge:
        bridge.coordinator._counts = counts
        await everything(bridge, monkeypatch)
        said = [one for one in bridge.peers.rooms.said() if WORD in one]
        assert len(said) >= 4  # the word did go through all of it
        await counts.refresh(bridge.pool)
        await a_row_that_the_database_refuses(bridge)
        found = [await admin.read_job(bridge.pool, row["job_id"]) for row in await bridge.rows()]
        left = await rows_with(bridge.pool, WORD)
    assert left == []
    assert WORD not in json.dumps(found)
    assert WORD not in metrics.render()
    assert "internal error" in log.text()
    assert WORD not in log.text()


async def a_row_that_the_database_refuses(bridge: Bridge) -> None:
    """PostgreSQL's error quotes it, and the loop logs what nobody has waited for."""

    async def write() -> None:
        await bridge.pool.execute("UPDATE bridge_delegations SET result = $1", WORD)

    rounds = asyncio.ensure_future(periodic.repeat(write, 3600))
    loose = asyncio.ensure_future(write())
    await asyncio.wait({loose})
    asyncio.get_running_loop().call_exception_handler(
        {"message": "nobody waited", "exception": loose.exception()}
    )
    await asyncio.sleep(0)
    rounds.cancel()


async def rows_with(ledger: Ledger, word: str) -> list[str]:
    """Tables of which a row has the word anywhere, as text."""
    tables = await ledger.fetch(
        "SELECT relname FROM pg_class WHERE relkind = 'r' AND relname LIKE 'bridge%'"
    )
    assert len(tables) >= 8
    found = []
    for row in tables:
        name = row["relname"]
        count = f"SELECT count(*) FROM {name} AS t WHERE t::text LIKE '%{word}%'"
        if await ledger.fetchval(count):
            found.append(name)
    return found
