"""Read Claude's background tasks, timers and own turns from its updates and its SDK's messages."""

from collections.abc import Mapping
from typing import Any, Final

from corral.core.shapes import as_list, as_object
from corral.core.wire.values import TIME_MAX_MS, read_number
from corral.core.wire.work import WorkKind
from corral.runner.vendors import claude_shell
from corral.runner.vendors.work_signs import Ended, Result, Sign, Started, Turn, TurnFailed

SDK_MESSAGE: Final = "_claude/sdkMessage"
NO_TIMERS: Final = {"CLAUDE_CODE_DISABLE_CRON": "1"}
# ACP reports neither the end of a background task nor an error outside a prompt.
WANTED_MESSAGES: Final = (
    {"type": "system", "subtype": "task_started"},
    {"type": "system", "subtype": "task_notification"},
    {"type": "system", "subtype": "session_state_changed"},
    {"type": "result"},
)
# A durable timer is stored in the working directory, and would fire in any conversation there.
_REFUSE_DURABLE: Final = (
    """if grep -Eq '"durable": ?"?true'; then echo 'This chat has no durable timers. """
    """Leave out durable, or use the chat schedules.' >&2; exit 2; fi"""
)
SETTINGS: Final = {
    "hooks": {
        "PreToolUse": [
            {"matcher": "CronCreate", "hooks": [{"type": "command", "command": _REFUSE_DURABLE}]},
            claude_shell.HOOK,
        ],
        "PostToolUse": [claude_shell.HOOK],
    }
}
OWN_ORIGINS: Final = ("task-notification", "peer", "coordinator", "observer", "observer-activity")
_RESULTS: Final = {"completed": Result.FINISHED, "failed": Result.FAILED}
_WAKEUP_KEY: Final = "wakeup"  # a new one replaces the last


def read_sdk_message(message: Mapping[str, Any]) -> list[Sign]:
    key = str(message.get("task_id"))
    match message:
        case {"subtype": "task_started"}:
            return _read_task(key, message)
        case {"subtype": "task_notification"}:
            return [Ended(key, _RESULTS.get(str(message.get("status")), Result.UNKNOWN))]
        case {"subtype": "session_state_changed", "state": "idle"}:
            return [Turn.ENDED]
        case {"subtype": "session_state_changed"}:
            return [Turn.STARTED]
        case {"type": "result", "terminal_reason": "completed"} if _has_unchecked_call(message):
            return []  # it is marked as an error, but has the model's answer
        case {"type": "result", "is_error": True, "result": str(error)}:
            is_own = as_object(message.get("origin")).get("kind") in OWN_ORIGINS
            return [TurnFailed(error, is_own, str(message.get("api_error_code") or ""))]
    return []


def _has_unchecked_call(result: Mapping[str, Any]) -> bool:
    denials = map(as_object, as_list(result.get("permission_denials")))
    return any("auto_mode_unchecked" in denial for denial in denials)


def _read_task(key: str, task: Mapping[str, Any]) -> list[Sign]:
    """Tasks without a process, such as a workflow, count as subagents."""
    is_command = task.get("task_type") == "local_bash"
    is_housekeeping = task.get("ambient") or task.get("skip_transcript")
    if is_housekeeping or (is_command and task.get("is_backgrounded") is False):
        return []
    kind = WorkKind.COMMAND if is_command else WorkKind.SUBAGENT
    text = str(task.get("description") or "")
    return [Started(kind, key, text, str(task.get("tool_use_id") or ""))]


def read_tool_response(update: Mapping[str, Any]) -> list[Sign]:
    tool = as_object(as_object(update.get("_meta")).get("claudeCode"))
    response = as_object(tool.get("toolResponse"))
    call_id = str(update.get("toolCallId"))
    match tool.get("toolName"), response:
        case _, {"backgroundTaskId": str(key)}:
            return [Started(WorkKind.COMMAND, key, call_id=call_id)]
        case "TaskStop", {"task_id": str(key)}:
            return [Ended(key, Result.STOPPED)]
        case "CronCreate", {"id": str(key)}:
            timer = Started(
                WorkKind.TIMER,
                key,
                str(response.get("humanSchedule") or ""),
                call_id,
                due_ms=read_number(response.get("nextFireAt"), TIME_MAX_MS),
                repeats=response.get("recurring") is not False,
                is_stored=True,
            )
            return [timer]
        case "CronDelete", {"id": str(key)}:
            return [Ended(key)]
        case "ScheduleWakeup", {"scheduledFor": due}:
            if due_ms := read_number(due, TIME_MAX_MS):
                return [Started(WorkKind.TIMER, _WAKEUP_KEY, call_id=call_id, due_ms=due_ms)]
            return [Ended(_WAKEUP_KEY)]
    return []
