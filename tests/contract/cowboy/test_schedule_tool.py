"""The schedule tool: its server under the official MCP client, and its requests in a reply."""

import asyncio
import json

import pytest
from mcp import ClientSession, StdioServerParameters
from mcp.client.stdio import stdio_client

from corral.core.wire.schedule_requests import SCHEDULE_KEY, SCHEDULE_REQUESTS_MAX
from corral.runner.acp.tools.schedule_server import respond
from corral.runner.acp.tools.schedule_tool import ScheduleTool
from corral.runner.storage.directories import Channel
from tests.contract.agents import AgentChannel, house_with, scripted

CONTEXT = {
    "time_zone": "Asia/Tokyo",
    "interval_min_s": 60,
    "from_message": True,
    "free": 0,
    "schedules": [
        {"id": "3fa9c2", "when": "every hour", "text": "Stretch.", "changeable": True},
        {"id": "morning", "when": "at 08:00 every day", "text": "News.", "changeable": False},
    ],
}


@pytest.mark.suite("quick")
async def test_the_server_accepts_only_valid_requests_during_a_prompt(tmp_path):
    tool = ScheduleTool(Channel(tmp_path, "session"))
    entry, request = tool.describe_server(), {"when": "every 2h", "prompt": "Look\u2028again."}
    environment = {variable["name"]: variable["value"] for variable in entry["env"]}
    server = StdioServerParameters(command=entry["command"], args=entry["args"], env=environment)
    with (tmp_path / "log").open("w") as log:
        async with stdio_client(server, log) as streams, ClientSession(*streams) as session:

            async def is_refused(name="schedule", **changes):
                return (await session.call_tool(name, request | changes)).is_error

            await session.initialize()
            assert len((await session.list_tools()).tools) == 4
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


def call(tmp_path, name, **arguments):
    message = {"id": 1, "method": "tools/call", "params": {"name": name, "arguments": arguments}}
    spool = Channel(tmp_path, "session").directory.with_suffix(".schedules")
    return respond(message, spool)["result"]["content"][0]["text"]


@pytest.mark.suite("quick")
def test_the_tool_lists_schedules_and_refuses_what_the_bridge_would(tmp_path):
    tool = ScheduleTool(Channel(tmp_path, "session"))
    tool.open(CONTEXT)
    assert '"id": "3fa9c2"' in call(tmp_path, "list_schedules")
    assert "at least 60 s apart" in call(tmp_path, "schedule", when="every 5s", prompt="x")
    assert "time zone like" in call(tmp_path, "reschedule", id="3fa9c2", when="at 9am ET")
    assert "no more schedules" in call(tmp_path, "schedule", when="in 1h", prompt="x")
    for unchangeable in ("morning", "unknown"):
        assert "can change no schedule" in call(tmp_path, "unschedule", id=unchangeable)
    assert "21:00 Asia/Tokyo" in call(tmp_path, "reschedule", id="3fa9c2", when="at 9 p.m.")
    call(tmp_path, "unschedule", id="3fa9c2")
    assert "Requested" in call(tmp_path, "schedule", when="in 1h", prompt="x")
    assert [next(iter(request)) for request in tool.collect()] == ["move", "remove", "when"]
    assert list(tmp_path.iterdir()) == []
    tool.open(CONTEXT | {"from_message": False})
    assert "only in reply to a person" in call(tmp_path, "schedule", when="in 1h", prompt="x")
    tool.open()  # the next asker's bridge sends no context
    assert "3fa9c2" not in call(tmp_path, "list_schedules")


async def test_a_request_travels_with_its_own_reply_only(tmp_path):
    async with house_with(scripted(tmp_path), schedule_tool=True) as house:
        await house.start()
        chat = AgentChannel(house)
        [part] = json.loads((await chat.say("remind in 1h")).fields[b"corral_attachments"])
        assert [request["when"] for request in part["data"][SCHEDULE_KEY]] == ["in 1h"]
        for text in ("hello", "remind someday"):
            assert b"corral_attachments" not in (await chat.say(text, sender="bob")).fields
