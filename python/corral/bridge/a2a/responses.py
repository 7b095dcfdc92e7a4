"""Parse A2A 1.0 and 0.3 responses. No I/O.

For any input, each function returns its type or raises `BadAnswerError`. Ids and states are parsed
strictly. Unknown or malformed parts are skipped, so that they do not cost the whole reply.
"""

import base64
import binascii
import json
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any, Final, NoReturn

from corral.bridge.a2a import content
from corral.bridge.ports import Artifact, Reply, Task, TaskState, TaskView
from corral.core.text import has_control, storable, without_control

ID_MAX_CHARS: Final = 512
NAME_MAX_CHARS: Final = 255
URL_MAX_CHARS: Final = 2048

_REASON: Final = re.compile(r"[A-Za-z0-9_]{1,64}\Z", re.ASCII)
_MEDIA_TYPE: Final = re.compile(r"[\w.+-]{1,100}/[\w.+-]{1,100}\Z", re.ASCII)
_STATES: Final = {state.value: state for state in TaskState}
_RUNNING: Final = (TaskState.SUBMITTED, TaskState.WORKING)
_THOUGHT: Final = ("thought", "thoughts", "thinking", "reasoning")
# Not `enable_thinking` or `include_thoughts`, which describe the model that wrote a reply.
_THOUGHT_FLAG: Final = re.compile(r".*thought|(.*[/:.])?(.*is_?)?(thoughts|thinking|reasoning)")
_TOOL_USE: Final = re.compile(r"(function|tool)[-_]?(call|use|response|result)")
_BINARY: Final = "application/octet-stream"


class BadAnswerError(ValueError):
    """The response violates the protocol. `code` is stable and content-free."""

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


@dataclass(frozen=True, slots=True)
class RpcError:
    """A JSON-RPC error. Its message is dropped, because it may quote content.

    `reason` is the machine-readable reason in its data, or "".
    """

    code: int
    reason: str = ""


clean = storable


def document(body: bytes) -> Any:
    """Parse a JSON body. Raises `BadAnswerError` if it is invalid or nested too deeply."""
    try:
        return json.loads(body.decode("utf-8-sig"), parse_constant=_no_constant)
    except (ValueError, RecursionError):
        raise BadAnswerError("a2a_answer_not_json") from None


def envelope(body: bytes, request_id: str) -> dict[str, Any] | RpcError:
    """Return the result object or the error of the JSON-RPC response to `request_id`.

    An error without an id is accepted: a server that could not parse the request knows no id.
    """
    answer = document(body)
    if not isinstance(answer, dict) or answer.get("jsonrpc") != "2.0":
        raise BadAnswerError("a2a_answer_not_jsonrpc")
    error, result, ident = answer.get("error"), answer.get("result"), answer.get("id")
    if ident != request_id and not (ident is None and error is not None):
        raise BadAnswerError("a2a_answer_wrong_id")
    if error is not None:
        code = error.get("code") if isinstance(error, dict) and result is None else None
        if not isinstance(code, int) or isinstance(code, bool):
            raise BadAnswerError("a2a_answer_not_jsonrpc")
        return RpcError(code, _reason(error.get("data")))
    if not isinstance(result, dict):
        raise BadAnswerError("a2a_answer_bad_shape")
    return result


def _reason(data: object) -> str:
    """Return the first valid `reason` in an error's details, or ""."""
    found = (one.get("reason") for one in _dicts(data))
    return next((one for one in found if isinstance(one, str) and _REASON.match(one)), "")


def sent(result: dict[str, Any], *, context_id: str) -> Task | Reply:
    """Parse a `SendMessage` result. `context_id` is the default if the agent gives none.

    An unknown state counts as submitted: the task exists and can be polled.
    """
    if "task" in result or "message" in result:  # 1.0 wraps the result in a named field
        is_task = result.get("task") is not None
        inner = result["task"] if is_task else result.get("message")
    else:  # 0.3 uses `kind`, which older servers omit
        is_task = result.get("kind") == "task" or ("status" in result and "kind" not in result)
        inner = result
    if not isinstance(inner, dict):
        raise BadAnswerError("a2a_answer_bad_shape")
    if is_task:
        return Task(view(inner, context_id=context_id, unknown=TaskState.SUBMITTED))
    if not isinstance(inner.get("parts"), list):
        raise BadAnswerError("a2a_answer_bad_shape")
    text, others = _content(inner.get("parts"), "message", "")
    return Reply(text, _context(inner, context_id), others)


def view(
    task: dict[str, Any], *, context_id: str = "", unknown: TaskState | None = None
) -> TaskView:
    """Parse a task. `unknown` replaces a missing or unrecognised state."""
    status = task.get("status")
    status = status if isinstance(status, dict) else {}
    state = _state(status.get("state")) or unknown
    if state is None:
        raise BadAnswerError("a2a_answer_bad_state")
    message = status.get("message")
    message = message if isinstance(message, dict) and not _is_thought(message) else {}
    text, attached = _content(message.get("parts"), content.STATUS, "")
    given = [one for one in _dicts(task.get("artifacts")) if not _is_thought(one)]
    given = _without_tool_use(given, concluded=bool(text.strip()) or state in _RUNNING)
    artifacts = [one for found in given for one in _artifacts(found)]
    found = TaskView(
        task_id=_ident(task.get("id")),
        context_id=_context(task, context_id),
        state=state,
        text=text,
        artifacts=(*attached, *artifacts),
        status_id=_label(message.get("messageId"), ID_MAX_CHARS),
        status_time=_label(status.get("timestamp"), NAME_MAX_CHARS),
    )
    replies = _replies(task.get("history"))
    if may_stream_text(found):
        earlier = _texts_before(found, replies)
        is_chunk = text != text.strip(" ") or content.are_chunks([*earlier, text], " ")
        return replace(found, text="") if is_chunk else found
    if not replies or not needs_history(found):
        return found
    return _with_earlier_chunks(found, replies) if text.strip() else _with_history(found, replies)


def may_stream_text(task: TaskView) -> bool:
    """Whether a running task's status may be a chunk of its reply, which is no progress report.

    The messages before it in the history decide.
    """
    return task.state in _RUNNING and content.may_be_chunk(task.text)


def needs_history(task: TaskView) -> bool:
    """Whether the task has stopped, and its reply or question may be in the history."""
    if task.state is TaskState.INPUT_REQUIRED:
        return not content.status_text(task)
    if task.state not in {TaskState.COMPLETED, TaskState.FAILED, TaskState.REJECTED}:
        return False
    is_tail = task.state is TaskState.COMPLETED and content.may_be_last_chunk(task.text)
    return (is_tail or not task.text.strip()) and not any(one.text for one in task.artifacts)


def _replies(history: object) -> list[dict[str, Any]]:
    """The agent's messages since the last user message."""
    replies: list[dict[str, Any]] = []
    for message in _dicts(history):
        if message.get("role") not in ("ROLE_AGENT", "agent"):
            replies.clear()
        elif not _is_thought(message):
            replies.append(message)
    return replies


def _with_history(task: TaskView, replies: list[dict[str, Any]]) -> TaskView:
    """Use `replies` in place of the status message. Data before the last one is not a result."""
    read = [_content(one.get("parts"), content.STATUS, "") for one in replies]
    files = [one for _, others in read[:-1] for one in others if not one.structured]
    return replace(
        task,
        text=content.history_text([text for text, _ in read]),
        artifacts=(*files, *read[-1][1], *task.artifacts),
        status_id=_label(replies[-1].get("messageId"), ID_MAX_CHARS),
    )


def _with_earlier_chunks(task: TaskView, replies: list[dict[str, Any]]) -> TaskView:
    """Complete a status message that is the last chunk of a stream."""
    earlier = _texts_before(task, replies)
    if task.text.startswith(" ") or content.are_chunks(earlier, " "):
        return replace(task, text=content.history_text([*earlier, task.text]))
    return task


def _texts_before(task: TaskView, replies: list[dict[str, Any]]) -> list[str]:
    """Some servers have the status message in the history too."""
    others = (one for one in replies if one.get("messageId") != task.status_id)
    return [_content(one.get("parts"), content.STATUS, "")[0] for one in others]


def _without_tool_use(artifacts: list[dict[str, Any]], *, concluded: bool) -> list[dict[str, Any]]:
    """Drop the tool calls and results that led to a text. Those after it may be the reply."""
    kept = []
    for artifact in reversed(artifacts):
        parts = []
        for part in reversed(list(_dicts(artifact.get("parts")))):
            if not (concluded and "data" in part and any(map(_TOOL_USE.fullmatch, _types(part)))):
                parts.append(part)
            concluded = concluded or (bool(part.get("text")) and not _is_thought(part))
        kept.append(artifact | {"parts": parts[::-1]})
    return kept[::-1]


def stops(event: bytes) -> bool:
    """Whether a stream event reports that the task has ended or needs input."""
    try:
        found = document(event)
    except BadAnswerError:
        return False
    for key in ("result", "statusUpdate", "task", "status", "state"):
        if isinstance(found, dict):
            found = found.get(key, found)
    return _state(found) not in (None, *_RUNNING)


def _is_thought(holder: dict[str, Any]) -> bool:
    """Whether a part, message or artifact is marked as the model's reasoning.

    There is no standard marker. Frameworks use a flag such as `adk_thought`, or a type.
    """
    flags = (key for key, value in _metadata(holder) if value is True or value == "true")
    return (
        holder.get("thought") is True
        or any(map(_THOUGHT_FLAG.fullmatch, flags))
        or any(one in _THOUGHT for one in _types(holder))
    )


def _types(holder: dict[str, Any]) -> Iterator[str]:
    """The values of metadata keys such as `type` and `adk_type`."""
    for key, value in _metadata(holder):
        if key.endswith(("type", "kind")) and isinstance(value, str):
            yield value.lower()


def _metadata(holder: dict[str, Any]) -> Iterator[tuple[str, object]]:
    if isinstance(metadata := holder.get("metadata"), dict):
        yield from ((key[-NAME_MAX_CHARS:].lower(), value) for key, value in metadata.items())


def listed(result: dict[str, Any]) -> tuple[list[dict[str, Any]], str]:
    """The tasks of one page of `ListTasks`, and the token of the next page ("" for none)."""
    tasks, token = result.get("tasks", []), result.get("nextPageToken", "")
    if not isinstance(tasks, list) or not isinstance(token, str):
        raise BadAnswerError("a2a_answer_bad_shape")
    return list(_dicts(tasks)), token


def has_message(task: dict[str, Any], message_id: str) -> bool:
    """Whether a message of ours with this id is in the task's history."""
    return any(
        message.get("messageId") == message_id and message.get("role") in ("ROLE_USER", "user")
        for message in _dicts(task.get("history"))
    )


def _state(name: object) -> TaskState | None:
    if not isinstance(name, str):
        return None
    return _STATES.get(name.lower().removeprefix("task_state_").replace("_", "-"))


def _ident(value: object) -> str:
    """Validate an id: it must survive being stored and sent back unchanged."""
    if not isinstance(value, str) or not 0 < len(value) <= ID_MAX_CHARS or has_control(value):
        raise BadAnswerError("a2a_answer_bad_id")
    return value


def _context(holder: dict[str, Any], default: str) -> str:
    named = holder.get("contextId")
    return default if named is None or named == "" else _ident(named)


def _dicts(value: object) -> Iterator[dict[str, Any]]:
    if isinstance(value, list):
        yield from (one for one in value if isinstance(one, dict))


def _artifacts(artifact: dict[str, Any]) -> Iterator[Artifact]:
    """Yield one artifact for all text parts, then one for each other part."""
    ident = _label(artifact.get("artifactId"), ID_MAX_CHARS) or "artifact"
    name = _label(artifact.get("name"), NAME_MAX_CHARS)
    text, others = _content(artifact.get("parts"), ident, name, "".join)
    if text:
        yield Artifact(ident, name, text=text)
    yield from others


def _content(
    parts: object, ident: str, name: str, join: Callable[[list[str]], str] = content.message_text
) -> tuple[str, tuple[Artifact, ...]]:
    """Return the joined text parts and the other parts, without thoughts."""
    texts: list[str] = []
    others: list[Artifact] = []
    for part in _dicts(parts):
        if _is_thought(part):
            continue
        text = part.get("text")
        if isinstance(text, str):
            texts.append(text)
        elif found := _attachment(part, f"{ident}/{len(others) + 1}", name):
            others.append(found)
    # Cleaned after joining: a chunk can end inside a surrogate pair.
    return clean(join(texts)), tuple(others)


def _attachment(part: dict[str, Any], ident: str, name: str) -> Artifact | None:
    """Parse a file, link or data part of either version. Return None for any other part."""
    if isinstance(file := part.get("file"), dict):  # 0.3
        raw, url = file.get("bytes"), file.get("uri")
        kind, named = file.get("mimeType"), file.get("name")
    else:
        raw, url = part.get("raw"), part.get("url")
        kind, named = part.get("mediaType"), part.get("filename")
    title = _label(named, NAME_MAX_CHARS) or name
    kind = kind.partition(";")[0] if isinstance(kind, str) else None
    media_type = kind if isinstance(kind, str) and _MEDIA_TYPE.match(kind) else _BINARY
    if isinstance(raw, str):
        data = _bytes(raw)
        return None if data is None else Artifact(ident, title, None, data, media_type)
    if isinstance(url, str):
        return _link(url, ident, title, media_type)
    if "data" in part and (data := _json(part["data"])) is not None:
        return Artifact(ident, title, None, data, "application/json", structured=True)
    return None


def _link(url: str, ident: str, title: str, media_type: str) -> Artifact | None:
    """Only web URLs become links: an agent must not make a reader open another scheme."""
    if len(url) > URL_MAX_CHARS or has_control(url):
        return None
    if url.startswith(("https://", "http://")):
        return Artifact(ident, title, None, None, media_type, url)
    return Artifact(ident, title, text=url)


def _json(value: object) -> bytes | None:
    try:
        return clean(json.dumps(value, ensure_ascii=False)).encode()
    except RecursionError:  # reading allows a little more depth than writing
        return None


def _bytes(text: str) -> bytes | None:
    try:
        padded = text.rstrip("=") + "=" * (-len(text.rstrip("=")) % 4)
        return base64.b64decode(padded.translate({45: "+", 95: "/"}), validate=True)
    except (ValueError, binascii.Error):
        return None


def _label(value: object, max_chars: int) -> str:
    if not isinstance(value, str):
        return ""
    return without_control(value[:max_chars])


def _no_constant(name: str) -> NoReturn:
    raise ValueError(name)
