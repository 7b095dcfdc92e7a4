"""Follow a task with `GetTask` while it runs and while it waits for an answer from the room."""

import contextlib
from typing import Final

from corral.bridge import crashpoints, domain
from corral.bridge.a2a.errors import TOO_LARGE_CODE
from corral.bridge.domain import ControlState, Reason, State
from corral.bridge.ports import (
    AuthFailed,
    GetAnswer,
    Task,
    TaskGone,
    TaskState,
    TaskView,
    Unreachable,
)
from corral.bridge.worker import controls, preflight, questions, submit
from corral.bridge.worker.context import Machine, Released
from corral.bridge.worker.progress import Progress
from corral.bridge.worker.questions import Verdict
from corral.bridge.worker.send_event import Undeliverable
from corral.bridge.worker.subscription import Subscription
from corral.core.crashpoints import crashpoint

POLL_MIN_S: Final = 0.005
UNSUBSCRIBED_POLL_MAX_S: Final = 1.0
INPUT_POLL_MIN_S: Final = 0.5


async def poll(machine: Machine) -> None:
    """Handle `awaiting_task`: poll until the task ends, asks a question or times out."""
    progress = Progress(machine)
    with contextlib.closing(Subscription(machine)) as subscription:
        while _working(machine):
            clocks = await machine.held.clocks()
            age_s, left_s = clocks.since_task_s or 0.0, clocks.task_s or 0.0
            await _beside(machine, age_s)
            if not _working(machine):
                return
            # Poll even after the deadline: the task may have finished while the bridge was down.
            answer = await _get(machine)
            crashpoint(crashpoints.POLLED)
            if isinstance(answer, Task):
                await _update(machine, answer.view, progress, age_s)
            else:
                await _failed(machine, answer, expired=left_s <= 0)
            if _working(machine) and left_s <= 0:
                code = None if isinstance(answer, Task) else answer.code
                await submit.give_up(machine, Reason.TASK_TIMEOUT, code=code)
            elif _working(machine):
                if isinstance(answer, Task):
                    subscription.start()
                await machine.pause(min(_pause_s(machine, age_s, subscription), left_s))


def _working(machine: Machine) -> bool:
    return machine.job.state is State.AWAITING_TASK


def _pause_s(machine: Machine, age_s: float, subscription: Subscription) -> float:
    policy, rng = machine.policy, machine.rng
    if failures := machine.job.poll_failures:
        return domain.retry_pause_s(failures, policy.retry_initial_s, policy.retry_max_s, rng)
    age_s = min(age_s, subscription.since_stop_s)
    if not subscription.connected:
        age_s = min(age_s, UNSUBSCRIBED_POLL_MAX_S / domain.POLL_SHARE)
    if age_s < domain.POLL_FIRST_S:
        return max(POLL_MIN_S, age_s)
    return domain.poll_pause_s(age_s, rng)


async def _get(machine: Machine) -> GetAnswer:
    answer = await machine.agents.get(machine.job.ghost, machine.job.task_id or "")
    machine.pauses.heard(machine.job.ghost, answer)
    return answer


async def _update(machine: Machine, view: TaskView, progress: Progress, age_s: float) -> None:
    job = machine.job
    if view.state is TaskState.INPUT_REQUIRED:
        verdict = questions.compare(job, await machine.held.controls(), view)
        if verdict is Verdict.NEW:
            await submit.ask(machine, view)
        elif verdict is Verdict.DOUBTFUL and age_s >= machine.policy.reconcile_timeout_s:
            await submit.ask(machine, view, questions.STILL_WAITING)
        elif _working(machine):
            await machine.held.change("polled")
    elif not await submit.over(machine, view):
        if job.resumed_generation != job.input_generation:
            await machine.held.change("resumed", None, None, None)
        await machine.held.change("polled")
        await progress.show(view, age_s)


async def _failed(
    machine: Machine, answer: TaskGone | Unreachable | AuthFailed, *, expired: bool
) -> None:
    policy, ghost = machine.policy, machine.job.ghost
    if isinstance(answer, TaskGone):
        await machine.end(Reason.TASK_LOST, code=answer.code)
    elif isinstance(answer, AuthFailed) and expired:
        machine.pauses.pause(ghost, policy.retry_max_s)
        await machine.end(Reason.TASK_TIMEOUT, code=answer.code)
    elif isinstance(answer, AuthFailed):
        await machine.refused_us(ghost, answer.code)
    elif answer.code == TOO_LARGE_CODE:
        await submit.give_up(machine, Reason.RESULT_TOO_LARGE, code=answer.code)
    else:
        job = await machine.held.change("poll_failed", domain.error_code(answer.code))
        if job.poll_failures >= (policy.poll_attempts_max or policy.attempts_max):
            await submit.give_up(machine, Reason.TASK_UNREACHABLE, code=answer.code)


async def _beside(machine: Machine, age_s: float) -> None:
    """Post the placeholder when it is due, and run controls. A failed placeholder is ignored."""
    job = machine.job
    wanted = job.placeholder or age_s >= machine.policy.placeholder_after_s
    if wanted and job.primary_event_id is None:
        with contextlib.suppress(Undeliverable):
            await controls.placeholder(machine, give_back=False)
    await controls.drain(machine)


async def for_input(machine: Machine) -> None:
    """Handle `awaiting_input`: post the question, send the answer, or release the job to wait."""
    if await preflight.removed(machine):
        await submit.give_up(machine, Reason.NOT_A_MEMBER)
        return
    try:
        if machine.job.primary_event_id is None:
            await controls.placeholder(machine)
        if machine.job.result is not None:
            await controls.question(machine)
        elif await _withdrawn(machine):
            return
        await controls.drain(machine)
    except Undeliverable as error:
        await submit.give_up(machine, error.reason, code=error.code)
    if machine.job.state is not State.AWAITING_INPUT:
        return
    left_s = (await machine.held.clocks()).input_s or 0.0
    if left_s <= 0:
        await submit.give_up(machine, Reason.INPUT_TIMEOUT)
        return
    pause_s = domain.poll_pause_s(machine.policy.input_wait_timeout_s - left_s, machine.rng)
    await machine.held.release(min(max(pause_s, INPUT_POLL_MIN_S), left_s))
    raise Released


async def _withdrawn(machine: Machine) -> bool:
    """Poll a waiting task, and return whether it has moved on without an answer.

    A failed poll is ignored here: the input timeout limits the wait.
    """
    found, generation = await machine.held.controls(), machine.job.generation
    if any(one.kind in domain.CALLS and one.state is ControlState.PREPARED for one in found):
        return False  # the interrupted call is recorded first
    answer = await _get(machine)
    if isinstance(answer, Task):
        await _update(machine, answer.view, Progress(machine), 0.0)
    elif isinstance(answer, TaskGone):
        await machine.end(Reason.TASK_LOST, code=answer.code)
    return machine.job.generation != generation
