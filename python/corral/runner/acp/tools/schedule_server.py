"""The MCP server with which an ACP agent asks for schedules. It speaks JSON-RPC on stdio.

It only appends each request to the file that its argument names. The runner creates that file for
the length of a prompt, and sends the requests with the reply. A second file has the bridge's
`Context`, against which a request is checked at once. The bridge checks it again.
"""

import json
import os
import sys
from collections.abc import Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, Final

from corral.core.times.recurrence import FORMS, ONCE, Recurrence, parse_whole
from corral.core.wire.schedule_requests import (
    CONTEXT_SUFFIX,
    SCHEDULE_PROMPT_MAX_BYTES,
    SCHEDULE_REQUESTS_MAX,
    Context,
)
from corral.runner.acp.tools import stdio_server

LAST_ZONE: Final = "Etc/GMT+12"  # without a context, assume the zone where "today" lasts longest
ID_MAX_CHARS: Final = 100
ACCEPTED: Final = (
    "Requested. It takes effect when you finish your reply. The user then gets a confirmation "
    "with the exact time, or the reason for a refusal."
)
_WHEN: Final = {
    "type": "string",
    "description": f"Like {FORMS}. Pass the time of day as the user said it, without converting "
    "it: the user's own time zone is applied if it is known. If they name a zone, append it as an "
    "IANA name such as Asia/Tokyo.",
}
_ID: Final = {"type": "string", "description": "From list_schedules."}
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
                "when": _WHEN,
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
        "name": "list_schedules",
        "description": "List the user's reminders and recurring tasks in this chat with their ids, "
        "and show the current time in the zone that their schedules use.",
        "inputSchema": {"type": "object", "properties": {}},
        "annotations": {"readOnlyHint": True},
    },
    {
        "name": "reschedule",
        "description": "Move one of the user's schedules in this chat to another time.",
        "inputSchema": {
            "type": "object",
            "properties": {"id": _ID, "when": _WHEN},
            "required": ["id", "when"],
        },
    },
    {
        "name": "unschedule",
        "description": "Remove one of the user's schedules in this chat.",
        "inputSchema": {"type": "object", "properties": {"id": _ID}, "required": ["id"]},
    },
]


def respond(message: Any, spool: Path) -> dict[str, Any] | None:
    return stdio_server.respond(message, TOOLS, partial(_call_tool, spool=spool))


def _call_tool(name: object, arguments: Any, spool: Path) -> tuple[str, bool]:
    """Return the text for the model, and whether it is a refusal."""
    try:
        with os.fdopen(os.open(spool, os.O_RDWR | os.O_APPEND), "r+b") as file:
            context = _read_context(spool)
            earlier = file.read().splitlines()
            if name == "list_schedules":
                return _format_list(context), False
            if len(earlier) >= SCHEDULE_REQUESTS_MAX:
                raise ValueError(f"one reply can have {SCHEDULE_REQUESTS_MAX} requests")
            request = _build_request(name, arguments)
            line = json.dumps(request, ensure_ascii=False).encode()
            timing = _check_time(request["when"], context) if "when" in request else ""
            if context:
                other_lines = set(earlier) - {line}  # the runner counts a repeated request once
                _check_rights(request, context, [json.loads(other) for other in other_lines])
            file.write(line + b"\n")
    except FileNotFoundError:
        return "Refused: this works only while you are answering a message.", True
    except (OSError, ValueError) as error:
        return f"Refused: {error}.", True
    except LookupError, TypeError:
        return "Refused: the bridge's list of schedules cannot be read.", True
    return f"{ACCEPTED} {timing}".strip(), False


def _read_context(spool: Path) -> Context | None:
    try:
        context: Context = json.loads(spool.with_suffix(CONTEXT_SUFFIX).read_bytes())
    except FileNotFoundError:
        return None
    return context


def _format_list(context: Context | None) -> str:
    if context is None:
        raise ValueError("this chat does not provide the list. The user can send !schedules")
    now = Recurrence(ONCE, context["time_zone"]).format_instant(datetime.now(UTC))
    lines = [json.dumps(listed, ensure_ascii=False) for listed in context["schedules"]]
    lead = f"It is {now}. The user's schedules here, without the requests of this reply:"
    return "\n".join([lead, *(lines or ["none"])])


def _build_request(name: object, arguments: Any) -> dict[str, Any]:
    match name, arguments:
        case "schedule", {"when": str(when), "prompt": str(prompt), **rest} if prompt.strip():
            if len(prompt.encode()) > SCHEDULE_PROMPT_MAX_BYTES:
                raise ValueError(f"the prompt is longer than {SCHEDULE_PROMPT_MAX_BYTES} bytes")
            quiet = rest.get("quiet") is True
            return {"when": " ".join(when.split()), "prompt": prompt, "quiet": quiet}
        case "reschedule", {"id": str(target), "when": str(when)} if len(target) <= ID_MAX_CHARS:
            return {"move": target.strip(), "when": " ".join(when.split())}
        case "unschedule", {"id": str(target)} if len(target) <= ID_MAX_CHARS:
            return {"remove": target.strip()}
    raise ValueError(
        "`schedule` needs the texts `when` and `prompt`, `reschedule` needs `id` and `when`, and "
        "`unschedule` needs `id`"
    )


def _check_time(when: str, context: Context | None) -> str:
    """Return how the time was understood, if its zone is known. Raises `ValueError`."""
    zone = context["time_zone"] if context else LAST_ZONE
    recurrence, first_at = parse_whole(when, datetime.now(UTC), zone)
    if context is None:
        return ""
    gap_s = recurrence.shortest_gap_s(first_at)
    if gap_s is not None and gap_s < context["interval_min_s"]:
        raise ValueError(f"runs must be at least {context['interval_min_s']:g} s apart")
    return f"It will run {recurrence.describe()}, next on {recurrence.format_instant(first_at)}."


def _check_rights(request: dict[str, Any], context: Context, earlier: Sequence[Any]) -> None:
    """Raise `ValueError` if the bridge would refuse the request after the `earlier` ones."""
    if "when" in request and not context["from_message"]:
        raise ValueError("you can make or move a schedule only in reply to a person's message")
    removed = {other["remove"] for other in earlier if "remove" in other}
    if "prompt" in request:
        added = [other for other in earlier if "prompt" in other]
        if len(added) >= context["free"] + len(removed):
            raise ValueError("the user may have no more schedules")
        return
    changeable = {listed["id"] for listed in context["schedules"] if listed["changeable"]}
    if request.get("move", request.get("remove")) not in changeable - removed:
        raise ValueError("you can change no schedule with that id. Call list_schedules")


def main() -> None:
    stdio_server.serve(TOOLS, partial(_call_tool, spool=Path(sys.argv[1])))


if __name__ == "__main__":
    main()
