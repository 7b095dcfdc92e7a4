"""Build A2A 1.0 and 0.3 requests. No I/O."""

import base64
import re
import urllib.parse
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final

from corral.bridge.a2a.responses import clean
from corral.bridge.ports import Artifact, Submission

OUTPUT_MODES: Final = ("text/plain", "text/markdown", "application/json", "image/*", "*/*")
LIST_PAGE_SIZE: Final = 100  # the most that 1.0 allows
LIST_HISTORY_MESSAGES: Final = 100
REPLY_HISTORY_MESSAGES: Final = 100_000  # some servers omit the history unless given a length
RECENT_HISTORY_MESSAGES: Final = 8
IN_REPLY_TO_KEY: Final = "urn:corral:a2a:in-reply-to:1"

_TRACEPARENT: Final = re.compile(r"[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}\Z")


class Version(StrEnum):
    """The supported protocol versions."""

    V1_0 = "1.0"
    V0_3 = "0.3"

    @property
    def other(self) -> "Version":
        return Version.V0_3 if self is Version.V1_0 else Version.V1_0


@dataclass(frozen=True, slots=True)
class Request:
    """The body and headers of one JSON-RPC call."""

    method: str
    params: dict[str, Any]
    headers: dict[str, str] = field(default_factory=dict)


def send(version: Version, submission: Submission, *, extensions: tuple[str, ...] = ()) -> Request:
    """Request an immediate response: recovery needs the task id as early as possible."""
    message: dict[str, Any] = {"messageId": submission.message_id}
    if submission.context_id is not None:
        message["contextId"] = submission.context_id
    if submission.task_id is not None:
        message["taskId"] = submission.task_id
    if submission.question_id:
        message["metadata"] = {IN_REPLY_TO_KEY: submission.question_id}
    text = clean(submission.text)
    configuration: dict[str, Any] = {"acceptedOutputModes": list(OUTPUT_MODES)}
    if version is Version.V1_0:
        method = "SendMessage"
        message |= {"role": "ROLE_USER", "parts": [{"text": text}]}
        configuration["returnImmediately"] = True
    else:
        method = "message/send"
        message |= {
            "role": "user",
            "kind": "message",
            "parts": [{"kind": "text", "text": text}],
        }
        configuration["blocking"] = False
    if submission.files:
        message["parts"] += [_file_part(version, one) for one in submission.files]
        configuration["historyLength"] = 0  # or the response echoes the files
    headers = {"X-User-Id": urllib.parse.quote(clean(submission.user), safe="@:/=+._-~!")}
    if submission.traceparent and _TRACEPARENT.match(submission.traceparent):
        headers["traceparent"] = submission.traceparent
    if extensions:
        name = "A2A-Extensions" if version is Version.V1_0 else "X-A2A-Extensions"
        headers[name] = ", ".join(extensions)
    return Request(method, {"message": message, "configuration": configuration}, headers)


def _file_part(version: Version, file: Artifact) -> dict[str, Any]:
    name, media_type = clean(file.name), clean(file.media_type)
    data = clean(file.text or "").encode() if file.data is None else file.data
    value = file.url or base64.b64encode(data).decode()
    if version is Version.V1_0:
        return {"url" if file.url else "raw": value, "filename": name, "mediaType": media_type}
    fields = {"uri" if file.url else "bytes": value, "name": name, "mimeType": media_type}
    return {"kind": "file", "file": fields}


def get(version: Version, task_id: str, *, history: int = 0) -> Request:
    """Request a task with its artifacts, and its last `history` messages."""
    method = "GetTask" if version is Version.V1_0 else "tasks/get"
    return Request(method, {"id": task_id, "historyLength": history})


def subscribe(version: Version, task_id: str) -> Request:
    """Request a task's event stream."""
    method = "SubscribeToTask" if version is Version.V1_0 else "tasks/resubscribe"
    return Request(method, {"id": task_id}, {"Accept": "text/event-stream"})


def cancel(version: Version, task_id: str) -> Request:
    method = "CancelTask" if version is Version.V1_0 else "tasks/cancel"
    return Request(method, {"id": task_id})


def list_tasks(context_id: str, page_token: str) -> Request:
    """One page of a context's tasks with their messages (1.0 only)."""
    params = {
        "contextId": context_id,
        "pageSize": LIST_PAGE_SIZE,
        "historyLength": LIST_HISTORY_MESSAGES,
        "includeArtifacts": True,
    }
    return Request("ListTasks", params | ({"pageToken": page_token} if page_token else {}))
