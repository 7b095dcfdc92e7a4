"""The part of MCP that Corral's own tools need: JSON-RPC on standard input and output."""

import json
import sys
from collections.abc import Callable, Sequence
from typing import Any, Final

from corral import __version__

VERSIONS: Final = ("2024-11-05", "2025-03-26", "2025-06-18", "2025-11-25")
_PARSE_ERROR: Final = -32700
_METHOD_NOT_FOUND: Final = -32601

# From a tool's name and arguments to the text for the model, and whether that is a refusal.
CallTool = Callable[[object, Any], tuple[str, bool]]


def respond(message: Any, tools: Sequence[object], call_tool: CallTool) -> dict[str, Any] | None:
    """Return the response to a message, or None if it needs none."""
    if not isinstance(message, dict):
        return _build_error(None, _PARSE_ERROR, "expected a JSON object")
    if "id" not in message or "method" not in message:
        return None
    params = message["params"] if isinstance(message.get("params"), dict) else {}
    result: dict[str, Any] = {}
    match message["method"]:
        case "initialize":
            asked = params.get("protocolVersion")
            result["protocolVersion"] = asked if asked in VERSIONS else VERSIONS[-1]
            result["capabilities"] = {"tools": {}}
            result["serverInfo"] = {"name": "corral", "version": __version__}
        case "tools/list":
            result["tools"] = tools
        case "tools/call":
            text, refused = call_tool(params.get("name"), params.get("arguments"))
            result = {"content": [{"type": "text", "text": text}], "isError": refused}
        case "ping":
            pass
        case _:
            return _build_error(message["id"], _METHOD_NOT_FOUND, "no such method")
    return {"jsonrpc": "2.0", "id": message["id"], "result": result}


def _build_error(request_id: object, code: int, text: str) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": request_id, "error": {"code": code, "message": text}}


def serve(tools: Sequence[object], call_tool: CallTool) -> None:
    for line in sys.stdin.buffer:
        try:
            message = json.loads(line) if line.strip() else {}
        except ValueError, RecursionError:
            message = None
        if response := respond(message, tools, call_tool):
            sys.stdout.write(json.dumps(response) + "\n")
            sys.stdout.flush()
