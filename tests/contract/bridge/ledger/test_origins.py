"""Every origin of a job meets the same access check, queue limits and budgets."""

from dataclasses import replace

import pytest

from corral.bridge import ports
from corral.bridge.budgets import Budget, Budgets, Scope
from corral.bridge.domain import Limits, Origin
from corral.bridge.incoming import REFUSED
from corral.bridge.intake.addressing import Addressing
from corral.bridge.intake.parsing import events
from corral.bridge.intake.parsing.mentions import Ghosts
from corral.bridge.intake.rooms.lookups import Lookups
from corral.bridge.ledger.late_tasks import late
from corral.bridge.ledger.transactions.conversations import Conversations
from corral.bridge.limits import AllowList, Policy, Rate
from corral.bridge.matrix.directory import RoomDirectory
from corral.bridge.origins import FORGE_ORIGINS
from corral.local.servers.wait import until_async
from tests.contract.bridge.ledger.bridge import PATIENCE_S, Bridge
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM, mention
from tests.contract.bridge.ledger.test_unprompted import admit, job
from tests.unit.bridge.sample_events import event, reply, text

pytestmark = pytest.mark.suite("ci")

USERS = events.Users(Ghosts.of("example.org", {"scout": "scout"}), frozenset())
ACCESS = {
    "removed user": {"senders": AllowList((BOB,))},
    "removed room": {"rooms": AllowList(("!other:example.org",))},
}
LIMITS = {
    "full queue": Limits(room_queue_capacity=1),
    "spent budget": Limits(budgets=Budgets({(Scope.AGENT, "scout"): Budget(runs=0)})),
}
FULL, SPENT = "queue_room_capacity_rejected", "agent_budget_exhausted"
# test_pulls.py and test_issue_tasks.py have the others.
ORIGINS = [origin for origin in Origin if origin not in FORGE_ORIGINS]
# What becomes of a job whose agent asks Alice a question, for a message, a schedule, a webhook
# and late output. A hook is the operator's, so it runs. Late output has done its work already.
OUTCOMES = {
    "nothing": ("answered",) * 4,
    "removed user": ("ignored", "owner_without_access", "asker_gone", "skipped"),
    "removed room": ("ignored", "owner_without_access", "asker_gone", "skipped"),
    "refused device": ("device_unverified",) * 4,
    "full queue": (FULL, FULL, FULL, "answered"),
    "spent budget": (SPENT, SPENT, SPENT, "answered"),
}


async def write(bridge, policy, content, **fields):
    """Take Alice's message through intake. Return whether the ledger ignored it."""
    rooms, store = bridge.peers.rooms, Conversations(bridge.pool)
    lookups = Lookups(rooms, RoomDirectory(rooms), store)
    received = [event(content, number=next(rooms.numbers), sender=ALICE, room_id=ROOM, **fields)]
    received[0]["unsigned"]["age"] = 0
    addressing = Addressing(USERS, policy, rooms.homeserver().rules, store, lookups)
    classified = events.classify(received, USERS, policy.unwelcome)
    return (await bridge.receive(*await addressing.resolve(classified, received, 0.0))).ignored


async def start(bridge, policy, origin, device):
    """Offer a job. Return why it was not stored, if so."""
    if origin is Origin.MESSAGE:
        return await write(bridge, policy, text("@scout ask x"), **device) and "ignored"
    if origin is not Origin.LATE:
        [verdict] = await admit(bridge, job("1", "ask x", origin=origin, owner=ALICE))
        return not verdict.stored and verdict.refusal
    await bridge.pool.execute("INSERT INTO bridge_contexts VALUES ($1, 'scout', 'c')", f"{ROOM}\nx")
    task = await bridge.peers.agent.send(ports.Submission("scout", "m", "c", None, "ask x", ALICE))
    listed = ports.LateTask(1, task.view.task_id, "c", "", "", False, ALICE)
    limits = bridge.policy.limits
    result = await late.admit_task(bridge.pool, "scout", listed, limits, policy.access_refusal)
    return result is not late.Result.ADMITTED and result


async def follow(bridge, policy, device):
    """Answer the job's question if it asks one, and return the latest reason."""

    async def find_reason():
        return (await bridge.rows())[-1]["reason"]

    async def is_waiting():
        return await find_reason() or ("question", "applied", None) in await bridge.controls()

    await until_async(is_waiting, PATIENCE_S, "a question or an end")
    if not await find_reason():
        question = await bridge.wait_for_question()
        await write(bridge, policy, text("yes", **reply(question.event_id)), **device)
    return await until_async(find_reason, PATIENCE_S, "an end")


@pytest.mark.parametrize("obstacle", OUTCOMES)
@pytest.mark.parametrize("origin", ORIGINS)
async def test_an_origin_meets_an_obstacle(one_target, origin, obstacle):
    policy = Policy(Rate(0, 1), Rate(0, 1), **ACCESS.get(obstacle, {}))
    device = {REFUSED: "device_unverified"} if obstacle == "refused device" else {}
    async with Bridge(one_target, limits=LIMITS.get(obstacle, Limits()), access=policy) as bridge:
        if obstacle == "full queue":
            await bridge.receive(mention("busy", text="task inf busy", sender=BOB))
        outcome = await start(bridge, policy, origin, device) or await follow(
            bridge, policy, device
        )
        assert outcome == OUTCOMES[obstacle][ORIGINS.index(origin)]
        answers = [sent.text for sent in bridge.peers.agent.sends if sent.task_id]
        assert answers == (["yes"] if outcome == "answered" else [])


async def test_a_request_that_waited_is_refused_once_its_sender_is_removed(one_target):
    policy = Policy(Rate(0, 1), Rate(0, 1), **ACCESS["removed user"])
    async with Bridge(one_target, access=policy) as bridge:
        await bridge.receive(mention("a", text="reply x"))
        assert await bridge.quiet() == [("denied", "sender_not_allowed")]


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    "limit", ["room_queue_capacity", "global_queue_capacity", "agent_queue_capacity"]
)
async def test_unprompted_work_leaves_half_of_each_limit_to_people(one_target, limit):
    async with Bridge(one_target, limits=replace(Limits(), **{limit: 4})) as bridge:
        await bridge.stop()
        offers = [
            job(key, origin=origin) for key in "12" for origin in (Origin.WEBHOOK, Origin.SCHEDULE)
        ]
        offers += [job(f"late{n}", origin=Origin.LATE, task_id=f"t{n}") for n in range(8)]
        stored = [verdict.stored for verdict in await admit(bridge, *offers)]
        assert stored == [True, True, False, False, *[True] * 8]
        committed = await bridge.receive(*(mention(name) for name in "abc"))
        assert (committed.accepted, committed.denied) == (2, 1)
