"""The worker's interface to A2A agents. Failures are return values, never exceptions.

If `card()` has `idempotent_for_s`, a possibly sent `Submission` may be sent again unchanged within
that time. A refusal of the repeat proves nothing about the first attempt. For other agents, `find`
can look for the task that a lost call created.
"""

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from typing import Any, Final

from corral.bridge import ports
from corral.bridge.a2a import late_tasks, requests, responses
from corral.bridge.a2a.chunks import Joining
from corral.bridge.a2a.client import Endpoint, RpcClient
from corral.bridge.a2a.errors import FULL_CODE, INVALID_PARAMS_CODE, TOO_LARGE_CODE, Fault, Kind
from corral.bridge.a2a.requests import Request, Version
from corral.bridge.a2a.responses import BadResponseError
from corral.bridge.a2a.target import Target
from corral.bridge.limits import PROMPT_DEFAULT_BYTES
from corral.bridge.ports import AuthFailed, Refused, Task, TaskGone, TaskView, Unreachable
from corral.core.clock import SystemClock
from corral.core.wire.a2a import IDEMPOTENT_URI

LIST_PAGES_MAX: Final = 20
# An ACP agent or its commands may use up a grace period, and then it reports.
COST_WAIT_S: Final = 6.0
COST_POLL_S: Final = 0.1


class HttpAgents:
    """Implements `corral.bridge.ports.Agents` over HTTP. Belongs to one event loop.

    `card` keeps each agent's largest prompt in `prompt_limits`, if that is below the default.
    Raises `ConfigError` if a target's URL is invalid.
    """

    def __init__(
        self,
        targets: Mapping[str, Target],
        *,
        prompt_limits: dict[str, int] | None = None,
    ) -> None:
        self._prompt_limits = {} if prompt_limits is None else prompt_limits
        self._rpc = RpcClient(targets, SystemClock())

    async def close(self) -> None:
        await self._rpc.close()

    async def card(self, agent: str) -> ports.CardResult:
        """Return the agent's card, cached for a few minutes.

        `idempotent_for_s` is set only if the operator also enabled `idempotent` for this agent.
        """
        endpoint = await self._rpc.endpoint(agent)
        if not isinstance(endpoint, Endpoint):
            if endpoint.kind is Kind.REFUSED:
                return Refused(endpoint.code)
            return _classify_read_fault(endpoint)
        card = endpoint.card
        if card.prompt_max_bytes and card.prompt_max_bytes < PROMPT_DEFAULT_BYTES:
            self._prompt_limits[agent] = card.prompt_max_bytes
        else:
            self._prompt_limits.pop(agent, None)
        target = self._rpc.target(agent)
        subscribe = target.subscribe
        if subscribe is None:
            # The Python SDK 0.3 stores each appended chunk again for every subscriber, and
            # nothing identifies it.
            subscribe = endpoint.version is Version.V1_0
        return ports.Card(
            name=card.name,
            protocol=endpoint.version.value,
            idempotent_for_s=card.idempotent_for_s if target.idempotent else None,
            lists_tasks=endpoint.version is Version.V1_0,
            streams=card.streaming and subscribe,
            schedule_context=card.schedule_context,
            chat=card.chat,
            steering=card.steering,
            has_background_work=card.has_background_work,
            follows_pulls=card.follows_pulls,
            issue_processes=card.issue_processes,
            late_output=card.late_output,
            is_outdated_gateway=card.is_outdated_gateway,
            declared_kind=card.agent_kind,
            missing_commands=card.missing_commands,
            turn_timeout_s=card.turn_timeout_s,
            approval_timeout_s=card.approval_timeout_s,
            wait_timeout_s=card.wait_timeout_s,
        )

    async def send(self, submission: ports.Submission) -> ports.SendResult:
        """Send one message, without retries."""

        def request(endpoint: Endpoint) -> Request:
            enabled = self._rpc.target(submission.agent).idempotent
            declared = endpoint.card.idempotent_for_s is not None
            extensions = (IDEMPOTENT_URI,) if enabled and declared else ()
            return requests.build_send(endpoint.version, submission, extensions=extensions)

        def read(result: dict[str, Any]) -> Task | ports.Reply:
            joining = self._joining(submission.agent)
            context_id = submission.context_id or ""
            response = responses.parse_send_result(result, context_id=context_id, joining=joining)
            if not isinstance(response, Task) or submission.task_id is None:
                return response
            # Some servers start a new task for an answer. Its history proves that it is ours.
            if not responses.has_message(result.get("task") or result, submission.message_id):
                _check_task_id(response.view, submission.task_id)
            return response

        response = await self._rpc.call(submission.agent, request, read, effect=True)
        if not isinstance(response, Fault):
            return response
        gone = response.kind is Kind.GONE and submission.task_id is not None
        refused = gone or response.kind is Kind.REFUSED
        return Refused(response.code) if refused else _classify_write_fault(response)

    async def get(self, agent: str, task_id: str) -> ports.GetResult:
        """Fetch the task. Its history is requested only if the reply may be there."""
        response = await self._get_task(agent, task_id, history=0)
        # The recent messages show whether a running task's status is progress or a chunk.
        if isinstance(response, Task) and responses.may_stream_text(response.view):
            recent = await self._get_task(agent, task_id, history=requests.RECENT_HISTORY_MESSAGES)
            if not isinstance(recent, Task):
                return response
            if recent.view.state is response.view.state:
                return recent
            response = await self._get_task(agent, task_id, history=0)  # its reply may be longer
        # A stopped task may have its reply or question only in the history.
        if not isinstance(response, Task) or not responses.needs_history(response.view):
            return response
        full = await self._get_task(agent, task_id, history=requests.REPLY_HISTORY_MESSAGES)
        if full == Unreachable(INVALID_PARAMS_CODE) or isinstance(full, TaskGone):
            return response  # the agent refuses the request for the history
        # If the history is too large, a result that is usable without it is still delivered.
        view = response.view
        usable = view.text.strip() or view.artifacts or view.state is not ports.TaskState.COMPLETED
        if usable and full == Unreachable(TOO_LARGE_CODE):
            return response
        return full

    async def watch(self, agent: str, task_id: str, changed: Callable[[bool], None]) -> None:
        """Implements `corral.bridge.ports.Subscriptions`."""
        await self._rpc.subscribe(
            agent, task_id, lambda event: changed(responses.reports_stop(event))
        )

    def sends_late_output(self, agent: str) -> bool:
        card = self._rpc.cached_card(agent)
        return card is not None and card.late_output

    async def list_late(
        self, agent: str, after: int
    ) -> list[ports.LateTask] | Unreachable | AuthFailed:
        """Implements `corral.bridge.ports.LateOutput`."""
        response = await self._rpc.call(
            agent,
            lambda _: late_tasks.build_request(after),
            lambda result: late_tasks.parse_page(result, after),
            effect=False,
        )
        return _classify_read_fault(response) if isinstance(response, Fault) else response

    async def _get_task(self, agent: str, task_id: str, *, history: int) -> ports.GetResult:
        response = await self._rpc.call(
            agent,
            lambda endpoint: requests.build_get(endpoint.version, task_id, history=history),
            lambda result: Task(self._parse_task(agent, task_id, result)),
            effect=False,
        )
        if isinstance(response, Task):
            return response
        gone = response.kind is Kind.GONE
        return TaskGone(response.code) if gone else _classify_read_fault(response)

    def _joining(self, agent: str) -> Joining:
        return self._rpc.target(agent).joining

    def _parse_task(self, agent: str, task_id: str, result: dict[str, Any]) -> TaskView:
        return _check_task_id(responses.parse_task(result, joining=self._joining(agent)), task_id)

    async def cancel(self, agent: str, task_id: str) -> ports.CancelResult:
        """Request cancellation once. The returned task may be in any state."""
        response = await self._rpc.call(
            agent,
            lambda endpoint: requests.build_cancel(endpoint.version, task_id),
            lambda result: ports.Canceled(self._parse_task(agent, task_id, result)),
            effect=True,
        )
        if isinstance(response, ports.Canceled):
            return ports.Canceled(await self._wait_for_cost(agent, response.view))
        match response.kind:
            case Kind.REFUSED | Kind.NOT_CANCELABLE:
                return ports.NotCancelable(response.code)
            case Kind.GONE:
                return TaskGone(response.code)
        return _classify_write_fault(response)

    async def _wait_for_cost(self, agent: str, view: TaskView) -> TaskView:
        """Return a canceled task with its final cost, if that comes soon."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(COST_WAIT_S):
                while view.cost_pending:
                    await asyncio.sleep(COST_POLL_S)
                    response = await self._get_task(agent, view.task_id, history=0)
                    if not isinstance(response, Task):
                        break
                    view = response.view
        return view

    async def find(self, agent: str, context_id: str, message_id: str) -> ports.FindResult:
        """Search the context's tasks for the message, reading at most `LIST_PAGES_MAX` pages."""
        endpoint = await self._rpc.endpoint(agent)
        if isinstance(endpoint, Endpoint) and endpoint.version is not Version.V1_0:
            return ports.Unsupported()

        def read(result: dict[str, Any]) -> tuple[Task | None, str]:
            tasks, next_token = responses.parse_task_list(result)
            for task in tasks:
                if responses.has_message(task, message_id):
                    joining = self._joining(agent)
                    view = responses.parse_task(task, context_id=context_id, joining=joining)
                    return Task(view), ""
            return None, next_token

        def request(_: Endpoint) -> Request:
            return requests.build_list(context_id, token)

        token = ""
        for _ in range(LIST_PAGES_MAX):
            response = await self._rpc.call(agent, request, read, effect=False)
            if isinstance(response, Fault):
                unsupported = response.kind is Kind.REFUSED and response.code.startswith("a2a_rpc_")
                return ports.Unsupported() if unsupported else _classify_read_fault(response)
            task, token = response
            if task is not None:
                return task
            if not token:
                return ports.NotFound()
        return Unreachable("a2a_list_too_long")


def _check_task_id(view: TaskView, task_id: str) -> TaskView:
    """Return the view after checking that it is of the requested task."""
    if view.task_id != task_id:
        raise BadResponseError("a2a_answer_wrong_task")
    return view


def _classify_write_fault(fault: Fault) -> ports.NotSent | ports.PossiblySent | AuthFailed:
    match fault.kind:
        case Kind.NEVER_LEFT:
            return ports.NotSent(fault.code, full=fault.code == FULL_CODE)
        case Kind.AUTH:
            return AuthFailed(fault.code)
    return ports.PossiblySent(fault.code)


def _classify_read_fault(fault: Fault) -> Unreachable | AuthFailed:
    return AuthFailed(fault.code) if fault.kind is Kind.AUTH else Unreachable(fault.code)
