"""A small ACP agent on the official SDK: `python -m corral.local.testing.acp_scripted STATE_DIR`.

The first word of a prompt selects the behaviour:

    run NAME...   ask permission for each NAME; if allowed, append it to STATE_DIR/ran
    all NAME...   the same, with all requests open at once
    history       reply with the session's earlier prompts
    wait FILE     stream a word, then run a tool until STATE_DIR/FILE exists
    think MS      reply after MS milliseconds
    picture       reply with an image
    fail          return a JSON-RPC error
    crash         exit with status 3

Any other prompt is echoed, with the name and size of each attachment.
"""

import asyncio
import json
import os
import sys
import uuid
from pathlib import Path
from typing import Any, cast
from urllib.parse import unquote

import acp
from acp import schema

PIXEL_PNG = (
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg"
    "=="
)


class ScriptedAgent:
    """Serves one session, and stores its prompts so that another process can load it."""

    def __init__(self, state: Path) -> None:
        self._state = state
        self._client: Any = None
        self._session = ""
        self._cancelled = False

    def on_connect(self, client: acp.Client) -> None:
        self._client = client

    async def initialize(self, **_: Any) -> schema.InitializeResponse:
        self._append("pids", str(os.getpid()))
        capabilities = schema.AgentCapabilities(load_session=True)
        return schema.InitializeResponse(protocol_version=1, agent_capabilities=capabilities)

    async def new_session(self, **_: Any) -> schema.NewSessionResponse:
        self._session = f"session-{uuid.uuid4().hex}"
        (self._state / self._session).touch()
        return schema.NewSessionResponse(session_id=self._session)

    async def load_session(self, session_id: str, **_: Any) -> schema.LoadSessionResponse:
        if not (self._state / session_id).exists():
            raise acp.RequestError.resource_not_found(session_id)
        self._session = session_id
        for prompt in self._history():
            await self._say(f"replayed: {prompt}")
        return schema.LoadSessionResponse()

    async def set_session_mode(self, **_: Any) -> schema.SetSessionModeResponse:
        return schema.SetSessionModeResponse()

    async def cancel(self, **_: Any) -> None:
        self._append("cancelled", self._session)
        self._cancelled = True

    async def prompt(self, prompt: list[Any], **_: Any) -> schema.PromptResponse:
        text = next((block.text for block in prompt if block.type == "text"), "")
        self._append(self._session, json.dumps(text))
        self._cancelled = False
        match text.split():
            case ["run", *names]:
                for name in names:
                    await self._run_tool(name)
            case ["all", *names]:
                await asyncio.gather(*map(self._run_tool, names))
            case ["history"]:
                await self._say(" | ".join(self._history()[:-1]) or "no history")
            case ["wait", name]:
                await self._wait_for(name)
            case ["think", delay_ms]:
                await asyncio.sleep(int(delay_ms) / 1000)
                await self._say("done")
            case ["picture"]:
                image = {"type": "image", "data": PIXEL_PNG, "mimeType": "image/png"}
                await self._update("agent_message_chunk", content=image)
            case ["fail"]:
                raise acp.RequestError(-32603, "the model is overloaded")
            case ["crash"]:
                os.write(2, b"crashing as requested\n")
                os._exit(3)
            case _:
                links = [block for block in prompt if block.type == "resource_link"]
                await self._say(f"echo: {text}" + "".join(map(_describe, links)))
        return schema.PromptResponse(stop_reason="cancelled" if self._cancelled else "end_turn")

    async def _run_tool(self, name: str) -> None:
        call = uuid.uuid4().hex
        await self._update(
            "tool_call", toolCallId=call, title=f"Run {name}", rawInput={"command": name}
        )
        response = await self._client.request_permission(
            session_id=self._session,
            tool_call=schema.ToolCallUpdate(tool_call_id=call),
            options=[
                schema.PermissionOption(option_id="always", name="Always", kind="allow_always"),
                schema.PermissionOption(option_id="once", name="Once", kind="allow_once"),
                schema.PermissionOption(option_id="no", name="No", kind="reject_once"),
            ],
        )
        verdict = "ran" if getattr(response.outcome, "option_id", "") == "once" else "denied"
        self._append(verdict, name)
        await self._update("tool_call_update", toolCallId=call, status="completed")
        await self._say(f"{verdict} {name}")

    async def _wait_for(self, name: str) -> None:
        await self._update("tool_call", toolCallId=name, title=f"Wait for {name}")
        await self._say("waiting")
        while not (self._state / name).exists():
            if self._cancelled:
                return
            await asyncio.sleep(0.05)
        await self._say(" done")

    async def _say(self, text: str) -> None:
        await self._update("agent_message_chunk", content={"type": "text", "text": text})

    async def _update(self, kind: str, **fields: object) -> None:
        update = {"sessionUpdate": kind, **fields}
        await self._client.session_update(session_id=self._session, update=update)

    def _history(self) -> list[str]:
        return [json.loads(line) for line in (self._state / self._session).read_text().splitlines()]

    def _append(self, name: str, line: str) -> None:
        with (self._state / name).open("a") as file:
            file.write(f"{line}\n")


def _describe(link: schema.ResourceContentBlock) -> str:
    size = Path(unquote(link.uri.removeprefix("file://"))).stat().st_size
    return f" [{link.name}: {size} bytes]"


if __name__ == "__main__":
    Path(sys.argv[1]).mkdir(parents=True, exist_ok=True)
    asyncio.run(acp.run_agent(cast(acp.Agent, ScriptedAgent(Path(sys.argv[1])))))
