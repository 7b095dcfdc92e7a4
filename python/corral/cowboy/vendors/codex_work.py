"""Read Codex's subagents and turns from its updates. Nothing reports a goal but its turns."""

from collections.abc import Mapping
from typing import Any, Final

from corral.core.wire.work import WorkKind
from corral.cowboy.shapes import as_object
from corral.cowboy.vendors.work_signs import Ended, Result, Sign, Started, Turn

# The values of an activity's kind, and of an agent's state in the older tools. Others mean "runs".
_RESULTS: Final = {
    "completed": Result.FINISHED,
    "errored": Result.FAILED,
    "interrupted": Result.UNKNOWN,
    "shutdown": Result.UNKNOWN,
    "notFound": Result.UNKNOWN,
}


def read_update(update: Mapping[str, Any]) -> list[Sign]:
    call_id = str(update.get("toolCallId"))
    match update:
        case {"_meta": {"codex": {"threadStatus": {"type": status}}}}:
            return [Turn.STARTED if status == "active" else Turn.ENDED]
        case {"rawInput": {"agentThreadId": str(key), "activityKind": str(state), **rest}}:
            name = str(rest.get("agentPath") or "").rpartition("/")[2]
            return [_read_subagent(key, state, name, call_id)]
        case {"rawInput": {"agentsStates": dict(agents)}}:
            return [
                _read_subagent(key, str(as_object(agent).get("status")), "", call_id)
                for key, agent in agents.items()
            ]
    return []


def _read_subagent(key: str, state: str, name: str, call_id: str) -> Sign:
    if state in _RESULTS:
        return Ended(key, _RESULTS[state])
    return Started(WorkKind.SUBAGENT, key, name, call_id)
