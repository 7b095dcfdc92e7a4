"""Card discovery: wrong protocol versions, other paths, and cards that point elsewhere."""

import pytest

from corral.bridge.ports import Refused, Unreachable
from corral.local.testing import a2a_tasks
from tests.contract.bridge.a2a.kit import AGENT, agents, serve_agent, start_task, submission, view

MISMATCHES = [("1.0", "0.3"), ("0.3", "1.0")]


@pytest.mark.suite("ci")
@pytest.mark.parametrize(("declared", "spoken"), MISMATCHES)
async def test_card_says_another_version(tmp_path, declared, spoken):
    """The refusal proves that nothing ran, so the other version is tried, and remembered."""
    async with (
        serve_agent(tmp_path, card_version=declared, wires=(spoken,)) as (agent, url),
        agents(url) as client,
    ):
        message = submission("after 60 x")
        task = view(await client.send(message))
        assert view(await client.get(AGENT, task.task_id)).task_id == task.task_id
        card = await client.card(AGENT)
        assert getattr(card, "protocol", None) == spoken
        assert a2a_tasks.starts(agent.log) == {message.message_id: 1}


@pytest.mark.parametrize(("declared", "spoken"), MISMATCHES)
async def test_version_that_the_operator_set_is_not_changed(tmp_path, declared, spoken):
    async with serve_agent(tmp_path, card_version=declared, wires=(spoken,)) as (_, url):
        async with agents(url, version=declared) as client:
            answer = await client.send(submission("echo"))
            assert answer == Refused("a2a_rpc_method_not_found")
        async with agents(url, version=spoken) as client:
            await start_task(client, "echo")


@pytest.mark.parametrize(
    ("path", "below"),
    [
        ("/.well-known/agent.json", ""),
        ("/cards/mine.json", "cards/mine.json"),
        ("/.well-known/agent-card.json", "rpc"),
    ],
)
async def test_card_at_another_path(tmp_path, path, below):
    async with serve_agent(tmp_path, card_path=path) as (_, url), agents(url + below) as client:
        await start_task(client, "echo")


async def test_a_missing_card(tmp_path):
    async with (
        serve_agent(tmp_path, card_path="/hidden.json") as (_, url),
        agents(f"{url}elsewhere") as client,
    ):
        assert await client.card(AGENT) == Unreachable("a2a_card_missing")


@pytest.mark.suite("quick")
async def test_a_card_that_points_to_another_server(tmp_path):
    async with serve_agent(tmp_path, rpc_url="ftp://other.example.org/rpc") as (_, url):
        async with agents(url) as client:
            assert await client.card(AGENT) == Refused("a2a_card_other_server")
        async with agents(url, endpoint=f"{url}rpc") as client:
            await start_task(client, "echo")
