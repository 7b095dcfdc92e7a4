"""Follow a task with `GetTask` while it runs and while it waits for an answer from the room."""

import contextlib
import math
import time
from datetime import timedelta
from typing import Final

from corral.bridge import crashpoints, domain, ports
from corral.bridge.a2a.errors import TIMEOUT_CODE, TOO_LARGE_CODE
from corral.bridge.domain import ControlKind, ControlState, Reason, State
from corral.bridge.ledger.queue.jobs import Clocks
from corral.bridge.wait_causes import Cause
from corral.bridge.worker.following import controls, questions
from corral.bridge.worker.following.progress import Progress
from corral.bridge.worker.following.questions import Verdict
from corral.bridge.worker.following.subscription import Subscription
from corral.bridge.worker.job import preflight, waits
from corral.bridge.worker.job.context import JobRun, Released
from corral.bridge.worker.job.timeouts import BACKSTOP_S, read_timeouts
from corral.bridge.worker.late_tasks import follow_ups
from corral.bridge.worker.posts import send_event
from corral.bridge.worker.posts.send_event import Undeliverable
from corral.bridge.worker.sending import steering, submit
from corral.core.crashpoints import crashpoint
from corral.core.wire import a2a
from corral.core.wire.waits import Wait

POLL_MIN_S: Final = 0.005
UNSUBSCRIBED_POLL_MAX_S: Final = 1.0
INPUT_POLL_MIN_S: Final = 0.5
UNPUBLISHED_AFTER_S: Final = 30.0
HELD_MAX: Final = timedelta(days=7)  # replaces the timeout of a task that waits for an operator
QUEUED_AFTER_S: Final = 1.0
TRANSIT_AFTER_S: Final = 3.0
SLEEP_MIN_S: Final = 60.0

_IN_TRANSIT: Final = (Wait.DELIVERY, Wait.INBOX)  # every task passes through these
_RUNNING: Final = (ports.TaskState.SUBMITTED, ports.TaskState.WORKING)


async def poll_task(run: JobRun) -> None:
    """Handle `awaiting_task`: poll until the task ends, asks, times out, or its wait ends."""
    progress = Progress(run)
    sleep = _SleepWatch(run)
    is_queued = False
    with contextlib.closing(Subscription(run)) as subscription:
        while _is_working(run):
            clocks = await sleep.read_clocks()
            age_s = clocks.since_task_s or 0.0
            was_waiting = run.job.wait_cause is not None
            await _run_controls(run, age_s, is_waiting=was_waiting or is_queued)
            if not _is_working(run):  # a control has ended the job
                return

            response = await _poll_once(run, clocks)
            if isinstance(response, ports.Task):
                view = response.view
                is_queued = view.wait is not None
                await _follow_wait(run, view, clocks)
                if not _is_working(run):  # the wait has expired
                    return
                if was_waiting and view.state in _RUNNING:
                    return  # start afresh: with the new deadline, and the controls that waited
                await _apply_status(run, view, progress, age_s)

            await _enforce_deadline(run, clocks, response)
            if _is_working(run):
                await _pause_polling(run, clocks, response, subscription)


async def _poll_once(run: JobRun, clocks: Clocks) -> ports.GetResult:
    """Poll even after the deadline: the task may have finished while the bridge was down."""
    response = await _get_task(run)
    crashpoint(crashpoints.POLLED)
    if not isinstance(response, ports.Task):
        await _handle_failed_poll(run, response, expired=_is_overdue(clocks))
    return response


async def _enforce_deadline(run: JobRun, clocks: Clocks, response: ports.GetResult) -> None:
    """Abandon a task that was overdue before this poll, and has not ended."""
    if _is_working(run) and _is_overdue(clocks) and await _has_timed_out(run):
        code = None if isinstance(response, ports.Task) else response.code
        await submit.abandon_task(run, Reason.TASK_TIMEOUT, code=code)


async def _pause_polling(
    run: JobRun, clocks: Clocks, response: ports.GetResult, subscription: Subscription
) -> None:
    """Sleep until the next poll is due. A running turn gets its corrections first."""
    age_s = clocks.since_task_s or 0.0
    if isinstance(response, ports.Task):
        subscription.start()
    delay_s = _next_delay_s(run, age_s, subscription)
    has_started = isinstance(response, ports.Task) and response.view.wait is None
    if has_started and await _steer_turn(run, age_s):
        delay_s = min(delay_s, steering.POLL_S)
    if not _is_overdue(clocks):
        delay_s = min(delay_s, clocks.task_s or 0.0)
    await run.sleep(delay_s)


async def _steer_turn(run: JobRun, age_s: float) -> bool:
    """Offer `!now`, and hand over corrections. Return whether one is still open."""
    await steering.offer_steering(run, age_s)
    return await steering.steer_turn(run)


class _SleepWatch:
    """Notices a suspension of this host, during which only the database's clock goes on."""

    def __init__(self, run: JobRun) -> None:
        self._run = run
        self._offset_s = math.inf

    async def read_clocks(self) -> Clocks:
        """Read the job's clocks. If the runner times the turn, they leave out any sleep."""
        run = self._run
        clocks = await run.lease.read_clocks()
        # The offset between the two clocks grows by the time that this host has slept.
        offset_s = clocks.since_created_s - time.monotonic()
        slept_s = offset_s - self._offset_s
        self._offset_s = offset_s
        if slept_s < SLEEP_MIN_S:
            return clocks
        timeouts = await read_timeouts(run)
        if not timeouts.is_backstop:
            return clocks
        await run.lease.discount_sleep(slept_s)
        return await run.lease.read_clocks()


def _is_overdue(clocks: Clocks) -> bool:
    return (clocks.task_s or 0.0) <= 0


async def _has_timed_out(run: JobRun) -> bool:
    """Read the deadline again: the end of a wait may have moved it."""
    return _is_overdue(await run.lease.read_clocks())


async def _follow_wait(run: JobRun, view: ports.TaskView, clocks: Clocks) -> None:
    """Release the job while its gateway queues the task. A short wait costs no commit."""
    age_s = clocks.since_task_s or 0.0
    short_s = TRANSIT_AFTER_S if view.wait in _IN_TRANSIT else QUEUED_AFTER_S
    is_due = age_s >= short_s or run.job.wait_cause is not None or _is_overdue(clocks)
    limit_s = None
    if view.wait and is_due:
        timeouts = await read_timeouts(run)
        limit_s = timeouts.queue_s
    if view.wait is None or limit_s is None:
        await waits.end_wait(run)
        if view.state not in ports.TASK_ENDED:
            await Progress(run).show_wait()
        return
    if run.job.poll_failures:
        await run.lease.record_poll()
    is_stuck = view.wait is Wait.DELIVERY and age_s >= UNPUBLISHED_AFTER_S
    await waits.record_wait(run, view.wait, limit_s, "task_not_started" if is_stuck else None)
    if clocks.waited_s < limit_s + BACKSTOP_S:
        if view.wait is Wait.TERMINAL:
            await steering.pass_take_back(run)
        await Progress(run).show_wait()
        await waits.release_job(run)
    await submit.abandon_task(run, Reason.TASK_TIMEOUT, code="wait_timeout")


def _is_working(run: JobRun) -> bool:
    return run.job.state is State.AWAITING_TASK


def _next_delay_s(run: JobRun, age_s: float, subscription: Subscription) -> float:
    """Back off after failed polls. Otherwise the delay grows with the task's age."""
    policy = run.policy
    rng = run.rng
    if failures := run.job.poll_failures:
        return domain.retry_delay_s(failures, policy.retry_initial_s, policy.retry_max_s, rng)
    age_s = min(age_s, subscription.since_stop_s)
    if not subscription.connected:
        age_s = min(age_s, UNSUBSCRIBED_POLL_MAX_S / domain.POLL_SHARE)
    if age_s < domain.POLL_FIRST_S:
        return max(POLL_MIN_S, age_s)
    return domain.poll_delay_s(age_s, rng)


async def _get_task(run: JobRun) -> ports.GetResult:
    response = await waits.watch_request(run, run.agents.get(run.job.ghost, run.job.task_id or ""))
    run.pauses.record_response(run.job.ghost, response)
    return response


async def _apply_status(
    run: JobRun, view: ports.TaskView, progress: Progress, age_s: float
) -> None:
    """Commit what a poll has found: a question, a result or progress."""
    job = run.job
    if view.state is ports.TaskState.INPUT_REQUIRED:
        await _apply_question(run, view, age_s)
        return
    if await submit.finish_if_done(run, view):
        return
    if job.resumed_generation != job.input_generation:  # the task has left its latest question
        await run.lease.resume_task()
    if view.notice == a2a.HELD_OUTCOME:
        await _wait_for_operator(run, view, age_s)
    if await _is_unpublished(run, view, age_s):
        await run.lease.record_unstarted_task()
    else:
        await run.lease.record_poll(has_news=progress.silence.observe(view, age_s))
    if view.wait is None:
        await progress.show(view, age_s)


async def _apply_question(run: JobRun, view: ports.TaskView, age_s: float) -> None:
    """Commit the task's question, unless it is the one that was already asked."""
    verdict = questions.compare_status(run.job, await run.lease.read_controls(), view)
    if verdict is Verdict.NEW:
        await submit.commit_question(run, view)
    elif verdict is Verdict.DOUBTFUL and age_s >= run.policy.reconcile_timeout_s:
        await submit.commit_question(run, view, questions.STILL_WAITING)
    elif _is_working(run):
        await run.lease.record_poll()


async def _wait_for_operator(run: JobRun, view: ports.TaskView, age_s: float) -> None:
    """Tell the room once, and free the worker between polls."""
    if not run.job.held:
        text = f"{send_event.reply_place(run).header} {view.text}".strip()
        await run.lease.hold(notice=text, timeout=HELD_MAX)
        crashpoint(crashpoints.ROOM_NOTICE)
    await run.lease.record_poll()
    if not await _has_timed_out(run):
        await run.lease.release(max(domain.poll_delay_s(age_s, run.rng), INPUT_POLL_MIN_S))
        raise Released


async def _is_unpublished(run: JobRun, view: ports.TaskView, age_s: float) -> bool:
    """The gateway's tasks are `submitted` until Redis has them. Other agents may queue theirs."""
    if view.state is not ports.TaskState.SUBMITTED or age_s < UNPUBLISHED_AFTER_S:
        return False
    card = await run.agents.card(run.job.ghost)
    return isinstance(card, ports.Card) and card.idempotent_for_s is not None


async def _handle_failed_poll(
    run: JobRun, response: ports.TaskGone | ports.Unreachable | ports.AuthFailed, *, expired: bool
) -> None:
    """Wait out an outage, end the job, or count the failure. `expired`: the task is overdue."""
    policy = run.policy
    ghost = run.job.ghost
    outage = waits.find_outage(response)
    if not outage:
        await waits.end_wait(run)
    elif run.job.wait_cause == Cause.OFFLINE:
        await Progress(run).show_wait()
    if outage and await waits.wait_for_return(run, outage):
        is_late = waits.has_own_deadline(run) and await _has_timed_out(run)
        reason = Reason.TASK_TIMEOUT if is_late else Reason.TASK_UNREACHABLE
        await submit.abandon_task(run, reason, code=outage)
    elif isinstance(response, ports.TaskGone):
        await run.commit_result(Reason.TASK_LOST, code=response.code)
    elif isinstance(response, ports.AuthFailed) and expired and await _has_timed_out(run):
        run.pause_peer(ghost)
        await submit.abandon_task(run, Reason.TASK_TIMEOUT, code=response.code)
    elif isinstance(response, ports.AuthFailed):
        await run.back_off_from(ghost, response.code)
    elif response.code == TOO_LARGE_CODE:
        await submit.abandon_task(run, Reason.RESULT_TOO_LARGE, code=response.code)
    else:
        await run.lease.record_failed_poll(response.code)
        if run.job.poll_failures >= (policy.poll_attempts_max or policy.attempts_max):
            await submit.abandon_task(run, Reason.TASK_UNREACHABLE, code=response.code)


async def _run_controls(run: JobRun, age_s: float, *, is_waiting: bool) -> None:
    """Post the placeholder when it is due, and run controls. A failed placeholder is ignored."""
    job = run.job
    if waits.is_disconnected(run):  # a poll goes first, so that no call is lost on the way
        run.lease.wake.clear()
        return
    wanted = job.placeholder or (age_s >= run.policy.placeholder_after_s and not is_waiting)
    if wanted and job.primary_event_id is None:
        with contextlib.suppress(Undeliverable):
            await controls.post_placeholder(run, required=False)
    await controls.run_open_controls(run)


async def wait_for_input(run: JobRun) -> None:
    """Handle `awaiting_input`: post the question, send the answer, or release the job to wait."""
    if reason := await _find_why_unanswerable(run):
        await submit.abandon_task(run, reason)
        return
    try:
        if run.job.primary_event_id is None:
            await controls.post_placeholder(run)
        if run.job.result is not None:
            await Progress(run).show_question()
            await controls.plan_question(run)
        elif await _poll_waiting_task(run):
            return
        if await _hold_calls(run):
            return
        await controls.run_open_controls(run)
    except Undeliverable as error:
        await submit.abandon_task(run, error.reason, code=error.code)
    if run.job.state is not State.AWAITING_INPUT:
        return
    clocks = await run.lease.read_clocks()
    left_s = clocks.input_s or 0.0
    if left_s <= 0:
        await submit.abandon_task(run, Reason.INPUT_TIMEOUT)
        return
    if await _was_question_closed(run):  # whatever the agent made of the cancellation
        await run.commit_result(Reason.CANCELED)
        return
    if waits.is_disconnected(run):
        await waits.release_job(run)
    timeouts = await read_timeouts(run)
    waited_s = timeouts.input_s - left_s
    delay_s = domain.poll_delay_s(waited_s, run.rng)
    if await steering.steer_turn(run):
        delay_s = steering.POLL_S
    await run.lease.release(min(max(delay_s, INPUT_POLL_MIN_S), left_s))
    raise Released


async def _hold_calls(run: JobRun) -> bool:
    """Keep an answer or cancellation while the agent is offline. Return whether that expired."""
    if not waits.is_disconnected(run):
        return False
    if not any(call.open for call in await run.lease.read_controls(*domain.CALLS)):
        return False
    code = run.job.error_code or TIMEOUT_CODE
    await waits.wait_for_return(run, code)
    await submit.abandon_task(run, Reason.TASK_UNREACHABLE, code=code)
    return True


async def _find_why_unanswerable(run: JobRun) -> Reason | None:
    if run.job.result is not None and await follow_ups.find_loss(run):  # before it is posted
        return Reason.OWNER_WITHOUT_ACCESS
    if await preflight.is_ghost_removed(run):
        return Reason.NOT_A_MEMBER
    if await preflight.is_room_unreadable(run):  # any answer would be plaintext
        return Reason.ROOM_ENCRYPTED
    if await preflight.is_asker_gone(run):
        return Reason.ASKER_GONE
    return None


async def _was_question_closed(run: JobRun) -> bool:
    """Whether a cancellation of the current question has been processed."""
    cancels = await run.lease.read_controls(ControlKind.CANCEL)
    current = run.job.input_generation
    return any(not cancel.open and cancel.input_generation == current for cancel in cancels)


async def _poll_waiting_task(run: JobRun) -> bool:
    """Poll a waiting task, and return whether it has moved on without an answer.

    A failed poll uses no attempt here: the input timeout limits the wait.
    """
    calls = await run.lease.read_controls(*domain.CALLS)
    is_interrupted = any(call.state is ControlState.PREPARED for call in calls)
    if is_interrupted and not waits.is_disconnected(run):
        return False  # the interrupted call is recorded first
    response = await _get_task(run)
    if outage := waits.find_outage(response):
        await waits.record_outage(run, outage)
        return False
    await waits.end_wait(run)
    if is_interrupted:
        return False
    generation = run.job.generation
    if isinstance(response, ports.Task):
        await _apply_status(run, response.view, Progress(run), age_s=0.0)
    elif isinstance(response, ports.TaskGone):
        await run.commit_result(Reason.TASK_LOST, code=response.code)
    return run.job.generation != generation
