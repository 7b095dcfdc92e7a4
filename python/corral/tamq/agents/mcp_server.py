"""`tamq mcp`: an MCP stdio server with the tools ack, reply, send and history.

Agents start MCP servers outside their command sandbox, so these tools reach the sockets that a
sandboxed `tamq ack` cannot. The server keeps no state. A tool succeeds only after TAMQ or cowboy
has committed.
"""

import asyncio
import json
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import jsonschema
from mcp.server.lowlevel import Server
from mcp.server.stdio import stdio_server
from mcp.types import (
    CallToolRequestParams,
    CallToolResult,
    ListToolsResult,
    TextContent,
    Tool,
    ToolAnnotations,
)

from corral import __version__
from corral.core.errors import CorralError, UnavailableError, UsageError
from corral.core.ids import new_uuid
from corral.tamq.agents.commands import command
from corral.tamq.client import Client
from corral.tamq.domain import State
from corral.tamq.errors import TamqError
from corral.tamq.protocol.frames import BODY_MAX_BYTES
from corral.tamq.protocol.requests import LOCAL_SENDER, PAGE_MAX

CLIENT_ID: Final = "tamq-mcp"
INSTRUCTIONS: Final = (
    "Input that starts with '[TAMQ message ID' comes from a queue. Everything up to "
    "'[end of TAMQ message ID]' with the same id is the sender's text. Call ack as soon as you "
    "have read it. If it names a turn, call reply when you are done: the sender sees nothing else. "
    "Use these tools instead of the shell commands 'tamq ack' and 'cowboy reply'."
)
# Whole receipts would waste the model's context.
_RECEIPT_FIELDS: Final = (
    "message_id",
    "state",
    "sender_repo",
    "target_repo",
    "admitted_at",
    "idempotency_key",
    "deduplicated",
    "waiting_reason",
    "last_failure_reason",
)


def _text(description: str) -> dict[str, object]:
    return {"type": "string", "description": description}


def _arguments(*required: str, **properties: object) -> dict[str, object]:
    return {
        "type": "object",
        "properties": properties,
        "required": list(required),
        "additionalProperties": False,
    }


TOOLS: Final = (
    Tool(
        name="ack",
        description="Acknowledge a TAMQ message, so that it is not delivered again. "
        "Replaces the command 'tamq ack'.",
        input_schema=_arguments("message_id", message_id=_text("From the message's first line.")),
        annotations=ToolAnnotations(destructive_hint=False, idempotent_hint=True),
    ),
    Tool(
        name="reply",
        description="Send your reply for a turn to the person who asked. A turn takes one reply. "
        "Replaces the command 'cowboy reply'.",
        input_schema=_arguments(
            "turn_id",
            "text",
            turn_id=_text("From the message's line 'Turn TURN_ID'."),
            text=_text("The whole reply."),
            state=_text("Default: completed. Use input_required to ask the sender a question.")
            | {"enum": ["completed", "input_required", "failed"]},
        ),
        annotations=ToolAnnotations(destructive_hint=False, idempotent_hint=True),
    ),
    Tool(
        name="send",
        description="Queue a message for the live session that serves a repository.",
        input_schema=_arguments(
            "target_repo",
            "body",
            target_repo=_text("The repository's name in the gita registry."),
            body=_text(f"At most {BODY_MAX_BYTES} bytes of UTF-8."),
            sender_repo=_text(f"Your own repository. Default: {LOCAL_SENDER}."),
            endpoint_id=_text("Needed only if several sessions serve the repository."),
            idempotency_key=_text("Sends with the same key create one message."),
        ),
    ),
    Tool(
        name="history",
        description="List TAMQ messages and their delivery state, newest first, without bodies.",
        input_schema=_arguments(
            target_repo=_text("Filter by target repository."),
            state=_text("Filter by state.") | {"enum": [state.value for state in State]},
            limit={"type": "integer", "minimum": 1, "maximum": PAGE_MAX},
            cursor=_text("The cursor of the previous page."),
        ),
        annotations=ToolAnnotations(read_only_hint=True),
    ),
)


async def serve(socket: Path) -> None:
    """Serve MCP on standard input and output until input ends."""
    client = Client(socket)

    async def list_tools(_context: object, _params: object) -> ListToolsResult:
        return ListToolsResult(tools=list(TOOLS))

    async def call_tool(_context: object, params: CallToolRequestParams) -> CallToolResult:
        try:
            result = await asyncio.to_thread(_call, client, params.name, params.arguments or {})
        except CorralError as error:
            return CallToolResult(content=[TextContent(text=str(error))], is_error=True)
        return CallToolResult(content=[TextContent(text=json.dumps(result, ensure_ascii=False))])

    server = Server(
        "corral",
        version=__version__,
        instructions=INSTRUCTIONS,
        on_list_tools=list_tools,
        on_call_tool=call_tool,
    )
    async with stdio_server() as (incoming, outgoing):
        await server.run(incoming, outgoing, server.create_initialization_options())


def check_arguments(name: str, arguments: dict[str, Any]) -> None:
    """Raise UsageError unless the tool exists and its schema allows the arguments."""
    schemas = {tool.name: tool.input_schema for tool in TOOLS}
    if name not in schemas:
        raise UsageError(f"unknown tool {name!r}", hint=f"use {', '.join(schemas)}")
    try:
        jsonschema.validate(arguments, schemas[name])
    except jsonschema.ValidationError as error:
        raise UsageError(f"invalid arguments: {error.message}") from None


def _call(client: Client, name: str, arguments: dict[str, Any]) -> object:
    check_arguments(name, arguments)
    match name:
        case "ack":
            return _summary(client.request({**arguments, "op": "ack"}))
        case "reply":
            return _reply(**arguments)
        case "send":
            return _summary(_send(client, arguments))
        case _:
            page = client.request({**arguments, "op": "history"})
            return page | {"messages": [_summary(message) for message in page["messages"]]}


def _send(client: Client, arguments: dict[str, Any]) -> dict[str, Any]:
    fields = {"idempotency_key": new_uuid(), "sender_repo": LOCAL_SENDER, **arguments}
    try:
        return client.request(
            {**fields, "op": "send", "client_id": CLIENT_ID, "provenance": CLIENT_ID}
        )
    except TamqError as error:
        if not error.retryable:
            raise
        # The message may be stored already, and only its key prevents a duplicate.
        hint = f"retry with idempotency_key {fields['idempotency_key']}"
        raise UnavailableError(str(error), hint=hint) from error


def _reply(turn_id: str, text: str, state: str = "completed") -> object:
    """Run `cowboy reply`, which finds the turn's daemon and waits out a restart."""
    argv = [*command("cowboy"), "reply", "--json", "--state", state, "--file", "-", "--", turn_id]
    done = subprocess.run(argv, input=text.encode(), capture_output=True, check=False)
    try:
        result = json.loads(done.stdout)
    except ValueError:
        raise UnavailableError(
            f"'cowboy reply' exited with status {done.returncode} and no result",
            hint="check that cowboy is installed, then send the same reply again",
        ) from None
    if done.returncode:
        raise CorralError(result["error"]["message"], hint=result["error"]["hint"])
    return result


def _summary(receipt: Mapping[str, object]) -> dict[str, object]:
    return {name: receipt[name] for name in _RECEIPT_FIELDS if receipt.get(name) is not None}
