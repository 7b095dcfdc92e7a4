"""Corral's line has a task's cost, and `!pulls` that of all work on a pull request."""

import json

import pytest

from tests.unit.runner.turns.test_follow_ups import WORK, chat, mock

__all__ = ["chat", "mock"]
pytestmark = pytest.mark.suite("ci")
ESTIMATE = "(an estimate in USD)."


def report(amount):
    update = {"sessionUpdate": "usage_update", "cost": {"amount": amount, "currency": "USD"}}
    return f"update {json.dumps(update)}"


async def test_a_pull_request_costs_what_has_pushed_it_and_its_follow_ups(chat, mock):
    async def read_status():
        (entry,) = (await chat.list_pulls("ada")).pulls
        return entry.status

    assert "Cost" not in await read_status()
    assert (await chat.say(f"{report(1)}\nagain")).endswith(f"Task cost: $1.00 {ESTIMATE}")
    unrelated = await chat.say(f"{report(5)}\nhello", task="second")
    assert unrelated.endswith(f"Task cost: $4.00 {ESTIMATE}")
    assert (await read_status()).endswith(f"Cost so far: $1.00 {ESTIMATE}")

    mock.set_check(mock.read_branch(mock.get_pull(1).branch), "unit", "failure")
    event, _ = await chat.hear("turn")
    reply = await chat.run_job(event, f"{report(0.25)}\nsh {WORK}", task="fix")
    assert reply.endswith(f"Task cost: $0.25 {ESTIMATE}")
    await chat.restart()
    assert (await read_status()).endswith(f"Cost so far: $1.25 {ESTIMATE}")
