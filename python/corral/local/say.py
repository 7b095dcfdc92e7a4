"""`corral say TEXT`: send a message to an agent of a `corral up` or a host, and print the reply."""

import argparse
import asyncio
import json
import sys
from collections.abc import Sequence
from pathlib import Path

import aiohttp
import redis

from corral.bridge.domain import Reason
from corral.core.errors import CorralError, UnavailableError
from corral.local import hints
from corral.local.locating import lookup
from corral.local.saying import output as say_output
from corral.local.saying.output import Output
from corral.local.saying.routes import say


def _parse(argv: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog=f"{hints.program()} say",
        description="Send a message to the agent of a running `corral up` and print the reply. "
        "On a NixOS host, root reaches the host's agents. "
        "The exit status is 1 after a failure notice.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("text", nargs="+", help="the message; - stands for standard input")
    add(
        "--dir",
        type=Path,
        help="default: the one that was started in this directory, or the service",
    )
    add("--agent", help="who gets it; default: your own agent, the demo's, or a host's first")
    add("--answer", help="answer the agent's questions with this text")
    add("--cancel", action="store_true", help="cancel once the placeholder appears")
    add("--timeout-s", type=float, default=600.0, help="time to wait for a reply (default: 600)")
    add = parser.add_mutually_exclusive_group().add_argument
    add("--plain", action="store_true", help="print only the final reply")
    add("--json", action="store_true", help="print the outcome and the reply as JSON")
    given = parser.parse_intermixed_args(argv)
    if "-" in (*given.text, given.answer):
        piped = sys.stdin.buffer.read().decode(errors="replace")
        given.text = [piped if word == "-" else word for word in given.text]
        if given.answer == "-":
            given.answer = piped.strip()
    given.text = " ".join(given.text)
    if not given.text.strip():
        parser.error("the message is empty")
    return given


def main(argv: Sequence[str]) -> int:
    try:
        given = _parse(argv)
    except SystemExit as error:
        return 64 if error.code else 0
    if given.json:
        output = Output("json")
    elif given.plain:
        output = Output("plain")
    else:
        output = Output("events")
    try:
        if not given.dir and lookup.list_unnamed():  # Ctrl-C cannot end a question in a thread
            given.dir = lookup.find_deployment(None)
        asyncio.run(say(given, output))
    except (CorralError, OSError, aiohttp.ClientError, redis.RedisError) as error:
        failure = error if isinstance(error, CorralError) else UnavailableError(str(error))
        print(f"say: {failure}", file=sys.stderr)
        if given.json:
            print(json.dumps({"ok": False, "id": output.message_id, "error": failure.as_dict()}))
        return failure.exit_code
    except KeyboardInterrupt:
        return 130
    is_canceled = given.cancel and output.outcome in (Reason.CANCELED, Reason.TASK_CANCELED)
    ok = is_canceled or output.outcome in say_output.SUCCESSES
    output.finish(ok=ok)
    return 0 if ok else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
