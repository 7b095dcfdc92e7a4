"""Read Codex's subagents and turns from its updates. Nothing reports a goal but its turns."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from corral.core.shapes import as_object
from corral.core.wire.work import WorkKind
from corral.runner.vendors.session_files import read_entries
from corral.runner.vendors.work_signs import Ended, Result, Sign, Started, Turn, TurnFailed

HISTORY_MAX_BYTES: Final = 2 * 1024 * 1024
# The values of an activity's kind, and of an agent's state in the older tools. Others mean "runs".
_RESULTS: Final = {
    "completed": Result.FINISHED,
    "errored": Result.FAILED,
    "interrupted": Result.UNKNOWN,
    "shutdown": Result.UNKNOWN,
    "notFound": Result.UNKNOWN,
}


_STATE_OF_STOP_REASON: Final = {"error": "errored", "cancelled": "interrupted"}


class Subagents:
    """Restates ACP's subagent updates as the tool calls that a client without them gets."""

    def __init__(self) -> None:
        self.titles: dict[str, str] = {}  # by session id
        self._running: set[str] = set()

    def translate(self, update: dict[str, Any]) -> dict[str, Any]:
        key = str(update.get("sessionId"))
        state = as_object(update.get("state"))
        is_new = key not in self.titles
        title = str(update.get("title") or self.titles.get(key, ""))
        self.titles[key] = title
        activity = {"agentThreadId": key, "agentPath": title, "isSession": True}
        if state.get("state") == "idle":
            self._running.discard(key)
            kind = _STATE_OF_STOP_REASON.get(str(state.get("stopReason")), "completed")
            error = as_object(state.get("error")).get("message")
            return update | {"rawInput": activity | {"activityKind": kind, "error": error}}
        if key in self._running or not (is_new or state):
            return update
        self._running.add(key)
        return {
            "sessionUpdate": "tool_call",
            "toolCallId": key,
            "title": f"Subagent {title}",
            "kind": "other",
            "status": "completed",
            "rawInput": activity | {"activityKind": "started"},
        }


def read_update(update: Mapping[str, Any]) -> list[Sign]:
    call_id = str(update.get("toolCallId"))
    match update:
        case {"_meta": {"codex": {"threadStatus": {"type": status}}}}:
            return [Turn.STARTED if status == "active" else Turn.ENDED]
        case {"rawInput": {"agentThreadId": str(key), "activityKind": str(state), **rest}}:
            name = str(rest.get("agentPath") or "").rpartition("/")[2]
            sign = _read_subagent(key, state, name, call_id)
            if isinstance(sign, Started):
                sign = sign._replace(is_session="isSession" in rest)
            return [sign, TurnFailed(str(rest["error"]))] if rest.get("error") else [sign]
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


def is_collected(session_file: Path, call_id: str) -> bool:
    """Whether the model has polled a command to its end. The adapter reports no polls.

    The session's state lists a command until then. Its changes are stored as merge patches.
    """
    process_id = ""
    removed: set[str] = set()
    for entry in read_entries(session_file, tail=True, max_bytes=HISTORY_MAX_BYTES):
        match entry.get("payload"):
            case {"item": {"id": str(key), "process_id": str(found)}} if key == call_id:
                process_id = found
            case {"state": {"command_sessions": {"sessions": dict(sessions)}}}:
                removed.update(key for key, state in sessions.items() if state is None)
            case {"state": {"command_sessions": None}} if process_id:
                return True
    return process_id in removed
