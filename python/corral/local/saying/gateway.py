"""`corral say` for a NixOS host, and for a deployment that has a gateway and no bridge.

The gateway trims the replies that it has read, so only its clients get them reliably.
"""

import argparse
import asyncio
import os
import sys
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from corral import programs
from corral.bridge.a2a import requests, responses
from corral.bridge.a2a.client import RpcClient
from corral.bridge.a2a.errors import Fault, Kind
from corral.bridge.a2a.requests import Request, Version
from corral.bridge.a2a.target import Target
from corral.bridge.chat.keywords import is_stop
from corral.bridge.domain import Reason
from corral.bridge.ports import Submission, TaskView
from corral.core import files
from corral.core.chat.commands import CANCEL, AgentKind
from corral.core.clock import SystemClock, wall_ms
from corral.core.errors import UnavailableError, UsageError
from corral.core.ids import new_uuid
from corral.core.wire import work
from corral.core.wire.a2a import HELD_OUTCOME, TaskState
from corral.core.wire.chats import Chat
from corral.local.saying import commands
from corral.local.saying import output as say_output
from corral.local.saying.output import Output, choose_answer, print_trace_command
from corral.local.servers import wait
from corral.local.stack.bridge import PERSON
from corral.local.stack.gateway import GATEWAY
from corral.local.stack.remote_side import SAY_TOKEN_FILE

CONTEXT: Final = "say"
VERSION: Final = Version.V1_0
RESPONSE_MAX_BYTES: Final = 64 * 1024 * 1024
HOST_TOKEN_FILE: Final = Path("/var/lib/a2a-gateway-tokens/corral-say")  # modules/gateway makes it
HOST_STARTING_S: Final = 30.0  # time for a host's gateway to restart
NOTHING_TO_STOP: Final = (
    "Nothing that `say` has started is running. Stop a chat's task in its chat."
)


@dataclass(frozen=True)
class _Entrance:
    """A gateway's socket and agents, and the token of the client `say`."""

    socket: str
    agents: dict[str, dict[str, Any]]
    token_file: Path


def _read_entrance(directory: Path) -> _Entrance:
    config = files.read_config(directory / GATEWAY / "gateway.json")
    return _Entrance(config["socket"], config["agents"], directory / GATEWAY / SAY_TOKEN_FILE)


def _read_host_entrance(timeout_s: float) -> _Entrance:
    """Wait for the gateway of the NixOS modules. Raises `UsageError` or `UnavailableError`."""
    settings = programs.of_host().get("GATEWAY_CONFIG")
    if settings is None:
        hint = "run this where services.a2a-gateway is enabled, or start a `corral up`"
        raise UsageError("this host has no gateway", hint=hint)
    if os.geteuid() != 0:
        hint = "use sudo, or start a `corral up` of your own"
        raise UsageError("only root can write to this host's agents", hint=hint)
    config = files.read_config(Path(settings))
    if HOST_TOKEN_FILE.name not in config["clients"]:
        hint = "switch to the NixOS modules of this release"
        raise UsageError("this host's gateway has no token for `say`", hint=hint)
    try:
        wait.until(Path(config["socket"]).exists, min(timeout_s, HOST_STARTING_S), "the gateway")
    except wait.WaitTimeoutError:
        raise UnavailableError("the gateway is not running", hint="see corral doctor") from None
    return _Entrance(config["socket"], config["agents"], HOST_TOKEN_FILE)


def _choose_agent(entrance: _Entrance) -> str:
    agent, *others = sorted(entrance.agents)
    if others:
        print(f"say: writing to {agent}; --agent selects {' or '.join(others)}", file=sys.stderr)
    return agent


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
        """Return an empty result if the request must be repeated."""
        result = await self.rpc.call(self.agent, lambda _: request, dict, effect=False)
        if not isinstance(result, Fault):
            return result
        if result.kind in (Kind.NEVER_LEFT, Kind.AMBIGUOUS):
            return {}
        if result.kind is Kind.NOT_CANCELABLE:
            return {"finished": True}
        raise UnavailableError(f"the gateway refused the request: {result.code}")

    async def find_task(self, state: str) -> TaskView | None:
        filters = {"contextId": CONTEXT, "status": f"TASK_STATE_{state}"}
        tasks, _ = responses.parse_task_list(await self.call(Request("ListTasks", filters)))
        return responses.parse_task(tasks[0]) if tasks else None

    async def send_text(self, text: str, question: TaskView | None) -> str:
        """Return the id of the message's task."""
        task_id = question.task_id if question else None
        asked = question.status_id if question else None
        sent = Submission(self.agent, new_uuid(), CONTEXT, task_id, text, PERSON, question_id=asked)
        result = await self.call(requests.build_send(VERSION, sent))
        return str(result["task"]["id"])

    async def wait_for_result(self, task_id: str, *, confirmed: bool = False) -> TaskView:
        """With `confirmed`, also wait for the end of a cancelled task's turn."""

        async def read_result() -> list[TaskView]:
            """Return an empty list until there is a result."""
            view = responses.parse_task(await self.call(requests.build_get(VERSION, task_id)))
            is_open = view.state in (TaskState.SUBMITTED, TaskState.WORKING)
            if (is_open and view.notice != HELD_OUTCOME) or (confirmed and view.cost_pending):
                return []
            return [view]

        (view,) = await wait.until_async(read_result, self.timeout_s, "a reply")
        return view


async def say_through_gateway(
    given: argparse.Namespace, directory: Path | None, agent: str, output: Output
) -> None:
    """Send the message, and then the answer to each question.

    Without a `directory` it goes to the host's gateway, and without an `agent` to the first one.
    """
    try:
        await _converse(given, directory, agent, output)
    finally:
        if output.message_id:
            print_trace_command(directory, output.message_id)


async def _converse(
    given: argparse.Namespace, directory: Path | None, agent: str, output: Output
) -> None:
    if directory is None:
        entrance = await asyncio.to_thread(_read_host_entrance, given.timeout_s)
    else:
        entrance = _read_entrance(directory)
    agent = agent or _choose_agent(entrance)
    if agent not in entrance.agents:
        hint = f"--agent selects {' or '.join(entrance.agents)}"
        raise UsageError(f"this deployment has no agent {agent}", hint=hint)
    url = f"unix:{quote(entrance.socket)}:/a2a/{agent}/"
    target = Target(
        agent, url, VERSION, url, entrance.token_file, answer_max_bytes=RESPONSE_MAX_BYTES
    )
    rpc = RpcClient({agent: target}, SystemClock())
    async with aclosing(_Client(rpc, agent, given.timeout_s)) as client:
        text = given.text
        kind = entrance.agents[agent].get("kind")
        question = await client.find_task("INPUT_REQUIRED")  # an earlier `say` left it open
        earlier_approval = question.approval_id if question else None
        while text is not None:
            if kind in (AgentKind.ACP, AgentKind.CHAT):
                if report := await _obey_stop(client, text, kind, asking=question is not None):
                    output.outcome = say_output.ACCEPTED
                    output.add("notice", report, is_final=True)
                    return
                commands.refuse_chat_command(text)
            output.message_id = await client.send_text(text, question)
            if given.cancel:
                await client.call(requests.build_cancel(VERSION, output.message_id))
            view = await client.wait_for_result(output.message_id)
            _show_result(view, output)
            if view.state is not TaskState.INPUT_REQUIRED:
                return
            if earlier_approval and view.approval_id == earlier_approval:
                output.outcome = Reason.ANSWER_UNCLEAR  # and `--answer` is not for that question
                output.parts = [view.text]
                return
            if question and view.text == question.text:
                given.answer = None  # the agent did not accept it
            question = view
            text = choose_answer(given.answer, view.text, output)


async def _obey_stop(client: _Client, text: str, kind: str, *, asking: bool) -> str:
    """Return what the text has stopped, or nothing if it is an ordinary message."""
    is_command = commands.find_command(text) is CANCEL
    if not (is_command or is_stop(text, asking=asking)):
        return ""
    lines = await _cancel_requests(client)
    if not lines and kind == AgentKind.ACP:
        lines = await _end_background_work(client)
    if not lines and is_command:
        return NOTHING_TO_STOP
    return "\n".join(lines)


async def _cancel_requests(client: _Client) -> list[str]:
    """Cancel the waiting ones first, so that none starts in place of the running one."""
    task_ids = []
    for state in ("SUBMITTED", "WORKING", "INPUT_REQUIRED"):
        while task := await client.find_task(state):
            await client.call(requests.build_cancel(VERSION, task.task_id))
            task_ids.append(task.task_id)
    views = [await client.wait_for_result(task_id, confirmed=True) for task_id in task_ids]
    lines = [f"{view.state.value.capitalize()}. {view.actions}".strip() for view in views]
    return lines + [view.failure.pushes for view in views if view.failure and view.failure.pushes]


async def _end_background_work(client: _Client) -> list[str]:
    query = work.Query(work.Action.STOP, before_ms=wall_ms())
    chat = Chat(steer=True, conversations=(CONTEXT,))
    sent = Submission(client.agent, new_uuid(), None, None, query.encode(), PERSON, chat=chat)
    result = await client.call(requests.build_send(VERSION, sent))
    entries = work.decode_report(_read_text(await client.wait_for_result(result["task"]["id"])))
    if entries is None or any(entry.fate is not work.Fate.ENDED for entry in entries):
        raise UnavailableError("background work may still run", hint="say '!stop' again")
    return [f"Ended: the {entry.kind} {entry.text}" for entry in entries]


def _read_text(view: TaskView) -> str:
    return view.text or "\n".join(part.text for part in view.artifacts if part.text)


def _show_result(view: TaskView, output: Output) -> None:
    is_question = view.state is TaskState.INPUT_REQUIRED
    is_reply = is_question or view.state is TaskState.COMPLETED
    text = _read_text(view)
    if is_reply:
        output.outcome = say_output.ANSWERED
        output.add("reply", text, is_final=not is_question)
    else:
        output.outcome = view.notice or view.state.value
        output.add("notice", text or output.outcome, is_final=True)
    for part in view.artifacts:
        if part.text is None:
            output.add("attachment", part.url or part.name, is_final=True)
