"""A busy, sleeping or offline agent is waited for, and nothing reaches it twice."""

import asyncio
from dataclasses import replace

import pytest

from corral.bridge import crashpoints, ports
from corral.bridge.intake.notices import room_notices
from corral.bridge.ledger.queue import waits as notices
from corral.bridge.matrix.messages import PARTIAL, PLACEHOLDER
from corral.bridge.worker.following import poll
from corral.bridge.worker.job import cancellations, waits
from corral.core.failures.kinds import Leftover
from corral.core.failures.texts import LEFTOVERS
from corral.core.wire.push_line import LABEL
from corral.core.wire.status_facts import Failure
from corral.core.wire.waits import Wait
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.unit.bridge.sample_events import reply

pytestmark = pytest.mark.suite("ci")
quick = pytest.mark.suite("quick")
GATEWAY = ports.Card(
    "agent", "1.0", 86_400, turn_timeout_s=3_600, approval_timeout_s=7_200, wait_timeout_s=86_400
)
FAST = {"retry_max_s": 0.02, "claim_interval_s": 0.05}
LOST = ports.PossiblySent("a2a_disconnected")
SETTLED = "SELECT count(cancel_due_at) = 0 FROM bridge_delegations"
IS_POLLED = "SELECT max(polls) > 0 FROM bridge_delegations"


class Link:
    """The network to scout. A call whose name is in `swallows` is lost, and cuts the link."""

    def __init__(self, agent):
        self.is_cut = False
        self.has_card = True
        self.swallows = set()
        self.failures = 0
        for name in ("card", "send", "get", "cancel", "find"):
            setattr(agent, name, self._guard(name, getattr(agent, name)))

    def _guard(self, name, call):
        async def guarded(first, *rest):
            if name in self.swallows and not self.is_cut:
                self.swallows.remove(name)
                self.is_cut = True
                return LOST
            is_cached = name == "card" and self.has_card
            if not self.is_cut or is_cached or getattr(first, "agent", first) != "scout":
                return await call(first, *rest)
            self.failures += 1
            kind = ports.NotSent if name in {"send", "cancel"} else ports.Unreachable
            return kind("a2a_connect")

        return guarded


@pytest.fixture(autouse=True)
def link(chat, monkeypatch):
    monkeypatch.setattr(waits, "OFFLINE_AFTER_S", 0)
    monkeypatch.setattr(poll, "QUEUED_AFTER_S", 0)
    monkeypatch.setattr(notices, "NOTICE_AFTER_S", 0)
    monkeypatch.setattr(room_notices, "INTERVAL_S", 0.05)
    chat.agent.card_answer = GATEWAY
    return Link(chat.agent)


async def let_pass(chat, time):
    columns = "created_at prepared_at task_known_at deadline_at input_deadline_at waiting_since"
    names = (*columns.split(), "running_since", "terminal_at")
    earlier = ", ".join(f"{name} = {name} - interval '{time}'" for name in names)
    await chat.ledger.execute(f"UPDATE bridge_delegations SET {earlier}")


async def wait_for_failures(chat, link, count):
    link.failures = 0
    await chat.wait_for(lambda: link.failures >= count, "failed calls")


async def wait_for_polls(chat):
    chat.agent.gets = 0
    await chat.wait_for(lambda: chat.agent.gets >= 3, "polls")


async def start_task(chat):
    asked = await chat.write("@scout task inf done")
    await chat.wait_for_row(IS_POLLED)
    return asked


async def read_run_time_s(chat):
    return await chat.ledger.fetchval("SELECT sum(run_time_s) FROM bridge_usage")


@pytest.mark.parametrize("room", [pytest.param(DIRECT, marks=quick), ROOM])
async def test_a_queued_task_is_shown_and_uses_no_deadline_or_budget(chat, room):
    await chat.start(**FAST, task_timeout_s=600)
    asked = await chat.write("@scout queued 0 done", room=room)
    notice = await chat.wait_for_post("the agent is busy", room)
    assert notice["content"][PARTIAL]
    assert "up to 24 hours" in notice["content"]["body"]
    await let_pass(chat, "3h")
    await chat.write("!status", room=room)
    await chat.wait_for_post("s old). Waiting: the agent is busy", room)
    assert await chat.ask("@scout reply x", room=ROOM if room == DIRECT else DIRECT) == "answered"
    assert not chat.find_posts(PLACEHOLDER, room)
    chat.agent.tasks["task-1"].wait = None
    chat.agent.finish(after_polls=3)
    assert await chat.outcome(asked) == "answered"
    assert await read_run_time_s(chat) < 600


async def test_a_request_without_a_free_worker_is_told(chat):
    await chat.start(**FAST, concurrency=1)
    await start_task(chat)
    await chat.write("reply x", room=DIRECT)
    await chat.wait_for_post("too many other requests", DIRECT)
    await chat.write("@scout reply y")
    await chat.write("!status")
    await chat.wait_for_post("Waiting for an earlier request")


@pytest.mark.parametrize(
    ("call", "response", "status"),
    [
        pytest.param("send", ports.NotSent("a2a_tls"), "Not sent yet", marks=quick),
        ("send", ports.AuthFailed("http_401"), "Not sent yet"),
        ("card", ports.Unreachable("a2a_http_404"), "Not sent yet"),
        ("send", None, "Waiting for the agent's response"),
    ],
)
async def test_the_status_calls_no_unsent_request_working(chat, call, response, status):
    async def fail(_request):
        return response or await asyncio.Event().wait()

    setattr(chat.agent, call, fail)
    await chat.start(retry_initial_s=600, retry_max_s=600)
    await chat.write("@scout reply x")
    tried = "error_code IS NOT NULL" if response else "attempts > 0"
    await chat.wait_for_row(f"SELECT {tried} FROM bridge_delegations")
    await chat.write("!status")
    text = (await chat.wait_for_post("Open requests"))["content"]["body"]
    assert status in text
    assert "working" not in text


async def start_two_agents(chat, **settings):
    """Return four rooms that have both agents. There is one slot."""
    rooms = [f"!room{number}:example.org" for number in range(4)]
    for room in rooms:
        chat.server.create_room(room, ALICE, SCOUT, "@other:example.org")
    agents = {name: {"url": chat.url} for name in ("scout", "other")}
    await chat.start(**FAST | settings, concurrency=1, agents=agents)
    return rooms


async def queue_task(chat, room, wait):
    asked = await chat.write("@scout queued 0 first", room=room)
    await chat.wait_for(lambda: chat.agent.tasks, "the task")
    chat.agent.tasks["task-1"].wait = wait
    await chat.wait_for_row("SELECT 1 FROM bridge_delegations WHERE wait_cause = $1", wait.value)
    return asked


@pytest.mark.parametrize(
    ("wait", "others_pass"),
    [
        pytest.param(Wait.RESTART, True, marks=quick),
        (Wait.INBOX, True),
        (Wait.AGENT, True),
        (Wait.QUESTIONS, True),
        (Wait.BUSY, False),
    ],
)
async def test_a_task_that_waits_at_its_agent_keeps_its_slot(chat, wait, others_pass):
    rooms = await start_two_agents(chat)
    await queue_task(chat, rooms[0], wait)
    await let_pass(chat, "2 minutes")
    later = [await chat.write("@scout reply later", room=room) for room in rooms[1:3]]
    other = await chat.write("@other reply other", room=rooms[3])
    await chat.wait_for_post("Your request runs as soon as it can", rooms[2])
    if others_pass:
        assert await chat.outcome(other) == "answered"
    await wait_for_polls(chat)
    assert chat.prompts[1:] == (["reply other"] if others_pass else [])
    chat.agent.tasks["task-1"].wait = None
    for asked in (*later, other):
        assert await chat.outcome(asked) == "answered"


@quick
async def test_a_send_of_unknown_outcome_keeps_its_slot(chat, link):
    await chat.start(**FAST | {"retry_max_s": 600}, concurrency=1, scout={"idempotent": True})
    link.swallows.add("send")
    first = await chat.write("@scout reply first")
    await chat.wait_for_post("may still be running there")

    # The agent returns before the message is due to be sent again.
    postpone = "UPDATE bridge_delegations SET due_at = now() + $1::text::interval"
    await chat.wait_for_row(f"{postpone} WHERE lease_owner IS NULL RETURNING 1", "5 minutes")
    link.is_cut = False
    later = await chat.write("reply later", room=DIRECT)
    await chat.wait_for_row(
        "SELECT 1 FROM bridge_delegations WHERE wait_cause = 'workers' OR terminal_at IS NOT NULL"
    )
    assert chat.prompts == []
    await chat.ledger.execute(f"{postpone} WHERE terminal_at IS NULL", "0")
    assert [await chat.outcome(asked) for asked in (first, later)] == ["answered"] * 2
    assert chat.prompts == ["reply first", "reply later"]


async def test_a_task_in_a_short_restart_keeps_its_slot_from_other_agents(chat):
    rooms = await start_two_agents(chat)
    await queue_task(chat, rooms[0], Wait.RESTART)
    other = await chat.write("@other reply other", room=rooms[1])
    await wait_for_polls(chat)
    assert len(chat.prompts) == 1
    chat.agent.tasks["task-1"].wait = None
    assert await chat.outcome(other) == "answered"


@pytest.mark.parametrize("wait", [Wait.TERMINAL, Wait.CONVERSATION])
async def test_a_task_that_waits_for_a_person_has_no_slot(chat, wait):
    rooms = await start_two_agents(chat)
    await queue_task(chat, rooms[0], wait)
    assert await chat.ask("@scout reply x", room=rooms[1]) == "answered"


async def test_an_answer_and_a_cancellation_need_no_slot(chat):
    rooms = await start_two_agents(chat)
    asked = await chat.write("@scout ask x")
    question = await chat.wait_for_question()
    await chat.write("@scout queued 0 x", room=rooms[0])
    # Its one notice may blame the slot, which the question's job holds while it polls.
    await chat.wait_for_row("SELECT 1 FROM bridge_delegations WHERE wait_cause = 'busy'")
    dropped = await chat.write("@scout reply never", room=rooms[1])
    await chat.write("!cancel", room=rooms[1])
    assert await chat.outcome(dropped) == "canceled"
    await chat.write("yes", **reply(question))
    assert await chat.outcome(asked) == "answered"


@quick
async def test_an_offline_agents_task_keeps_its_slot_and_holds_up_no_other_agent(chat, link):
    # The backoff must outgrow an attempt, or one of scout's two jobs is always due first.
    rooms = await start_two_agents(chat, retry_initial_s=0.02, retry_max_s=2)
    await start_task(chat)
    link.is_cut = True
    await chat.wait_for_post("may still be running there")
    later = await chat.write("@scout reply later", room=rooms[0])
    await chat.wait_for_post("offline. Your request runs when it is back", rooms[0])
    assert await chat.ask("@other reply passed", room=rooms[0]) == "answered"

    # The agent returns before the next poll of its task.
    postpone = "UPDATE bridge_delegations SET due_at = now() + $1::text::interval WHERE polls > 0"
    await chat.start(**FAST | {"retry_max_s": 600}, concurrency=1)
    await chat.ledger.execute(postpone, "5 minutes")
    await chat.wait_for_row(
        "SELECT 1 FROM bridge_delegations WHERE polls > 0 AND lease_owner IS NULL"
    )
    link.is_cut = False
    await chat.wait_for_row("SELECT 1 FROM bridge_delegations WHERE wait_cause = 'workers'")
    assert chat.prompts == ["task inf done", "reply passed"]
    chat.agent.finish()
    await chat.ledger.execute(postpone, "0")
    assert await chat.outcome(later) == "answered"


@quick
async def test_an_older_request_without_a_slot_does_not_starve_the_task_that_has_it(chat, link):
    async def end_outage_before_retry(event_id):
        await chat.wait_for_row(
            "UPDATE bridge_delegations SET due_at = now() + interval '5 minutes' WHERE "
            "event_id = $1 AND wait_cause = 'offline' AND lease_owner IS NULL RETURNING 1",
            event_id,
        )
        link.is_cut = False

    # Without a delay, one request is always due, as one of hundreds would be.
    await chat.start(**FAST | {"retry_max_s": 600}, retry_initial_s=1e-6, concurrency=1)
    link.is_cut = True
    older = await chat.write("reply older", room=DIRECT)
    await end_outage_before_retry(older)
    newer = await start_task(chat)
    link.is_cut = True
    await end_outage_before_retry(newer)

    chat.agent.finish()
    await chat.ledger.execute("UPDATE bridge_delegations SET due_at = now()")
    assert [await chat.outcome(asked) for asked in (newer, older)] == ["answered"] * 2


@quick
async def test_a_sleep_ends_no_turn(chat):
    await chat.start(**FAST)
    asked = await start_task(chat)
    await let_pass(chat, "3 days")
    chat.agent.finish(after_polls=2)
    assert await chat.outcome(asked) == "answered"
    assert await read_run_time_s(chat) < 600


@pytest.mark.parametrize(
    ("card", "settings", "time"),
    [
        (GATEWAY, {}, "26h"),
        (GATEWAY, {"task_timeout_s": 600}, "11m"),
        (replace(GATEWAY, wait_timeout_s=None), {}, "11m"),
    ],
    ids=["backstop", "operator", "older"],
)
async def test_a_hung_agent_times_out_with_its_actions(chat, card, settings, time):
    async def cancel(_agent, task_id):
        return ports.Canceled(
            ports.TaskView(task_id, "c", ports.TaskState.CANCELED, actions="Ran `make`.")
        )

    chat.agent.card_answer = card
    chat.agent.cancel = cancel
    await chat.start(**FAST, **settings)
    asked = await start_task(chat)
    earlier = f"UPDATE bridge_delegations SET deadline_at = deadline_at - interval '{time}'"
    await chat.ledger.execute(earlier)
    assert await chat.outcome(asked) == "task_timeout"
    assert chat.find_posts("Ran `make`.")
    assert not chat.find_posts("may still run")


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    ("warning", "failure"),
    [
        ("Any words.", Failure(leftovers="kept")),
        ("It has pushed.", Failure(pushes="It has pushed.")),
        (LEFTOVERS[Leftover.EARLIER_RUN], None),
        (cancellations.UNCONFIRMED, None),
    ],
)
async def test_a_cancellation_says_what_may_still_run(chat, warning, failure):
    is_confirmed = warning != cancellations.UNCONFIRMED

    async def cancel(_agent, task_id):
        view = ports.TaskView(task_id, "c", ports.TaskState.CANCELED, cost_pending=not is_confirmed)
        actions = f"{warning}\n\nRan `make`." if is_confirmed else ""
        return ports.Canceled(replace(view, actions=actions, failure=failure))

    chat.agent.cancel = cancel
    await chat.start(**FAST)
    asked = await start_task(chat)
    await chat.write("!cancel")
    assert await chat.outcome(asked) == "task_canceled"
    assert chat.find_posts(f"Canceled by {ALICE}. {warning}")
    assert not chat.find_posts("Ran `make`.")


@quick
async def test_a_slow_stop_is_confirmed_once_with_its_pushes_across_kills(chat, monkeypatch):
    views = [ports.TaskView("task-1", "c", ports.TaskState.CANCELED, cost_pending=True)]
    polls = []
    is_polling = asyncio.Event()

    async def get(_agent, _task_id):
        polls.append(views[-1])
        return ports.Task(views[-1])

    async def hang(_agent, _task_id):
        is_polling.set()
        await asyncio.Future()

    async def cancel(_agent, _task_id):
        chat.agent.get = get
        return ports.Canceled(views[-1])

    def kill_at_confirmation(point):
        if point == crashpoints.STOP_CONFIRMED:
            chat.request_stop()

    monkeypatch.setattr(cancellations, "crashpoint", kill_at_confirmation)
    monkeypatch.setattr(room_notices, "INTERVAL_S", 0.05)
    chat.agent.cancel = cancel
    await chat.start(**FAST)
    asked = await start_task(chat)
    await chat.write("!cancel")
    assert await chat.outcome(asked) == "task_canceled"
    (notice,) = chat.find_posts("may still run")
    assert notice["content"]["body"].count("may still run") == 1

    # The restart cuts off a poll, whose claim holds until its lease ends.
    chat.agent.get = hang
    await chat.wait_for(is_polling.is_set, "a poll")
    await chat.stop()
    await chat.ledger.execute("UPDATE bridge_delegations SET cancel_due_at = now()")
    chat.agent.get = get
    polls.clear()
    await chat.start(**FAST)
    await chat.wait_for(lambda: len(polls) > 1, "the polls")
    assert not chat.find_posts(cancellations.CONFIRMED)
    views.append(replace(views[0], cost_pending=False, failure=Failure(pushes="It has pushed.")))
    await chat.wait_for_row(SETTLED)
    await chat.start(**FAST)
    await chat.wait_for_row("SELECT count(*) = count(done_at) FROM bridge_room_notices")
    (confirmation,) = chat.find_posts("It has pushed.")
    assert cancellations.CONFIRMED in confirmation["content"]["body"]


async def test_the_pushes_of_an_abandoned_task_that_has_finished_are_told(chat, link):
    await chat.start(**FAST, offline_wait_s=0.01)
    asked = await start_task(chat)
    link.is_cut = True
    assert await chat.outcome(asked) == "task_unreachable"
    chat.agent.tasks["task-1"].text = f"Dropped.\n\n{LABEL} Pushed it."
    chat.agent.finish()
    link.is_cut = False
    await chat.wait_for_post("Pushed it.")
    assert not chat.find_posts("Dropped.")


@pytest.mark.parametrize("has_card", [pytest.param(True, marks=quick), False])
async def test_a_message_waits_across_a_restart_and_runs_once(chat, link, has_card):
    link.is_cut = True
    link.has_card = has_card
    await chat.start(**FAST, task_timeout_s=600)
    asked = await chat.write("@scout task 0.01 done")
    await chat.wait_for_post(
        "offline. Your request runs when it is back. I wait for up to 12 hours"
    )
    await let_pass(chat, "3h")
    await chat.start(**FAST, task_timeout_s=600)
    await wait_for_failures(chat, link, 6)
    link.is_cut = False
    assert await chat.outcome(asked) == "answered"
    assert chat.prompts == ["task 0.01 done"]
    assert len(chat.find_posts("offline")) == 1


async def test_a_waiting_message_can_be_cancelled_or_expires_and_is_retried(chat, link):
    link.is_cut = True
    await chat.start(**FAST)
    dropped = await chat.write("@scout reply never", BOB)
    asked = await chat.write("@scout reply again")
    await chat.wait_for(lambda: len(chat.find_posts("12 hours")) == 2, "both notices")
    await chat.write("!cancel", BOB)
    assert await chat.outcome(dropped) == "canceled"
    await wait_for_failures(chat, link, 2)
    await let_pass(chat, "13h")
    assert await chat.outcome(asked) == "agent_unreachable"
    link.is_cut = False
    assert await chat.ask("!retry") == "answered"
    assert chat.prompts == ["reply again"]


async def test_an_operators_attempt_limit_stays(chat, link):
    link.is_cut = True
    await chat.start(**FAST, attempts_max=3)
    assert await chat.ask("@scout reply x") == "agent_unreachable"
    assert link.failures == 3


async def test_other_agents_pass_an_offline_one(chat, link):
    room = "!both:example.org"
    chat.server.create_room(room, ALICE, "@scout:example.org", "@other:example.org")
    link.is_cut = True
    await chat.start(**FAST, agents={name: {"url": chat.url} for name in ("scout", "other")})
    await chat.write("@scout reply one", room=room)
    last = await chat.write("@scout reply two", room=room)
    assert await chat.ask("@other reply passed", room=room) == "answered"
    link.is_cut = False
    assert await chat.outcome(last) == "answered"
    assert chat.prompts == ["reply passed", "reply one", "reply two"]


@pytest.mark.parametrize("card", [pytest.param(GATEWAY, marks=quick), ports.Card("agent", "1.0")])
async def test_a_stored_reply_is_fetched_on_return(chat, link, card):
    chat.agent.card_answer = card
    await chat.start(**FAST)
    asked = await start_task(chat)
    link.is_cut = True
    await chat.wait_for_post("may still be running there")
    chat.agent.finish()
    await let_pass(chat, "3h")
    await wait_for_failures(chat, link, 2)
    assert await chat.ledger.fetchval("SELECT poll_failures FROM bridge_delegations") == 0
    link.is_cut = False
    assert await chat.outcome(asked) == "answered"
    assert len(chat.prompts) == 1


async def test_the_placeholder_claims_no_work_during_an_outage(chat, link):
    await chat.start(**FAST, placeholder_after_s=0)
    await start_task(chat)
    link.is_cut = True
    await chat.wait_for_post("* Waiting: the agent is offline.")
    link.is_cut = False
    await chat.wait_for_post(f"* {PLACEHOLDER}")
    assert len(chat.find_posts("m.new_content")) == 2


async def test_a_silent_agent_is_announced_before_the_request_times_out(chat, monkeypatch):
    monkeypatch.setattr(waits, "SILENT_AFTER_S", 0.05)
    responds = asyncio.Event()

    async def card(_agent):
        await responds.wait()
        return GATEWAY

    chat.agent.card = card
    await chat.start(**FAST)
    asked = await chat.write("@scout reply x")
    await chat.wait_for_post("offline")
    responds.set()
    assert await chat.outcome(asked) == "answered"


async def test_an_answer_in_time_outlasts_the_questions_timeout(chat, link):
    await chat.start(**FAST)
    asked = await chat.write("@scout ask x")
    question = await chat.wait_for_question()
    link.is_cut = True
    await let_pass(chat, "1h")  # within the card's timeout
    await wait_for_failures(chat, link, 2)
    await chat.write("yes", **reply(question))
    await chat.wait_for_post("does not have your answer yet")
    await let_pass(chat, "3h")
    await wait_for_failures(chat, link, 2)
    link.is_cut = False
    assert await chat.outcome(asked) == "answered"
    assert chat.prompts == ["ask x", "yes"]


@pytest.mark.parametrize("text", ["task inf x", "ask x"])
async def test_a_persons_cancellation_is_kept(chat, link, text):
    await chat.start(**FAST)
    asked = await chat.write(f"@scout {text}")
    await wait_for_polls(chat)
    link.is_cut = True
    await chat.write("!cancel")
    await chat.wait_for_post("The work may still run")
    link.is_cut = False
    assert await chat.outcome(asked) == "task_canceled"
    assert chat.agent.cancels == ["task-1"]


@pytest.mark.parametrize(
    ("time", "swallows", "idempotent", "cancels"),
    [
        pytest.param("2 days", set(), False, 1, marks=quick),
        ("8 days", set(), False, 0),
        pytest.param("2 days", {"cancel"}, False, 0, marks=quick),
        ("2 days", {"cancel"}, True, 1),
    ],
)
async def test_an_abandoned_task_is_cancelled_on_return(
    chat, link, time, swallows, idempotent, cancels
):
    await chat.start(**FAST, offline_wait_s=0.01, scout={"idempotent": idempotent})
    asked = await start_task(chat)
    link.is_cut = True
    assert await chat.outcome(asked) == "task_unreachable"
    assert chat.find_posts("may still run. I keep trying to cancel it for up to 7 days")
    await let_pass(chat, time)
    if time == "8 days":
        await chat.wait_for_row(SETTLED)
    link.swallows |= swallows
    link.is_cut = False
    await chat.wait_for(lambda: not link.swallows, "the lost call")
    link.is_cut = False
    await chat.wait_for_row(SETTLED)
    assert len(chat.agent.cancels) == cancels


@pytest.mark.parametrize("idempotent", [pytest.param(False, marks=quick), True])
async def test_a_possibly_sent_cancellation_is_repeated_only_if_idempotent(chat, link, idempotent):
    await chat.start(**FAST, scout={"idempotent": idempotent})
    asked = await start_task(chat)
    link.swallows.add("cancel")
    await chat.write("!cancel")
    await wait_for_failures(chat, link, 1)
    chat.agent.finish(after_polls=2)
    link.is_cut = False
    assert await chat.outcome(asked) == ("task_canceled" if idempotent else "answered")


@quick
async def test_a_possibly_sent_message_to_another_agent_stays_unknown(chat, link):
    await chat.start(**FAST)
    link.swallows.add("send")
    assert await chat.ask("@scout reply x") == "call_uncertain"


@pytest.mark.parametrize(
    ("meanwhile", "reason"),
    [("", "answered"), ("cancel", "call_abandoned"), ("retention", "call_uncertain")],
)
async def test_a_possibly_sent_message_waits_for_an_idempotent_agent(chat, link, meanwhile, reason):
    await chat.start(**FAST, task_timeout_s=600, scout={"idempotent": True})
    link.swallows.add("send")
    asked = await chat.write("@scout task 0.01 x")
    await chat.wait_for_post("may still be running there")
    await let_pass(chat, "3h")
    if meanwhile == "cancel":
        await chat.write("!cancel")
    if meanwhile == "retention":
        chat.agent.card_answer = replace(GATEWAY, idempotent_for_s=3_600)
    link.is_cut = False
    assert await chat.outcome(asked) == reason
    assert len(chat.prompts) == (reason == "answered")
