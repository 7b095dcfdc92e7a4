"""Build A2A 1.0 and 0.3 requests. No I/O."""

import base64
import urllib.parse
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final

from corral.bridge.ports import Artifact, Submission
from corral.core.text import storable
from corral.core.wire import a2a
from corral.core.wire.a2a import IN_REPLY_TO_KEY
from corral.core.wire.schedule_requests import CONTEXT_KEY

OUTPUT_MODES: Final = ("text/plain", "text/markdown", "application/json", "image/*", "*/*")
LIST_PAGE_SIZE: Final = 100  # the most that 1.0 allows
LIST_HISTORY_MESSAGES: Final = 100
REPLY_HISTORY_MESSAGES: Final = 100_000  # some servers omit the history unless given a length
RECENT_HISTORY_MESSAGES: Final = 8


class Version(StrEnum):
    """The supported protocol versions."""

    V1_0 = "1.0"
    V0_3 = "0.3"

    @property
    def other(self) -> Version:
        return Version.V0_3 if self is Version.V1_0 else Version.V1_0


@dataclass(frozen=True, slots=True)
class Request:
    """The body and headers of one JSON-RPC call."""

    method: str
    params: dict[str, Any]
    headers: dict[str, str] = field(default_factory=dict)
    timeout_s: float = 0.0  # used if it is above the target's request timeout
    long_poll: bool = False


def build_send(
    version: Version, submission: Submission, *, extensions: tuple[str, ...] = ()
) -> Request:
    """Request an immediate response: recovery needs the task id as early as possible.

    An idempotent agent is recovered by resending, so it may wait for a quick result instead.
    """
    old = version is Version.V0_3
    message: dict[str, Any] = {"messageId": submission.message_id}
    if submission.context_id is not None:
        message["contextId"] = submission.context_id
    if submission.task_id is not None:
        message["taskId"] = submission.task_id
    if submission.question_id:
        message["metadata"] = {IN_REPLY_TO_KEY: submission.question_id}
    if submission.schedule_context is not None:
        message.setdefault("metadata", {})[CONTEXT_KEY] = submission.schedule_context
        extensions = (*extensions, CONTEXT_KEY)
    if submission.chat is not None:
        message.setdefault("metadata", {})[a2a.CHAT_URI] = submission.chat.to_json()
        extensions = (*extensions, a2a.CHAT_URI)
    message["parts"] = [a2a.to_text_part(storable(submission.text), old=old)]
    configuration: dict[str, Any] = {"acceptedOutputModes": list(OUTPUT_MODES)}
    if old:
        message["role"] = "user"
        message["kind"] = "message"
        configuration["blocking"] = False
    else:
        message["role"] = "ROLE_USER"
        configuration["returnImmediately"] = True
    if submission.files:
        message["parts"] += [a2a.to_part(_to_item(file), old=old) for file in submission.files]
        configuration["historyLength"] = 0  # or the response echoes the files
    headers = {a2a.USER_HEADER: urllib.parse.quote(storable(submission.user), safe="@:/=+._-~!")}
    if submission.traceparent and a2a.TRACEPARENT.match(submission.traceparent):
        headers["traceparent"] = submission.traceparent
    if a2a.IDEMPOTENT_URI in extensions and submission.task_id is None:
        headers[a2a.PREFER_HEADER] = "wait=1"
        configuration["historyLength"] = 0  # or the response has the result twice
    if extensions:
        current_header, old_header = a2a.EXTENSION_HEADERS
        headers[old_header if old else current_header] = ", ".join(extensions)
    method = "message/send" if old else "SendMessage"
    return Request(
        method,
        {"message": message, "configuration": configuration},
        headers,
        timeout_s=submission.timeout_s or 0.0,
    )


def _to_item(file: Artifact) -> a2a.Item:
    data = storable(file.text or "").encode() if file.data is None else file.data
    body = {"url": file.url} if file.url else {"base64": base64.b64encode(data).decode()}
    return body | {"name": storable(file.name), "media_type": storable(file.media_type)}


def build_get(version: Version, task_id: str, *, history: int = 0) -> Request:
    """Request a task with its artifacts, and its last `history` messages."""
    method = "GetTask" if version is Version.V1_0 else "tasks/get"
    return Request(method, {"id": task_id, "historyLength": history})


def build_subscribe(version: Version, task_id: str) -> Request:
    """Request a task's event stream."""
    method = "SubscribeToTask" if version is Version.V1_0 else "tasks/resubscribe"
    return Request(method, {"id": task_id}, {"Accept": "text/event-stream"})


def build_cancel(version: Version, task_id: str) -> Request:
    method = "CancelTask" if version is Version.V1_0 else "tasks/cancel"
    return Request(method, {"id": task_id})


def build_list(context_id: str, page_token: str) -> Request:
    """One page of a context's tasks with their messages (1.0 only)."""
    params = {
        "contextId": context_id,
        "pageSize": LIST_PAGE_SIZE,
        "historyLength": LIST_HISTORY_MESSAGES,
        "includeArtifacts": True,
    }
    if page_token:
        params["pageToken"] = page_token
    return Request("ListTasks", params)
