"""`!retry at TIME` runs a failed request once, later, if it still may run."""

import re
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from aiohttp import web

from corral.bridge import ports
from corral.bridge.incoming import Refusal
from corral.bridge.intake import pipeline
from corral.bridge.ledger.transactions.admission import LedgerAdmission
from corral.bridge.worker.retries.usage_limits import format_when
from corral.core.failures.texts import format_reset
from corral.core.sqlfiles import load_sql
from corral.core.times.recurrence import parse_whole
from tests.contract.bridge.ledger.chat import DIRECT, edit
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM

ACTIVE = "SELECT count(*) FROM bridge_schedules WHERE state = 'active'"
DUE = "UPDATE bridge_schedules SET next_at = now(), wake_at = now() WHERE state = 'active'"
PURGE = load_sql("corral.bridge", "sql/work.sql")["purge_jobs"]


async def schedule_retry(chat):
    await chat.start()
    request = await chat.write("@scout fail secret")
    await chat.outcome(request)
    command = await chat.write("!retry in 5 days")
    await chat.wait_for_post("will run again")
    return request, command


async def run_due(chat, command, **settings):
    await chat.stop()
    await chat.ledger.execute(DUE)
    await chat.start(**settings)
    await chat.wait_for_row(f"SELECT ({ACTIVE}) = 0")
    return await chat.outcome(command)


async def pass_days(chat):
    await chat.ledger.execute(
        "UPDATE bridge_delegations SET created_at = created_at - interval '5 days',"
        " terminal_at = terminal_at - interval '5 days'"
    )
    await chat.ledger.execute("UPDATE bridge_schedules SET stopped_at = stopped_at - interval '5d'")
    for event in chat.server.events:
        event["unsigned"]["age"] += 5 * 86_400_000
    return await chat.ledger.fetch(PURGE, timedelta(days=1), 100)


async def test_the_suggested_command_means_the_reset_time(chat, monkeypatch):
    reset = datetime.now(UTC).replace(hour=3, minute=7, second=0, microsecond=0) + timedelta(days=4)
    send = chat.agent.send

    async def reach_limit(submission):
        view = (await send(submission)).view
        text = f"its usage limit is reached, and resets on {format_reset(reset)}"
        return ports.Task(replace(view, notice="agent_error", text=text))

    monkeypatch.setattr(chat.agent, "send", reach_limit)
    chat.server.responses[f"profile/{ALICE}"] = lambda: web.json_response({"m.tz": "Asia/Tokyo"})
    await chat.start()
    await chat.ask("@scout fail x")
    notice = (await chat.wait_for_post("usage limit"))["content"]["body"]
    assert f"resets on {reset:%a %F} 12:07 Asia/Tokyo" in notice
    assert await chat.ledger.fetchval(ACTIVE) == 0
    await chat.write(re.search("`(!retry at .*)`", notice)[1])
    assert await chat.ledger.fetchval("SELECT next_at FROM bridge_schedules") == reset


@pytest.mark.parametrize("zone", ["Europe/Berlin", "Etc/GMT+5", "Japan", "CET", "UTC"])
def test_the_suggested_time_is_right_when_clocks_go_back(zone):
    reset = datetime(2027, 10, 31, 1, 30, tzinfo=UTC)
    assert parse_whole(format_when(reset, zone), reset - timedelta(days=6), zone)[1] == reset


async def test_a_retry_outlasts_retention_and_reads_the_message_again(chat):
    chat.agent.card_answer = ports.Card("agent", "1.0", chat=True)
    request, command = await schedule_retry(chat)
    assert "secret" not in await chat.ledger.fetchval("SELECT s::text FROM bridge_schedules s")
    assert await chat.ask("@scout reply meanwhile") == "answered"
    assert len(await pass_days(chat)) == 1
    assert await run_due(chat, command) == "task_failed"
    again = await chat.write("!retry tomorrow at 9am")
    assert not await pass_days(chat)
    chat.add_message("*", **edit(request, "@scout reply edited"))
    assert await run_due(chat, again) == "answered"
    assert chat.prompts == ["fail secret", "reply meanwhile", "fail secret", "reply edited"]
    assert [sent.chat.retry for sent in chat.agent.sends] == [False, False, True, True]
    assert len(await pass_days(chat)) == 3


@pytest.mark.parametrize(
    "text",
    ["!retry", "!cancel", "!unschedule", pytest.param("!new", marks=pytest.mark.suite("quick"))],
)
async def test_a_command_ends_the_timed_retry(chat, text):
    await schedule_retry(chat)
    assert "secret" not in await chat.ledger.fetchval("SELECT s::text FROM bridge_schedules s")
    await chat.write("!retry every 2h")
    await chat.wait_for_post("only once")
    await chat.ask("!cancel", BOB)
    assert not await pass_days(chat)
    assert await chat.ledger.fetchval(ACTIVE) == 1
    await chat.ask(text)
    assert await chat.ledger.fetchval(ACTIVE) == 0
    assert len(chat.prompts) == (2 if text == "!retry" else 1)


@pytest.mark.parametrize(
    "text", ["!retry", pytest.param("!cancel", marks=pytest.mark.suite("quick"))]
)
async def test_a_command_wins_against_a_retry_that_is_being_read(chat, monkeypatch, text):
    _, command = await schedule_retry(chat)
    repeat = pipeline.repeat_job

    async def overtake(*arguments):
        request = await repeat(*arguments)
        monkeypatch.setattr(pipeline, "repeat_job", repeat)
        await chat.ask(text)
        return request

    monkeypatch.setattr(pipeline, "repeat_job", overtake)
    await run_due(chat, command)
    await chat.wait_for_post("nothing to retry")
    assert len(chat.prompts) == (2 if text == "!retry" else 1)


@pytest.mark.parametrize(
    "change", [pytest.param("left", marks=pytest.mark.suite("quick")), "unlisted", "deleted"]
)
async def test_access_and_the_message_are_checked_when_it_is_due(chat, change):
    request, command = await schedule_retry(chat)
    if change == "left":
        chat.server.set_member(ROOM, ALICE, "leave")
    if change == "deleted":
        chat.server.events[int(request[2:])]["content"] = {}
    scout = {"allowed_senders": [BOB]} if change == "unlisted" else {}
    expected = "nothing_to_retry" if change == "deleted" else "sender_not_allowed"
    assert await run_due(chat, command, scout=scout) == expected
    assert len(chat.prompts) == 1


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    ("scout", "reason"),
    [
        ({"allowed_senders": [BOB]}, "sender_not_allowed"),
        ({"allowed_rooms": [DIRECT]}, "room_not_allowed"),
    ],
)
async def test_intake_itself_refuses_a_retry_that_has_lost_access(chat, monkeypatch, scout, reason):
    """The worker checks again, so the outcome alone would not show it."""
    _, command = await schedule_retry(chat)
    admitted = []
    admit = LedgerAdmission.admit

    async def record(admission, incoming):
        admitted.extend(map(type, incoming.classified))
        return await admit(admission, incoming)

    monkeypatch.setattr(LedgerAdmission, "admit", record)
    assert await run_due(chat, command, scout=scout) == reason
    assert admitted == [Refusal]


async def test_a_retry_waits_for_the_homeserver(chat):
    _, command = await schedule_retry(chat)
    chat.server.responses["/"] = lambda: web.Response(status=502)
    await chat.ledger.execute(DUE)
    await chat.wait_for_row("SELECT wake_at > next_at FROM bridge_schedules")
    chat.server.responses.clear()
    await chat.wait_for_row(f"SELECT ({ACTIVE}) = 0")
    assert await chat.outcome(command) == "task_failed"


async def test_only_a_valid_time_replaces_the_earlier_one(chat):
    await schedule_retry(chat)
    for when, words in {
        "every 2h": "only once",
        "at 2020-01-01 09:00": "in the past",
        "please": "alone runs it now",
    }.items():
        asked = await chat.write(f"!retry {when}")
        assert words in (await chat.wait_for_post(f"'{asked}'"))["content"]["body"]
    assert await chat.ask("!retry in 1h", BOB) == "nothing_to_retry"
    command = await chat.write("!RETRY at 15:00")
    await chat.wait_for_post("15:00 UTC instead")
    await chat.write("*", **edit(command, "!retry at 4pm"))
    await chat.wait_for_post("16:00 UTC")
    assert await chat.ledger.fetchval(ACTIVE) == 1
    assert await run_due(chat, command) == "task_failed"
    assert len(chat.prompts) == 2


async def test_a_quick_result_still_notifies(chat):
    _, command = await schedule_retry(chat)
    await run_due(chat, command)
    result = chat.server.events[-1]["content"]
    assert (result["msgtype"], result["m.mentions"]) == ("m.text", {"user_ids": [ALICE]})


async def test_an_ambiguous_hour_is_confirmed_in_words(chat):
    await schedule_retry(chat)
    await chat.write("!retry at 5:30")
    assert "05:30 in the morning" in (await chat.wait_for_post("instead"))["content"]["body"]
