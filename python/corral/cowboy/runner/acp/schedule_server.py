"""The MCP server with which an ACP agent asks for schedules. It speaks JSON-RPC on stdio.

It only appends each request to the file that its argument names. The runner creates that file for
the length of a prompt, and sends the requests with the reply.
"""

import json
import os
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from corral import __version__
from corral.core.recurrence import FORMS, parse_whole
from corral.core.schedule_requests import SCHEDULE_PROMPT_MAX_BYTES, SCHEDULE_REQUESTS_MAX

VERSIONS: Final = ("2024-11-05", "2025-03-26", "2025-06-18", "2025-11-25")
LAST_ZONE: Final = "Etc/GMT+12"  # only the bridge knows its zone; here "today" lasts longest
ID_MAX_CHARS: Final = 100
ACCEPTED: Final = (
    "Requested. It takes effect when you finish your reply. The user then gets a confirmation "
    "with the exact time, or the reason for a refusal."
)
TOOLS: Final = [
    {
        "name": "schedule",
        "description": "Have yourself prompted later in this chat, once or repeatedly, and your "
        "reply posted to the user. Use it for every reminder and recurring task that the user "
        "asks for: it survives restarts, and your own timers and cron tools do not. Each call "
        "adds one schedule.",
        "inputSchema": {
            "type": "object",
            "properties": {
                "when": {
                    "type": "string",
                    "description": f"Like {FORMS}; also `at friday 17:00`. Times are in the "
                    "user's time zone, unless an IANA zone such as Asia/Tokyo follows.",
                },
                "prompt": {
                    "type": "string",
                    "description": "A complete instruction to yourself, such as: Remind the user "
                    "to call the dentist.",
                },
                "quiet": {
                    "type": "boolean",
                    "description": "For checks: post nothing when there is nothing to report.",
                },
            },
            "required": ["when", "prompt"],
        },
    },
    {
        "name": "unschedule",
        "description": "Remove one of the user's schedules in this chat. The user can list them "
        "with their ids by sending !schedules.",
        "inputSchema": {
            "type": "object",
            "properties": {"id": {"type": "string"}},
            "required": ["id"],
        },
    },
]


def respond(message: Any, spool: Path) -> dict[str, Any] | None:
    """Return the response to a message, or None if it needs none."""
    if not isinstance(message, dict):
        return _build_error(None, -32700, "expected a JSON object")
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
            result["tools"] = TOOLS
        case "tools/call":
            problem = _call_tool(params.get("name"), params.get("arguments"), spool)
            result["content"] = [{"type": "text", "text": problem or ACCEPTED}]
            result["isError"] = problem is not None
        case "ping":
            pass
        case _:
            return _build_error(message["id"], -32601, "no such method")
    return {"jsonrpc": "2.0", "id": message["id"], "result": result}


def _build_error(request_id: object, code: int, text: str) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": request_id, "error": {"code": code, "message": text}}


def _call_tool(name: object, arguments: Any, spool: Path) -> str | None:
    """Record the request. Return why that failed, or None."""
    try:
        line = json.dumps(_build_request(name, arguments), ensure_ascii=False).encode()
        with os.fdopen(os.open(spool, os.O_RDWR | os.O_APPEND), "r+b") as file:
            if len(file.read().splitlines()) >= SCHEDULE_REQUESTS_MAX:
                return f"Refused: one reply can have {SCHEDULE_REQUESTS_MAX} requests."
            file.write(line + b"\n")
    except FileNotFoundError:
        return "Refused: this works only while you are answering a message."
    except (OSError, ValueError) as error:
        return f"Refused: {error}."
    return None


def _build_request(name: object, arguments: Any) -> dict[str, object]:
    match name, arguments:
        case "schedule", {"when": str(when), "prompt": str(prompt), **rest} if prompt.strip():
            parse_whole(when, datetime.now(UTC), LAST_ZONE)
            if len(prompt.encode()) > SCHEDULE_PROMPT_MAX_BYTES:
                raise ValueError(f"the prompt is longer than {SCHEDULE_PROMPT_MAX_BYTES} bytes")
            quiet = rest.get("quiet") is True
            return {"when": " ".join(when.split()), "prompt": prompt, "quiet": quiet}
        case "unschedule", {"id": str(schedule_id)} if len(schedule_id) <= ID_MAX_CHARS:
            return {"remove": schedule_id.strip()}
    raise ValueError("`schedule` needs the texts `when` and `prompt`, and `unschedule` needs `id`")


def main() -> None:
    for line in sys.stdin.buffer:
        try:
            message = json.loads(line) if line.strip() else {}
        except (ValueError, RecursionError):
            message = None
        if response := respond(message, Path(sys.argv[1])):
            sys.stdout.write(json.dumps(response) + "\n")
            sys.stdout.flush()


if __name__ == "__main__":
    main()
