"""`corral say` for a deployment that has a gateway and no bridge.

The gateway trims the replies that it has read, so only its clients get them reliably.
"""

import argparse
from collections.abc import Callable
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from corral.bridge.a2a import requests, responses
from corral.bridge.a2a.client import RpcClient
from corral.bridge.a2a.errors import Fault, Kind
from corral.bridge.a2a.requests import Request, Version
from corral.bridge.a2a.target import Target
from corral.bridge.ports import Submission, TaskView
from corral.core import files
from corral.core.clock import SystemClock
from corral.core.errors import UnavailableError, UsageError
from corral.core.ids import new_uuid
from corral.core.wire.a2a import HELD_OUTCOME, TaskState
from corral.local import say_output
from corral.local.say_output import Output
from corral.local.servers import wait
from corral.local.stack.bridge import PERSON
from corral.local.stack.gateway import GATEWAY
from corral.local.stack.remote_side import SAY_TOKEN_FILE

CONTEXT: Final = "say"
VERSION: Final = Version.V1_0
RESPONSE_MAX_BYTES: Final = 64 * 1024 * 1024


@dataclass
class _Client:
    rpc: RpcClient
    agent: str
    timeout_s: float

    async def aclose(self) -> None:
        await self.rpc.close()

    async def call(self, request: Request) -> dict[str, Any]:
        """Repeat the request while the gateway restarts. It is idempotent."""
        return await wait.until_async(partial(self._try, request), self.timeout_s, "the gateway")

    async def _try(self, request: Request) -> dict[str, Any]:
        result = await self.rpc.call(self.agent, lambda _: request, dict, effect=False)
        if not isinstance(result, Fault):
            return result
        if result.kind in (Kind.NEVER_LEFT, Kind.AMBIGUOUS):
            return {}
        if result.kind is Kind.NOT_CANCELABLE:
            return {"finished": True}
        raise UnavailableError(f"the gateway refused the request: {result.code}")

    async def find_question(self) -> TaskView | None:
        """Return the task whose question an earlier `say` left open."""
        filters = {"contextId": CONTEXT, "status": "TASK_STATE_INPUT_REQUIRED"}
        tasks, _ = responses.parse_task_list(await self.call(Request("ListTasks", filters)))
        return responses.parse_task(tasks[0]) if tasks else None

    async def send_text(self, text: str, question: TaskView | None) -> str:
        """Return the id of the message's task."""
        task_id = question.task_id if question else None
        asked = question.status_id if question else None
        sent = Submission(self.agent, new_uuid(), CONTEXT, task_id, text, PERSON, question_id=asked)
        return str((await self.call(requests.build_send(VERSION, sent)))["task"]["id"])

    async def wait_for_result(self, task_id: str) -> TaskView:
        async def read_result() -> list[TaskView]:
            view = responses.parse_task(await self.call(requests.build_get(VERSION, task_id)))
            is_open = view.state in (TaskState.SUBMITTED, TaskState.WORKING)
            return [] if is_open and view.notice != HELD_OUTCOME else [view]

        (view,) = await wait.until_async(read_result, self.timeout_s, "a reply")
        return view


async def converse(
    given: argparse.Namespace,
    directory: Path,
    agent: str,
    output: Output,
    answer: Callable[[str], str | None],
) -> None:
    """Send the message, and then what `answer` returns for each question."""
    config = files.read_config(directory / GATEWAY / "gateway.json")
    if agent not in config["agents"]:
        raise UsageError(f"this deployment has no agent {agent}")
    url = f"unix:{quote(config['socket'])}:/a2a/{agent}/"
    token_file = directory / GATEWAY / SAY_TOKEN_FILE
    target = Target(agent, url, VERSION, url, token_file, answer_max_bytes=RESPONSE_MAX_BYTES)
    rpc = RpcClient({agent: target}, SystemClock())
    async with aclosing(_Client(rpc, agent, given.timeout_s)) as client:
        text = given.text
        question = await client.find_question()
        while text is not None:
            output.message_id = await client.send_text(text, question)
            if given.cancel:
                await client.call(requests.build_cancel(VERSION, output.message_id))
            view = await client.wait_for_result(output.message_id)
            _show_result(view, output)
            if view.state is not TaskState.INPUT_REQUIRED:
                return
            if question and view.text == question.text:
                given.answer = None  # the agent did not accept it
            question = view
            text = answer(view.text)


def _show_result(view: TaskView, output: Output) -> None:
    is_question = view.state is TaskState.INPUT_REQUIRED
    is_reply = is_question or view.state is TaskState.COMPLETED
    output.outcome = say_output.ANSWERED if is_reply else view.notice or view.state.value
    text = view.text or "\n".join(part.text for part in view.artifacts if part.text)
    if is_reply:
        output.add("reply", text, is_final=not is_question)
    else:
        output.add("notice", text or output.outcome, is_final=True)
    for part in view.artifacts:
        if part.text is None:
            output.add("attachment", part.url or part.name, is_final=True)
