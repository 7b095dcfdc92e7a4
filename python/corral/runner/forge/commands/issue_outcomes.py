"""Serve `cowboy issue result`, which stores the agent's outcome and calls no forge."""

import asyncio
import json
from typing import Any, Final

from corral.core.errors import UnavailableError, UsageError
from corral.core.wire.issues import OUTCOME_LINE_MAX_CHARS, Outcome
from corral.runner.forge.reading.quoting import redact
from corral.runner.forge.records import outcomes
from corral.runner.forge.routes import ForgeRoute

PATH: Final = "/pr/result"


async def state_outcome(route: ForgeRoute, data: bytes) -> dict[str, Any]:
    """Store the outcome in a request's JSON, and return the command's result."""
    if "issue_record" not in route:
        raise UsageError("this conversation is no issue task", hint="say it in your reply")
    outcome, line = _parse_statement(route, data)
    try:
        await asyncio.to_thread(outcomes.store_outcome, route, outcome, line)
    except OSError as error:
        message = f"the result cannot be recorded: {error.strerror}"
        raise UnavailableError(message, hint="say it in your reply") from None
    return {"text": "Recorded. Now end your turn with a short reply."}


def _parse_statement(route: ForgeRoute, data: bytes) -> tuple[Outcome, str]:
    try:
        fields = json.loads(data)
        outcome = Outcome(fields["outcome"])
        text = redact(route, fields["line"])
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        raise UsageError("the request is malformed", hint="use `cowboy issue result`") from None
    visible = "".join(char for char in " ".join(text.split()) if char.isprintable())
    line = redact(route, visible).strip()  # joining may have completed a secret
    if not 0 < len(line) <= OUTCOME_LINE_MAX_CHARS:
        raise UsageError(
            f"nothing was recorded: the line must have 1 to {OUTCOME_LINE_MAX_CHARS} characters, "
            f"and has {len(line)}",
            hint="put the details in your reply",
        )
    return outcome, line
