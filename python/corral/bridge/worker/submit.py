"""Send a job to its agent at most once, and recover calls whose outcome is unknown."""

import asyncio
import contextlib
from collections.abc import Sequence
from datetime import timedelta
from typing import Final

from corral.bridge import crashpoints, domain, ids
from corral.bridge.a2a import content, responses
from corral.bridge.a2a.errors import INVALID_PARAMS_CODE, TOO_LARGE_CODE
from corral.bridge.domain import ControlKind, ControlState, Reason
from corral.bridge.ledger import audit
from corral.bridge.ledger.jobs import Change
from corral.bridge.ports import (
    AuthFailed,
    Card,
    MayHaveLeft,
    NeverLeft,
    Refused,
    Reply,
    SendAnswer,
    Submission,
    Task,
    TaskState,
    TaskView,
    Unreachable,
    Unsupported,
)
from corral.bridge.worker import preflight
from corral.bridge.worker.context import Machine, Released, pack
from corral.core.crashpoints import crashpoint

GIVE_UP_WAIT_S: Final = 5.0  # timeout of a best-effort cancellation
DECLINED: Final = "The agent declined this request."
_CONTEXT_REFUSALS: Final = frozenset(
    {INVALID_PARAMS_CODE, "a2a_rpc_invalid_request", "a2a_rpc_unsupported_operation"}
)


async def step(machine: Machine) -> None:
    """Handle `pending` and `a2a_prepared`: send the message, or recover an open call."""
    if machine.job.call_open:
        await _uncertain(machine, "recovered")
    else:
        await _attempt(machine)


async def _attempt(machine: Machine) -> None:
    job, policy = machine.job, machine.agent_policy
    if policy is None:
        await machine.end(Reason.AGENT_UNKNOWN)
        return
    if job.failures >= machine.policy.attempts_max:
        await machine.end(Reason.AGENT_UNREACHABLE)
        return
    for control in await machine.held.controls():
        if control.kind is ControlKind.CANCEL and control.state is ControlState.PENDING:
            await machine.end(Reason.CANCELED)
            return
    clocks = await machine.held.clocks()
    if clocks.task_s is not None and clocks.task_s <= 0:
        await machine.end(Reason.AGENT_UNREACHABLE, code="deadline")
        return
    if refusal := await preflight.refusal(machine, clocks.since_created_s):
        await machine.end(refusal)
        return
    card = await _check_card(machine, clocks.since_created_s)
    if card is None:
        return
    known = await machine.held.conversation()
    # The agent chooses a new conversation's id, unless reconciliation needs one to search by.
    proposed = ids.context(job.job_id) if policy.reconcile and card.protocol == "1.0" else None
    context_id = job.context_id or known or proposed
    await machine.held.change("prepare", timedelta(seconds=policy.task_timeout_s), context_id)
    crashpoint(crashpoints.PREPARED)
    answer = await _send(machine)
    if isinstance(answer, Refused) and answer.code in _CONTEXT_REFUSALS and proposed and not known:
        await machine.held.change("context_refused")
        answer = await _send(machine)
    crashpoint(crashpoints.CALLED)
    await _settle(machine, answer)


async def _check_card(machine: Machine, waited_s: float) -> Card | None:
    """Return the agent's card. Without a usable one, the job is released or ended."""
    ghost = machine.job.ghost
    answer = await machine.agents.card(ghost)
    match answer:
        case Card():
            return answer
        case Unreachable():
            await machine.again(answer.code)
        case AuthFailed() if waited_s > domain.REFUSED_BUDGET_S:
            machine.pauses.pause(ghost, machine.policy.retry_max_s)
            await machine.end(Reason.AGENT_UNREACHABLE, code=answer.code)
        case AuthFailed():
            await machine.refused_us(ghost, answer.code)
        case Refused():
            await machine.end(Reason.AGENT_REFUSED, code=answer.code)
    return None


async def _send(machine: Machine) -> SendAnswer:
    audit.called(machine.job, "message", machine.job.message_id)
    return await machine.agents.send(_submission(machine))


def _submission(machine: Machine) -> Submission:
    return machine.submission(machine.job.message_id, machine.job.prompt, None)


async def _settle(machine: Machine, answer: SendAnswer) -> None:
    job = machine.job
    machine.pauses.heard(job.ghost, answer)
    match answer:
        case Task():
            await took(machine, answer.view)
        case Reply():
            await machine.replied(answer)
        case Refused():
            await machine.end(Reason.AGENT_REFUSED, code=answer.code)
        case NeverLeft(full=True):  # retry until the task's deadline, without using attempts
            await _never_left(
                machine, timedelta(seconds=machine.policy.retry_max_s), 0, answer.code
            )
        case NeverLeft():
            await _never_left(machine, machine.retry_pause(), 1, answer.code)
        case AuthFailed():
            pause_s = machine.policy.retry_max_s
            machine.pauses.pause(job.ghost, pause_s)
            await _never_left(machine, timedelta(seconds=pause_s), 0, answer.code)
        case MayHaveLeft():
            await _uncertain(machine, answer.code)


async def _never_left(machine: Machine, pause: timedelta, spent: int, code: str) -> None:
    await machine.held.change("never_left", pause, spent, domain.error_code(code))
    crashpoint(crashpoints.NEVER_LEFT)
    raise Released


async def took(machine: Machine, view: TaskView) -> None:
    """Commit the new task's question or result, or else its id for polling."""
    if view.state is TaskState.INPUT_REQUIRED and not responses.needs_history(view):
        await ask(machine, view)
    elif is_result(view):
        await over(machine, view)
    else:
        await machine.held.change("task_known", view.task_id, view.context_id or None)
        crashpoint(crashpoints.TASK)


def is_result(view: TaskView) -> bool:
    """Whether a `SendMessage` response is final. If it is empty, `GetTask` may have the reply."""
    empty = view.state is TaskState.COMPLETED and not view.text.strip() and not view.artifacts
    return view.state in ENDED and not empty


async def give_up(
    machine: Machine,
    reason: Reason,
    *,
    code: str | None = None,
    context_id: str | None = None,
    task_id: str | None = None,
) -> None:
    """End a job whose task is still open, then try once to cancel the task."""
    open_task = task_id or machine.job.task_id
    await machine.end(reason, code=code, context_id=context_id, task_id=task_id)
    if open_task is not None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(GIVE_UP_WAIT_S):
                await machine.agents.cancel(machine.job.ghost, open_task)


async def ask(machine: Machine, view: TaskView, note: str = "") -> None:
    """Commit the task's question, with `note` appended, and wait for input."""
    controls = await machine.held.controls()
    # The answer needs a slot too.
    if not domain.control_fits(ControlKind.QUESTION, len(controls) + 1, machine.policy.limits):
        await give_up(
            machine,
            Reason.CONTROLS_EXHAUSTED,
            context_id=view.context_id or None,
            task_id=view.task_id,
        )
        return
    context_id = view.context_id or machine.job.context_id
    timeout = timedelta(seconds=machine.policy.input_wait_timeout_s)
    files = content.question_files(view)
    await machine.held.commit(
        (
            "resumed",
            view.status_id or None,
            view.status_time or None,
            pack(files) if files else None,
        ),
        ("ask", view.task_id, context_id, content.question(view) + note, timeout),
    )
    crashpoint(crashpoints.ASKED)


ENDED = {
    TaskState.COMPLETED: Reason.ANSWERED,
    TaskState.FAILED: Reason.TASK_FAILED,
    TaskState.CANCELED: Reason.TASK_CANCELED,
    TaskState.REJECTED: Reason.TASK_REJECTED,
    TaskState.AUTH_REQUIRED: Reason.AUTH_REQUIRED,
}


async def over(machine: Machine, view: TaskView, together: Sequence[Change] = ()) -> bool:
    """Commit the result if the task has ended, and return whether it has."""
    reason = ENDED.get(view.state)
    if reason is None:
        return False
    shown = reason in {Reason.ANSWERED, Reason.TASK_FAILED, Reason.TASK_REJECTED}
    text, files = content.compose(view.text, view.artifacts) if shown else ("", ())
    if text and reason is Reason.TASK_REJECTED:
        text = f"{DECLINED}\n\n{text}"
    await machine.end(
        reason,
        text=text,
        artifacts=files,
        together=together,
        context_id=view.context_id or None,
        task_id=view.task_id,
    )
    return True


async def _uncertain(machine: Machine, code: str) -> None:
    """Recover a possibly sent message, or report that the outcome is unknown."""
    policy = machine.agent_policy
    if policy is not None and policy.idempotent and await _repeat(machine):
        return
    if policy is not None and policy.reconcile and await _reconcile(machine):
        return
    reason = Reason.RESULT_TOO_LARGE if code == TOO_LARGE_CODE else Reason.CALL_UNCERTAIN
    await machine.end(reason, code=code)


async def _repeat(machine: Machine) -> bool:
    """Resend to an idempotent agent, waiting out an outage. Return whether that settled it."""
    if not machine.files and await preflight.load_files(machine, machine.job.attachments):
        return False
    loop, pause_s = asyncio.get_running_loop(), domain.POLL_FIRST_S
    until = loop.time() + machine.policy.reconcile_timeout_s
    while loop.time() < until:
        card = await machine.agents.card(machine.job.ghost)
        if isinstance(card, Refused) or (isinstance(card, Card) and not await _kept(machine, card)):
            return False
        if isinstance(card, Card):
            answer = await _send(machine)
            if isinstance(answer, Refused):  # the first attempt may still have started a task
                return False
            if answer == MayHaveLeft(TOO_LARGE_CODE):
                await machine.end(Reason.RESULT_TOO_LARGE, code=TOO_LARGE_CODE)
                return True
            if not isinstance(answer, NeverLeft | MayHaveLeft | AuthFailed):
                await _settle(machine, answer)
                return True
        await asyncio.sleep(pause_s)
        pause_s = min(pause_s * 2, machine.policy.retry_max_s)
    return False


async def _kept(machine: Machine, card: Card) -> bool:
    """Whether the message id is within the agent's declared retention."""
    since_s = (await machine.held.clocks()).since_prepared_s or 0.0
    return card.idempotent_for_s is not None and since_s < card.idempotent_for_s


async def _reconcile(machine: Machine) -> bool:
    """Search the agent's tasks for our message. Not finding it proves nothing."""
    job, loop, pause_s = machine.job, asyncio.get_running_loop(), domain.POLL_FIRST_S
    until = loop.time() + machine.policy.reconcile_timeout_s
    while loop.time() < until:
        answer = await machine.agents.find(job.ghost, job.context_id or "", job.message_id)
        if isinstance(answer, Task):
            await took(machine, answer.view)
            return True
        if isinstance(answer, Unsupported | AuthFailed):
            return False
        await asyncio.sleep(pause_s)
        pause_s = min(pause_s * 2, machine.policy.retry_max_s)
    return False
