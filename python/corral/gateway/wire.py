"""Parse JSON-RPC requests and build responses for A2A 1.0 and 0.3. No I/O.

Throughout, `old` selects the 0.3 format.
"""

import re
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any, Final

from corral.core.text import has_control, is_storable
from corral.core.wire import a2a, chats, costs, run_facts, status_facts, waits
from corral.core.wire.a2a import IN_REPLY_TO_KEY, VERSION_HEADER
from corral.core.wire.decisions import APPROVAL_KEY as APPROVAL_KEY  # noqa: PLC0414  re-exported
from corral.core.wire.schedule_requests import CONTEXT_KEY
from corral.gateway import attachments, domain
from corral.gateway.domain import LateTask, Limits, Message, Send, State, Task
from corral.gateway.errors import (
    AttachmentsTooLargeError,
    ContentTypeError,
    ExtendedCardError,
    GatewayError,
    InvalidParamsError,
    InvalidRequestError,
    MethodNotFoundError,
    ParseError,
    PushUnsupportedError,
    VersionError,
)

# A key in a message's metadata.
OMITTED_KEY: Final = "urn:corral:a2a:attachments-omitted:1"
REPLY_ARTIFACT: Final = "reply"

_VERSION: Final = re.compile(r"(1\.0|0\.3)(\.[0-9]+)?|1")
_PROTO_INTEGER: Final = re.compile(r"([0-9]{1,10})(\.0)?")  # ProtoJSON allows "2" and 2.0
_CURSOR: Final = re.compile("[0-9]{1,18}")
_PAGE_SIZE_DEFAULT: Final = 50
_PAGE_TOKEN: Final = re.compile("(1[0-9]{27})?")
# In the order of the protobuf enum, whose numbers ProtoJSON accepts too.
_STATE_NAMES: Final = (
    "unspecified",
    "submitted",
    "working",
    "completed",
    "failed",
    "canceled",
    "input-required",
    "rejected",
    "auth-required",
)
_A2A_REASONS: Final = {
    -32001: "TASK_NOT_FOUND",
    -32002: "TASK_NOT_CANCELABLE",
    -32003: "PUSH_NOTIFICATION_NOT_SUPPORTED",
    -32004: "UNSUPPORTED_OPERATION",
    -32005: "CONTENT_TYPE_NOT_SUPPORTED",
    -32009: "VERSION_NOT_SUPPORTED",
}


class Method(StrEnum):
    """The methods by their names in 1.0."""

    SEND = "SendMessage"
    STREAM = "SendStreamingMessage"
    GET = "GetTask"
    CANCEL = "CancelTask"
    LIST = "ListTasks"
    SUBSCRIBE = "SubscribeToTask"


_OLD_METHODS: Final = {
    "message/send": Method.SEND,
    "message/stream": Method.STREAM,
    "tasks/get": Method.GET,
    "tasks/cancel": Method.CANCEL,
    "tasks/resubscribe": Method.SUBSCRIBE,
}


# Optional A2A methods that the gateway does not implement.
_PUSH_METHODS: Final = (
    "CreateTaskPushNotificationConfig",
    "GetTaskPushNotificationConfig",
    "ListTaskPushNotificationConfigs",
    "DeleteTaskPushNotificationConfig",
    "tasks/pushNotificationConfig/set",
    "tasks/pushNotificationConfig/get",
    "tasks/pushNotificationConfig/list",
    "tasks/pushNotificationConfig/delete",
)
_EXTENDED_CARD_METHODS: Final = ("GetExtendedAgentCard", "agent/getAuthenticatedExtendedCard")
_PUSH_FIELDS: Final = ("taskPushNotificationConfig", "pushNotificationConfig")


@dataclass(frozen=True, slots=True)
class Listing:
    """The parameters of ListTasks."""

    count: int
    token: str
    context_id: str | None
    state: State | None
    since_ms: int
    history: int
    artifacts: bool = False
    impossible: bool = False  # the filter names a state that gateway tasks never have
    late_after: int | None = None  # list only late tasks past this cursor, without other filters
    wait_s: int = 0  # for such a task
    with_labels: bool = False  # also list labels' events, which have no client


@dataclass(frozen=True, slots=True)
class Call:
    """A validated request. `history` is the most messages to return."""

    request_id: str | int | None
    method: Method
    old: bool
    task_id: str = ""
    send: Send | None = None
    wait: bool = True
    history: int = 0
    listing: Listing | None = None


@dataclass(frozen=True, slots=True)
class Envelope:
    """A JSON-RPC request whose parameters are not yet validated."""

    request_id: str | int | None
    method: str
    params: dict[str, Any]

    @property
    def wants_events(self) -> bool:
        """Whether this is a 0.3 streaming call, whose clients read errors only as stream events."""
        return _OLD_METHODS.get(self.method) in {Method.STREAM, Method.SUBSCRIBE}


# ---- requests -------------------------------------------------------------------------------


def parse_envelope(body: bytes) -> Envelope:
    """Parse a request body. Raises `ParseError` or `InvalidRequestError`."""
    try:
        call = a2a.parse_json(body)
    except ValueError, RecursionError:
        raise ParseError("the body is not valid JSON") from None
    if not isinstance(call, dict) or call.get("jsonrpc") != "2.0":
        raise InvalidRequestError("not a JSON-RPC 2.0 request")
    request_id = call.get("id")
    method = call.get("method")
    params = call.get("params")
    if params is None:
        params = {}
    is_valid_id = isinstance(request_id, str | int | None) and not isinstance(request_id, bool)
    if not is_valid_id or not isinstance(method, str):
        raise InvalidRequestError("a request needs a method, and an id that is text or a number")
    if not isinstance(params, dict):
        raise InvalidRequestError("params must be an object")
    return Envelope(request_id, method, params)


def parse_call(given: Envelope, version: str | None, limits: Limits) -> Call:
    """Validate a request, or raise a `GatewayError`. No `version` means 0.3."""
    version = (version or "").strip() or "0.3"
    if not _VERSION.fullmatch(version):
        raise VersionError(f"A2A version {version[:16]!r} is not supported; use 1.0 or 0.3")
    if given.method in _PUSH_METHODS:
        raise PushUnsupportedError("push notifications are not supported")
    if given.method in _EXTENDED_CARD_METHODS:
        raise ExtendedCardError("this agent has no extended card")
    old = given.method in _OLD_METHODS
    try:
        method = _OLD_METHODS[given.method] if old else Method(given.method)
    except ValueError:
        raise MethodNotFoundError(f"no method {given.method[:64]!r}") from None
    is_old_version = version.startswith("0")
    if is_old_version != old:
        needed = "0.3" if old else "1.0"
        raise VersionError(f"{given.method} needs the header {VERSION_HEADER}: {needed}")
    params = _camel_case(given.params)
    if method in {Method.SEND, Method.STREAM}:
        return _parse_send(given, method, limits, old=old)
    if method is Method.LIST:
        return Call(given.request_id, method, old, listing=_parse_listing(params, limits))
    history = _read_count(params, "historyLength", limits.history_max)
    task_id = _read_id(params, "id", limits)
    return Call(given.request_id, method, old, task_id=task_id, history=history)


def _parse_send(envelope: Envelope, method: Method, limits: Limits, *, old: bool) -> Call:
    message = envelope.params.get("message")
    configuration = envelope.params.get("configuration")
    if configuration is None:
        configuration = {}
    if not isinstance(message, dict) or not isinstance(configuration, dict):
        raise InvalidParamsError("params needs a message, and configuration is an object")
    message = _camel_case(message)
    configuration = _camel_case(configuration)
    if any(configuration.get(name) for name in _PUSH_FIELDS):
        raise PushUnsupportedError("push notifications are not supported")
    user_roles = ("user",) if old else ("ROLE_USER", 1)  # ProtoJSON also accepts the enum's number
    if message.get("role") not in user_roles:
        raise InvalidParamsError("message.role must be the user role")
    if old:
        wait = configuration.get("blocking", True) is not False
    else:
        wait = configuration.get("returnImmediately", False) is not True
    text, attached = _parse_parts(message.get("parts"), limits)
    metadata = message["metadata"] if isinstance(message.get("metadata"), dict) else {}
    question = _read_optional_id(metadata, IN_REPLY_TO_KEY, limits) or ""
    send = Send(
        message_id=_read_id(message, "messageId", limits),
        text=text,
        attachments=attached,
        in_reply_to=question,
        chat=chats.from_json(metadata.get(a2a.CHAT_URI)),
        schedule_context=_parse_schedule_context(metadata, message["parts"], attached, limits),
        context_id=_read_optional_id(message, "contextId", limits),
        task_id=_read_optional_id(message, "taskId", limits),
    )
    history = _read_count(configuration, "historyLength", limits.history_max)
    return Call(envelope.request_id, method, old, send=send, wait=wait, history=history)


def _parse_schedule_context(
    metadata: dict[str, Any], parts: list[Any], attached: bytes, limits: Limits
) -> bytes:
    """Encode the context as an attachment. It is left out if the message has no room for it."""
    if CONTEXT_KEY not in metadata or len(parts) >= attachments.COUNT_MAX:
        return b""
    part = {"data": {CONTEXT_KEY: metadata[CONTEXT_KEY]}}
    try:
        return attachments.from_parts([part], limits.attachments_max_bytes - len(attached))
    except AttachmentsTooLargeError, ContentTypeError:
        return b""


def _camel_case(fields: dict[str, Any]) -> dict[str, Any]:
    """ProtoJSON accepts `context_id` as well as `contextId`."""
    renamed = {
        re.sub("_([a-z])", lambda match: match[1].upper(), name): value
        for name, value in fields.items()
        if "_" in name
    }
    return renamed | fields


def _parse_parts(parts: object, limits: Limits) -> tuple[str, bytes]:
    """Return the text parts joined by newlines, and the other parts as encoded attachments."""
    if not isinstance(parts, list) or not 0 < len(parts) <= limits.parts_max:
        raise InvalidParamsError(f"a message needs 1 to {limits.parts_max} parts")
    if not all(isinstance(part, dict) for part in parts):
        raise InvalidParamsError("a part must be an object")
    text = "\n".join(part["text"] for part in parts if isinstance(part.get("text"), str))
    others = [_camel_case(part) for part in parts if not isinstance(part.get("text"), str)]
    if not is_storable(text):
        raise InvalidParamsError("the text contains NUL or a lone surrogate")
    if not text.strip() and not others:
        raise InvalidParamsError("a message must not be blank")
    return text, attachments.from_parts(others, limits.attachments_max_bytes)


def _parse_listing(params: dict[str, Any], limits: Limits) -> Listing:
    token = params.get("pageToken") or ""
    since = params.get("statusTimestampAfter")
    if not isinstance(token, str) or not _PAGE_TOKEN.fullmatch(token):
        raise InvalidParamsError("pageToken is invalid; start again from the first page")
    status = params.get("status") or 0
    # The JavaScript SDK sends this word when its caller sets no filter.
    state = _parse_state_name(0 if status == "UNRECOGNIZED" else status)
    late = params.get(a2a.LATE_OUTPUT_URI)
    has_cursor = isinstance(late, dict) and _CURSOR.fullmatch(str(late.get("after")))
    if late is not None and not has_cursor:
        raise InvalidParamsError(f"{a2a.LATE_OUTPUT_URI} needs `after`: 0, or a task's cursor")
    return Listing(
        late_after=int(late["after"]) if late else None,
        wait_s=_read_count(late or {}, "waitSeconds", 0),
        with_labels=(late or {}).get("labelEvents") is True,
        count=min(_read_count(params, "pageSize", 0) or _PAGE_SIZE_DEFAULT, limits.page_max),
        token=token,
        context_id=_read_optional_id(params, "contextId", limits),
        state=State(state) if state in set(State) else None,
        since_ms=_parse_timestamp_ms(since) if since else 0,
        history=_read_count(params, "historyLength", 0),
        artifacts=params.get("includeArtifacts") is True,
        impossible=state == "auth-required",
    )


def _parse_state_name(status: object) -> str:
    if type(status) is int and 0 <= status < len(_STATE_NAMES):
        return _STATE_NAMES[status]
    name = str(status).removeprefix("TASK_STATE_").lower().replace("_", "-")
    if name not in _STATE_NAMES:
        raise InvalidParamsError("status must be a task state, such as TASK_STATE_WORKING")
    return name


def _parse_timestamp_ms(text: object) -> int:
    try:
        moment = datetime.fromisoformat(str(text))
        return round(moment.replace(tzinfo=moment.tzinfo or UTC).timestamp() * 1000)
    except ValueError, OverflowError, OSError:
        raise InvalidParamsError("statusTimestampAfter must be an ISO 8601 timestamp") from None


def _read_id(holder: dict[str, Any], name: str, limits: Limits) -> str:
    value = holder.get(name)
    if (
        not isinstance(value, str)
        or not 0 < len(value) <= limits.id_max_chars
        or has_control(value)
    ):
        raise InvalidParamsError(f"{name} must be 1 to {limits.id_max_chars} printable characters")
    return value


def _read_optional_id(holder: dict[str, Any], name: str, limits: Limits) -> str | None:
    return _read_id(holder, name, limits) if holder.get(name) else None


def _read_count(holder: dict[str, Any], name: str, default: int) -> int:
    value = holder.get(name)
    if value is None:
        return default
    if isinstance(value, str | float):
        whole = _PROTO_INTEGER.fullmatch(str(value))
        if whole:
            value = int(whole[1])
    if not isinstance(value, int) or isinstance(value, bool) or value < 0:
        raise InvalidParamsError(f"{name} must be a number, 0 or more")
    return min(value, 2**31)


# ---- responses ------------------------------------------------------------------------------


def build_result(request_id: str | int | None, value: object) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": request_id, "result": value}


def build_error(request_id: str | int | None, fault: GatewayError) -> dict[str, Any]:
    """Build an error response. Its details are the gateway's own code, then A2A's ErrorInfo."""
    standard = _A2A_REASONS.get(fault.rpc_code)
    details = [
        {"@type": "type.googleapis.com/corral.gateway.ErrorCode", "reason": fault.code},
        {
            "@type": "type.googleapis.com/google.rpc.ErrorInfo",
            "reason": standard or fault.code.upper(),
            "domain": "a2a-protocol.org" if standard else "corral",
        },
    ]
    body = {"code": fault.rpc_code, "message": fault.message, "data": details}
    return {"jsonrpc": "2.0", "id": request_id, "error": body}


def build_send_result(task: Task, call: Call) -> dict[str, Any]:
    """Build the result of SendMessage, which is also the first event of a stream."""
    result = build_task(task, old=call.old, history=call.history)
    return result if call.old else {"task": result}


def build_task(task: Task, *, old: bool, history: int, artifacts: bool = True) -> dict[str, Any]:
    """Serialise a task with its newest `history` messages."""
    result: dict[str, Any] = {
        "id": task.task_id,
        "contextId": task.context_id,
        "status": _build_status(task, old=old),
    }
    results = _build_artifacts(task, old=old) if artifacts else []
    if results:
        result["artifacts"] = results
    if metadata := _build_metadata(task):
        result["metadata"] = metadata
    if history and task.messages:
        result["history"] = [
            _build_message(task, message, old=old) for message in task.messages[-history:]
        ]
    if old:
        result["kind"] = "task"
    return result


def _build_metadata(task: Task) -> dict[str, Any]:
    metadata: dict[str, Any] = {}
    if task.cost_micros or task.cost_pending:
        metadata[a2a.COST_KEY] = {"amount": task.cost_micros / 1_000_000}
        if task.cost_pending:
            metadata[a2a.COST_KEY]["pending"] = True
    if task.task_cost:
        metadata[costs.TASK_COST_KEY] = asdict(task.task_cost)
    if wait := task.waits_for:
        metadata[waits.WAITING_URI] = {"for": wait.value}
    if task.stopped:
        metadata[waits.STOPPED_KEY] = asdict(task.stopped)
    if task.facts:
        metadata[status_facts.FACTS_KEY] = status_facts.decode(task.facts).to_json()
    return metadata


def _describe_contents(task: LateTask) -> dict[str, object]:
    """Return what spares the client from reading the task."""
    contents: dict[str, object] = {"facts": task.facts} if task.facts else {}
    known = run_facts.read(task.facts)
    if known.is_cost_report and task.task_cost:
        return contents | {"costReport": asdict(task.task_cost)}
    if known.label_event:
        return contents | {"labelEvent": task.facts["label_event"], "labelNotice": task.text}
    if known.pull_event:
        return contents | {"pullEvent": task.facts["pull_event"], "pullNotice": task.text}
    return contents


def build_late_page(tasks: list[LateTask], listing: Listing) -> dict[str, Any]:
    """Build a ListTasks result without replies. The client continues from the last cursor."""
    listed = [
        {
            "id": task.task_id,
            "contextId": task.context_id,
            "status": {
                "state": f"TASK_STATE_{task.state.name}",
                "timestamp": _format_timestamp(task.changed_at_ms),
            },
            "metadata": {
                a2a.LATE_OUTPUT_URI: {
                    "cursor": str(task.sequence),
                    "user": task.user,
                    "afterReply": task.after_reply,
                    "followsTaskId": task.follows_task,
                    "followsMessageId": task.follows_message,
                    **_describe_contents(task),
                }
            },
        }
        for task in tasks
    ]
    return {
        "tasks": listed,
        "nextPageToken": "",
        "pageSize": listing.count,
        "totalSize": len(tasks),
    }


def build_events(
    before: Task | None, task: Task, call: Call, *, repeat_reply: bool = False
) -> list[dict[str, Any]]:
    """Build the stream events that take a client from the snapshot `before` to `task`.

    They carry the reply once, in its artifact. With `repeat_reply`, the last chunk and the final
    status each hold all of it again.
    """
    if not repeat_reply:  # the final text may lack the white space around partial output
        if before is not None:
            before = replace(before, partial=before.partial.strip())
        task = replace(task, partial=task.partial.strip())
    is_reply_only_in_artifact = task.state is State.COMPLETED and not repeat_reply
    if before is None:
        first = build_send_result(task, call)
        if is_reply_only_in_artifact:
            status = first["status"] if call.old else first["task"]["status"]
            status.pop("message", None)
        return [first]
    updates = _list_artifact_updates(before, task, old=call.old, repeat_reply=repeat_reply)
    events = [_build_artifact_event(task, update, old=call.old) for update in updates]
    has_news = _show_status(task) != _show_status(before) or task.task_cost != before.task_cost
    if task.state in domain.RESTING or has_news:
        shown = replace(task, text="") if is_reply_only_in_artifact else task
        events.append(build_status_event(shown, call))
    return events


def _list_artifact_updates(
    before: Task, task: Task, *, old: bool, repeat_reply: bool
) -> list[dict[str, Any]]:
    updates: list[dict[str, Any]] = []
    is_last = task.state in domain.RESTING
    sent = _reply_text(before)
    text = _reply_text(task)
    if text != sent or (is_last and text):
        extends_sent = bool(sent) and text.startswith(sent)
        must_repeat = is_last and repeat_reply
        append = extends_sent and not must_repeat
        chunk = text.removeprefix(sent) if append else text
        reply = _build_reply_artifact(chunk, old=old)
        updates.append({"artifact": reply, "append": append, "lastChunk": is_last})
    files = _build_file_artifacts(task, old=old)
    return updates + [{"artifact": file, "lastChunk": True} for file in files]


def _build_artifact_event(task: Task, update: dict[str, Any], *, old: bool) -> dict[str, Any]:
    ids = {"taskId": task.task_id, "contextId": task.context_id}
    if old:
        return {"kind": "artifact-update", **ids, **update}
    return {"artifactUpdate": ids | update}


def build_status_event(task: Task, call: Call) -> dict[str, Any]:
    """Build a status update event."""
    update: dict[str, Any] = {
        "taskId": task.task_id,
        "contextId": task.context_id,
        "status": _build_status(task, old=call.old),
    }
    if task.waits_for or task.facts or task.task_cost:
        update["metadata"] = _build_metadata(task)
    if call.old:
        return update | {"kind": "status-update", "final": task.state in domain.RESTING}
    return {"statusUpdate": update}


def _show_status(task: Task) -> tuple[State, str]:
    """Return the state and text that clients see. Waits that every task has get no text."""
    wait = task.waits_for
    if wait is None:
        return task.state, task.text
    if wait in {waits.Wait.DELIVERY, waits.Wait.INBOX}:
        return State.SUBMITTED, ""
    return State.SUBMITTED, waits.TEXTS[wait]


def _build_status(task: Task, *, old: bool) -> dict[str, Any]:
    state, text = _show_status(task)
    status: dict[str, Any] = {
        "state": state.value if old else f"TASK_STATE_{state.name}",
        "timestamp": _format_timestamp(task.changed_at_ms),
    }
    # A completed task's files are its artifacts.
    attached = b"" if task.state is State.COMPLETED else task.attachments
    if text or attached:
        message_id = domain.status_id(task.task_id, task.generation)
        message = Message(message_id, "agent", text, task.changed_at_ms, attached)
        status["message"] = _build_message(task, message, old=old)
        if task.approval:
            status["message"]["metadata"] = {APPROVAL_KEY: {"id": task.approval}}
        if task.notice:
            status["message"]["metadata"] = {a2a.NOTICE_KEY: {"outcome": task.notice}}
    return status


def _build_message(task: Task, message: Message, *, old: bool) -> dict[str, Any]:
    items = attachments.decode(message.attachments or b"")
    parts = []
    if message.text or not items:  # a message needs at least one part
        parts.append(a2a.to_text_part(message.text, old=old))
    result: dict[str, Any] = {
        "messageId": message.message_id,
        "contextId": task.context_id,
        "taskId": task.task_id,
        "role": message.role if old else f"ROLE_{message.role.upper()}",
        "parts": parts + [a2a.to_part(item, old=old) for item in items],
    }
    if message.attachments is None:
        result["metadata"] = {OMITTED_KEY: True}
    if old:
        result["kind"] = "message"
    return result


def _build_artifacts(task: Task, *, old: bool) -> list[dict[str, Any]]:
    artifacts = []
    if text := _reply_text(task):
        artifacts.append(_build_reply_artifact(text, old=old))
    return artifacts + _build_file_artifacts(task, old=old)


def _reply_text(task: Task) -> str:
    return task.text if task.state is State.COMPLETED else task.partial


def _build_reply_artifact(text: str, *, old: bool) -> dict[str, Any]:
    return {"artifactId": REPLY_ARTIFACT, "parts": [a2a.to_text_part(text, old=old)]}


def _build_file_artifacts(task: Task, *, old: bool) -> list[dict[str, Any]]:
    if task.state is not State.COMPLETED:
        return []
    artifacts = []
    for number, item in enumerate(attachments.decode(task.attachments), 1):
        artifact: dict[str, Any] = {"artifactId": f"file-{number}"}
        if "name" in item:
            artifact["name"] = item["name"]
        artifact["parts"] = [a2a.to_part(item, old=old)]
        artifacts.append(artifact)
    return artifacts


def _format_timestamp(at_ms: int) -> str:
    moment = datetime.fromtimestamp(at_ms / 1000, UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
