"""SIGKILL and restart the bridge at each of its crash points."""

import asyncio
import contextlib
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from corral.bridge import crashpoints
from corral.bridge.incoming import Cancel
from corral.bridge.ledger.database import Target
from corral.bridge.ports import TaskState
from corral.local.servers.postgres import PostgresServer, find_postgres
from corral.local.servers.wait import until_true
from tests import suites
from tests.contract.bridge.ledger.kit import ALICE, ROOM, mention
from tests.harness import postgres
from tests.harness.armed import known_points
from tests.harness.armed_process import PATIENCE_S
from tests.harness.bridge.cases import ASK, KILLS, REPLY, TASK, Kill, Person, problems
from tests.harness.bridge.checker import violations
from tests.harness.bridge.mutations import PLANTS
from tests.harness.bridge.peers import StubPeers
from tests.harness.bridge.process import BridgeProcess, over


@pytest.fixture(scope="module")
def server() -> Iterator[PostgresServer]:
    with postgres.server(max(find_postgres())) as made:
        yield made


@pytest.fixture(scope="module")
def ledger(server: PostgresServer) -> Target:
    return asyncio.run(postgres.create(server, "ledger"))


@pytest.mark.suite("ci")
def test_every_point_is_killed_at() -> None:
    own = {point for point in known_points("bridge") if point.startswith("bridge.")}
    assert {kill.point for kill in KILLS} == own


async def played(kill: Kill, ledger: Target, folder: Path, plant: str = "") -> list[str]:
    """Killed at the point, started again; what is wrong in the end."""
    await postgres.empty(ledger)
    peers, case = StubPeers(), kill.case
    serving = await peers.serve(folder / "peers.sock")
    bridge = BridgeProcess(folder, ledger, folder / "peers.sock", case.policy, plant=plant)
    person = asyncio.ensure_future(Person(case, peers, bridge.deliver).run())
    try:
        async with postgres.intake_first(ledger, kill.point):
            bridge.start(f"{kill.point}:{kill.nth}")
            await bridge.died()
        bridge.start()
        rows, controls = await over(ledger, len(case.texts))
    finally:
        bridge.kill()
        person.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await person
        serving.close()
    assert bridge.kills() == [kill.point]
    wrong = problems(case, kill.ends or case.ends, peers, rows, controls)
    return [*wrong, bridge.log()] if wrong else []


(AFTER_THE_CALL,) = (kill for kill in KILLS if kill.name == "call.answered-task")


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    "kill",
    suites.mark_cases(KILLS, AFTER_THE_CALL, pytest.mark.suite("quick")),
    ids=lambda kill: kill.name,
)
async def test_a_kill_loses_nothing_and_repeats_nothing(
    kill: Kill, ledger: Target, tmp_path: Path
) -> None:
    wrong = await played(kill, ledger, tmp_path)
    assert not wrong, "\n".join(wrong)


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    ("arm", "task_state"),
    [
        (f"{crashpoints.CONTROL_PREPARED}:2", TaskState.INPUT_REQUIRED),
        (f"{crashpoints.CANCEL_CALLED}:1", TaskState.CANCELED),
    ],
)
async def test_an_interrupted_cancellation_closes_the_question(arm, task_state, ledger, tmp_path):
    await postgres.empty(ledger)
    peers = StubPeers()
    asked = mention("m0", text="ask color")
    serving = await peers.serve(tmp_path / "peers.sock")
    bridge = BridgeProcess(tmp_path, ledger, tmp_path / "peers.sock", {})
    try:
        bridge.start(arm)
        await bridge.deliver(asked)
        await until_true(peers.rooms.questions, PATIENCE_S, "the question")
        async with asyncio.TaskGroup() as group:
            group.create_task(bridge.deliver(Cancel("$cancel", ROOM, ALICE, "$m0", 0)))
            await bridge.died()
            bridge.start()
        rows, controls = await over(ledger, 1)
    finally:
        bridge.kill()
        serving.close()
    assert peers.rooms.said()[-1] == "NOTICE canceled"
    assert peers.agent.tasks["task-1"].state is task_state
    assert violations([asked], frozenset({"$m0"}), peers, rows, controls) == []


# An answer to the first of two copies would be refused, so nobody answers here.
UNANSWERED = replace(ASK, answers=False, policy={"input_wait_timeout_s": 1.0})
PLANTED = {
    "send-again": (Kill(crashpoints.CALLED, TASK), "left 2 times"),
    "new-transaction-ids": (Kill(crashpoints.REPLY_SENT, REPLY), "['hello', 'hello']"),
    "new-control-ids": (Kill(crashpoints.QUESTION_SENT, UNANSWERED), "2 events for 1 controls"),
    "call-before-commit": (Kill(crashpoints.CALLED, TASK), "left 2 times"),
}


@pytest.mark.suite("ci")
def test_every_planted_bug_has_its_trial() -> None:
    assert set(PLANTED) == set(PLANTS)


@pytest.mark.parametrize("plant", PLANTED)
async def test_a_planted_bug_is_caught(plant: str, ledger: Target, tmp_path: Path) -> None:
    kill, sign = PLANTED[plant]
    wrong = await played(kill, ledger, tmp_path, plant)
    assert any(sign in one for one in wrong), "\n".join(wrong)
