"""The updates that the stub agent would send, for tests of a rule that need no process."""

import json

from tests.unit.runner.turns.stub_agent import describe_call

STATUSES = {"tool": "completed", "fail": "failed"}


def list_updates(steps):
    """Take `update`, `tool` and `fail` as the stub does, and any other line as the model's text."""
    updates = []
    for line in steps.splitlines():
        verb, _, rest = line.partition(" ")
        if verb == "update":
            updates.append(json.loads(rest))
        elif verb in STATUSES:
            call = describe_call(rest)
            updates.append({"sessionUpdate": "tool_call", "status": STATUSES[verb], **call})
        else:
            content = {"type": "text", "text": line}
            updates.append({"sessionUpdate": "agent_message_chunk", "content": content})
    return updates
