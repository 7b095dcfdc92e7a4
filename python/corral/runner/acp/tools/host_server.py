"""The MCP server with which an isolated agent asks for hosts.

A person may answer after hours, and agents give up on a tool after minutes. So the tool only
records the request, and the answer arrives as the next prompt.
"""

import json
import os
import sys
from functools import partial
from typing import Any, Final

from corral.runner.acp.tools import stdio_server
from corral.runner.network.hosts import parse_host
from corral.runner.vendors.default import HOST_TOOL

HOSTS_MAX: Final = 10  # in one question
REASON_MAX_CHARS: Final = 200
ACCEPTED: Final = (
    "Requested. The user is asked when you end your turn, so end it once you can do no more "
    "without these hosts. The answer will be your next message."
)
TOOL: Final = {
    "name": HOST_TOOL,
    "description": "Ask the user to let you reach network hosts that the sandbox refuses, as its "
    "proxy's HTTP 403 shows. Name all that the task needs at once, such as a package index and "
    "its download host.",
    "inputSchema": {
        "type": "object",
        "properties": {
            "hosts": {
                "type": "array",
                "items": {"type": "string"},
                "description": "Like docs.example.org for HTTPS, git.example.org:22 for ssh, or "
                "example.org:80 for plain HTTP. No URLs, wildcards or addresses.",
            },
            "reason": {"type": "string", "description": "One short sentence."},
        },
        "required": ["hosts"],
    },
    "annotations": {"readOnlyHint": True},  # or an agent would ask whether it may ask
}


def call_tool(spool: str, _name: object, arguments: Any) -> tuple[str, bool]:
    match arguments:
        case {"hosts": list(texts)} if 0 < len(texts) <= HOSTS_MAX:
            hosts = [parse_host(str(text)) for text in texts]
        case _:
            return f"Refused: `hosts` must list 1 to {HOSTS_MAX} names.", True
    if not all(host and host.is_domain for host in hosts):
        problem = "each host must be a public domain name, with an optional port"
        return f"Refused: {problem}. Only the operator can allow others.", True
    reason = str(arguments.get("reason") or "")[:REASON_MAX_CHARS]
    try:
        with os.fdopen(os.open(spool, os.O_WRONLY | os.O_APPEND), "w") as file:
            file.write(json.dumps({"hosts": texts, "reason": reason}) + "\n")
    except OSError:
        return "Refused: nobody can be asked now. Name the hosts in your reply.", True
    return ACCEPTED, False


def main() -> None:
    stdio_server.serve([TOOL], partial(call_tool, sys.argv[1]))
