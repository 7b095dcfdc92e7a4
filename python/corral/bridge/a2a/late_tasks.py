"""Request and parse an agent's late tasks, as the late-output extension defines them. No I/O."""

import re
import urllib.parse
from typing import Any, Final

from corral.bridge.a2a import responses
from corral.bridge.a2a.requests import Request, Version
from corral.bridge.a2a.responses import BadResponseError
from corral.bridge.matrix.fields import as_dict
from corral.bridge.ports import LateTask
from corral.core.text import has_control, is_storable, storable
from corral.core.wire import a2a, costs, pulls, run_facts

PAGE_SIZE: Final = 50
WAIT_S: Final = 20
ID_MAX_CHARS: Final = 1024

_CURSOR: Final = re.compile("[0-9]{1,18}")


def build_request(after: int) -> Request:
    """The extension is part of A2A 1.0, whichever version is used for messages."""
    wanted = {"after": str(after), "waitSeconds": WAIT_S, "labelEvents": True}
    headers = {
        a2a.VERSION_HEADER: Version.V1_0.value,
        a2a.EXTENSION_HEADERS[0]: a2a.LATE_OUTPUT_URI,
    }
    params = {"pageSize": PAGE_SIZE, a2a.LATE_OUTPUT_URI: wanted}
    return Request("ListTasks", params, headers, timeout_s=2 * WAIT_S, long_poll=True)


def parse_page(result: dict[str, Any], after: int) -> list[LateTask]:
    """Raises `BadResponseError` unless every task has a cursor past the previous one."""
    tasks = []
    for task in responses.parse_task_list(result)[0]:
        late = as_dict(task, "metadata", a2a.LATE_OUTPUT_URI)
        cursor = str(late.get("cursor"))
        task_id = _read_id(task.get("id"))
        if not (task_id and _CURSOR.fullmatch(cursor) and int(cursor) > after):
            raise BadResponseError("a2a_answer_bad_shape")
        after = int(cursor)
        user = urllib.parse.unquote(_read_id(late.get("user")))
        # Release 0.11 lists no `facts`, so each event also has a key of its own.
        events = {"pull_event": late.get("pullEvent"), "label_event": late.get("labelEvent")}
        facts = run_facts.read({**as_dict(late, "facts"), **events})
        notice = late.get("labelNotice" if facts.label_event else "pullNotice", "")
        tasks.append(
            LateTask(
                cursor=after,
                task_id=task_id,
                context_id=_read_id(task.get("contextId")),
                follows_task=_read_id(late.get("followsTaskId")),
                follows_message=_read_id(late.get("followsMessageId")),
                after_reply=late.get("afterReply") is True,
                user=_read_id(user),  # decoding may have produced control characters
                facts=facts,
                notice=storable(str(notice)[: pulls.NOTICE_MAX_CHARS]),
                cost_report=costs.from_json(late.get("costReport")),
            )
        )
    return tasks


def _read_id(value: object) -> str:
    if not isinstance(value, str) or len(value) > ID_MAX_CHARS:
        return ""
    return value if is_storable(value) and not has_control(value) else ""
