"""A reply survives a homeserver outage of any length. Only a definite rejection drops it."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from corral.bridge.errors import LedgerError
from corral.bridge.incoming import Refusal
from corral.bridge.ledger.database import Target, connection
from corral.bridge.ports import PostResult, SendResult, Submission, TooLarge, Unreachable
from corral.bridge.worker.following.progress import ASKING
from corral.local.servers.wait import until_async, until_true
from tests.contract.bridge.ledger.bridge import PATIENCE_S, Bridge
from tests.contract.bridge.ledger.kit import mention
from tests.harness.bridge.peers import Contents

LATE = "UPDATE bridge_delegations SET reply_pending_at = reply_pending_at - interval '3 days'"
EARLY = "UPDATE bridge_delegations SET created_at = created_at - interval '3 days'"
AWAY: list[PostResult] = [Unreachable("no_answer")]


def faulty(monkeypatch: pytest.MonkeyPatch, faults: int) -> None:
    """The first attempts to render a reply raise an internal error."""
    left, real = [None] * faults, Contents.answer

    def answer(contents: Contents, *args: Any, **more: Any) -> Any:
        if left:
            left.pop()
            raise ValueError("rendered")
        return real(contents, *args, **more)

    monkeypatch.setattr(Contents, "answer", answer)


@pytest.mark.suite("quick")
async def test_a_reply_survives_a_homeserver_outage_of_days(
    bridge: Bridge,
) -> None:
    bridge.peers.rooms.problems = AWAY * 1_000
    await bridge.receive(mention("a", text="reply hello"))
    await bridge.wait_for_failures(2)
    await bridge.pool.execute(LATE)
    await bridge.wait_for_failures(bridge.policy.attempts_max + 2)
    bridge.peers.rooms.problems.clear()
    assert await bridge.quiet() == [("delivered", "answered")]
    assert bridge.peers.rooms.said() == ["hello"]


async def test_an_internal_error_in_a_send_counts_as_an_outage(
    bridge: Bridge,
) -> None:
    bridge.peers.rooms.faulty = {"scout"}
    await bridge.receive(mention("a", text="reply hello"))
    await bridge.wait_for_failures(bridge.policy.attempts_max + 2)
    assert (await bridge.rows())[0]["error_code"] == "fault_KeyError"
    bridge.peers.rooms.faulty = set()
    assert await bridge.quiet() == [("delivered", "answered")]


async def test_an_internal_error_in_a_pin_does_not_fail_the_reply(
    one_target: Target, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def pins(*_: Any) -> None:
        raise KeyError("pinned")

    async with Bridge(one_target, placeholder_after_s=0.0, pin=True) as bridge:
        monkeypatch.setattr(bridge.peers.rooms, "pins", pins)
        await bridge.receive(mention("a", text="task 0.2 x"))
        assert await bridge.quiet() == [("delivered", "answered")]
        assert ("unpin", "dead", "fault_KeyError") in await bridge.controls()


@pytest.mark.parametrize(("text", "said"), [
    ("reply hello", "hello"), ("task 0.1 hello", "hello"), ("ask color", "QUESTION which one?"),
])  # fmt: skip
async def test_an_answer_outlives_an_outage_of_the_database_that_is_longer_than_its_lease(
    one_target: Target, monkeypatch: pytest.MonkeyPatch, text: str, said: str
) -> None:
    """The agent answered once and is not asked again: what it said is in this process only."""
    away = asyncio.Event()
    async with Bridge(one_target, lease_s=1.0) as bridge, connection(one_target) as made:
        agent, real = bridge.peers.agent, bridge.peers.agent.send

        async def send(submission: Submission) -> SendResult:
            answer = await real(submission)
            away.set()
            return answer

        def unless_away(name: str) -> Callable[..., Any]:
            does = getattr(bridge.pool, name)

            async def ask(*args: Any) -> Any:
                if away.is_set():
                    raise LedgerError("away")
                return await does(*args)

            return ask

        monkeypatch.setattr(agent, "send", send)
        for name in ("fetch", "fetchrow"):
            monkeypatch.setattr(bridge.pool, name, unless_away(name))
        await bridge.receive(mention("a", text=text))
        await asyncio.wait_for(away.wait(), PATIENCE_S)
        over = "SELECT lease_expires_at < now() - interval '1 s' FROM bridge_delegations"
        await until_async(lambda: made.fetchval(over), PATIENCE_S, "twice the lease")
        away.clear()
        told = bridge.peers.rooms.said
        await until_true(lambda: said in told(), PATIENCE_S, "what came of it")
        assert len(agent.sends) == 1


async def test_internal_errors_have_their_own_retry_budget(
    bridge: Bridge, monkeypatch: pytest.MonkeyPatch
) -> None:
    rooms, most = bridge.peers.rooms, bridge.policy.attempts_max
    rooms.problems = AWAY * (most + 2)
    faulty(monkeypatch, most - 1)
    await bridge.receive(mention("a", text="reply hello"))
    assert await bridge.quiet() == [("delivered", "answered")]
    assert rooms.said() == ["hello"]


async def test_an_answer_that_cannot_be_shown_ends_with_a_notice(
    bridge: Bridge, monkeypatch: pytest.MonkeyPatch
) -> None:
    faulty(monkeypatch, bridge.policy.attempts_max)
    await bridge.receive(mention("a", text="reply hello"), mention("b", text="reply b"))
    assert await bridge.quiet(2) == [("dead", "retries_exhausted"), ("delivered", "answered")]
    assert bridge.peers.rooms.said() == ["NOTICE retries_exhausted", "b"]
    assert (await bridge.rows())[0]["error_code"] == "ValueError"


async def test_an_oversized_file_gets_a_notice_after_the_text(
    bridge: Bridge, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def upload(*_: Any) -> TooLarge:
        return TooLarge()

    monkeypatch.setattr(bridge.peers.rooms, "upload", upload)
    await bridge.receive(mention("a", text="artifacts 1 see below"))
    assert await bridge.quiet() == [("dead", "reply_undeliverable")]
    text, notice = bridge.peers.rooms.said()
    assert text == "see below"
    assert "the homeserver refused its upload" in notice


async def test_a_possibly_sent_question_is_searched_for_after_half_a_day(
    bridge: Bridge, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The room had it, the answer was lost, and half a day later the homeserver knows no id."""
    rooms = bridge.peers.rooms
    real: Callable[..., Any] = rooms.send
    lost: list[PostResult] = []

    async def send(*args: Any) -> PostResult:
        answer: PostResult = await real(*args)
        if rooms.events[-1].text.startswith("QUESTION") and not lost:
            lost.append(answer)
            rooms.events[:] = [replace(one, txn_id="forgotten") for one in rooms.events]
            await bridge.pool.execute(EARLY)
            return Unreachable("timeout")
        return answer

    monkeypatch.setattr(rooms, "send", send)
    await bridge.receive(mention("a", text="ask color"))

    async def posted() -> bool:
        return ("question", "applied", None) in await bridge.controls()

    await until_async(posted, PATIENCE_S, "the question to be known")
    assert rooms.said() == [ASKING, "QUESTION which one?"]


async def test_a_reply_is_dropped_if_only_its_room_fails_for_a_day(
    bridge: Bridge, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The homeserver serves everybody else meanwhile: that is no outage."""
    rooms = bridge.peers.rooms
    real: Callable[..., Any] = rooms.send

    async def send(ghost: str, room_id: str, *more: Any) -> PostResult:
        if room_id == "!broken":
            return Unreachable("m_unknown")
        answer: PostResult = await real(ghost, room_id, *more)
        return answer

    monkeypatch.setattr(rooms, "send", send)
    await bridge.receive(mention("a", text="reply x", room="!broken"))
    await bridge.wait_for_failures(bridge.policy.attempts_max + 2)
    await bridge.pool.execute(LATE)
    await bridge.wait_for_failures(bridge.policy.attempts_max + 4)
    assert await bridge.states() == [("reply_pending", "answered")]  # nobody else was served
    await bridge.receive(mention("b", text="reply b"))
    assert await bridge.quiet(2) == [("dead", "reply_undeliverable"), ("delivered", "answered")]
    assert (await bridge.rows())[0]["error_code"] == "m_unknown"


async def test_a_notice_of_a_denial_waits_for_the_homeserver_as_well(bridge: Bridge) -> None:
    rooms = bridge.peers.rooms
    rooms.problems = AWAY * 1_000
    await bridge.receive(Refusal(mention("a"), "sender_not_allowed"))
    await until_true(lambda: len(rooms.problems) < 999, PATIENCE_S, "two tries")
    await bridge.pool.execute(EARLY)
    seen = len(rooms.problems)
    await until_true(lambda: len(rooms.problems) < seen - 1, PATIENCE_S, "two more")
    rooms.problems.clear()
    await bridge.quiet()
    assert rooms.said() == ["NOTICE sender_not_allowed"]
