"""The job state machine on a real ledger, for every response from the agent and the room."""

import pytest

from corral.bridge.domain import Limits
from corral.bridge.incoming import Cancel, Committed, Refusal
from corral.bridge.ledger import restores
from corral.bridge.ledger.database import Target
from corral.bridge.ports import (
    AuthFailed,
    Card,
    Forbidden,
    GetResult,
    Limited,
    NotSent,
    Task,
    TaskGone,
    TaskState,
    TaskView,
    TooLarge,
    Unreachable,
)
from corral.bridge.worker.following.progress import ASKING
from corral.bridge.worker.job.context import AgentPolicy, AuthBackoff
from corral.bridge.worker.reply import RETRY_OFFER
from corral.local.servers.wait import until_true
from tests.contract.bridge.ledger.bridge import PATIENCE_S, Bridge
from tests.contract.bridge.ledger.kit import ALICE, ROOM, mention

pytestmark = pytest.mark.suite("ci")


async def test_a_mention_is_answered(target: Target) -> None:
    async with Bridge(target) as bridge:
        await bridge.receive(mention("a", text="reply hello"))
        assert await bridge.quiet() == [("delivered", "answered")]
        assert bridge.peers.rooms.said() == ["hello"]
        [row] = await bridge.rows()
        assert row["primary_event_id"] == bridge.peers.rooms.events[0].event_id
        assert (row["prompt"], row["result"], row["artifacts"]) == (None, None, None)
        assert row["attempts"] == 1


@pytest.mark.parametrize(("text", "end", "said"), [
    ("task 0.2 done", ("delivered", "answered"), "done"),
    ("fail", ("delivered", "task_failed"), f"FAILED {RETRY_OFFER}"),
    ("reject", ("denied", "task_rejected"), "NOTICE task_rejected"),
    ("auth", ("denied", "auth_required"), "NOTICE auth_required"),
    ("refuse", ("denied", "agent_refused"), "NOTICE agent_refused"),
    ("lost x", ("ambiguous", "call_uncertain"), "NOTICE call_uncertain"),
    pytest.param("down 2 up", ("delivered", "answered"), "up", marks=pytest.mark.suite("quick")),
    ("unauthorized 7 up", ("delivered", "answered"), "up"),
    ("down 5 up", ("dead", "agent_unreachable"), "NOTICE agent_unreachable"),
    ("reply a|b|c", ("delivered", "answered"), "a"),
])  # fmt: skip
async def test_each_agent_response_leads_to_its_terminal_state(
    bridge: Bridge, text: str, end: tuple[str, str], said: str
) -> None:
    await bridge.receive(mention("a", text=text))
    assert await bridge.quiet() == [end]
    assert bridge.peers.rooms.said()[0] == said
    assert len(bridge.peers.agent.sends) <= 1


async def test_an_unknown_ghost_is_denied(bridge: Bridge) -> None:
    await bridge.receive(mention("a", ghost="nobody"))
    assert await bridge.quiet() == [("denied", "agent_unknown")]


@pytest.mark.suite("quick")
@pytest.mark.parametrize("reason", ["not_a_member", "room_encrypted", "message_too_old"])
async def test_preflight_refuses_before_the_agent_is_called(bridge, reason):
    await bridge.stop()
    await bridge.receive(mention("a"))
    if reason == "not_a_member":
        bridge.peers.rooms.absent.add("scout")
    elif reason == "room_encrypted":
        bridge.peers.rooms.states[ROOM, "m.room.encryption"] = {"algorithm": "megolm"}
    else:
        await bridge.pool.execute("UPDATE bridge_delegations SET created_at = '2020-01-01'")
    bridge.start()
    await bridge.quiet()
    assert (bridge.peers.rooms.said(), bridge.peers.agent.sends) == ([f"NOTICE {reason}"], [])


@pytest.mark.suite("quick")
async def test_a_restored_job_is_not_reported_as_not_run(bridge):
    await bridge.stop()
    await bridge.receive(mention("a"))
    await bridge.pool.execute("UPDATE bridge_delegations SET created_at = '2020-01-01'")
    await bridge.pool.execute("INSERT INTO bridge_storage (storage_id) VALUES ('the original')")
    await bridge.pool.execute(restores.SQL["detect"])
    bridge.start()
    await bridge.quiet()
    assert (bridge.peers.rooms.said(), bridge.peers.agent.sends) == (["NOTICE may_have_run"], [])


async def test_an_unreachable_card_is_tried_again_before_any_attempt(one_target: Target) -> None:
    async with Bridge(one_target, attempts_max=10_000) as bridge:
        bridge.peers.agent.card_answer = Unreachable("timeout")
        await bridge.receive(mention("a", text="reply x"))
        await bridge.wait_for_failures(2)
        bridge.peers.agent.card_answer = Card("agent", "1.0")
        assert await bridge.quiet() == [("delivered", "answered")]
        assert (await bridge.rows())[0]["never_left"] == 0


async def test_a_long_task_has_placeholder_progress_and_edit(one_target: Target) -> None:
    async with Bridge(one_target, placeholder_after_s=0.0) as bridge:
        await bridge.receive(mention("a", text="progress 1.5 the end"))
        assert await bridge.quiet() == [("delivered", "answered")]
        said = bridge.peers.rooms.said()
        assert said[0] == "the end"
        assert 1 <= len(said[1:]) <= bridge.policy.limits.progress_posts_max
        assert all(one.startswith("PROGRESS ") for one in said[1:])
        assert len(set(said)) == len(said)
        [row] = await bridge.rows()
        assert row["edit_event_id"]
        assert {state for _, state, _ in await bridge.controls()} == {"applied"}


async def test_artifacts_follow_the_primary_event_each_with_its_id(bridge: Bridge) -> None:
    await bridge.receive(mention("a", text="artifacts 3 see|below"))
    await bridge.quiet()
    assert bridge.peers.rooms.said() == [
        "see", "below", "ARTIFACT file-0", "ARTIFACT file-1", "ARTIFACT file-2",
    ]  # fmt: skip
    [row] = await bridge.rows()
    ids = [event.event_id for event in bridge.peers.rooms.events]
    assert [row["primary_event_id"], *row["part_event_ids"]] == ids


async def test_a_question_is_asked_and_answered_in_its_thread(bridge: Bridge) -> None:
    await bridge.receive(mention("a", text="ask color"))
    await bridge.wait_for_question()
    rooms = bridge.peers.rooms
    assert rooms.said() == [ASKING, "QUESTION which one?"]
    assert await bridge.answer() == Committed(controls=1)
    assert await bridge.quiet() == [("delivered", "answered")]
    assert rooms.said()[-1] == "color: blue"
    assert [one.text for one in bridge.peers.agent.begun] == ["ask color", "blue"]
    rows = await bridge.pool.fetch("SELECT * FROM bridge_delegation_controls")
    assert [row["payload"] for row in rows] == [None, None]
    assert {row["state"] for row in rows} == {"applied"}


async def test_any_definite_response_clears_an_auth_failure(
    bridge: Bridge,
) -> None:
    await bridge.receive(mention("a", text="task 600 x"))
    await bridge.reaches("awaiting_task")
    agent, pauses = bridge.peers.agent, bridge.coordinator.pauses
    agent.get_answers = [AuthFailed("http_401"), TaskGone()]
    await until_true(lambda: pauses.failing == ["scout"], PATIENCE_S, "the refusal")
    assert await bridge.quiet() == [("ambiguous", "task_lost")]
    assert pauses.failing == []
    # Likewise for the homeserver.
    rooms = bridge.peers.rooms
    rooms.problems = [AuthFailed("http_401"), TooLarge(), TooLarge()]
    await bridge.receive(mention("b", text="reply x"))
    assert (await bridge.quiet(2))[1] == ("dead", "reply_undeliverable")
    assert pauses.failing == []


async def test_an_auth_failure_expires(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pauses = AuthBackoff()
    pauses.pause("scout", -1.0)
    assert pauses.failing == ["scout"]  # the next try may be refused, too
    monkeypatch.setattr("corral.bridge.worker.job.context.AUTH_FAILURE_TTL_S", 0.5)
    assert pauses.failing == []


UNSENT: list[NotSent | AuthFailed] = [NotSent("refused")] * 7 + [AuthFailed("http_401")] * 2


async def test_an_unsent_answer_is_retried(bridge: Bridge) -> None:
    await bridge.receive(mention("a", text="ask color"))
    bridge.peers.agent.unsent = [*UNSENT]
    await bridge.answer()
    assert await bridge.quiet() == [("delivered", "answered")]
    assert bridge.peers.rooms.said()[-1] == "color: blue"
    assert ("continuation", "applied", None) in await bridge.controls()


@pytest.mark.parametrize("word", ["ask", "task 600"])
async def test_an_unsent_control_ends_at_the_jobs_deadline(one_target: Target, word: str) -> None:
    async with Bridge(one_target) as bridge:
        await bridge.receive(mention("a", text=f"{word} x"))
        await bridge.reaches("awaiting_input" if word == "ask" else "awaiting_task")
        bridge.peers.agent.unsent = [NotSent("refused")] * 10_000
        await bridge.receive(Cancel("$x", ROOM, ALICE, "$a", 0))
        await until_true(lambda: len(bridge.peers.agent.unsent) < 9_999, PATIENCE_S, "two tries")
        clock = "input_deadline_at" if word == "ask" else "deadline_at"
        await bridge.pool.execute(f"UPDATE bridge_delegations SET {clock} = now()")
        end = ("denied", "input_timeout") if word == "ask" else ("ambiguous", "task_timeout")
        assert await bridge.quiet() == [end]
        assert ("cancel", "dead", "refused") in await bridge.controls()


@pytest.mark.suite("quick")
async def test_nobody_answers_the_question(one_target: Target) -> None:
    async with Bridge(one_target, input_wait_timeout_s=0.5) as bridge:
        await bridge.receive(mention("a", text="ask color"))
        assert await bridge.quiet() == [("denied", "input_timeout")]
        assert len(bridge.peers.agent.cancels) == 1


async def test_the_tasks_deadline_ends_it(one_target: Target) -> None:
    async with Bridge(one_target, agent=AgentPolicy(task_timeout_s=0.3)) as bridge:
        await bridge.receive(mention("a", text="task 600 x"))
        assert await bridge.quiet() == [("ambiguous", "task_timeout")]
        # The task no longer takes up capacity at the agent.
        assert len(bridge.peers.agent.cancels) == 1


@pytest.mark.suite("quick")
async def test_a_task_times_out_despite_auth_failures(one_target: Target) -> None:
    async with Bridge(one_target, agent=AgentPolicy(task_timeout_s=0.5)) as bridge:
        bridge.peers.agent.get_answers = [AuthFailed("http_401")] * 10_000
        await bridge.receive(mention("a", text="task 600 x"))
        assert await bridge.quiet() == [("ambiguous", "task_timeout")]
        assert (await bridge.rows())[0]["error_code"] == "http_401"


async def test_a_refused_credential_blocks_a_room_for_an_hour_at_most(bridge: Bridge) -> None:
    bridge.peers.agent.card_answer = AuthFailed("http_401")
    await bridge.receive(mention("a", text="reply x"))
    pauses = bridge.coordinator.pauses
    await until_true(lambda: pauses.failing == ["scout"], PATIENCE_S, "the refusal")
    assert await bridge.states() == [("pending", None)]
    await bridge.pool.execute("UPDATE bridge_delegations SET created_at = now() - interval '2 h'")
    assert await bridge.quiet() == [("dead", "agent_unreachable")]


@pytest.mark.parametrize("unsent", [[], UNSENT])
async def test_a_task_is_cancelled_while_it_runs(bridge, unsent):
    bridge.peers.agent.unsent = [*unsent]
    await bridge.receive(mention("a", text="task 600 x"))
    await bridge.reaches("awaiting_task")
    await bridge.receive(Cancel("$x", ROOM, ALICE, "$a", 0))
    assert await bridge.quiet() == [("denied", "task_canceled")]
    assert len(bridge.peers.agent.cancels) == 1
    assert await bridge.controls() == [("cancel", "applied", None)]


async def test_a_cancel_during_a_poll_skips_the_poll_delay(
    bridge: Bridge, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent, real = bridge.peers.agent, bridge.peers.agent.get
    monkeypatch.setattr("corral.bridge.domain.poll_delay_s", lambda *_: 3_600.0)

    async def get(name: str, task_id: str) -> GetResult:
        if not agent.gets:
            await bridge.receive(Cancel("$x", ROOM, ALICE, "$a", 0))
            [running] = bridge.coordinator._running.values()
            await until_true(running.held.wake.is_set, PATIENCE_S, "the cancel to be heard")
        return await real(name, task_id)

    monkeypatch.setattr(agent, "get", get)
    await bridge.receive(mention("a", text="task 600 x"))
    assert await bridge.quiet() == [("denied", "task_canceled")]


@pytest.mark.suite("quick")
async def test_the_room_keeps_its_order_and_others_go_on(bridge: Bridge) -> None:
    await bridge.receive(
        mention("a", text="task inf first"),
        mention("b", text="reply second"),
        mention("c", text="reply third", room="!b"),
    )
    peers = bridge.peers
    await until_true(lambda: bool(peers.agent.gets and peers.rooms.events), PATIENCE_S, "the other")
    peers.agent.finish()
    await bridge.quiet(3)
    assert bridge.peers.rooms.said(ROOM) == ["first", "second"]
    assert bridge.peers.rooms.said()[0] == "third"


async def test_a_head_that_fails_does_not_starve_other_rooms(one_target: Target) -> None:
    async with Bridge(one_target, attempts_max=10_000) as bridge:
        await bridge.receive(mention("a", text="down 999"), mention("b", text="reply b", room="!b"))
        await bridge.reaches("delivered")
        bridge.peers.agent.tries[(await bridge.rows())[0]["a2a_message_id"]] = 999  # it is back
        await bridge.quiet(2)
        assert bridge.peers.rooms.said() == ["b", "up"]


async def test_limits_are_obeyed_rooms_joined_and_outages_waited_for(bridge: Bridge) -> None:
    rooms = bridge.peers.rooms
    rooms.must_join = True
    rooms.problems = [Limited(20), Unreachable("down"), AuthFailed("http_401")]
    await bridge.receive(mention("a", text="reply hello"))
    assert await bridge.quiet() == [("delivered", "answered")]
    assert rooms.said() == ["hello"]


@pytest.mark.parametrize(("problem", "reason"), [
    (TooLarge(), "reply_undeliverable"),
    (Forbidden("m_forbidden"), "room_refused"),
])  # fmt: skip
async def test_an_undeliverable_reply_ends_dead(
    bridge: Bridge, problem: TooLarge | Forbidden, reason: str
) -> None:
    bridge.peers.rooms.problems = [problem] * 4
    await bridge.receive(mention("a", text="reply hello"))
    assert await bridge.quiet() == [("dead", reason)]


@pytest.mark.suite("quick")
async def test_a_denied_mention_gets_one_notice(one_target: Target) -> None:
    async with Bridge(one_target, limits=Limits(room_queue_capacity=1)) as bridge:
        await bridge.receive(mention("a", text="task inf x"), mention("b"))
        await bridge.reaches("awaiting_task")
        await until_true(lambda: bool(bridge.peers.rooms.events), PATIENCE_S, "the refusal")
        bridge.peers.agent.finish()
        assert await bridge.quiet(2) == [
            ("delivered", "answered"),
            ("denied", "queue_room_capacity_rejected"),
        ]
        assert bridge.peers.rooms.said() == ["NOTICE queue_room_capacity_rejected", "x"]
        assert (await bridge.rows())[1]["notice_event_id"]


async def test_a_failing_notice_blocks_no_other_and_expires(bridge: Bridge) -> None:
    bridge.peers.rooms.faulty, told = {"gone"}, ["NOTICE sender_not_allowed"]
    refused = (
        Refusal(mention(ghost, ghost=ghost), "sender_not_allowed") for ghost in ("gone", "scout")
    )
    await bridge.receive(*refused)
    await until_true(lambda: bridge.peers.rooms.said() == told, PATIENCE_S, "the other")
    await bridge.pool.execute("UPDATE bridge_delegations SET created_at = now() - interval '25 h'")
    await bridge.quiet(2)
    assert [row["error_code"] for row in await bridge.rows()] == ["budget", None]


async def test_a_placeholder_is_pinned_and_unpinned(one_target: Target) -> None:
    async with Bridge(one_target, placeholder_after_s=0.0, pin=True) as bridge:
        rooms = bridge.peers.rooms
        rooms.pinned[ROOM] = ("$other",)
        await bridge.receive(mention("a", text="task inf x"))
        await until_true(lambda: len(rooms.pinned[ROOM]) == 2, PATIENCE_S, "the pin")
        bridge.peers.agent.finish()
        await bridge.quiet()
        assert rooms.pinned[ROOM] == ("$other",)
        assert await bridge.controls() == [("pin", "applied", None), ("unpin", "applied", None)]


async def test_a_failed_pin_does_not_fail_the_job(one_target: Target) -> None:
    async with Bridge(one_target, placeholder_after_s=0.0, pin=True) as bridge:
        bridge.peers.rooms.pins_forbidden = True
        await bridge.receive(mention("a", text="task 0.3 x"))
        assert await bridge.quiet() == [("delivered", "answered")]
        assert ("pin", "dead", "m_forbidden") in await bridge.controls()


async def test_a_lost_answer_is_reconciled_where_that_is_enabled(one_target: Target) -> None:
    async with Bridge(one_target, agent=AgentPolicy(reconcile=True)) as bridge:
        await bridge.receive(mention("a", text="lost found again"))
        assert await bridge.quiet() == [("delivered", "answered")]
        assert bridge.peers.rooms.said() == ["found again"]
        assert len(bridge.peers.agent.sends) == 1


@pytest.mark.suite("quick")
@pytest.mark.parametrize("declared", [True, False])
async def test_only_a_declared_and_enabled_target_is_sent_the_message_again(
    one_target: Target, declared: bool
) -> None:
    async with Bridge(one_target, agent=AgentPolicy(idempotent=True)) as bridge:
        agent = bridge.peers.agent
        agent.idempotent = True
        agent.card_answer = Card("agent", "1.0", idempotent_for_s=3600 if declared else None)
        await bridge.receive(mention("a", text="lost found"))
        end = ("delivered", "answered") if declared else ("ambiguous", "call_uncertain")
        assert await bridge.quiet() == [end]
        assert len(agent.sends) == 1 + declared
        assert len({one.message_id for one in agent.sends}) == 1
        assert len(agent.begun) == 1


@pytest.mark.suite("quick")
async def test_the_conversation_is_kept_for_each_room_and_ghost(bridge: Bridge) -> None:
    for name in ("a", "b"):
        await bridge.receive(mention(name, text="reply x"))
    await bridge.receive(mention("c", text="reply x", ghost="other"))
    await bridge.quiet(3)
    first, second, other = (one.context_id for one in bridge.peers.agent.sends)
    assert (first, second, other) == (None, "context-1", None)


async def test_a_healthy_poll_resets_the_count_of_failures(bridge: Bridge) -> None:
    almost = [Unreachable("x")] * (bridge.policy.attempts_max - 1)
    working = Task(TaskView("task-1", "context-1", TaskState.WORKING))
    agent = bridge.peers.agent
    agent.get_answers = [*almost, working, *almost, working]
    await bridge.receive(mention("a", text="task inf x"))
    await until_true(lambda: agent.gets > 2 * len(almost) + 2, PATIENCE_S, "healthy polls")
    assert (await bridge.rows())[0]["failures"] == 0
    agent.finish()
    assert await bridge.quiet() == [("delivered", "answered")]
