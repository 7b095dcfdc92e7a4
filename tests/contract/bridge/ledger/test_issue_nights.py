"""Seeded nights give no missing or double issue task, and none after a stop.

A seed fixes what people and the agent do. How that interleaves with the bridge varies.
"""

import random
from unittest.mock import AsyncMock

import pytest

from corral.bridge.crashpoints import PREPARED
from corral.bridge.intake.notices import room_notices
from corral.bridge.issues import command, endings, scheduler
from corral.bridge.ledger.issue_tasks import issues
from corral.bridge.scheduler import loop
from corral.bridge.worker.following import poll
from corral.bridge.worker.late_tasks import follow_ups
from corral.bridge.worker.sending import submit
from corral.core import crashpoints
from tests.contract.bridge.ledger.chat import DIRECT
from tests.contract.bridge.ledger.issue_night import Night, find_violations

pytestmark = pytest.mark.suite("full")
CI = pytest.mark.suite("ci")
SEEDS = [*(pytest.param(seed, marks=CI) for seed in range(3)), *range(3, 200)]


@pytest.fixture(autouse=True)
def _hurry(monkeypatch):
    for module in (loop, room_notices, scheduler):
        monkeypatch.setattr(module, "INTERVAL_S", 0.05)
    monkeypatch.setattr(scheduler, "RUNNING_INTERVAL_S", 0.02)
    monkeypatch.setattr(command, "RETRY_S", 0.02)
    monkeypatch.setattr(poll, "INPUT_POLL_MIN_S", 0.05)
    yield
    crashpoints.disarm()


@pytest.mark.parametrize("number", SEEDS)
async def test_a_night_keeps_the_promise(chat, number, request):
    night = Night(chat, random.Random(number), has_budget=number % 2 == 1)
    crashpoints.set_observer(night.pass_point)
    await night.play()
    assert await find_violations(night) == []
    request.node.user_properties += night.seen.items()


@CI
async def test_a_stop_during_the_last_checks_keeps_the_message_back(chat, monkeypatch):
    night = Night(chat, random.Random(0), has_budget=False)
    monkeypatch.setattr(follow_ups, "confirm_chat", lambda _run: night.stop_all(DIRECT))
    await night.start()
    await night.send_command("1", DIRECT)
    await night.finish()
    assert await chat.ledger.fetchval("SELECT reason FROM bridge_issues") == "stopped"
    assert not night.runner.runs


@CI
async def test_a_stopped_message_is_not_resent_after_a_death(chat, monkeypatch):
    night = Night(chat, random.Random(0), has_budget=False)
    recover = submit._recover_call

    async def recover_after_stop(run, code):
        await night.stop_all(DIRECT)
        await recover(run, code)

    monkeypatch.setattr(submit, "_recover_call", recover_after_stop)
    crashpoints.set_observer(night.pass_point)
    await night.start()
    night.deaths = {PREPARED}
    await night.send_command("1", DIRECT)
    await night.finish()
    assert await chat.ledger.fetchval("SELECT reason FROM bridge_issues") == "stopped"
    assert not night.runner.runs


def lose_a_task(monkeypatch):
    insert = issues._insert_task

    async def skip_third(connection, request):
        if request.number != 3:
            await insert(connection, request)

    monkeypatch.setattr(issues, "_insert_task", skip_third)


def run_tasks_twice(monkeypatch):
    settle = endings._settle_task

    async def start_again(connection, row):
        if row["starts"] == 1 and not row["is_stopped"]:
            await connection.execute(endings.SQL["wait_again"], row["task_id"], None)
        else:
            await settle(connection, row)

    monkeypatch.setattr(endings, "_settle_task", start_again)


def spare_waiting_tasks(monkeypatch):
    monkeypatch.setattr(issues, "stop", AsyncMock())


@CI
@pytest.mark.parametrize(
    ("mutate", "expected"),
    [
        (lose_a_task, {"missing"}),
        (run_tasks_twice, {"double", "results"}),
        (spare_waiting_tasks, {"after a stop"}),
    ],
)
async def test_the_checker_sees_a_mutation(chat, monkeypatch, mutate, expected):
    mutate(monkeypatch)
    night = Night(chat, random.Random(0), has_budget=False)
    night.runner.scripts = ["task inf"]
    await night.start()
    await night.send_command("1 2 3", DIRECT)
    await chat.wait_for(lambda: night.runner.runs, "the first task")
    await night.stop_all(DIRECT)
    await night.send_command("4", DIRECT)
    await night.finish()
    assert {text.partition(":")[0] for text in await find_violations(night)} == expected
