"""A failed request waits as an open job, and runs again only if nothing has happened since."""

import asyncio
import random
import time
from dataclasses import replace

import pytest

from corral.bridge import ports
from corral.bridge.diagnosis import faults
from corral.bridge.incoming import Mention
from corral.bridge.ledger.operators import admin, explanations, listing
from corral.bridge.ledger.queue import automatic_retries
from corral.bridge.scheduler import loop
from corral.bridge.scheduler.automatic_retries import _list_turn
from corral.core.clock import wall_ms
from corral.core.diagnosis.listing import Query
from corral.core.wire.status_facts import Failure
from tests.contract.bridge.ledger.chat import DIRECT, edit
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.contract.bridge.ledger.test_timed_retries import DUE as SCHEDULES_DUE
from tests.unit.bridge.sample_events import in_thread, reply

pytestmark = pytest.mark.suite("ci")
quick = pytest.mark.suite("quick")
HOUR_MS = 3_600_000
WAITING = "SELECT count(*) FROM bridge_delegations WHERE wait_cause = 'automatic_retry'"
DUE = """UPDATE bridge_delegations SET retry_at = now()
          WHERE (SELECT true FROM bridge_intake FOR UPDATE) AND wait_cause = 'automatic_retry'"""
IDLE = "SELECT count(*) = count(terminal_at) FROM bridge_delegations"
NOTICE = "SELECT primary_event_id FROM bridge_delegations WHERE event_id = $1 ORDER BY seq"
DONE = "Finished: ran `make`. There may be more."
PUSHED = "It has pushed."
CROSS = "\N{CROSS MARK}"


def script_failures(agent):
    """Let "fail A,B" fail with the facts A, and from then on with B. Also: `ok`, `ask`, `quiet`."""
    now_ms = int(time.time() * 1000)
    limit = Failure(resets_at_ms=now_ms + HOUR_MS, safe_stop_ms=now_ms)
    facts = {
        "kill": ("interrupted", Failure(DONE, safe_stop_ms=now_ms)),
        "crash": ("exit_nonzero", Failure(DONE, safe_stop_ms=now_ms)),
        "limit": ("agent_error", limit),
        "progress": ("agent_error", replace(limit, actions=DONE, made_progress=True)),
        "outage": ("agent_error", Failure(safe_stop_ms=now_ms, is_outage=True)),
        "unsent": ("agent_error", Failure(kind="server", safe_stop_ms=now_ms, nothing_ran=True)),
        "rate": ("agent_error", Failure(kind="rate_limit", safe_stop_ms=now_ms)),
        "after": ("agent_error", replace(limit, kind="rate_limit")),
        "days": ("agent_error", replace(limit, kind="rate_limit", resets_at_ms=now_ms * 2)),
        "newer": ("agent_error", replace(limit, kind="of_a_later_release")),
        "repeated": ("agent_error", Failure(kind="repeated")),
        "command": ("interrupted", Failure(DONE, obstacle="command")),
        "inside": ("interrupted", Failure(DONE)),
        "pushed": ("interrupted", Failure(DONE, safe_stop_ms=now_ms, pushes=PUSHED)),
        "pushing": ("interrupted", Failure(obstacle="command", pushes=PUSHED)),
        "old": ("interrupted", Failure(DONE, safe_stop_ms=now_ms - 2 * HOUR_MS)),
        "weekly": ("agent_error", replace(limit, resets_at_ms=now_ms + 7 * HOUR_MS)),
        "unset": ("agent_error", replace(limit, safe_stop_ms=0)),
        "error": ("agent_error", Failure(safe_stop_ms=now_ms)),
        "timeout": ("timeout", Failure(DONE, safe_stop_ms=now_ms)),
    }
    send = agent.send
    scripts = {}

    async def fail(submission):
        line = submission.text.partition("fail ")[2].partition("\n")[0]
        if not line:
            return await send(submission)
        names = scripts.setdefault(line, line.split()[0].split(","))
        name = names.pop(0) if names[1:] else names[0]
        texts = {"ok": "reply all done", "ask": "ask x", "quiet": "reply NOTHING_TO_REPORT"}
        text = texts.get(name, "fail x")
        response = await send(replace(submission, text=text))
        agent.sends[-1] = submission
        if name not in facts:
            return response
        notice, failure = facts[name]
        view = replace(response.view, notice=notice, text="It failed.", failure=failure)
        return ports.Task(
            replace(view, auto_continue=bool(failure.safe_stop_ms or failure.obstacle))
        )

    agent.send = fail


@pytest.fixture(autouse=True)
def gateway(chat, monkeypatch):
    monkeypatch.setattr(loop, "INTERVAL_S", 0.05)
    chat.agent.card_answer = ports.Card("agent", "1.0", chat=True)
    script_failures(chat.agent)


@pytest.fixture
def may_respond(chat):
    """The agent's first attempt lasts until this event is set."""
    send = chat.agent.send
    event = asyncio.Event()

    async def send_late(submission):
        response = await send(submission)
        await event.wait()
        return response

    chat.agent.send = send_late
    return event


async def fail(chat, text):
    request = await chat.write(text, room=DIRECT)
    await chat.outcome(request)
    return request


async def make_due(chat):
    """Let the time pass, and wait until the first retry has ended."""
    due = f"WITH due AS ({DUE} RETURNING *) SELECT job_id FROM due ORDER BY request_seq"
    await chat.wait_for_row(f"{IDLE} WHERE job_id = $1", await chat.wait_for_row(due))


async def count_faults(chat):
    """Count the requests that need attention, and the alerts."""
    found = await listing.list_requests(chat.ledger, Query(wall_ms(), attention=True))
    async with chat.ledger.connection() as database:
        alerts = await faults.find_faults(database, chat.bridge.settings)
        alerts += await faults.check_unresolved(database)
    return found["ledgers"][listing.LEDGER]["total"], len(alerts)


def list_posts(chat):
    return [post["content"]["body"] for post in chat.find_posts("body", DIRECT)]


@quick
async def test_a_killed_request_is_retried_twice_even_across_restarts(chat):
    await chat.start()
    await fail(chat, "fail kill secret")
    stored = await chat.ledger.fetchval("SELECT array_agg(d)::text FROM bridge_delegations AS d")
    assert "secret" not in stored
    await make_due(chat)
    await chat.start()
    await make_due(chat)
    assert chat.prompts == ["fail kill secret"] * 3
    *announced, last = list_posts(chat)
    assert announced == ["I was interrupted. I will continue in 30 seconds; `!stop` cancels."] * 2
    assert all(words in last for words in (DONE, "interrupted three times", "!retry"))
    assert await count_faults(chat) == (1, 1)


async def test_a_night_of_failures_has_three_short_notices_and_no_fault(chat):
    await chat.start()
    await fail(chat, "fail limit,outage,outage,kill,ok")
    for _ in range(4):
        assert await count_faults(chat) == (0, 0)
        await make_due(chat)
    *notices, answer = list_posts(chat)
    assert (len(notices), answer) == (3, "all done")
    assert len(" ".join(notices).split()) < 40
    assert await count_faults(chat) == (0, 0)


async def skip_waits(chat, *expected_minutes):
    left = "SELECT retry_at - created_at FROM bridge_delegations WHERE terminal_at IS NULL"
    for minutes in expected_minutes:
        assert round((await chat.ledger.fetchval(left)).total_seconds() / 60) == minutes
        await make_due(chat)


@quick
async def test_a_limit_is_waited_out_but_never_less_than_the_server_asks(chat):
    await chat.start()
    await fail(chat, "fail limit,rate,after,days")
    await skip_waits(chat, 60, 2, 60)
    _, second, last = list_posts(chat)
    assert second == "The model's rate limit is reached. I will keep trying; `!stop` cancels."
    assert "over six hours" in last


@quick
async def test_the_facts_decide_what_a_notice_without_a_retry_says(chat):
    await chat.start()
    for name in ("command", "newer", "repeated"):
        await fail(chat, f"fail {name}")
        assert await chat.ledger.fetchval(IDLE)
    command, newer, repeated = list_posts(chat)
    assert "I will not continue by myself, because a command was running." in command
    assert "!retry" in newer
    assert "!retry" not in repeated


async def test_an_outage_is_tried_four_more_times(chat):
    await chat.start()
    await fail(chat, "fail outage")
    await skip_waits(chat, 2, 10, 30, 60)
    _, last = list_posts(chat)
    assert "five attempts in a row" in last
    assert await count_faults(chat) == (1, 1)


@pytest.mark.parametrize(("last", "why"), [("limit", "without progress"), ("progress", "24 hours")])
async def test_progress_renews_the_count_for_a_day(chat, last, why):
    await chat.start()
    await fail(chat, f"fail progress,progress,progress,{last}")
    for _ in range(3):
        await make_due(chat)
    if last == "progress":
        await chat.ledger.execute(
            "UPDATE bridge_delegations SET created_at = now() - interval '25h'"
        )
    await make_due(chat)
    assert why in list_posts(chat)[-1]
    assert await chat.ledger.fetchval(IDLE)


@quick
async def test_a_due_retry_does_not_run_after_a_restore(chat):
    await chat.start()
    await fail(chat, "fail kill x")
    await chat.stop()
    await chat.ledger.execute(DUE)
    await chat.ledger.execute("UPDATE bridge_storage SET storage_id = 'the original'")
    await chat.start()
    await chat.wait_for_post("because I was restored from a backup", DIRECT)
    assert chat.prompts == ["fail kill x"]
    assert await count_faults(chat) == (1, 1)


@quick
async def test_no_other_failure_is_retried(chat):
    await chat.start(room_rate_per_min=0)
    for name in ("inside", "old", "weekly", "unset", "error", "timeout"):
        await fail(chat, f"fail {name}")
    for text in ("lost x", "/release fail kill", "!model x\n/release fail progress"):
        await fail(chat, text)
    await chat.start(scout={"automatic_retries": False})
    await fail(chat, "fail kill forbidden")
    chat.agent.card_answer = ports.Card("foreign", "1.0")
    await chat.start()
    await fail(chat, "fail kill foreign")
    assert await chat.ledger.fetchval("SELECT count(failed_job) FROM bridge_delegations") == 0
    assert not chat.find_posts("I will continue", DIRECT)


@quick
async def test_follow_ups_keep_their_order_and_can_be_edited_or_withdrawn(chat):
    await chat.start()
    texts = ["fail limit,kill,ok write", "fail limit tset", "fail limit drop", "!usage"]
    events = []
    for text in (*texts, "!model x\nfail limit,ok push"):
        events.append(await chat.write(f"@scout {text}"))
        await chat.outcome(events[-1])
    await chat.write("* test", **edit(events[1], "@scout test"))
    await chat.react(events[2], CROSS)
    await make_due(chat)
    await make_due(chat)
    await chat.wait_for_row(IDLE)
    turn = f"{texts[0]}\n\ntest"
    assert chat.prompts[5:] == [turn, turn, "!model x\nfail limit,ok push"]
    assert all(sent.chat.retry and sent.chat.start_by_ms for sent in chat.agent.sends[5:])
    assert not chat.find_posts("too late")


@quick
async def test_two_peoples_retries_stay_apart_and_take_only_their_own_edits(chat):
    await chat.start()
    request = await chat.write("@scout fail limit,ok a")
    await chat.outcome(request)
    await chat.ask("@scout fail limit,ok b", BOB)
    await chat.write("* mine", BOB, **edit(request, "@scout reply mine"))
    async with chat.ledger.connection() as database:  # the intake has stopped that edit earlier
        for sender in (BOB, ALICE):
            message = Mention(request, ROOM, sender, "scout", text="mine", position=0)
            assert await automatic_retries.accept_edit(database, message) == (sender == ALICE)
        # Reading the messages checks their sender too, which would hide a wrong choice here.
        waiting = await automatic_retries.list_waiting(database)
        assert [row["sender"] for row in _list_turn(waiting)] == [ALICE]
    await make_due(chat)
    await chat.wait_for_row(IDLE)
    assert chat.prompts == ["fail limit,ok a", "fail limit,ok b"] * 2


@quick
async def test_a_retry_yields_to_a_later_mode(chat):
    chat.agent.card_answer = replace(chat.agent.card_answer, approval_timeout_s=60)
    await chat.start()
    await fail(chat, "!mode auto\nfail limit")
    for command, is_changed in (("!mode", False), ("!mode plan", True)):
        await chat.ask(command, room=DIRECT)
        await make_due(chat)
        assert chat.prompts[-1] == "!mode auto\nfail limit"
        assert chat.agent.sends[-1].chat.mode_changed == is_changed


@quick
async def test_a_retry_yields_to_a_mode_that_its_own_work_or_a_plan_has_set(chat):
    chat.agent.card_answer = replace(chat.agent.card_answer, approval_timeout_s=60)
    await chat.start()
    await fail(chat, "!mode auto\nfail progress,ok")
    await make_due(chat)
    await fail(chat, "!mode auto\nfail limit,ok")
    await fail(chat, "/plan fail limit")
    await make_due(chat)
    assert [sent.chat.mode_changed for sent in chat.agent.sends[1::3]] == [True, True]


async def test_an_edit_during_an_attempt_gets_a_true_notice(chat, may_respond):
    await chat.start()
    request = await chat.write("fail limit", room=DIRECT)
    await chat.wait_for(lambda: chat.prompts, "the first attempt")
    await chat.write("* test", room=DIRECT, **edit(request, "test"))
    assert "latest text" in str(await chat.wait_for_post("too late", DIRECT))
    may_respond.set()
    await make_due(chat)
    assert chat.prompts == ["fail limit", "test"]


async def test_a_message_that_was_withdrawn_unsent_is_no_later_request(chat, may_respond):
    await chat.start()
    request = await chat.write("@scout fail kill")
    await chat.react(await chat.write("@scout oops"), CROSS)
    may_respond.set()
    await chat.outcome(request)
    assert await chat.ledger.fetchval(WAITING) == 1


async def test_a_slash_command_shares_its_retry_with_no_other_message(chat):
    await chat.start()
    texts = ["fail limit,ok a", "/release fail limit,ok b", "fail limit,ok c"]
    for text in texts:
        await fail(chat, text)
    await make_due(chat)
    await chat.wait_for_row(IDLE)
    assert chat.prompts == texts * 2


async def test_a_follow_up_can_be_withdrawn_throughout_an_outage(chat):
    await chat.start()
    events = [await fail(chat, f"fail outage {name}") for name in "abcde"]
    await make_due(chat)
    await chat.write("!cancel", room=DIRECT, **reply(events[1]))
    await delete(chat, events[2])
    await chat.write("* !help", room=DIRECT, **edit(events[3], "!help"))
    assert await chat.ledger.fetchval(WAITING) == 1
    await make_due(chat)
    assert chat.prompts[-1] == "fail outage a\n\nfail outage e"
    await chat.wait_for_post("will leave out", DIRECT)


async def test_the_notice_of_a_dropped_retry_names_it_and_takes_a_reply(chat):
    await chat.start()
    await fail(chat, "fail limit,ok")
    await chat.ask("reply later", room=DIRECT)
    notice = await chat.wait_for_post("I will not continue", DIRECT)
    assert "fail limit,ok" in notice["content"]["body"]
    await chat.wait_for_row("SELECT count(*) = count(done_at) FROM bridge_room_notices")
    assert await chat.ask("!retry", room=DIRECT, **reply(notice["event_id"])) == "answered"


async def delete(chat, request):
    event = chat.server.add(DIRECT, ALICE, "m.room.redaction", {"redacts": request})
    await chat.deliver(event | {"redacts": request})


async def react(chat, request):
    notice = await chat.ledger.fetchval(NOTICE, request)
    relation = {"rel_type": "m.annotation", "event_id": notice, "key": CROSS}
    await chat.deliver(chat.server.add(DIRECT, ALICE, "m.reaction", {"m.relates_to": relation}))


async def oversleep(chat, _request):
    await chat.ledger.execute(DUE.replace("now()", "now() - interval '61 min'"))


@pytest.mark.parametrize(
    ("event", "notice"),
    [
        pytest.param("stop", "Canceled by", marks=quick),
        pytest.param("reply later", "a later request", marks=quick),
        *((event, "Canceled by") for event in ("!cancel", delete, react)),
        *((text, "has changed") for text in ("!new", "/clear", "!project a", "!handoff accept")),
        ("!retry in 2h", "will run again"),
        (oversleep, "an hour late"),
    ],
)
async def test_what_cancels_a_retry(chat, event, notice):
    await chat.start()
    request = await fail(chat, "fail crash,ok")
    assert await chat.ledger.fetchval(WAITING) == 1
    await (event(chat, request) if callable(event) else chat.write(event, room=DIRECT))
    await chat.wait_for_row(IDLE)
    await chat.wait_for_post(notice, DIRECT)
    assert chat.prompts.count("fail crash,ok") == 1
    assert "stop" not in chat.prompts
    if event is not delete:
        assert await chat.ask("!retry", room=DIRECT, **reply(request)) == "answered"


async def test_a_retry_that_release_0_7_has_stored_runs(chat):
    await chat.start()
    for text in ("fail limit,ok a", "fail limit b"):
        await fail(chat, text)
    await chat.write("!retry in 2h", room=DIRECT)  # it stored such a schedule, and marked it
    await chat.stop()
    await chat.ledger.execute("DELETE FROM bridge_delegations WHERE failed_job IS NOT NULL")
    await chat.ledger.execute("UPDATE bridge_delegations SET retry_history = DEFAULT")
    await chat.ledger.execute("UPDATE bridge_schedules SET is_automatic = true")
    await chat.start()
    assert await chat.ledger.fetchval(WAITING) == 2
    await make_due(chat)
    assert chat.prompts[2:] == ["fail limit,ok a\n\nfail limit b"]


async def test_a_stop_counts_while_the_notice_is_posted(chat, monkeypatch):
    is_stopped = asyncio.Event()
    monkeypatch.setattr(
        "corral.bridge.worker.late_tasks.own_turns.enforce_limits", lambda _: is_stopped.wait()
    )
    await chat.start()
    await chat.write("fail limit", room=DIRECT)
    await chat.wait_for_post("I will continue at", DIRECT)
    await chat.write("!stop", room=DIRECT)
    is_stopped.set()
    await chat.wait_for_post("because it was stopped", DIRECT)
    assert await chat.ledger.fetchval(IDLE)


async def test_the_wait_is_shown_and_outlasts_a_schedule_and_commands_that_show(chat):
    await chat.start()
    request = await fail(chat, "fail limit,ask")
    for text in ("!projects", "!handoff", "/usage", "!status", "!schedule in 2h reply tick"):
        await chat.ask(text, room=DIRECT)
    await chat.wait_for_post("waiting for an automatic retry in 60 minutes", DIRECT)
    job = await admin.read_job(chat.ledger, await admin.find_job(chat.ledger, request))
    assert "an automatic retry is due at" in explanations.explain_job(job)[-1]
    await chat.ledger.execute(SCHEDULES_DUE)
    await chat.wait_for_row("SELECT terminal_at FROM bridge_delegations WHERE origin = 'schedule'")
    await chat.ledger.execute(DUE)
    await chat.wait_for_question()
    await chat.write("yes", room=DIRECT)
    await chat.wait_for_row(IDLE)
    assert chat.prompts[-1] == "yes"


@pytest.mark.parametrize(
    ("settings", "notice"),
    [
        ({"allowed_senders": [BOB]}, "no longer allowed"),
        ({"scout": {"automatic_retries": False}}, "not allowed that"),
        ({"agent_budget": {"runs": 1}}, "budget"),
        ({"agent_budget": {"runs": 2}}, "all done"),
    ],
)
async def test_access_and_budgets_are_checked_again(chat, settings, notice):
    await chat.start()
    await fail(chat, "fail kill,ok")
    await chat.start(**settings)
    await make_due(chat)
    await chat.wait_for_post(notice, DIRECT)
    assert len(chat.prompts) == 1 + (notice == "all done")


async def test_a_failure_is_repeated_once_if_a_manual_retry_races_it(chat, seed):
    rng = random.Random(seed)
    await chat.start(room_rate_per_min=0)
    for step in range(4):
        request = await fail(chat, f"fail kill,ok {step}")
        await chat.ledger.execute(DUE)
        if rng.random() < 0.5:
            await chat.start(room_rate_per_min=0)  # the scheduler's first pass is at once
        await chat.ask("!retry", room=DIRECT, **reply(request))
        await chat.wait_for_row(IDLE)
        assert chat.prompts.count(f"fail kill,ok {step}") == 2


@quick
async def test_a_stop_for_another_agent_or_thread_spares_the_only_retry(chat):
    chat.server.set_member(ROOM, "@smith:example.org")
    agent = {"url": chat.url, "context": "thread"}
    await chat.start(agents={"scout": agent, "smith": agent})
    await chat.ask("@scout fail limit")
    await chat.write("@smith !stop")
    thread = in_thread(await chat.write("another topic"))
    for word in ("!stop", "stop"):
        await chat.write(f"@scout {word}", **thread)
    assert await chat.ledger.fetchval(WAITING) == 1


@quick
async def test_a_slash_command_and_a_foreign_agent_are_checked_again_when_due(chat):
    await chat.start()
    request = await fail(chat, "fail kill a")
    await chat.write("* /release", room=DIRECT, **edit(request, "/release"))
    await make_due(chat)
    await fail(chat, "fail kill b")
    chat.agent.card_answer = ports.Card("foreign", "1.0")
    await make_due(chat)
    assert chat.prompts == ["fail kill a", "fail kill b"]


@pytest.mark.parametrize("number", [pytest.param(0, marks=quick), 1, 2, 3])
async def test_a_stop_affects_only_what_it_names_and_the_rest_runs_in_order(chat, seed, number):
    rng = random.Random(f"{seed} {number}")
    chat.server.set_member(ROOM, "@smith:example.org")
    agents = {name: {"url": chat.url, "context": "thread"} for name in ("scout", "smith")}
    await chat.start(agents=agents, room_rate_per_min=0)
    threads = [await chat.write(f"topic {name}") for name in "ab"]

    def choose_place():
        return rng.choice([*agents]), rng.choice(threads), rng.choice([ALICE, BOB])

    waiting = {}  # the place of each request, by its event
    lines = {}
    for step in range(10):
        agent, thread, person = place = choose_place()
        line = f"fail limit,{rng.choice(['ok', 'outage,ok', 'kill,ok'])} {step}"
        event = await chat.write(f"@{agent} !model x\n{line}", person, **in_thread(thread))
        await chat.outcome(event)
        waiting[event] = place
        lines[event] = line

    for form in rng.sample(["mention", "thread", "reply"], 3):
        agent, thread, person = place = choose_place()
        word = rng.choice(["stop", "!stop"]) if place in waiting.values() else "!stop"
        if form == "mention":  # the oldest, with its follow-ups
            await chat.write(f"@{agent} {word}", person)
            place = next((one for one in waiting.values() if one[::2] == (agent, person)), None)
        elif form == "thread":
            await chat.write(f"@{agent} {word}", person, **in_thread(thread))
        stopped = [event for event in waiting if waiting[event] == place]
        if form == "reply" and waiting:
            target = rng.choice([*waiting])
            await chat.write("!stop", person, **reply(await chat.ledger.fetchval(NOTICE, target)))
            own = [event for event in waiting if waiting[event] == (*waiting[target][:2], person)]
            stopped = own if own[:1] == [target] else {target} & {*own}
        waiting = {event: place for event, place in waiting.items() if event not in stopped}
        rows = await chat.ledger.fetch(WAITING.replace("count(*)", "event_id"))
        assert {row["event_id"] for row in rows} == {*waiting}

    chat.agent.sends.clear()
    await chat.wait_for_row(f"WITH due AS ({DUE} AND retry_at > now()) {IDLE}")
    ran = [prompt.splitlines()[1] for prompt in chat.prompts]
    expected = [event for event in waiting for _ in range(lines[event].count(","))]
    assert sorted(ran) == sorted(lines[event] for event in expected)
    for conversation in {place[:2] for place in waiting.values()}:
        own = [lines[event] for event in expected if waiting[event][:2] == conversation]
        assert [line for line in ran if line in own] == own


@pytest.mark.parametrize("name", ["pushed", "pushing"])
async def test_the_notice_of_a_kill_says_what_was_pushed(chat, name):
    await chat.start()
    await fail(chat, f"fail {name}")
    assert list_posts(chat)[-1].split("\n\n").count(PUSHED) == 1
