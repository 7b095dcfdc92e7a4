"""Jobs that no Matrix event started are admitted once, and run like any other."""

import pytest

from corral.bridge import ports
from corral.bridge.domain import QUIET_REPLY, Limits, Origin, Reason
from corral.bridge.ledger.queue import unprompted
from corral.bridge.ledger.queue.unprompted import UnpromptedJob
from corral.bridge.matrix.messages import RoomContents, locate_job
from tests.contract.bridge.ledger.bridge import Bridge
from tests.contract.bridge.ledger.kit import ALICE, ROOM, mention

pytestmark = pytest.mark.suite("ci")


def job(key, prompt="", **fields):
    given = {"origin": Origin.WEBHOOK, "name": "ci", "room_id": ROOM, "ghost": "scout"} | fields
    return UnpromptedJob(key=key, prompt=prompt, **given)


async def admit(bridge, *jobs, **options):
    async with bridge.pool.connection() as connection, connection.transaction():
        return await unprompted.admit(connection, jobs, bridge.policy.limits, **options)


@pytest.mark.suite("quick")
async def test_a_job_runs_once_even_after_its_row_is_purged(bridge):
    first, second = await admit(bridge, job("1", "reply one"), job("1", "reply two"))
    await bridge.quiet()
    await bridge.pool.execute("DELETE FROM bridge_delegations")
    [third] = await admit(bridge, job("1", "reply three", ghost="other"))
    assert [one.duplicate for one in (first, second, third)] == [False, True, True]
    assert bridge.peers.rooms.said() == ["one"]


async def test_messages_and_other_jobs_share_the_queue(one_target):
    async with Bridge(one_target, limits=Limits(room_queue_capacity=2)) as bridge:
        await bridge.receive(mention("a", text="task inf first"))
        _, full = await admit(bridge, job("1", "reply second"), job("2", "reply later"))
        assert (full.stored, full.refusal) == (False, Reason.ROOM_QUEUE_FULL)
        assert (await bridge.receive(mention("b"))).denied == 1
        await admit(bridge, job("3"), post_refusals=True)
        await bridge.reaches("awaiting_task")
        bridge.peers.agent.finish()
        await bridge.quiet(4)
        await admit(bridge, job("2", "reply later"))
        await bridge.quiet(5)
        said, notice = bridge.peers.rooms.said(), "NOTICE queue_room_capacity_rejected"
        assert [text for text in said if text != notice] == ["first", "second", "later"]
        assert said.count(notice) == 2


async def test_the_owner_gets_the_question(bridge):
    await admit(bridge, job("1", "ask done", owner=ALICE, quiet=True))
    question = await bridge.wait_for_question()
    await bridge.wait_until_stored(question)
    await bridge.answer(reply_to=question.event_id)
    assert await bridge.quiet() == [("delivered", "answered")]


@pytest.mark.suite("quick")
async def test_without_an_owner_a_question_is_denied(bridge):
    await admit(bridge, job("1", "ask done"))
    await bridge.quiet()
    assert bridge.peers.rooms.said() == ["NOTICE nobody_to_ask"]
    assert len(bridge.peers.agent.cancels) == 1


async def test_a_quiet_job_posts_only_a_report(one_target):
    async with Bridge(one_target, placeholder_after_s=0) as bridge:
        replies = QUIET_REPLY, f"{QUIET_REPLY} except the disk"
        await admit(bridge, *(job(text, f"task 0 {text}", quiet=True) for text in replies))
        reasons = [reason for _, reason in await bridge.quiet(2)]
        assert reasons == ["nothing_to_report", "answered"]
        assert bridge.peers.rooms.said() == [replies[1]]


@pytest.mark.suite("quick")
async def test_a_job_with_a_task_only_polls_and_leaves_the_rooms_context_alone(bridge):
    agent = bridge.peers.agent
    task = await agent.send(ports.Submission("scout", "m", "old", None, "task 0 built", ALICE))
    await admit(bridge, job("t", origin=Origin.LATE, task_id=task.view.task_id, context_id="old"))
    await bridge.receive(mention("a", text="reply next"))
    await bridge.quiet(2)
    assert bridge.peers.rooms.said() == ["built", "next"]
    assert [sent.context_id for sent in agent.sends[1:]] == [None]


def test_a_post_names_its_origin_and_refers_to_no_event():
    contents, place = RoomContents(), locate_job(ROOM, "webhook:ci:1", None, "webhook", "ci")
    [reply] = contents.answer(place, "Green.", failed=False, our_id="x")
    assert (reply["body"], reply.get("m.relates_to")) == ("Webhook ci:\n\nGreen.", None)
    in_thread = locate_job(ROOM, "late:scout:1", "$root", "late", "scout")
    notice = contents.notice(in_thread, Reason.TASK_LOST, our_id="x")
    assert notice["m.relates_to"]["event_id"] == "$root"
    assert "!retry" not in notice["body"]
