"""A pull request's event is one turn or notice in a real room, wherever the chat's side is killed.

The test plays the runner: it adds the events to the outbox, as cowboy would. The real runner does
not know the pull request, so each turn ends quietly, and a retry says that it will not continue.
"""

import itertools
import uuid
from datetime import UTC, datetime, timedelta

import pytest
import pytest_asyncio

from corral.bridge import crashpoints
from corral.bridge.chat import pull_texts
from corral.bridge.ledger.database import connection
from corral.bridge.ledger.queue import automatic_retries
from corral.core.wire import chats
from corral.core.wire.pulls import EventKind, PullEvent
from corral.core.wire.run_facts import RunFacts
from corral.core.wire.status_facts import FACTS_FIELD, StatusFacts
from corral.gateway.crashpoints import LATE
from corral.local.servers.wait import until_async
from corral.local.stack.bridge import BRIDGE
from corral.local.stack.gateway import GATEWAY, SOURCE
from corral.runner.follow.texts import NOT_CONTINUED
from tests.crash.test_chain_acp import room
from tests.crash.test_chain_continuations import make_due
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.chain.stack import AGENT, PATIENCE_S, ChainStack

__all__ = ["room"]
pytestmark = pytest.mark.asyncio(loop_scope="module")
KILLS = [
    (GATEWAY, LATE),
    (BRIDGE, crashpoints.PULL_WRITTEN),
    (BRIDGE, crashpoints.PULL_ADMITTED),
    (BRIDGE, crashpoints.RESULT),
]
NUMBERS = itertools.count(1)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain():
    ready_to_start()
    async with ChainStack() as made:
        yield made


class Runner:
    """Reports on one pull request, which the room's first request has pushed."""

    def __init__(self, chain, room, redis):
        self.chain = chain
        self.room = room
        self.redis = redis
        self.pull = uuid.uuid4().hex

    async def push(self):
        request = await self.room.ask("open it")
        await self.room.final("OPEN IT")
        (self.job,) = await self.chain.jobs(request)
        (self.outbox,) = await self.redis.keys(f"*{AGENT}*{SOURCE}*outbox")
        newest = "SELECT channel, task_id FROM tasks ORDER BY id DESC LIMIT 1"
        [(channel, thread)] = self.chain.tasks(newest)
        self.route = {"sender": self.room.person.user_id, "channel": channel, "thread": thread}
        await self.emit("push", EventKind.PUSHED)

    async def emit(self, name, kind, **fields):
        audience = (chats.digest_user(self.room.person.user_id),)
        task = self.job["job_id"]
        event = PullEvent(
            id=name, kind=kind, pull=self.pull, number=12, task=task, audience=audience, **fields
        )
        entry = self.route | {"slot": "late", "outcome": "completed", "content": f"News {name}."}
        entry["message_id"] = f"{AGENT}.{SOURCE}.0.1-{next(NUMBERS)}"
        entry[FACTS_FIELD] = StatusFacts(carried=RunFacts(pull_event=event).to_json()).encode()
        await self.redis.xadd(self.outbox, entry)

    async def fail_turn(self, event):
        """Store what a usage limit would have left of that turn."""
        fail = """UPDATE bridge_delegations SET reason = 'run_failed', retryable = true
                   WHERE pull_event = $1 RETURNING job_id"""
        async with connection(self.chain.ledger) as ledger:
            due_at = datetime.now(UTC) + timedelta(hours=1)
            await automatic_retries.store(await ledger.fetchval(fail, event), due_at, ledger)

    async def list_turns(self):
        """Wait until the room's jobs have ended, and return the events that became turns."""

        async def is_idle():
            async with connection(self.chain.ledger) as ledger:
                return await ledger.fetchval(
                    "SELECT count(*) = count(terminal_at) FROM bridge_delegations"
                )

        await until_async(is_idle, PATIENCE_S, "the jobs to end")
        rows = self.chain.tasks("SELECT chat FROM messages ORDER BY id")
        described = [chats.decode(chat.encode()) for (chat,) in rows]
        return [chat.pull_event for chat in described if chat.pull == self.pull]


@pytest_asyncio.fixture(loop_scope="module")
async def runner(chain, room):
    async with await chain.deployment.admin() as redis:
        made = Runner(chain, room, redis)
        await made.push()
        yield made


async def test_each_event_is_one_turn_or_notice_and_a_stop_is_final(chain, room, runner):
    async def kill_at(victim, point, act):
        await chain.arm(victim, f"{point}:1")
        await act
        await chain.killed(victim)
        await chain.start(victim)

    async def has_turns():
        return len(await runner.list_turns()) >= len(turns)

    turns = []
    await runner.list_turns()
    ready = runner.emit("ready", EventKind.NOTICE, rings=True)
    await kill_at(BRIDGE, crashpoints.REPLY_SENT, ready)
    first = await room.sees("News ready.")
    assert first["content"]["msgtype"] == "m.text"
    for number, (victim, point) in enumerate(KILLS):
        turns.append(f"turn{number}")
        await kill_at(victim, point, runner.emit(turns[-1], EventKind.TURN))
        await until_async(has_turns, PATIENCE_S, "a turn")
        await runner.list_turns()
        await kill_at(victim, point, runner.emit(f"calm{number}", EventKind.NOTICE))
        await runner.emit(turns[-1], EventKind.TURN)
        await room.sees(f"News calm{number}.")
        assert await runner.list_turns() == turns

    await runner.fail_turn(turns[-1])
    await kill_at(BRIDGE, crashpoints.PULL_DEFERRED, runner.emit("behind", EventKind.TURN))
    await make_due(chain)
    turns += [turns[-1], "behind"]
    assert await runner.list_turns() == turns

    stop = room.person.say(room.id, "!stop", reply_to=first["event_id"])
    await kill_at(BRIDGE, crashpoints.INTAKE, stop)
    await room.sees("no more work on pull request 12")
    await runner.emit("late", EventKind.TURN)
    assert (await room.final("News late."))["body"].endswith(pull_texts.STOPPED)
    assert await runner.list_turns() == turns
    assert [post["msgtype"] for post in room.posts("News calm")] == ["m.notice"] * len(KILLS)
    assert len(room.posts("News ready")) == 1
    (retry,) = room.posts("Pull request 12:")
    assert retry["body"].endswith(NOT_CONTINUED)
    assert len(room.posts("no more work")) == 1
