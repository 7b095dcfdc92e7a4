"""Following a task: questions, approvals, failed polls and partial output."""

import asyncio

import pytest
import pytest_asyncio

from corral.bridge.matrix.messages import HOW_TO_ANSWER
from corral.bridge.ports import (
    Artifact,
    PossiblySent,
    Refused,
    Task,
    TaskState,
    TaskView,
    Unreachable,
)
from corral.bridge.worker.following.progress import ASKING
from corral.bridge.worker.following.questions import STILL_WAITING
from corral.bridge.worker.job.context import AgentPolicy
from corral.bridge.worker.reply import RETRY_OFFER
from corral.local.servers.wait import until_async, until_true
from tests.contract.bridge.ledger.bridge import PATIENCE_S, Bridge
from tests.contract.bridge.ledger.kit import ALICE, mention

pytestmark = pytest.mark.suite("ci")

ANSWERED = ("delivered", "answered")
NOT_APPLIED = "NOTICE answer_not_delivered"
QUESTION = "QUESTION which one?"


@pytest_asyncio.fixture(loop_scope="session")
async def bridge(one_target):
    async with Bridge(one_target, reconcile_timeout_s=PATIENCE_S) as made:
        yield made


def questions(bridge):
    return [event.text for event in bridge.peers.rooms.questions()]


async def polled(bridge, times):
    wanted = bridge.peers.agent.gets + times
    await until_true(lambda: bridge.peers.agent.gets >= wanted, PATIENCE_S, "more polls")


def next_send(agent, response, *, arrives):
    async def send(submission):
        del agent.send
        if arrives:
            await agent.send(submission)
        return response

    agent.send = send


@pytest.mark.parametrize("times_out", [False, True])
async def test_an_unchanged_status_is_no_new_question(bridge, times_out):
    agent = bridge.peers.agent
    await bridge.receive(mention("a", text="slow inf color"))
    await bridge.wait_for_question()
    if times_out:
        next_send(agent, PossiblySent("a2a_timeout"), arrives=True)
    await bridge.answer()
    await polled(bridge, 5)
    agent.tasks["task-1"].lag_s = 0
    assert await bridge.quiet() == [ANSWERED]
    assert bridge.peers.rooms.said() == ["Finished.", QUESTION, "color: blue"]
    assert len(agent.sends) == 2


async def test_a_question_is_repeated_if_the_answer_seems_lost(one_target):
    async with Bridge(one_target, reconcile_timeout_s=0.1) as bridge:
        await bridge.receive(mention("a", text="ask color"))
        await bridge.wait_for_question()
        next_send(bridge.peers.agent, PossiblySent("a2a_timeout"), arrives=False)
        await bridge.answer()
        await bridge.answer("red", question=2)
        assert await bridge.quiet() == [ANSWERED]
        assert bridge.peers.rooms.said()[1:] == [QUESTION, QUESTION + STILL_WAITING, "color: red"]


async def test_a_refused_answer_gets_a_notice_and_another_chance(bridge):
    await bridge.receive(mention("a", text="ask color"))
    await bridge.wait_for_question()
    next_send(bridge.peers.agent, Refused("a2a_rpc_invalid_params"), arrives=False)
    await bridge.answer()
    await bridge.answer("red", question=2)
    assert await bridge.quiet(2) == [ANSWERED, ("denied", "answer_not_delivered")]
    assert {"color: red", NOT_APPLIED} <= set(bridge.peers.rooms.said())


async def test_thirty_identical_questions_each_get_the_askers_answer(bridge):
    await bridge.receive(mention("a", text="quiz 30 x"))
    await bridge.answer("not mine", sender="@bob:example.org")
    for number in range(1, 31):
        await bridge.answer(str(number), question=number)
    assert (await bridge.quiet())[0] == ANSWERED
    assert questions(bridge) == [QUESTION] * 30
    sent = [(one.question_id, one.text) for one in bridge.peers.agent.sends[1:31]]
    assert sent == [(f"q{number}", str(number)) for number in range(1, 31)]


@pytest.mark.suite("quick")
@pytest.mark.parametrize("evidence", ["follows", "age", "timestamp", "quote"])
async def test_a_late_yes_does_not_approve_the_next_question(bridge, evidence):
    """Each case leaves only one sign that the answer was not meant for the open question."""
    rooms = bridge.peers.rooms
    await bridge.receive(mention("a", text="quiz 2 x"))
    late = rooms.answer(await bridge.wait_for_question(), "late yes", follows=None)
    await bridge.answer("yes")
    await bridge.wait_for_question(2)
    if evidence == "quote":
        rooms.record("$other", rooms.user_id("scout"), f"Another job? {HOW_TO_ANSWER}", None)
        rooms.record(late.event_id, ALICE, late.text, "$other")
    elif evidence != "timestamp":
        del rooms.timeline[late.event_id]
    late.follows = rooms.questions()[0].event_id if evidence == "follows" else None
    late.age_s = 3_600.0 if evidence == "age" else 0.0
    await bridge.receive(late)
    await until_true(lambda: len(rooms.said()) > 3, PATIENCE_S, "a reaction to the late answer")
    assert rooms.said() == [ASKING, QUESTION, QUESTION, NOT_APPLIED]
    await bridge.answer("no", question=2)
    await bridge.quiet(2)
    assert rooms.said()[-1] == "x: yes: no"


@pytest.mark.suite("quick")
async def test_an_answer_cannot_approve_a_question_that_was_not_shown(bridge):
    rooms = bridge.peers.rooms
    await bridge.receive(mention("a", text="quiz 2 x"))
    first = await bridge.wait_for_question()
    rooms.problems = [Unreachable("down")] * 10_000
    await bridge.answer("yes")

    async def is_posting():
        return len(controls := await bridge.controls()) == 3 and controls[-1][1] == "prepared"

    await until_async(is_posting, PATIENCE_S, "the second question")
    early = rooms.answer(first, "yes", follows=None)
    del rooms.timeline[early.event_id]  # its timestamp would give it away
    await bridge.receive(early)
    left = len(rooms.problems)  # an attempt that is under way may not have seen the answer
    await until_true(lambda: len(rooms.problems) < left, PATIENCE_S, "another failure")
    rooms.problems.clear()
    await bridge.answer("no", question=2)
    await bridge.quiet(2)
    assert {"x: yes: no", NOT_APPLIED} <= set(rooms.said())


@pytest.mark.parametrize(("state", "said"), [
    (TaskState.WORKING, "color"), (TaskState.FAILED, f"FAILED {RETRY_OFFER}"),
])  # fmt: skip
async def test_a_task_is_followed_while_its_question_is_open(bridge, state, said):
    await bridge.receive(mention("a", text="ask color"))
    await bridge.wait_for_question()
    task = bridge.peers.agent.tasks["task-1"]
    task.state, task.polls_left = state, 2
    await bridge.quiet()
    assert bridge.peers.rooms.said()[1:] == [QUESTION, said]


async def test_a_question_stored_without_its_identity_is_not_repeated(bridge):
    """Schema version 4 had no question id."""
    await bridge.receive(mention("a", text="slow 0.3 color"))
    await bridge.wait_for_question()
    await bridge.pool.execute("UPDATE bridge_delegations SET question_id = NULL")
    await polled(bridge, 1)
    await bridge.answer()
    assert await bridge.quiet() == [ANSWERED]
    assert bridge.peers.rooms.said() == ["Finished.", QUESTION, "color: blue"]


async def test_a_second_question_may_come_in_an_artifact(bridge):
    agent, state = bridge.peers.agent, TaskState.INPUT_REQUIRED
    views = [
        TaskView("t", "c", state, "which one?", status_id="q1", status_time="1"),
        TaskView("t", "c", state, "", (Artifact("a", "", text="what size?"),), status_time="2"),
        TaskView("t", "c", TaskState.COMPLETED, "done"),
    ]

    async def get(*_):
        return Task(views[len(agent.sends) - 1])

    async def send(submission):
        agent.sends.append(submission)
        return await get()

    agent.send, agent.get = send, get
    await bridge.receive(mention("a"))
    for number in (1, 2):
        await bridge.answer(question=number)
    assert await bridge.quiet() == [ANSWERED]
    assert bridge.peers.rooms.said() == ["Finished.", QUESTION, "QUESTION what size?", "done"]


async def test_a_direct_reply_commits_with_its_answer(one_target):
    async with Bridge(one_target, lease_s=3_600.0) as bridge:  # no renewal rewrites the row
        await bridge.receive(mention("a", text="direct color"))
        await bridge.wait_for_question()
        bridge.peers.rooms.send = lambda *_: asyncio.Event().wait()
        await bridge.answer()
        await bridge.reaches("reply_pending")
        row = await bridge.pool.fetchrow(
            "SELECT result, d.xmin = c.xmin FROM bridge_delegations d"
            " JOIN bridge_delegation_controls c USING (job_id) WHERE c.kind = 'continuation'"
        )
        assert tuple(row) == ("color: blue", True)


@pytest.mark.parametrize(("code", "reason", "polls"), [
    ("a2a_http_500", "task_unreachable", 5), ("a2a_answer_too_large", "result_too_large", 1),
])  # fmt: skip
async def test_failed_polls_end_dead_with_their_cause(bridge, code, reason, polls):
    bridge.peers.agent.get_answers = [Unreachable(code)] * 34
    await bridge.receive(mention("a", text="task inf x"))
    assert await bridge.quiet() == [("dead", reason)]
    assert ((await bridge.rows())[0]["error_code"], bridge.peers.agent.gets) == (code, polls)
    assert bridge.peers.rooms.said() == [f"NOTICE {reason}"]


async def test_a_proposed_context_is_dropped_if_the_agent_refuses_it(one_target):
    async with Bridge(one_target, agent=AgentPolicy(reconcile=True)) as bridge:
        next_send(bridge.peers.agent, Refused("a2a_rpc_invalid_params"), arrives=False)
        await bridge.receive(mention("a", text="reply x"))
        assert await bridge.quiet() == [ANSWERED]
        assert [one.context_id for one in bridge.peers.agent.begun] == [None]


@pytest.mark.parametrize(("interval_s", "edits"), [(3_600, ["so far 1 …"]), (0, [])])
async def test_partial_output_is_a_rate_limited_edit(one_target, interval_s, edits):
    policy = {"placeholder_after_s": 0.0, "partial_output_interval_s": interval_s}
    async with Bridge(one_target, **policy) as bridge:
        await bridge.receive(mention("a", text="stream inf done"))
        await polled(bridge, 5)
        bridge.peers.agent.finish()
        await bridge.quiet()
        rooms = bridge.peers.rooms
        assert [one.text for one in rooms.events if one.content.get("corral.partial")] == edits
        assert rooms.said() == ["done"]


@pytest.mark.parametrize("killed", [False, True])
async def test_a_delayed_partial_edit_cannot_hide_the_reply(one_target, killed):
    async with Bridge(one_target, placeholder_after_s=0.0, lease_s=3.0) as bridge:
        rooms, delayed = bridge.peers.rooms, []
        send = rooms.send

        async def delaying(*request):
            if delayed or not request[-1].get("corral.partial"):
                return await send(*request)
            delayed.append(request)
            bridge.peers.agent.finish()
            return await asyncio.Future() if killed else Unreachable("http_504")

        rooms.send = delaying
        await bridge.receive(mention("a", text="stream inf done"))
        await until_true(lambda: delayed, PATIENCE_S, "a partial edit")
        if killed:
            await bridge.stop()
        async with Bridge(one_target, bridge.peers) as other:
            assert await other.quiet() == [ANSWERED]
        await send(*delayed[0])
        assert rooms.events[-1].text == "done"
