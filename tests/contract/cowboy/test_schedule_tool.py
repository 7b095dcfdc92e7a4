"""The schedule tool: its server under the official MCP client, and its requests in a reply."""

import asyncio
import json

import pytest
from mcp import ClientSession, StdioServerParameters
from mcp.client.stdio import stdio_client

from corral.core.schedule_requests import SCHEDULE_KEY, SCHEDULE_REQUESTS_MAX
from corral.cowboy.runner.acp.schedule_tool import ScheduleTool
from corral.cowboy.runner.directories import Channel
from tests.contract.agents import Chat, house_with, scripted


@pytest.mark.quick
async def test_the_server_accepts_only_valid_requests_during_a_prompt(tmp_path):
    tool = ScheduleTool(Channel(tmp_path, "session"))
    entry, request = tool.describe_server(), {"when": "every 2h", "prompt": "Look\u2028again."}
    environment = {variable["name"]: variable["value"] for variable in entry["env"]}
    server = StdioServerParameters(command=entry["command"], args=entry["args"], env=environment)
    with (tmp_path / "log").open("w") as log:
        async with stdio_client(server, log) as streams, ClientSession(*streams) as session:

            async def is_refused(name="schedule", **changes):
                return (await session.call_tool(name, request | changes)).isError

            await session.initialize()
            assert len((await session.list_tools()).tools) == 2
            assert await is_refused()
            await asyncio.to_thread(tool.open)
            assert await is_refused(when="soon")
            assert await is_refused(prompt=" ")
            assert not await is_refused("unschedule", id="3fa9c2")
            refused = [await is_refused() for _ in range(SCHEDULE_REQUESTS_MAX)]
            assert refused == [False] * (SCHEDULE_REQUESTS_MAX - 1) + [True]
            collected = await asyncio.to_thread(tool.collect)
            assert collected == [{"remove": "3fa9c2"}, request | {"quiet": False}]
            assert await is_refused()


async def test_a_request_travels_with_its_own_reply_only(tmp_path):
    async with house_with(scripted(tmp_path), schedule_tool=True) as house:
        await house.start()
        chat = Chat(house)
        [part] = json.loads((await chat.say("remind in 1h")).fields[b"corral_attachments"])
        assert [request["when"] for request in part["data"][SCHEDULE_KEY]] == ["in 1h"]
        for text in ("hello", "remind someday"):
            assert b"corral_attachments" not in (await chat.say(text, sender="bob")).fields
