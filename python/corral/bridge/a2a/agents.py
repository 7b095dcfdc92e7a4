"""The worker's interface to A2A agents. Failures are return values, never exceptions.

If `card()` has `idempotent_for_s`, a possibly sent `Submission` may be sent again unchanged within
that time. A refusal of the repeat proves nothing about the first attempt. For other agents, `find`
can look for the task that a lost call created.
"""

import functools
from collections.abc import Callable, Mapping
from typing import Any, Final

from corral.bridge.a2a import card as cards
from corral.bridge.a2a import requests, responses
from corral.bridge.a2a.client import Caller, Endpoint
from corral.bridge.a2a.errors import FULL_CODE, INVALID_PARAMS_CODE, TOO_LARGE_CODE, Fault, Kind
from corral.bridge.a2a.requests import Request, Version
from corral.bridge.a2a.responses import BadAnswerError
from corral.bridge.a2a.target import Target
from corral.bridge.ports import (
    AuthFailed,
    Canceled,
    CancelResult,
    Card,
    CardResult,
    FindResult,
    GetResult,
    NotCancelable,
    NotFound,
    NotSent,
    PossiblySent,
    Refused,
    Reply,
    SendResult,
    Submission,
    Task,
    TaskGone,
    TaskState,
    TaskView,
    Unreachable,
    Unsupported,
)
from corral.core.clock import Clock, SystemClock

LIST_PAGES_MAX: Final = 20


class HttpAgents:
    """Implements `corral.bridge.ports.Agents` over HTTP. Belongs to one event loop.

    Raises `ConfigError` if a target's URL is invalid.
    """

    def __init__(self, targets: Mapping[str, Target], *, clock: Clock | None = None) -> None:
        self._caller = Caller(targets, clock or SystemClock())

    async def close(self) -> None:
        await self._caller.close()

    async def card(self, agent: str) -> CardResult:
        """Return the agent's card, cached for a few minutes.

        `idempotent_for_s` is set only if the operator also enabled `idempotent` for this agent.
        """
        found = await self._caller.endpoint(agent)
        if isinstance(found, Endpoint):
            enabled = self._caller.target(agent).idempotent
            subscribe = self._caller.target(agent).subscribe
            if subscribe is None:
                # The Python SDK 0.3 stores each appended chunk again for every subscriber.
                # Its cards are recognisable by their alphabetical order.
                subscribe = found.version is Version.V1_0 or not found.card.alphabetical
            return Card(
                name=found.card.name,
                protocol=found.version.value,
                idempotent_for_s=found.card.idempotent_for_s if enabled else None,
                lists_tasks=found.version is Version.V1_0,
                streams=found.card.streaming and subscribe,
            )
        match found.kind:
            case Kind.AUTH:
                return AuthFailed(found.code)
            case Kind.REFUSED:
                return Refused(found.code)
        return Unreachable(found.code)

    async def send(self, submission: Submission) -> SendResult:
        """Send one message, without retries."""

        def request(endpoint: Endpoint) -> Request:
            enabled = self._caller.target(submission.agent).idempotent
            declared = endpoint.card.idempotent_for_s is not None
            extensions = (cards.IDEMPOTENT_URI,) if enabled and declared else ()
            return requests.send(endpoint.version, submission, extensions=extensions)

        def read(result: dict[str, Any]) -> Task | Reply:
            answer = responses.sent(result, context_id=submission.context_id or "")
            if not isinstance(answer, Task) or submission.task_id is None:
                return answer
            # Some servers start a new task for an answer. Its history proves that it is ours.
            if not responses.has_message(result.get("task") or result, submission.message_id):
                _of_task(answer.view, submission.task_id)
            return answer

        answer = await self._caller.call(submission.agent, request, read, effect=True)
        if not isinstance(answer, Fault):
            return answer
        if answer.kind is Kind.REFUSED:
            return Refused(answer.code)
        if answer.kind is Kind.GONE and submission.task_id is not None:
            return Refused(answer.code)
        return _uncertain(answer)

    async def get(self, agent: str, task_id: str) -> GetResult:
        """Fetch the task. Its history is requested only if the reply may be there."""
        answer = await self._get(agent, task_id, history=0)
        if isinstance(answer, Task) and responses.may_stream_text(answer.view):
            recent = await self._get(agent, task_id, history=requests.RECENT_HISTORY_MESSAGES)
            if not isinstance(recent, Task):
                return answer
            if recent.view.state is answer.view.state:
                return recent
            answer = await self._get(agent, task_id, history=0)  # its reply may be longer
        if not isinstance(answer, Task) or not responses.needs_history(answer.view):
            return answer
        full = await self._get(agent, task_id, history=requests.REPLY_HISTORY_MESSAGES)
        view = answer.view
        usable = view.text.strip() or view.artifacts or view.state is not TaskState.COMPLETED
        refused = full == Unreachable(INVALID_PARAMS_CODE) or isinstance(full, TaskGone)
        return answer if refused or (usable and full == Unreachable(TOO_LARGE_CODE)) else full

    async def watch(self, agent: str, task_id: str, changed: Callable[[bool], None]) -> None:
        """Implements `corral.bridge.ports.Subscriptions`."""
        await self._caller.subscribe(agent, task_id, lambda event: changed(responses.stops(event)))

    async def _get(self, agent: str, task_id: str, *, history: int) -> GetResult:
        answer = await self._caller.call(
            agent,
            lambda endpoint: requests.get(endpoint.version, task_id, history=history),
            lambda result: Task(_of_task(responses.view(result), task_id)),
            effect=False,
        )
        if isinstance(answer, Task):
            return answer
        return TaskGone(answer.code) if answer.kind is Kind.GONE else _unanswered(answer)

    async def cancel(self, agent: str, task_id: str) -> CancelResult:
        """Request cancellation once. The returned task may be in any state."""
        answer = await self._caller.call(
            agent,
            lambda endpoint: requests.cancel(endpoint.version, task_id),
            lambda result: Canceled(_of_task(responses.view(result), task_id)),
            effect=True,
        )
        if isinstance(answer, Canceled):
            return answer
        match answer.kind:
            case Kind.REFUSED | Kind.NOT_CANCELABLE:
                return NotCancelable(answer.code)
            case Kind.GONE:
                return TaskGone(answer.code)
        return _uncertain(answer)

    async def find(self, agent: str, context_id: str, message_id: str) -> FindResult:
        """Search the context's tasks for the message, reading at most `LIST_PAGES_MAX` pages."""
        endpoint = await self._caller.endpoint(agent)
        if isinstance(endpoint, Endpoint) and endpoint.version is not Version.V1_0:
            return Unsupported()

        def read(result: dict[str, Any]) -> tuple[Task | None, str]:
            tasks, following = responses.listed(result)
            for task in tasks:
                if responses.has_message(task, message_id):
                    return Task(responses.view(task, context_id=context_id)), ""
            return None, following

        token = ""
        for _ in range(LIST_PAGES_MAX):
            page = requests.list_tasks(context_id, token)
            answer = await self._caller.call(
                agent, functools.partial(_same, page), read, effect=False
            )
            if isinstance(answer, Fault):
                unsupported = answer.kind is Kind.REFUSED and answer.code.startswith("a2a_rpc_")
                return Unsupported() if unsupported else _unanswered(answer)
            task, token = answer
            if task is not None:
                return task
            if not token:
                return NotFound()
        return Unreachable("a2a_list_too_long")


def _same(request: Request, _endpoint: Endpoint) -> Request:
    return request


def _of_task(view: TaskView, task_id: str) -> TaskView:
    """Return the view after checking that it is of the requested task."""
    if view.task_id != task_id:
        raise BadAnswerError("a2a_answer_wrong_task")
    return view


def _uncertain(fault: Fault) -> NotSent | PossiblySent | AuthFailed:
    """Classify the failure of a call that has side effects."""
    match fault.kind:
        case Kind.NEVER_LEFT:
            return NotSent(fault.code, full=fault.code == FULL_CODE)
        case Kind.AUTH:
            return AuthFailed(fault.code)
    return PossiblySent(fault.code)


def _unanswered(fault: Fault) -> Unreachable | AuthFailed:
    """Classify the failure of a read-only call."""
    return AuthFailed(fault.code) if fault.kind is Kind.AUTH else Unreachable(fault.code)
