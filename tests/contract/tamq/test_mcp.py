"""`tamq mcp`, driven by the official MCP client."""

import json
from contextlib import asynccontextmanager

import pytest
from mcp import ClientSession, StdioServerParameters
from mcp.client.stdio import stdio_client


@asynccontextmanager
async def connected(process, socket):
    program, *arguments = process.argv("--socket", str(socket), "mcp")
    server = StdioServerParameters(command=program, args=arguments, env=process.environ)
    with process.log.open("a") as log:
        async with stdio_client(server, log) as streams, ClientSession(*streams) as session:
            await session.initialize()
            yield session


async def call(session, tool, **arguments):
    result = await session.call_tool(tool, arguments)
    assert not result.is_error, result.content
    return json.loads(result.content[0].text)


async def refusal(session, tool, **arguments):
    result = await session.call_tool(tool, arguments)
    assert result.is_error
    return result.content[0].text


@pytest.mark.suite("ci")
async def test_a_message_is_sent_once_listed_and_acknowledged(service, process):
    await service.register()
    async with connected(process, service.path) as session:
        tools = (await session.list_tools()).tools
        assert [tool.name for tool in tools] == ["ack", "reply", "send", "history"]
        message = {"target_repo": "shop", "body": '["größe"]', "idempotency_key": "k"}
        ident = (await call(session, "send", **message))["message_id"]
        assert (await call(session, "send", **message))["deduplicated"]
        await call(session, "ack", message_id=ident)
        [listed] = (await call(session, "history"))["messages"]
    assert (listed["message_id"], listed["state"]) == (ident, "acknowledged")
    assert (await service.ask("message", message_id=ident))["body"] == '["größe"]'


async def test_a_refusal_names_its_cause_and_the_server_keeps_running(service, process):
    async with connected(process, service.path) as session:
        assert "not a message id" in await refusal(session, "ack", message_id="7")
        assert "message_id" in await refusal(session, "ack")
        assert "unknown tool" in await refusal(session, "retry")
        assert "8192" in await refusal(session, "send", target_repo="shop", body="x" * 8193)
        assert "idempotency_key" in await refusal(session, "send", target_repo="shop", body="x")
        assert "not a turn id" in await refusal(session, "reply", turn_id="--help", text="x")
        assert (await call(session, "history"))["messages"] == []
    assert process.log.read_text() == ""
