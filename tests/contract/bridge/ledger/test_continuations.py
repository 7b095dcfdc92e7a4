"""A failed request continues by itself at most twice, and only if nothing has happened since."""

import asyncio
import random
import time
from dataclasses import replace
from itertools import pairwise

import pytest

from corral.bridge import ports
from corral.bridge.worker.coordinator import HAS_WORK
from corral.core.wire.status_facts import Failure
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.contract.bridge.ledger.test_timed_retries import ACTIVE, DUE
from tests.unit.bridge.sample_events import reply

pytestmark = pytest.mark.suite("ci")
HOUR_MS = 3_600_000
IDLE = "SELECT count(*) = count(terminal_at) FROM bridge_delegations"
NOTICE = "SELECT primary_event_id FROM bridge_delegations WHERE event_id = $1"
ATTEMPTS = """SELECT job_id, retried_by FROM bridge_delegations
               WHERE event_id = $1 OR retry_events = ARRAY[$1] ORDER BY seq"""
DONE = "Finished: ran `make`. There may be more."


@pytest.fixture(autouse=True)
def failures(chat, monkeypatch):
    """A message that begins with "fail NAME" fails with these facts."""
    now_ms = int(time.time() * 1000)
    limit = Failure(resets_at_ms=now_ms + HOUR_MS, safe_stop_ms=now_ms)
    facts = {
        "kill": ("interrupted", Failure(DONE, safe_stop_ms=now_ms)),
        "crash": ("exit_nonzero", Failure(DONE, safe_stop_ms=now_ms)),
        "limit": ("agent_error", limit),
        "inside": ("interrupted", Failure(DONE)),
        "old": ("interrupted", Failure(DONE, safe_stop_ms=now_ms - 2 * HOUR_MS)),
        "weekly": ("agent_error", replace(limit, resets_at_ms=now_ms + 7 * HOUR_MS)),
        "unset": ("agent_error", replace(limit, safe_stop_ms=0)),
        "error": ("agent_error", Failure(safe_stop_ms=now_ms)),
        "timeout": ("timeout", Failure(DONE, safe_stop_ms=now_ms)),
    }
    send = chat.agent.send

    async def fail(submission):
        response = await send(submission)
        match submission.text.split():
            case ["fail", name, *_]:
                notice, failure = facts[name]
                view = replace(response.view, notice=notice, text="It failed.", failure=failure)
                return ports.Task(view)
        return response

    monkeypatch.setattr(chat.agent, "send", fail)


async def fail(chat, text):
    request = await chat.write(text, room=DIRECT)
    await chat.outcome(request)
    return request


async def make_due(chat):
    """Let the time pass, and wait until the continuations have run or are cancelled."""
    due = await chat.ledger.fetchval(f"WITH due AS ({DUE} RETURNING 1) SELECT now()")
    await chat.wait_for_row(f"SELECT ({ACTIVE} AND next_at <= $1) = 0", due)
    await chat.wait_for_row(IDLE)


@pytest.mark.suite("quick")
async def test_a_request_continues_twice_even_across_restarts(chat):
    await chat.start()
    await fail(chat, "fail kill secret")
    stored = await chat.ledger.fetchval("SELECT s::text FROM bridge_schedules AS s")
    assert "secret" not in stored
    await make_due(chat)
    await chat.start()
    await make_due(chat)
    assert await chat.ledger.fetchval(ACTIVE) == 0
    assert chat.prompts == ["fail kill secret"] * 3
    *announced, last = [post["content"]["body"] for post in chat.find_posts("ran", DIRECT)]
    assert ["I will continue in 30 seconds" in body for body in announced] == [True, True]
    assert "!retry" in last
    assert "continue" not in last


@pytest.mark.suite("quick")
async def test_a_due_continuation_does_not_run_after_a_restore(chat):
    await chat.start()
    await fail(chat, "fail kill x")
    await chat.stop()
    await chat.ledger.execute(DUE)
    await chat.ledger.execute("UPDATE bridge_storage SET storage_id = 'the original'")
    await chat.start()
    await make_due(chat)
    assert chat.prompts == ["fail kill x"]
    await chat.wait_for_post("because I was restored from a backup", DIRECT)


@pytest.mark.suite("quick")
async def test_no_other_failure_continues(chat):
    await chat.start()
    for name in ("inside", "old", "weekly", "unset", "error", "timeout"):
        await fail(chat, f"fail {name}")
    await fail(chat, "lost x")
    assert await chat.ledger.fetchval("SELECT count(*) FROM bridge_schedules") == 0
    assert not chat.find_posts("I will continue", DIRECT)


async def test_a_limit_continues_with_the_follow_ups_that_failed_with_it(chat):
    chat.agent.card_answer = ports.Card("agent", "1.0", chat=True)
    await chat.start()
    for text, sender in (("fail limit a", ALICE), ("!usage", ALICE), ("fail limit b", ALICE)):
        await chat.ask(f"@scout {text}", sender)
    await chat.ask("@scout fail limit c", BOB)
    assert len(chat.find_posts("I will continue on")) == 3
    assert not chat.find_posts("!retry at")
    await make_due(chat)
    assert sorted(chat.prompts[4:]) == ["fail limit a\n\nfail limit b", "fail limit c"]
    assert all(sent.chat.retry and sent.chat.start_by_ms for sent in chat.agent.sends[4:])


async def send_retry(chat, _request):
    chat.agent.sends.clear()
    await chat.ledger.execute("UPDATE bridge_delegations SET continuations = 2")
    await fail(chat, "!retry")
    assert chat.prompts == ["fail crash x"]


async def delete(chat, request):
    event = chat.server.add(DIRECT, ALICE, "m.room.redaction", {"redacts": request})
    await chat.deliver(event | {"redacts": request})


async def react(chat, request):
    relation = {"rel_type": "m.annotation", "event_id": request, "key": "\N{CROSS MARK}"}
    await chat.deliver(chat.server.add(DIRECT, ALICE, "m.reaction", {"m.relates_to": relation}))


async def restore(chat, _request):
    await chat.ledger.execute("UPDATE bridge_storage SET restored_at = now()")


async def oversleep(chat, _request):
    await chat.ledger.execute("UPDATE bridge_schedules SET next_at = now() - interval '61 min'")


@pytest.mark.parametrize(
    "event",
    [
        pytest.param("stop", marks=pytest.mark.suite("quick")),
        pytest.param("reply later", marks=pytest.mark.suite("quick")),
        *("!cancel", "!new", "/clear", "!project shop", "!handoff accept", "task inf later"),
        *(send_retry, delete, react, restore, oversleep),
    ],
)
async def test_what_cancels_a_continuation(chat, event):
    await chat.start()
    request = await fail(chat, "fail crash x")
    assert await chat.ledger.fetchval(ACTIVE) == 1
    await (event(chat, request) if callable(event) else chat.write(event, room=DIRECT))
    await chat.wait_for_row(f"SELECT ({ACTIVE}) = 0")
    if event is not send_retry:
        await chat.wait_for_post("I will not continue", DIRECT)
    assert chat.prompts.count("fail crash x") == 1
    assert "stop" not in chat.prompts


async def test_the_bridge_does_not_rest_while_a_continuation_waits(chat):
    """A resting scheduler would miss a later request that ends between two looks for work."""
    await chat.start()
    await fail(chat, "fail limit x")
    await chat.stop()
    await chat.ledger.execute("DELETE FROM bridge_workers")
    assert await chat.ledger.fetchval(HAS_WORK)
    await chat.start()
    await chat.write("!cancel", room=DIRECT)
    await chat.wait_for_row(f"SELECT NOT ({HAS_WORK.rstrip().rstrip(';')})")


async def test_a_request_that_already_waited_prevents_it(chat, monkeypatch):
    send = chat.agent.send
    has_waiting = asyncio.Event()

    async def send_late(submission):
        await has_waiting.wait()
        return await send(submission)

    monkeypatch.setattr(chat.agent, "send", send_late)
    await chat.start()
    await chat.write("fail kill x", room=DIRECT)
    later = await chat.write("reply later", room=DIRECT)
    has_waiting.set()
    await chat.outcome(later)
    assert await chat.ledger.fetchval("SELECT count(*) FROM bridge_schedules") == 0
    assert not chat.find_posts("I will continue", DIRECT)


async def test_another_person_cannot_stop_it_and_access_is_checked_again(chat):
    await chat.start()
    request = await chat.write("@scout fail kill x")
    await chat.outcome(request)
    notice = await chat.ledger.fetchval(NOTICE, request)
    await chat.write("!cancel", BOB, **reply(notice))
    await chat.react(request, "\N{CROSS MARK}", BOB)
    assert await chat.ledger.fetchval(ACTIVE) == 1
    await chat.start(allowed_senders=[BOB])
    await make_due(chat)
    assert chat.prompts == ["fail kill x"]


async def test_the_budget_is_checked_again(chat):
    await chat.start(agent_budget={"runs": 1})
    await fail(chat, "fail kill x")
    await make_due(chat)
    await chat.wait_for_post("budget", DIRECT)
    assert chat.prompts == ["fail kill x"]


@pytest.mark.parametrize("number", range(3))
async def test_a_failure_is_repeated_once_if_a_manual_retry_races_it(chat, seed, number):
    rng = random.Random(f"{seed} {number}")
    await chat.start(room_rate_per_min=0)
    for step in range(4):
        request = await chat.write(f"@scout fail kill {step}")
        await chat.outcome(request)
        await chat.ledger.execute("UPDATE bridge_delegations SET continuations = 1")
        await chat.ledger.execute(DUE)
        if step == 3:
            await make_due(chat)  # the continuation wins, and fails too
        elif rng.random() < 0.5:
            await chat.start(room_rate_per_min=0)  # the scheduler's first pass is at once
        await chat.ask("!retry", ALICE, ROOM, **reply(request))
        await chat.write("!stop")
        await chat.wait_for_row(f"SELECT ({ACTIVE}) = 0")
        await chat.wait_for_row(IDLE)
        # If the continuation has failed by then, `!retry` repeats that second failure.
        first, *repeats = await chat.ledger.fetch(ATTEMPTS, request)
        assert len(repeats) in (1, 2)
        for failed, repeat in pairwise([first, *repeats]):
            assert failed["retried_by"] == repeat["job_id"]
        assert chat.prompts.count(f"fail kill {step}") <= 1 + len(repeats)
