"""Malformed agent responses produce typed results, no exception and no second send."""

import aiohttp
import pytest

from corral.bridge.ports import PossiblySent, Refused, Task, TaskGone, TaskState, Unreachable
from tests.contract.bridge.a2a.kit import (
    AGENT,
    agents,
    start_task,
    submission,
    view,
    wait_until_stopped,
)

EXPECTED = {
    "html": "a2a_answer_not_json",
    "half": "a2a_answer_not_json",
    "deep": "a2a_answer_not_json",
    "huge": "a2a_answer_too_large",
    "list": "a2a_answer_not_jsonrpc",
    "wrong-id": "a2a_answer_wrong_id",
}


@pytest.mark.suite("ci")
@pytest.mark.parametrize("version", ["1.0", "0.3"])
@pytest.mark.parametrize("kind", EXPECTED)
async def test_a_malformed_response_is_ambiguous(peer, kind, version):
    message = submission(f"garbage {kind}")
    async with agents(peer.url, answer_max_bytes=1 << 20, version=version) as client:
        assert await client.send(message) == PossiblySent(EXPECTED[kind])
    assert peer.starts(message.message_id) == 1


async def test_text_that_cannot_be_stored(client):
    task = await start_task(client, "garbage nul")
    assert task.text == "a\N{REPLACEMENT CHARACTER}b\N{REPLACEMENT CHARACTER}c"
    assert task.state is TaskState.COMPLETED


async def test_unstorable_text_is_replaced_before_sending(client):
    task = await start_task(client, "echo a\0b\ud800c")
    assert "\0" not in task.text
    assert "\N{REPLACEMENT CHARACTER}" in task.text


async def test_an_unknown_state_keeps_the_task(client):
    task = await start_task(client, "garbage no-state")
    assert task.state is TaskState.SUBMITTED
    assert (await wait_until_stopped(client, task)).state is TaskState.COMPLETED


@pytest.mark.suite("quick")
async def test_answer_about_another_task(client):
    """Only where we asked about one: a new task's id is the agent's to choose."""
    task = await start_task(client, "ask which?")
    more = submission("garbage wrong-task", task_id=task.task_id, context_id=task.context_id)
    # The scriptable agent continues the task that it was given; another agent need not.
    assert view(await client.send(more)).task_id == task.task_id


@pytest.mark.parametrize("version", ["1.0", "0.3"])
async def test_blocking_is_ignored(peer, version):
    """An agent that answers only at the end is waited for, as long as a request may take."""
    async with agents(peer.url, version=version) as client:
        task = await start_task(client, "block 6 done")
    assert (task.state, task.text) == (TaskState.COMPLETED, "done")


async def test_a_purged_task_is_gone(client):
    task = await start_task(client, "forget")
    assert await client.get(AGENT, task.task_id) == TaskGone("a2a_rpc_task_not_found")


@pytest.mark.suite("quick")
async def test_response_at_the_size_limit_and_past_it(client, peer):
    task = await start_task(client, "echo " + "x" * 1000)
    params = {"id": task.task_id, "historyLength": 0}
    call = {"jsonrpc": "2.0", "id": "0" * 36, "method": "GetTask", "params": params}
    async with aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(peer.place))) as http:
        response = await http.post(
            "http://localhost/rpc", json=call, headers={"A2A-Version": "1.0"}
        )
        size = len(await response.read())
    async with agents(peer.url, answer_max_bytes=size) as limited:
        assert isinstance(await limited.get(AGENT, task.task_id), Task)
    async with agents(peer.url, answer_max_bytes=size - 1) as limited:
        assert await limited.get(AGENT, task.task_id) == Unreachable("a2a_answer_too_large")


async def test_an_unconfigured_agent_is_refused(client):
    answer = await client.send(submission("echo", agent="nobody"))
    assert answer == Refused("a2a_agent_unknown")
