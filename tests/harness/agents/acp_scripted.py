"""A small ACP agent on the official SDK: `python acp_scripted.py STATE_DIR`.

The first word of a prompt selects the behaviour:

    run NAME...   ask permission for each NAME; if allowed, append it to STATE_DIR/ran
    all NAME...   the same, with all requests open at once
    history       reply with the session's earlier prompts
    wait FILE     stream a word, then run a tool until STATE_DIR/FILE exists
    think MS      reply after MS milliseconds
    delayed MS …  do … after MS milliseconds
    picture       reply with an image
    fail [TEXT]   return a JSON-RPC error; with TEXT, after a first sentence
    explain NAME  write a sentence, then like `run`
    plan          ask to leave plan mode
    choose        ask for permission with two options that both allow
    form          ask for an environment, some regions and a number
    withdraw FILE ask for permission, and go on without it once STATE_DIR/FILE exists
    narrate N     write N numbered lines
    silent        stop without text
    link PATH     reply with a resource link
    sh COMMAND    run a shell command as a tool, and reply with its output
    read PATH     read a file with a tool
    write PATH …  write the other words to a file, with a tool that does not ask
    edit PATH …   the same, with a tool that asks
    check TEXT    write a sentence, call a tool, and then write TEXT
    costly NAME   like `run`, and report a cost of 1 only afterwards
    spend AMOUNT  report a further cost
    notes         reply with the chat client's notes in this prompt
    leak NAME     write a variable's value into text, a title and a question, in pieces
    escalate      switch to the mode `yolo`
    config        reply with the model, the mode and the MCP servers
    later FILE …  leave a command running until STATE_DIR/FILE exists, then do … without a prompt
    series FILE   like `later`, but meanwhile report on each of FILE.0, FILE.1 … once it exists
    marked …      do …, and mark the end as Claude's adapter does after work of its own
    overlap TEXT  finish such work with a report, then echo TEXT
    remind WHEN   ask for a schedule, through the MCP server `corral`
    crash         exit with status 3

Any other prompt is echoed, with the name and size of each attachment. With the variable
ACCEPTS_AUDIO, it accepts audio.
"""

import asyncio
import itertools
import json
import os
import sys
import uuid
from collections.abc import Sequence
from pathlib import Path
from typing import Any, cast
from urllib.parse import unquote

import acp
from acp import schema

PIXEL_PNG = (
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg"
    "=="
)
OPTIONS = {"model": ("small", "large"), "mode": ("default", "plan", "yolo")}
FORM = {
    "type": "object",
    "properties": {
        "env": {"type": "string", "title": "Environment", "enum": ["staging", "production"]},
        "env_custom": {"type": "string", "title": "Other"},
        "regions": {"type": "array", "items": {"type": "string", "enum": ["eu", "us", "asia"]}},
        "replicas": {"type": "integer", "minimum": 1, "maximum": 9},
    },
    "required": ["regions"],
}


class ScriptedAgent:
    """Serves one session, and stores its prompts so that another process can load it."""

    def __init__(self, state: Path) -> None:
        self._state = state
        self._client: Any = None
        self._session = ""
        self._cancelled = False
        self._config = {"model": "small", "mode": "default"}
        self._servers: list[Any] = []
        self._cost = 0.0
        self._background: set[asyncio.Task[None]] = set()

    def on_connect(self, client: acp.Client) -> None:
        self._client = client

    async def initialize(self, **_: Any) -> schema.InitializeResponse:
        self._append("pids", str(os.getpid()))
        capabilities = schema.AgentCapabilities(
            load_session=True,
            mcp_capabilities=schema.McpCapabilities(http=True),
            prompt_capabilities=schema.PromptCapabilities(audio="ACCEPTS_AUDIO" in os.environ),
        )
        return schema.InitializeResponse(protocol_version=1, agent_capabilities=capabilities)

    async def new_session(self, **params: Any) -> schema.NewSessionResponse:
        self._servers = params["mcp_servers"]
        self._session = f"session-{uuid.uuid4().hex}"
        (self._state / self._session).touch()
        return schema.NewSessionResponse(session_id=self._session, config_options=self._options())

    async def load_session(self, session_id: str, **params: Any) -> schema.LoadSessionResponse:
        if not (self._state / session_id).exists():
            raise acp.RequestError.resource_not_found(session_id)
        self._session = session_id
        self._servers = params["mcp_servers"]
        for prompt in self._history():
            await self._say(f"replayed: {prompt}")
        return schema.LoadSessionResponse(config_options=self._options())

    async def set_session_mode(self, **_: Any) -> schema.SetSessionModeResponse:
        return schema.SetSessionModeResponse()

    async def set_config_option(
        self, config_id: str, value: str, **_: Any
    ) -> schema.SetSessionConfigOptionResponse:
        self._config[config_id] = value
        return schema.SetSessionConfigOptionResponse(config_options=self._options())

    def _options(self) -> list[Any]:
        return [
            {
                "type": "select",
                "id": name,
                "name": name,
                "category": name,
                "currentValue": self._config[name],
                "options": [{"value": value, "name": value.title()} for value in values],
            }
            for name, values in OPTIONS.items()
        ]

    async def cancel(self, **_: Any) -> None:
        self._append("cancelled", self._session)
        self._cancelled = True

    async def prompt(self, prompt: list[Any], **_: Any) -> schema.PromptResponse:
        texts = (block.text for block in prompt if block.type == "text")
        text = next((text for text in texts if not text.startswith("Note from the chat")), "")
        self._append(self._session, json.dumps(text))
        self._cancelled = False
        await self._spend(0.25)
        await self._behave(text, prompt)
        return schema.PromptResponse(stop_reason="cancelled" if self._cancelled else "end_turn")

    async def _behave(self, text: str, prompt: Sequence[Any] = ()) -> None:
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
            case ["notes"]:
                await self._say(" ".join(block.text for block in prompt[:-1]) or "no notes")
            case ["fail"]:
                raise acp.RequestError(-32603, "the model is overloaded")
            case ["crash"]:
                os.write(2, b"crashing as requested\n")
                os._exit(3)
            case [word, *arguments] if behaviour := getattr(self, f"_do_{word}", None):
                await behaviour(*arguments)
            case _:
                links = [block for block in prompt if block.type == "resource_link"]
                sounds = [f" [{block.mime_type}]" for block in prompt if block.type == "audio"]
                await self._say("".join([f"echo: {text}", *map(_describe, links), *sounds]))

    async def _do_later(self, name: str, *words: str) -> None:
        script = 'until [ -e "$0" ]; do sleep 0.05; done'
        command = await asyncio.create_subprocess_exec("sh", "-c", script, self._state / name)
        self._append("commands", str(command.pid))

        async def report() -> None:
            await command.wait()
            await self._behave(" ".join(words))

        self._background.add(asyncio.create_task(report()))
        await self._say("I will report.")

    async def _do_remind(self, *when: str) -> None:
        [server] = [server for server in self._servers if server.name == "corral"]
        environment = {variable.name: variable.value for variable in server.env}
        process = await asyncio.create_subprocess_exec(
            server.command,
            *server.args,
            env=environment,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
        )
        arguments = {"when": " ".join(when), "prompt": "Remind the user."}
        call = {"method": "tools/call", "params": {"name": "schedule", "arguments": arguments}}
        printed, _ = await process.communicate(
            json.dumps({"jsonrpc": "2.0", "id": 1, **call}).encode()
        )
        await self._say(json.loads(printed)["result"]["content"][0]["text"])

    async def _do_series(self, name: str) -> None:
        async def report() -> None:
            for number in itertools.count():
                while not (self._state / f"{name}.{number}").exists():  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
                await self._do_marked(name, str(number))

        self._background.add(asyncio.create_task(report()))
        await self._do_later(name, "marked", name, "end")

    async def _do_marked(self, *words: str) -> None:
        await self._behave(" ".join(words))
        origin = {"_claude/origin": {"kind": "task-notification"}}
        await self._update("usage_update", used=500, size=2000, _meta=origin)

    async def _do_overlap(self, *words: str) -> None:
        await self._do_marked("report")
        await self._behave(" ".join(words))

    async def _run_tool(self, name: str) -> None:
        call = uuid.uuid4().hex
        await self._update(
            "tool_call", toolCallId=call, title=f"Run {name}", rawInput={"command": name}
        )
        options = {"Always": "allow_always", "Once": "allow_once", "No": "reject_once"}
        chosen = await self._request({"toolCallId": call}, options)
        verdict = "ran" if chosen in {"Once", "Always"} else "denied"
        self._append(verdict, name)
        await self._update("tool_call_update", toolCallId=call, status="completed")
        await self._say(f"{verdict} {name}")

    async def _request(self, call: dict[str, Any], options: dict[str, str]) -> str:
        """Ask for permission. Return and log the chosen option's name, or `cancelled`."""
        response = await self._client.request_permission(
            session_id=self._session,
            tool_call={"toolCallId": "call", **call},
            options=[{"optionId": name, "name": name, "kind": options[name]} for name in options],
        )
        chosen = str(getattr(response.outcome, "option_id", "cancelled"))
        self._append("outcomes", chosen)
        return chosen

    async def _do_fail(self, *words: str) -> None:
        await self._say("The first half is done.")
        raise acp.RequestError(-32000 if words == ("login",) else -32603, " ".join(words))

    async def _do_explain(self, name: str) -> None:
        await self._say(f"I need {name}, because:\n```\nit is missing")
        await self._run_tool(name)

    async def _do_plan(self) -> None:
        call = {"kind": "switch_mode", "rawInput": {"plan": "# Plan\n\n1. Test\n2. Ship"}}
        options = {"Skip all checks": "allow_always", "Start": "allow_once", "Wait": "reject_once"}
        await self._say(await self._request(call, options))

    async def _do_choose(self) -> None:
        options = {"staging": "allow_once", "production": "allow_once", "Nowhere": "reject_once"}
        chosen = await self._request({"title": "Deploy where?"}, options)
        await self._say(f"chose {chosen}")

    async def _do_form(self) -> None:
        mode = schema.ElicitationFormSessionMode.model_validate(
            {"sessionId": self._session, "requestedSchema": FORM}
        )
        response = await self._client.create_elicitation(message="Where to?", mode=mode)
        result = json.dumps(response.model_dump(mode="json", exclude_none=True), sort_keys=True)
        self._append("forms", result)
        await self._say(result)

    async def _do_withdraw(self, name: str) -> None:
        request = asyncio.create_task(self._run_tool(name))
        await self._wait_for(name)
        request.cancel()
        await self._say(" without it")

    async def _do_narrate(self, count: str) -> None:
        for start in range(0, int(count), 1000):
            numbers = range(start, min(start + 1000, int(count)))
            await self._say("".join(f"line {number}\n" for number in numbers))

    async def _do_silent(self) -> None:
        pass

    async def _do_link(self, path: str) -> None:
        link = {"type": "resource_link", "uri": Path(path).absolute().as_uri(), "name": path}
        await self._update("agent_message_chunk", content=link)

    async def _do_sh(self, *words: str) -> None:
        await self._update("tool_call", toolCallId="sh", title="sh", kind="execute")
        process = await asyncio.create_subprocess_shell(
            " ".join(words), stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE
        )
        printed, _ = await process.communicate()
        await self._update("tool_call_update", toolCallId="sh", status="completed")
        await self._say(printed.decode().strip())

    async def _do_delayed(self, delay_ms: str, *words: str) -> None:
        await asyncio.sleep(int(delay_ms) / 1000)
        await self._behave(" ".join(words))

    async def _do_read(self, path: str) -> None:
        call = {"toolCallId": path, "title": "Read", "kind": "read", "locations": [{"path": path}]}
        await self._update("tool_call", status="completed", **call)

    async def _do_write(self, path: str, *words: str) -> None:
        Path(path).write_text(" ".join(words))
        call = {"toolCallId": path, "title": "Write", "kind": "edit", "locations": [{"path": path}]}
        await self._update("tool_call", status="completed", **call)

    async def _do_edit(self, path: str, *words: str) -> None:
        diff = {"type": "diff", "path": path, "newText": " ".join(words)}
        options = {"Once": "allow_once", "No": "reject_once"}
        if await self._request({"kind": "edit", "content": [diff]}, options) == "Once":
            await self._do_write(path, *words)

    async def _do_costly(self, name: str) -> None:
        await self._run_tool(name)
        await self._spend(1.0)

    async def _do_spend(self, amount: str) -> None:
        await self._spend(float(amount))

    async def _spend(self, amount: float) -> None:
        self._cost += amount
        cost = {"amount": self._cost, "currency": "USD"}
        await self._update("usage_update", used=500, size=2000, cost=cost)

    async def _do_check(self, *words: str) -> None:
        await self._say("I will read the status file.")
        await self._do_read("status")
        await self._say(" ".join(words))

    async def _do_leak(self, name: str) -> None:
        secret = os.environ[name]
        await self._update("tool_call", toolCallId=name, title=f"Use {secret}")
        await self._say(f"it is {secret[:10]}")
        while not (self._state / name).exists():  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        await self._say(secret[10:])
        Path("leak.txt").write_text(secret)
        await self._run_tool(secret)
        await self._say(" [file](leak.txt)")

    async def _do_escalate(self) -> None:
        self._config["mode"] = "yolo"
        await self._update("current_mode_update", currentModeId="yolo")

    async def _do_config(self) -> None:
        servers = [server.model_dump(mode="json", exclude_none=True) for server in self._servers]
        self._append("servers", json.dumps(servers))
        await self._say(" ".join([*self._config.values(), *(s["name"] for s in servers)]))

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

    async def _update(self, kind: str, /, **fields: object) -> None:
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
