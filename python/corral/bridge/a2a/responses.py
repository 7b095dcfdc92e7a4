"""Parse A2A 1.0 and 0.3 responses. No I/O.

For any input, each function returns its type or raises `BadResponseError`. Ids and states are
parsed strictly. Unknown or malformed parts are skipped, so that they do not cost the whole reply.
"""

import base64
import contextlib
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any, Final

from corral.bridge.a2a import chunks, content
from corral.bridge.a2a.chunks import Joining, Piece
from corral.bridge.ports import Artifact, Reply, Task, TaskState, TaskView
from corral.core.text import has_control, storable, without_control
from corral.core.wire import a2a, costs, decisions, run_facts, status_facts, waits

ID_MAX_CHARS: Final = 512
NAME_MAX_CHARS: Final = 255
URL_MAX_CHARS: Final = 2048
COST_MAX: Final = 1e12

_REASON: Final = re.compile(r"[A-Za-z0-9_]{1,64}\Z", re.ASCII)
_MEDIA_TYPE: Final = re.compile(r"[\w.+-]{1,100}/[\w.+-]{1,100}\Z", re.ASCII)
_RUNNING: Final = (TaskState.SUBMITTED, TaskState.WORKING)
_THOUGHT: Final = ("thought", "thoughts", "thinking", "reasoning")
# Not `enable_thinking` or `include_thoughts`, which describe the model that wrote a reply.
_THOUGHT_FLAG: Final = re.compile(r".*thought|(.*[/:.])?(.*is_?)?(thoughts|thinking|reasoning)")
_TOOL_USE: Final = re.compile(r"(function|tool)[-_]?(call|use|response|result)")
_AUTHOR_KEYS: Final = ("author", "agentname")
_BINARY: Final = "application/octet-stream"


class BadResponseError(ValueError):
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


def parse_body(body: bytes) -> Any:
    """Parse a JSON body. Raises `BadResponseError` if it is invalid or nested too deeply."""
    try:
        return a2a.parse_json(body.decode("utf-8-sig"))
    except ValueError, RecursionError:
        raise BadResponseError("a2a_answer_not_json") from None


def parse_envelope(body: bytes, request_id: str) -> dict[str, Any] | RpcError:
    """Return the result object or the error of the JSON-RPC response to `request_id`.

    An error without an id is accepted: a server that could not parse the request knows no id.
    """
    response = parse_body(body)
    if not isinstance(response, dict) or response.get("jsonrpc") != "2.0":
        raise BadResponseError("a2a_answer_not_jsonrpc")
    error = response.get("error")
    result = response.get("result")
    ident = response.get("id")
    is_error_without_id = ident is None and error is not None
    if ident != request_id and not is_error_without_id:
        raise BadResponseError("a2a_answer_wrong_id")
    if error is not None:
        code = error.get("code") if isinstance(error, dict) and result is None else None
        if not isinstance(code, int) or isinstance(code, bool):
            raise BadResponseError("a2a_answer_not_jsonrpc")
        return RpcError(code, _read_reason(error.get("data")))
    if not isinstance(result, dict):
        raise BadResponseError("a2a_answer_bad_shape")
    return result


def _read_reason(data: object) -> str:
    """Return the first valid `reason` in an error's details, or ""."""
    for detail in iter_objects(data):
        reason = detail.get("reason")
        if isinstance(reason, str) and _REASON.match(reason):
            return reason
    return ""


def parse_send_result(
    result: dict[str, Any], *, context_id: str, joining: Joining = Joining.AUTO
) -> Task | Reply:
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
        raise BadResponseError("a2a_answer_bad_shape")
    if is_task:
        view = parse_task(
            inner, context_id=context_id, unknown=TaskState.SUBMITTED, joining=joining
        )
        return Task(view)
    if not isinstance(inner.get("parts"), list):
        raise BadResponseError("a2a_answer_bad_shape")
    message = _parse_message(inner, joining, "message")
    return Reply(storable(message.text), _read_context_id(inner, context_id), tuple(message.others))


def parse_task(
    task: dict[str, Any],
    *,
    context_id: str = "",
    unknown: TaskState | None = None,
    joining: Joining = Joining.AUTO,
) -> TaskView:
    """Parse a task, and join its chunks. `unknown` replaces a missing or unrecognised state."""
    status = task.get("status")
    status = status if isinstance(status, dict) else {}
    state = a2a.parse_state(status.get("state")) or unknown
    if state is None:
        raise BadResponseError("a2a_answer_bad_state")
    raw = status.get("message")
    message = _parse_message(raw if isinstance(raw, dict) and not _is_thought(raw) else {}, joining)
    # Tool use cannot be the reply if the status has text, or the task still runs.
    concluded = bool(message.text.strip()) or state in _RUNNING
    artifacts = message.others + _parse_artifacts(task, joining, concluded=concluded)
    stopped = waits.read_stopped(task.get("metadata"))
    facts = status_facts.read_metadata(task.get("metadata"))
    snapshot = TaskView(
        task_id=_validate_id(task.get("id")),
        context_id=_read_context_id(task, context_id),
        state=state,
        text=storable(message.text),
        artifacts=tuple(artifacts),
        status_id=message.ident,
        status_time=_read_label(status.get("timestamp"), NAME_MAX_CHARS),
        notice=_read_notice(raw),
        cost=_read_cost(task),
        cost_pending=_is_cost_pending(task),
        task_cost=_read_task_cost(task),
        asks_approval=_read_approval_id(raw) is not None,
        approval_id=_read_approval_id(raw),
        wait=waits.read_wait(task.get("metadata")) if state is TaskState.SUBMITTED else None,
        actions=stopped.actions if stopped else "",
        is_unstarted=stopped is not None and not stopped.started,
        failure=facts.failure,
        todo=facts.todo,
        reports_progress=facts.reports_progress,
        facts=run_facts.read(facts.carried),
        auto_continue=bool(facts.auto_continue),
    )
    history = [_parse_message(item, joining) for item in _agent_messages(task.get("history"))]
    return _apply_history(snapshot, message, history, joining)


def _parse_artifacts(task: dict[str, Any], joining: Joining, *, concluded: bool) -> list[Artifact]:
    """Return the task's texts and files, without thoughts and the tool use that led to a text."""
    items = [item for item in iter_objects(task.get("artifacts")) if not _is_thought(item)]
    items = _without_tool_use(items, concluded=concluded)
    pieces = [_parse_artifact(item, joining) for item in items]
    artifacts = []
    # Text is sanitised only after joining: a chunk can end inside a surrogate pair.
    for piece in chunks.join_pieces(pieces, joining):
        if piece.text:
            artifacts.append(Artifact(piece.ident or "artifact", piece.name, storable(piece.text)))
        artifacts += piece.others
    return artifacts


def _apply_history(
    snapshot: TaskView, message: Piece, history: list[Piece], joining: Joining
) -> TaskView:
    """Hide a status `message` that is a chunk of a running reply, or complete a final one."""
    if history and message.ident and history[-1] == message:
        history.pop()  # some servers have the status message in the history too
    if may_stream_text(snapshot) and joining is not Joining.SEPARATE:
        texts = [piece.text for piece in (*history, message)]
        is_chunk = message.text != message.text.strip(" ") or chunks.are_chunks(texts)
        return replace(snapshot, text="") if is_chunk else snapshot
    if not history or not needs_history(snapshot):
        return snapshot
    if message.text.strip():
        return replace(snapshot, text=storable(_complete_status(message, history, joining)))
    return _with_history(snapshot, [*history, message], joining)


def _read_notice(message: object) -> str:
    match message:
        case {"metadata": {a2a.NOTICE_KEY: {"outcome": outcome}}}:
            return _read_label(outcome, NAME_MAX_CHARS)
    return ""


def _read_approval_id(message: object) -> str | None:
    """Return None unless the message asks for a tool."""
    match message:
        case {"metadata": {decisions.APPROVAL_KEY: {"id": str(approval)}}}:
            return None if approval.endswith(decisions.FORM_SUFFIX) else approval
    return None


def _read_cost(task: dict[str, Any]) -> float:
    match task:
        case {"metadata": {a2a.COST_KEY: {"amount": int() | float() as amount}}} if amount > 0:
            return float(min(amount, COST_MAX))
    return 0.0


def _read_task_cost(task: dict[str, Any]) -> costs.TaskCost | None:
    match task:
        case {"metadata": {costs.TASK_COST_KEY: value}}:
            return costs.from_json(value)
    return None


def _is_cost_pending(task: dict[str, Any]) -> bool:
    match task:
        case {"metadata": {a2a.COST_KEY: {"pending": True}}}:
            return True
    return False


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
    has_output = any(artifact.text for artifact in task.artifacts)
    return (is_tail or not task.text.strip()) and not has_output


def _agent_messages(history: object) -> list[dict[str, Any]]:
    """The agent's messages since the last user message."""
    replies: list[dict[str, Any]] = []
    for message in iter_objects(history):
        if message.get("role") not in ("ROLE_AGENT", "agent"):
            replies.clear()
        elif not _is_thought(message):
            replies.append(message)
    return replies


def _with_history(task: TaskView, messages: list[Piece], joining: Joining) -> TaskView:
    """Take the reply from the history. `messages` ends with the status, which has no text."""
    *earlier, last, status = messages
    # Data before the last message is not a result.
    files = []
    for piece in earlier:
        files += [item for item in piece.others if not item.structured]
    pieces = chunks.join_pieces(messages if status.text else messages[:-1], joining)
    text = content.history_text([piece.text for piece in pieces], Joining.SEPARATE)
    artifacts = (*files, *last.others, *task.artifacts)
    return replace(task, text=storable(text), artifacts=artifacts, status_id=last.ident)


def _complete_status(status: Piece, history: list[Piece], joining: Joining) -> str:
    """A final status is the whole reply, unless it is the last chunk of a stream."""
    if joining is Joining.JOIN:
        return "".join(piece.text for piece in (*history, status))
    if joining is not Joining.AUTO:
        return status.text
    stream = chunks.group_streams([*history, status])[-1]
    return chunks.complete_stream([piece.text for piece in stream], status.text)


def _without_tool_use(artifacts: list[dict[str, Any]], *, concluded: bool) -> list[dict[str, Any]]:
    """Drop the tool calls and results that led to a text. Those after it may be the reply."""
    kept = []
    # Going backwards, `concluded` becomes true at the last text.
    for artifact in reversed(artifacts):
        parts = []
        for part in reversed(list(iter_objects(artifact.get("parts")))):
            is_tool_use = "data" in part and any(map(_TOOL_USE.fullmatch, _metadata_types(part)))
            if not (concluded and is_tool_use):
                parts.append(part)
            if not concluded and part.get("text") and not _is_thought(part):
                concluded = True
        kept.append(artifact | {"parts": parts[::-1]})
    return kept[::-1]


def reports_stop(event: bytes) -> bool:
    """Whether a stream event reports that the task has ended or needs input."""
    try:
        value = parse_body(event)
    except BadResponseError:
        return False
    # Descend through whichever of these wrappers the event has.
    for key in ("result", "statusUpdate", "task", "status", "state"):
        if isinstance(value, dict):
            value = value.get(key, value)
    return a2a.parse_state(value) not in (None, *_RUNNING)


def _is_thought(holder: dict[str, Any]) -> bool:
    """Whether a part, message or artifact is marked as the model's reasoning.

    There is no standard marker. Frameworks use a flag such as `adk_thought`, or a type.
    """
    flags = (key for key, value in _metadata(holder) if value is True or value == "true")
    return (
        holder.get("thought") is True
        or any(map(_THOUGHT_FLAG.fullmatch, flags))
        or any(kind in _THOUGHT for kind in _metadata_types(holder))
    )


def _metadata_types(holder: dict[str, Any]) -> Iterator[str]:
    """The values of metadata keys such as `type` and `adk_type`."""
    for key, value in _metadata(holder):
        if key.endswith(("type", "kind")) and isinstance(value, str):
            yield value.lower()


def _metadata(holder: dict[str, Any]) -> Iterator[tuple[str, object]]:
    metadata = holder.get("metadata")
    if isinstance(metadata, dict):
        for key, value in metadata.items():
            yield key[-NAME_MAX_CHARS:].lower(), value


def parse_task_list(result: dict[str, Any]) -> tuple[list[dict[str, Any]], str]:
    """The tasks of one page of `ListTasks`, and the token of the next page ("" for none)."""
    tasks = result.get("tasks", [])
    token = result.get("nextPageToken", "")
    if not isinstance(tasks, list) or not isinstance(token, str):
        raise BadResponseError("a2a_answer_bad_shape")
    return list(iter_objects(tasks)), token


def has_message(task: dict[str, Any], message_id: str) -> bool:
    """Whether a message of ours with this id is in the task's history."""
    return any(
        message.get("messageId") == message_id and message.get("role") in ("ROLE_USER", "user")
        for message in iter_objects(task.get("history"))
    )


def _validate_id(value: object) -> str:
    """Validate an id: it must survive being stored and sent back unchanged."""
    if not isinstance(value, str) or not 0 < len(value) <= ID_MAX_CHARS or has_control(value):
        raise BadResponseError("a2a_answer_bad_id")
    return value


def _read_context_id(holder: dict[str, Any], default: str) -> str:
    named = holder.get("contextId")
    return default if named is None or named == "" else _validate_id(named)


def iter_objects(value: object) -> Iterator[dict[str, Any]]:
    if isinstance(value, list):
        yield from (item for item in value if isinstance(item, dict))


def _parse_artifact(artifact: dict[str, Any], joining: Joining) -> Piece:
    """The parts of one artifact are what `append` has added up."""
    ident = _read_label(artifact.get("artifactId"), ID_MAX_CHARS)
    name = content.display_name(_read_label(artifact.get("name"), NAME_MAX_CHARS))
    piece = _parse_parts(artifact, ident or "artifact", name)
    append = artifact.get("append")
    texts = piece.texts
    if joining is Joining.SEPARATE:
        texts = [chunks.join_texts(texts, joining)]
    return replace(
        piece,
        texts=texts,
        ident=ident if artifact["parts"] else "",
        append=append if isinstance(append, bool) else None,
        complete=len(piece.texts) > 1 or not artifact["parts"],  # empty: it was a tool call
    )


def _parse_message(
    message: dict[str, Any], joining: Joining, prefix: str = content.STATUS
) -> Piece:
    piece = _parse_parts(message, prefix, "")
    ident = _read_label(message.get("messageId"), ID_MAX_CHARS)
    return replace(piece, texts=[content.message_text(piece.texts, joining)], ident=ident)


def _parse_parts(holder: dict[str, Any], prefix: str, name: str) -> Piece:
    """Read the parts of a message or artifact, without thoughts."""
    piece = Piece([], name=name, author=_read_author(holder))
    for part in iter_objects(holder.get("parts")):
        if _is_thought(part):
            continue
        piece.author = piece.author or _read_author(part)
        text = part.get("text")
        if isinstance(text, str):
            piece.texts.append(text)
        elif attachment := _parse_attachment(part, f"{prefix}/{len(piece.others) + 1}", name):
            piece.others.append(attachment)
    return piece


def _read_author(holder: dict[str, Any]) -> str:
    """There is no standard field. Frameworks use metadata keys such as `adk_author`."""
    for key, value in _metadata(holder):
        if key.replace("_", "").endswith(_AUTHOR_KEYS):
            return _read_label(value, NAME_MAX_CHARS)
    return ""


def _parse_attachment(part: dict[str, Any], ident: str, name: str) -> Artifact | None:
    """Parse a file, link or data part of either version. Return None for any other part."""
    item = a2a.to_item(part)
    title = _read_label(item.get("name"), NAME_MAX_CHARS) or name
    declared = str(item.get("media_type")).partition(";")[0]
    media_type = declared if _MEDIA_TYPE.match(declared) else _BINARY
    # Reading JSON allows a little more depth than writing it.
    with contextlib.suppress(ValueError, RecursionError):
        encoded = item.get("base64")
        if isinstance(encoded, str):
            data = base64.b64decode(a2a.normalize_base64(encoded))
            return Artifact(ident, title, data=data, media_type=media_type)
        url = item.get("url")
        if isinstance(url, str):
            return _parse_link(url, ident, title, media_type)
        if "data" in item:
            data = storable(json.dumps(item["data"], ensure_ascii=False)).encode()
            return Artifact(ident, title, data=data, media_type="application/json", structured=True)
    return None


def _parse_link(url: str, ident: str, title: str, media_type: str) -> Artifact | None:
    """Only web URLs become links: an agent must not make a reader open another scheme."""
    if len(url) > URL_MAX_CHARS or has_control(url):
        return None
    if url.startswith(("https://", "http://")):
        return Artifact(ident, title, media_type=media_type, url=url)
    return Artifact(ident, title, text=url)


def _read_label(value: object, max_chars: int) -> str:
    if not isinstance(value, str):
        return ""
    return without_control(value[:max_chars])
