"""Kill the gateway at each of its crash points, with Redis and cowboy behind it.

The client retries with the same message id, as the idempotency extension allows. The result must be
one task, one reply and one agent start.
"""

import asyncio
import contextlib
import sqlite3
from collections.abc import AsyncIterator, Iterator

import pytest

from corral.bridge.a2a.agents import HttpAgents
from corral.bridge.ports import Canceled, Submission, Task, TaskState, TaskView
from corral.core import crashpoints
from corral.core.control_socket import ask
from corral.gateway import crashpoints as points
from corral.gateway.domain import late_task_id
from corral.local.servers.wait import until_async, until_true
from tests import suites
from tests.contract.kit import AGENT, CAT, PAIRS, House
from tests.harness.gateway_process import SOURCE, GatewayProcess

WAIT_S = 120
POINTS = [points.SENT, points.ADDED, points.PUBLISHED, points.READ, points.SETTLED]


@contextlib.contextmanager
def running(gateway: GatewayProcess, *arms: str) -> Iterator[GatewayProcess]:
    gateway.start(*arms)
    try:
        yield gateway
    finally:
        gateway.kill()


@pytest.fixture
def gateway(house: House) -> GatewayProcess:
    return GatewayProcess(house.base / "gateway", house.topology, AGENT)


@pytest.fixture
async def house() -> AsyncIterator[House]:
    changes = {SOURCE: {"runner": dict(CAT), "late_output": True}}
    async with House(PAIRS[1], only=(SOURCE,), changes=changes) as found:
        await found.start()
        yield found


def message(text: str) -> Submission:
    return Submission(AGENT, "m-1", "c-1", None, text, "@ann:example.org")


async def task_of(agents: HttpAgents, ours: Submission) -> Task:
    """The same message until there is an answer."""

    async def sent() -> Task | None:
        answer = await agents.send(ours)
        return answer if isinstance(answer, Task) else None

    found = await until_async(sent, WAIT_S, "an answer to the message")
    assert found is not None
    return found


async def killed(gateway: GatewayProcess, agents: HttpAgents) -> None:
    """Sends until it has killed itself: before its answer or after it, as the point has it."""

    async def over() -> bool:
        if gateway.ended() is None:
            await agents.send(message("hello"))
        return gateway.ended() is not None

    await until_async(over, WAIT_S, "the kill")
    await gateway.died()


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    "point", suites.mark_cases(POINTS, "gateway.publish.added", pytest.mark.suite("quick"))
)
async def test_killed_at(house: House, gateway: GatewayProcess, point: str) -> None:
    async with gateway.client() as agents:
        with running(gateway, point):
            await killed(gateway, agents)
        with running(gateway):
            task = await task_of(agents, message("hello"))

            async def ended() -> Task | None:
                answer = await agents.get(AGENT, task.view.task_id)
                done = isinstance(answer, Task) and answer.view.state is TaskState.COMPLETED
                return answer if isinstance(answer, Task) and done else None

            found = await until_async(ended, WAIT_S, "the end of the task")
            assert found is not None
            assert found.view.text == "hello"
            assert (await task_of(agents, message("hello"))).view == found.view
    assert starts(house) == 1


def starts(house: House) -> int:
    """How often the agent was started, by its ledger."""
    ledger = house.topology.ledger(AGENT)
    with contextlib.closing(sqlite3.connect(f"file:{ledger}?mode=ro", uri=True)) as conn:
        found: int = conn.execute("SELECT sum(starts) FROM turns").fetchone()[0]
    return found


async def test_killed_at_a_cancel(house: House, gateway: GatewayProcess) -> None:
    """The cancel is committed and not answered; the task is over, and the agent is told."""
    await house.stop("runner")
    async with gateway.client() as agents:
        with running(gateway, points.CANCELED):
            task_id = (await task_of(agents, message("hello"))).view.task_id
            assert not isinstance(await agents.cancel(AGENT, task_id), Canceled)
            await gateway.died()
        with running(gateway):
            assert (await task_of(agents, message("hello"))).view.state is TaskState.CANCELED


async def test_killed_when_an_overdue_task_has_ended(house: House, gateway: GatewayProcess) -> None:
    """Its end is committed and nobody was told: not who waits, nor the agent."""
    await house.stop("runner")
    async with gateway.client() as agents:
        with running(gateway):
            await task_of(agents, message("hello"))
            await until_true(lambda: is_published(house), WAIT_S, "the entry")
        gateway.environ["GATEWAY_TASK_TIMEOUT_S"] = "0.001"
        with running(gateway, points.SWEPT):
            await gateway.died()
        with running(gateway):
            view = (await task_of(agents, message("hello"))).view
            await until_async(lambda: is_in(agents, view, TaskState.FAILED), WAIT_S, "the timeout")

            async def is_cancelled() -> bool:  # the gateway trims the outbox as it reads
                return (await house.counters(SOURCE)).get("cancelled") == 1

            await until_async(is_cancelled, WAIT_S, "cowboy to cancel the turn")


async def test_killed_after_requeueing_a_lost_entry(house: House, gateway: GatewayProcess) -> None:
    await house.stop("daemon")
    async with gateway.client() as agents:
        with running(gateway, points.REQUEUED):
            view = (await task_of(agents, message("hello"))).view
            await until_true(lambda: is_published(house), WAIT_S, "the entry")
            await house.admin("FLUSHALL")
            await gateway.died()
        await house.start("daemon")
        with running(gateway):
            await until_async(lambda: is_in(agents, view, TaskState.COMPLETED), WAIT_S, "the reply")
    assert starts(house) == 1


@pytest.mark.suite("ci")
async def test_killed_when_late_output_is_a_task(house: House, gateway: GatewayProcess) -> None:
    async with gateway.client() as agents:
        with running(gateway, points.LATE):
            view = (await task_of(agents, message("hello"))).view
            await until_async(lambda: is_in(agents, view, TaskState.COMPLETED), WAIT_S, "the reply")
            [(turn_id,)] = house.ledger_rows("SELECT turn_id FROM turns")
            socket = house.topology.runtime_dir / AGENT / "reply.sock"
            post = {"op": "post", "turn_id": turn_id, "key": "k", "body": "bW9yZQ=="}
            late_id = (await asyncio.to_thread(ask, socket, post))["turn_id"]
            await gateway.died()
        with running(gateway):

            async def is_read() -> bool:
                return not await house.outbox(SOURCE)

            await until_async(is_read, WAIT_S, "the entry to be read again")
            late = (await agents.get(AGENT, late_task_id(AGENT, late_id))).view
            assert (late.context_id, late.state, late.text) == ("c-1", TaskState.COMPLETED, "more")


def is_published(house: House) -> bool:
    [file] = (house.base / "gateway").rglob("gateway.db")
    with contextlib.closing(sqlite3.connect(f"file:{file}?mode=ro", uri=True)) as conn:
        return conn.execute("SELECT state FROM tasks").fetchall() == [("working",)]


async def is_in(agents: HttpAgents, view: TaskView, state: TaskState) -> bool:
    answer = await agents.get(AGENT, view.task_id)
    return isinstance(answer, Task) and answer.view.state is state


@pytest.mark.suite("ci")
def test_every_point_is_killed_at() -> None:
    registered = {name for name in crashpoints.registered() if name.startswith("gateway.")}
    assert registered == {*POINTS, points.CANCELED, points.SWEPT, points.REQUEUED, points.LATE}
