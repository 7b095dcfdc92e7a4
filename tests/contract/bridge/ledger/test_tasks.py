"""A task keeps the messages behind it in order, has one retry at a time, and stays stopped."""

import asyncio
import json
from dataclasses import replace

import pytest

from corral.bridge import ports
from corral.bridge.a2a import queries
from corral.bridge.intake.notices import room_notices
from corral.bridge.ledger import background
from corral.bridge.ledger.operators import admin, explanations
from corral.bridge.ledger.queue import automatic_retries, dependents
from corral.bridge.ledger.transactions import conversations
from corral.bridge.worker.sending import steering
from corral.core.clock import wall_ms
from corral.core.wire import work
from corral.core.wire.status_facts import Failure
from corral.core.wire.work import Action, Entry, Fate, WorkKind
from corral.overview.chain import build_chain
from corral.overview.tracing import Records
from tests.contract.bridge.ledger.chat import DIRECT, edit
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.contract.bridge.ledger.test_automatic_retries import (
    CROSS,
    DUE,
    IDLE,
    NOTICE,
    SCHEDULES_DUE,
    WAITING,
    count_faults,
    fail,
    gateway,
    list_posts,
    make_due,
    may_respond,
    oversleep,
)
from tests.unit.bridge.sample_events import reply

__all__ = ["gateway", "may_respond"]
pytestmark = pytest.mark.suite("ci")
quick = pytest.mark.suite("quick")
POSTED = "SELECT count(*) = count(done_at) FROM bridge_room_notices"
PLANNED = "SELECT true FROM bridge_delegations WHERE continue_at IS NOT NULL"
PUSH = "reply push"
FORK = "reply use the fork"


@pytest.fixture
def queue(chat, may_respond):
    """Return a function that queues messages behind a request, and then lets that fail."""

    async def write_all(first, *texts, **settings):
        await chat.start(room_rate_per_min=0, **settings)
        events = [await chat.write(f"@scout {first}")]
        await chat.wait_for(lambda: chat.prompts, "the first attempt")
        for text in texts:
            sender = BOB if "bob" in text else ALICE
            events.append(await chat.write(f"@scout {text}", sender))
        may_respond.set()
        await chat.outcome(events[0])
        return events

    return write_all


async def list_all_prompts(chat):
    await chat.wait_for_row(IDLE)
    return chat.prompts


@quick
async def test_queued_messages_follow_the_last_retry_and_do_not_time_out(chat, queue):
    first = "fail kill,outage,ok"
    await queue(first, PUSH, "reply bob", "/clear", "/status", message_age_max_s=3600)
    await chat.wait_for(lambda: "/status" in chat.prompts, "the command that only shows")
    await chat.ledger.execute("UPDATE bridge_delegations SET created_at = now() - interval '5h'")
    assert await count_faults(chat) == (0, 0)
    await make_due(chat)
    await make_due(chat)
    assert (await list_all_prompts(chat))[2:] == [first, first, PUSH, "reply bob", "/clear"]


async def test_a_dependent_message_is_shown_and_can_be_edited_or_withdrawn(chat, queue):
    events = await queue("fail limit,ok", "reply a", "reply b", "reply c")
    await chat.write("!status")
    status = (await chat.wait_for_post("waiting for an automatic retry"))["content"]["body"]
    assert status.count("Waiting for the retry of an earlier request") == 3
    await chat.write("!cancel", **reply(events[1]))
    await chat.react(events[2], CROSS)
    await chat.write("* push", **edit(events[3], f"@scout {PUSH}"))
    await chat.write("!retry")
    assert await list_all_prompts(chat) == ["fail limit,ok", "fail limit,ok", PUSH]


async def trace(chat, event_id):
    latest = "SELECT job_id FROM bridge_delegations WHERE event_id = $1 ORDER BY seq DESC"
    job = await admin.read_job(chat.ledger, await chat.ledger.fetchval(latest, event_id))
    printed = json.loads(json.dumps(job, default=str))
    return build_chain(Records(job=printed, job_lines=tuple(explanations.explain_job(job))))


async def test_the_operator_learns_why_a_message_waits_or_did_not_run(chat, queue):
    request, message = await queue("fail limit,ok", PUSH)
    failed_id = await admin.find_job(chat.ledger, request)
    waiting = await trace(chat, message)
    assert waiting.gap == "it waits for the retry of an earlier request"
    assert waiting.todo.endswith(f"corral trace {failed_id}")
    assert "waits for a worker" not in str(waiting)
    await oversleep(chat, None)
    notice = await chat.wait_for_post(dependents.NOT_RUN)
    await chat.wait_for_row(POSTED)
    ended = await trace(chat, message)
    assert (ended.gap, ended.hops[-1].id) == (None, notice["event_id"])
    await chat.ask("!retry")
    assert "automatic" not in str(await trace(chat, message))


async def test_a_message_that_follows_a_manual_retry_can_be_edited(chat, queue):
    _, message = await queue("fail command,limit,ok", "reply old")
    await chat.ask("!retry")
    await chat.write("* push", **edit(message, f"@scout {PUSH}"))
    await make_due(chat)
    assert (await list_all_prompts(chat))[3:] == [PUSH]


@pytest.fixture
def correct(chat, monkeypatch):
    """Return a function that lets a request fail while `!now` is in flight and `PUSH` is queued."""
    monkeypatch.setattr(room_notices, "INTERVAL_S", 0.05)
    monkeypatch.setattr(steering, "POLL_S", 0.02)
    monkeypatch.setattr(steering, "LAST_POLLS_MAX", 10_000)
    chat.agent.card_answer = replace(chat.agent.card_answer, steering=True)
    send_message = chat.agent.send
    views = []
    results = []

    async def send(submission):
        response = await send_message(submission)
        if len(chat.prompts) > 2:
            return response
        views.append(ports.TaskView(str(len(views)), "c", ports.TaskState.WORKING, ""))
        results.append(response)
        return ports.Task(views[-1])

    async def get(_agent, task_id, **_):
        return ports.Task(views[int(task_id)])

    def end_correction(state):
        views[1] = replace(views[1], state=state)

    async def fail_request(first):
        await chat.start(room_rate_per_min=0)
        request = await chat.write(first, room=DIRECT)
        await chat.wait_for(lambda: views, "the first attempt")
        correction = await chat.write(f"!now {FORK}", room=DIRECT)
        await chat.write(PUSH, room=DIRECT)
        await chat.wait_for(lambda: views[1:], "the correction")
        views[0] = replace(results[0].view, task_id="0")
        await chat.outcome(request)
        return correction, end_correction

    chat.agent.send = send
    chat.agent.get = get
    return fail_request


@pytest.mark.parametrize("state", [ports.TaskState.REJECTED, ports.TaskState.COMPLETED])
async def test_a_correction_in_flight_joins_or_follows_the_retry(chat, correct, state):
    _, end_correction = await correct("fail kill,ok")
    await chat.ledger.execute(DUE)
    end_correction(state)
    later = "\n\n".join((await list_all_prompts(chat))[2:])
    assert later.split("\n\n") == ["fail kill,ok", FORK, PUSH]


@pytest.mark.parametrize("is_retried", [False, pytest.param(True, marks=quick)])
async def test_a_declined_correction_keeps_its_place_and_shares_the_notice(
    chat, may_respond, correct, is_retried
):
    first = "fail limit,command,ok" if is_retried else "fail command,ok"
    may_respond.set()
    _, end_correction = await correct(first)
    if is_retried:
        may_respond.clear()  # the retry's failure drops a hint that is not posted yet
        await chat.write("!retry", room=DIRECT)
    end_correction(ports.TaskState.REJECTED)
    if is_retried:
        await chat.wait_for_post("It is queued", DIRECT)
        may_respond.set()
    await chat.wait_for_row(IDLE)
    await chat.wait_for_row(POSTED)
    await chat.write("!retry", room=DIRECT)
    assert (await list_all_prompts(chat))[-3:] == [first, FORK, PUSH]
    await chat.wait_for_row(POSTED)
    assert len(chat.find_posts(dependents.NOT_RUN, DIRECT)) == 1
    assert bool(chat.find_posts("It is queued", DIRECT)) == is_retried


@pytest.mark.parametrize("texts", [pytest.param(["!stop"], marks=quick), ["!retry", "!stop"]])
async def test_a_stop_means_the_retry_and_not_only_the_correction_in_flight(chat, correct, texts):
    _, end_correction = await correct("fail kill,ok")
    for text in texts:
        await chat.write(text, room=DIRECT)
    assert await chat.ledger.fetchval(WAITING) == 0
    end_correction(ports.TaskState.REJECTED)
    assert (await list_all_prompts(chat))[2:] == []


async def test_a_correction_that_is_withdrawn_in_flight_does_not_follow_a_retry(chat, correct):
    correction, end_correction = await correct("fail command,ok")
    await chat.write("!cancel", room=DIRECT, **reply(correction))
    end_correction(ports.TaskState.REJECTED)
    await chat.wait_for_row(IDLE)
    notice = await chat.wait_for_post(dependents.NOT_RUN, DIRECT)
    await chat.wait_for_row(POSTED)
    await chat.write("!retry", room=DIRECT, **reply(notice["event_id"]))
    assert (await list_all_prompts(chat))[2:] == ["fail command,ok", PUSH]


async def test_the_wait_blocks_no_other_agent(chat, queue):
    chat.server.set_member(ROOM, "@smith:example.org")
    await queue("fail kill", PUSH, agents={name: {"url": chat.url} for name in ("scout", "smith")})
    assert await chat.ask("@smith reply other") == "answered"
    assert PUSH not in chat.prompts


@pytest.mark.parametrize(
    ("failure", "event"),
    [
        pytest.param("command", None, marks=quick),
        ("limit", oversleep),
        ("limit", "@scout reply later"),
        ("kill", "!new"),
    ],
)
async def test_without_a_retry_only_others_messages_run_until_it_is_retried(
    chat, queue, failure, event
):
    first = f"fail {failure},command,ok"
    await queue(first, PUSH, "reply bob", "reply tag")
    if event:
        await (event(chat, None) if callable(event) else chat.write(event))
    assert (await list_all_prompts(chat))[-1] == "reply bob"
    await chat.wait_for_row(POSTED)
    [notice] = chat.find_posts(dependents.NOT_RUN)
    assert all(text in notice["content"]["body"] for text in (PUSH, "reply tag"))
    await chat.ask("!retry", **reply(notice["event_id"]))
    assert PUSH not in await list_all_prompts(chat)
    await chat.write("!retry")
    assert (await list_all_prompts(chat))[-4:] == [first, first, PUSH, "reply tag"]


async def test_a_late_notice_does_not_deny_what_a_retry_has_run(chat, queue, monkeypatch):
    with monkeypatch.context() as patch:
        due = conversations.SQL["due_notices"].replace("LIMIT $2", "LIMIT 0 * $2")
        patch.setattr(room_notices, "SQL", {**conversations.SQL, "due_notices": due})
        await queue("fail command,ok", PUSH)
        await chat.ask("!retry")
        assert PUSH in await list_all_prompts(chat)
    await chat.wait_for_row(POSTED)
    assert not chat.find_posts(dependents.NOT_RUN)


async def test_a_rate_limit_drops_none_of_them_from_a_retry(chat, queue):
    await queue("fail command,ok", PUSH, "reply tag")
    await chat.start(sender_rate_per_min=0.01, sender_burst=2)
    await chat.write("!retry")
    assert (await list_all_prompts(chat))[1:] == ["fail command,ok", PUSH, "reply tag"]


async def test_they_follow_a_timed_retry(chat, queue):
    await queue("fail limit,ok", PUSH)
    await chat.write("!retry in 2h")
    assert PUSH not in await list_all_prompts(chat)
    await chat.ledger.execute(SCHEDULES_DUE)
    await chat.wait_for(lambda: chat.prompts[1:] == ["fail limit,ok", PUSH], "both")


@pytest.mark.parametrize("stop", [pytest.param("!stop", marks=quick), "@scout Stop. Use main"])
async def test_stopped_messages_do_not_come_back_with_a_retry(chat, queue, stop):
    request, *_ = await queue("fail limit,ok", PUSH, "reply bob")
    await chat.write(stop)
    assert "reply bob" in await list_all_prompts(chat)
    assert ("Stop. Use main" in chat.prompts) == (stop != "!stop")
    assert await chat.ask("!retry", **reply(request)) == "answered"
    assert PUSH not in await list_all_prompts(chat)


async def test_a_stop_means_the_manual_retry_and_not_the_older_message_behind_it(chat, queue):
    request, _ = await queue("fail limit", PUSH)
    await chat.write("* slow", **edit(request, "@scout task inf x"))
    await chat.write("!retry")
    await chat.wait_for(lambda: chat.prompts[1:], "the retry")
    await chat.write("!stop")
    assert PUSH not in await list_all_prompts(chat)


async def test_they_do_not_follow_a_retry_that_is_refused(chat, queue):
    await queue("fail kill,ok", PUSH)
    await chat.start(scout={"automatic_retries": False})
    await make_due(chat)
    assert await list_all_prompts(chat) == ["fail kill,ok"]


async def test_they_come_before_a_later_request_that_met_the_same_limit(chat, queue):
    await queue("fail limit,ok a", PUSH)
    await chat.ask("@scout fail limit,ok b")
    await chat.ledger.execute(DUE)
    assert (await list_all_prompts(chat))[2:] == ["fail limit,ok a", PUSH, "fail limit,ok b"]


@pytest.mark.parametrize("auto_continue", [False, True])
async def test_only_auto_continue_keeps_them_from_running_after_any_failure(
    chat, queue, auto_continue
):
    send = chat.agent.send

    async def add_fact(submission):
        response = await send(submission)
        if not isinstance(response, ports.Task):
            return response
        return ports.Task(replace(response.view, auto_continue=auto_continue))

    chat.agent.send = add_fact
    await queue("fail repeated", PUSH)
    assert (PUSH in await list_all_prompts(chat)) != auto_continue


async def test_a_message_that_an_outage_has_delayed_waits_too(chat, queue):
    await queue("fail kill,ok")
    message = chat.add_message(f"@scout {PUSH}")
    message["unsigned"]["age"] = 120_000
    await chat.deliver(message)
    await make_due(chat)
    assert (await list_all_prompts(chat))[1:] == ["fail kill,ok", PUSH]


@pytest.mark.parametrize("ends_meanwhile", [False, True])
async def test_a_retry_that_comes_while_the_notice_is_posted_goes_first(
    chat, may_respond, monkeypatch, ends_meanwhile
):
    may_finish = asyncio.Event()
    read_unsent = conversations.Conversations.read_unsent

    async def read_and_finish(*arguments):
        unsent = await read_unsent(*arguments)
        may_finish.set()
        await chat.wait_for_row(IDLE)
        return unsent

    if ends_meanwhile:
        monkeypatch.setattr(conversations.Conversations, "read_unsent", read_and_finish)
    monkeypatch.setattr(
        "corral.bridge.worker.late_tasks.own_turns.enforce_limits", lambda _: may_finish.wait()
    )
    await chat.start()
    for text in ("fail command,ok", PUSH):
        await chat.write(text, room=DIRECT)
    may_respond.set()
    await chat.wait_for_post("!retry", DIRECT)
    await chat.write("!retry", room=DIRECT)
    may_finish.set()
    assert (await list_all_prompts(chat))[1:] == ["fail command,ok", PUSH]


@pytest.mark.parametrize("room", [DIRECT, ROOM])
async def test_a_wait_rings_no_phone_but_giving_up_does(chat, room):
    await chat.start()
    await chat.ask("@scout fail kill", room=room)
    await make_due(chat)
    await oversleep(chat, None)
    last = await chat.wait_for_post("an hour late", room)
    assert last["content"]["msgtype"] == "m.text"
    waits = [post["content"] for post in chat.find_posts("I will continue", room)]
    assert [(one["msgtype"], one["m.mentions"]) for one in waits] == [("m.notice", {})] * 2


@pytest.fixture
def stops(chat):
    """Let each task have a command, and return the tasks whose stop the agent gets."""
    received = []
    chat.agent.card_answer = replace(chat.agent.card_answer, has_background_work=True)
    send_message = chat.agent.send

    async def send(submission):
        query = work.decode_query(submission.text.encode())
        if query is None:
            return await send_message(submission)
        ended = []
        if query.action is Action.STOP_TASK:
            received.append(submission.chat.task)
            ended.append(Entry(0, WorkKind.COMMAND, "pytest", ALICE, 5, Fate.ENDED))
        report = work.encode_report(ended)
        return ports.Task(ports.TaskView("query", "c", ports.TaskState.COMPLETED, report))

    chat.agent.send = send
    return received


async def fail_own_turn(chat, task, failed_ms=0, followed=-1):
    """Let a turn fail that follows the request `followed`. Release 0.8 names no `task`."""
    context = await chat.ledger.fetchval("SELECT context_id FROM bridge_contexts")
    cursor = wall_ms()
    name = f"late-{cursor}"
    failure = Failure(kind="server", safe_stop_ms=failed_ms or cursor, task=task)
    view = ports.TaskView(name, context, ports.TaskState.FAILED, "It failed.")
    chat.agent.get_answers.append(ports.Task(replace(view, notice="agent_error", failure=failure)))
    after = chat.agent.sends[followed].message_id
    chat.agent.late.put_nowait(ports.LateTask(cursor, name, context, "", after, True, ALICE))
    await chat.wait_for_row("SELECT terminal_at FROM bridge_delegations WHERE task_id = $1", name)


@pytest.mark.parametrize("is_named", [pytest.param(True, marks=quick), False])
async def test_a_task_has_one_retry_and_none_after_its_stop(chat, stops, is_named):
    await chat.start()
    await chat.ask("reply earlier", room=DIRECT)
    await fail(chat, "fail limit")
    earlier, task = [sent.chat.task for sent in chat.agent.sends]
    await fail_own_turn(chat, task if is_named else "")
    assert await chat.ledger.fetchval(WAITING) == 1
    assert len(list_posts(chat)) == 2

    await chat.write("!stop", room=DIRECT)
    await chat.wait_for_post("Canceled by", DIRECT)
    assert stops == [task]
    await fail_own_turn(chat, task if is_named else "")
    assert await chat.ledger.fetchval(WAITING) == 0
    await fail_own_turn(chat, earlier)
    await make_due(chat)
    assert chat.agent.sends[-1].chat.task == earlier


async def test_a_manual_retry_revives_a_stopped_task_and_replaces_its_other_retry(chat, stops):
    await chat.start()
    await fail(chat, "fail limit,command,limit")
    await chat.write("!stop", room=DIRECT)
    retry = await fail(chat, "!retry")
    await fail_own_turn(chat, chat.agent.sends[0].chat.task)
    assert await chat.ledger.fetchval(WAITING) == 1
    await chat.ask("!retry", room=DIRECT, **reply(retry))
    assert await chat.ledger.fetchval(WAITING) == 1


async def test_a_stop_counts_for_a_failure_that_is_still_on_its_way(chat, stops):
    await chat.start()
    await chat.ask("reply x", room=DIRECT)
    failed_ms = wall_ms() - 1
    await chat.write("!stop", room=DIRECT)
    await fail_own_turn(chat, "", failed_ms)
    assert await chat.ledger.fetchval(WAITING) == 0


async def test_the_stop_of_a_timed_retry_ends_its_tasks_work(chat, stops):
    await chat.start()
    await fail(chat, "fail command")
    for text in ("!retry in 2h", "!stop"):
        await chat.write(text, room=DIRECT)
    await chat.wait_for_post("Ended: the command `pytest`", DIRECT)


@pytest.mark.parametrize("has_card", [True, False])
async def test_a_stop_that_does_not_arrive_is_reported_and_sent_again(
    chat, stops, monkeypatch, has_card
):
    await chat.start()
    await fail(chat, "fail limit")
    with monkeypatch.context() as patch:
        patch.setattr(queries, "STOP_TIMEOUT_S", 0)
        patch.setattr(chat.agent, "send", lambda _: asyncio.Event().wait())
        if not has_card:
            patch.setattr(chat.agent, "card_answer", ports.Unreachable("refused"))
            await chat.start()
        await chat.write("!stop", room=DIRECT)
        await chat.wait_for_post("may go on", DIRECT)
    await chat.start()
    await chat.wait_for_post("Ended: the command `pytest`", DIRECT)


async def test_a_stop_passes_other_notices(chat):
    for kind in ("welcome", "task_stopped", "nothing_to_cancel"):
        await chat.ledger.execute(
            background.SQL["queue_stop"], kind, kind, *background.Owner(ROOM, "scout", ALICE)
        )
    due = await chat.ledger.fetch(conversations.SQL["due_notices"], [], 2)
    assert [row["kind"] for row in due] == ["task_stopped", "nothing_to_cancel"]


async def fail_behind_own_turn(chat):
    """Let a message fail unsent with the own turn for which it has waited at the runner."""
    await chat.start()
    await chat.ask("reply tests", room=DIRECT)
    task = chat.agent.sends[0].chat.task
    await fail(chat, "fail outage,ok")
    await fail_own_turn(chat, task)
    assert await chat.ledger.fetchval(WAITING) == 2
    return task


async def test_a_message_that_has_failed_with_an_own_turn_follows_that_turns_retry(chat, stops):
    task = await fail_behind_own_turn(chat)
    await make_due(chat)
    await chat.wait_for_row(IDLE)
    own_turn, message = chat.agent.sends[2:]
    assert (own_turn.chat.task, message.text) == (task, "fail outage,ok")


@quick
async def test_such_a_message_also_waits_while_that_turns_notice_is_posted(
    chat, stops, monkeypatch
):
    await chat.start()
    await chat.ask("reply tests", room=DIRECT)
    task = chat.agent.sends[0].chat.task
    await fail(chat, "fail outage,ok")
    may_finish = asyncio.Event()
    monkeypatch.setattr(
        "corral.bridge.worker.late_tasks.own_turns.enforce_limits", lambda _: may_finish.wait()
    )
    async with asyncio.TaskGroup() as group:
        group.create_task(fail_own_turn(chat, task))
        await chat.wait_for_row(f"{PLANNED} AND origin = 'late'")
        await chat.ledger.execute(DUE)
        async with chat.ledger.connection() as connection:
            waiting = await automatic_retries.list_waiting(connection)
        may_finish.set()
    assert [row["is_due"] for row in waiting] == [False]
    await make_due(chat)
    await chat.wait_for_row(IDLE)
    own_turn, message = chat.agent.sends[2:]
    assert (own_turn.chat.task, message.text) == (task, "fail outage,ok")


@pytest.mark.parametrize("has_placeholder", [False, True])
async def test_the_own_turns_notice_also_announces_such_a_message(
    chat, stops, may_respond, has_placeholder
):
    await chat.start(placeholder_after_s=0.01 if has_placeholder else 60)
    may_respond.set()
    await chat.ask("@scout reply tests")
    may_respond.clear()
    message = await chat.write("@scout fail unsent,unsent,ok")
    await chat.wait_for(lambda: len(chat.prompts) == 2, "the message's attempt")
    if has_placeholder:
        await chat.wait_for_row(NOTICE, message)
    await fail_own_turn(chat, chat.agent.sends[0].chat.task, followed=0)
    may_respond.set()
    await chat.outcome(message)
    assert await chat.ledger.fetchval(WAITING) == 2
    assert len(chat.find_posts("I will keep trying")) == 1
    assert len(chat.find_posts("Waiting for the retry of an earlier")) == has_placeholder

    # A message that is written after that notice gets its own.
    await chat.outcome(await chat.write("@scout fail unsent"))
    assert len(chat.find_posts("I will keep trying")) == 2


async def test_such_a_message_does_not_run_if_that_retry_is_stopped(chat, stops):
    await fail_behind_own_turn(chat)
    notice = chat.find_posts("I will keep trying", DIRECT)[-1]
    await chat.write("!stop", room=DIRECT, **reply(notice["event_id"]))
    await chat.wait_for_post("the work before it has not finished", DIRECT)
    assert len(chat.agent.sends) == 2


async def test_a_retry_that_finds_its_task_finished_posts_nothing(chat):
    await chat.start()
    await fail(chat, "fail outage,quiet")
    await make_due(chat)
    assert len(chat.agent.sends) == 2
    assert not chat.find_posts("NOTHING_TO_REPORT", DIRECT)
    assert await count_faults(chat) == (0, 0)
