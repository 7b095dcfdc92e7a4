"""Send a job to its agent at most once, and recover calls whose outcome is unknown."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from datetime import timedelta
from typing import Final

from corral.bridge import crashpoints, domain, ids, ports
from corral.bridge.a2a import content, responses
from corral.bridge.a2a.errors import INVALID_PARAMS_CODE, TOO_LARGE_CODE
from corral.bridge.domain import ControlKind, Reason
from corral.bridge.ledger.queue.jobs import Change
from corral.bridge.ledger.queue.lease import (
    awaited_confirmation,
    failure_details,
    failure_facts,
    owed_cancellation,
    planned_retry,
)
from corral.bridge.ledger.queue.steering import Steering
from corral.bridge.ledger.transactions import audit
from corral.bridge.scheduler.agent_requests import split_requests
from corral.bridge.wait_causes import Cause
from corral.bridge.worker import issue_tasks
from corral.bridge.worker.job import cancellations, preflight, waits
from corral.bridge.worker.job.context import AgentPolicy, JobRun, Released, pack_artifacts
from corral.bridge.worker.job.timeouts import choose_timeouts, read_timeouts
from corral.bridge.worker.late_tasks import follow_ups
from corral.bridge.worker.retries import automatic_retries, repeats
from corral.bridge.worker.retries.usage_limits import explain_reset
from corral.bridge.worker.sending import blocking, merge, steering
from corral.bridge.worker.spending import budget_check, budget_stops
from corral.core.crashpoints import crashpoint
from corral.core.diagnosis import health
from corral.core.failures.kinds import Kind
from corral.core.text import join_paragraphs, without_control
from corral.core.wire import a2a
from corral.core.wire.status_facts import Failure
from corral.core.wire.waits import NOT_STARTED_OUTCOME

CANCEL_TIMEOUT_S: Final = 5.0  # of the search for a cancelled call's task
CAUSE_MAX_CHARS: Final = 300
RECOVERED: Final = "recovered"  # the code of a call that an earlier worker has left open
DECLINED: Final = "The agent declined this request."
GATEWAY_OUTDATED: Final = "Nothing was run: the agent's machine needs Corral 0.11 or newer."
_CONTEXT_REFUSALS: Final = frozenset(
    {INVALID_PARAMS_CODE, "a2a_rpc_invalid_request", "a2a_rpc_unsupported_operation"}
)


async def submit_job(run: JobRun) -> None:
    """Handle `pending` and `a2a_prepared`: send the message, or recover an open call."""
    if run.job.steering in (Steering.WANTED, Steering.SENT):
        await steering.settle_leftover(run)
    if run.job.call_open:
        await _recover_call(run, RECOVERED)
    else:
        await _attempt_call(run)


async def _attempt_call(run: JobRun) -> None:
    """Call the agent, unless a check ends the job or releases it to wait."""
    job = run.job
    policy = run.agent_policy
    if policy is None:
        await run.commit_result(Reason.AGENT_UNKNOWN)
        return
    if job.failures >= run.policy.attempts_max:
        await run.commit_result(Reason.AGENT_UNREACHABLE)
        return
    clocks = await run.lease.read_clocks()
    if clocks.cancel_pending:
        await run.commit_result(Reason.CANCELED)
        return
    is_overdue = clocks.task_s is not None and clocks.task_s <= 0
    if is_overdue and job.wait_cause is None:  # a wait has its own limit
        await run.commit_result(Reason.AGENT_UNREACHABLE, code="deadline")
        return
    if outage := await _probe_agent(run):
        await _wait_unsent(run, outage)
        return
    if job.task_id is None:
        await waits.wait_for_slot(run)
    if refusal := await preflight.check_job(run, clocks.since_created_s):
        await run.commit_result(refusal, text=run.refused_file)
    elif job.task_id is not None:  # late output: the agent already has the task
        timeouts = await read_timeouts(run)
        await run.lease.adopt_task(task_timeout_s=timeouts.task_s)
        crashpoint(crashpoints.TASK)
    elif not await budget_check.deny_over_budget(run):
        await _call_agent(run, policy, clocks.since_created_s)


async def _probe_agent(run: JobRun) -> str | None:
    """Return a code if the agent of a waiting job is offline.

    This is a read, so a kill during the wait cannot leave the message possibly sent.
    """
    job = run.job
    is_blocked = not run.has_slot and job.task_id is None and not job.call_open
    if not waits.is_disconnected(run) and not is_blocked:
        return None
    request = run.agents.get(job.ghost, f"corral-probe-{job.job_id}")
    return waits.find_outage(await waits.watch_request(run, request))


async def _wait_unsent(run: JobRun, code: str) -> None:
    """Release an unsent job while its agent is offline, or end it once the wait has expired."""
    if await waits.wait_for_return(run, code):
        await run.commit_result(Reason.AGENT_UNREACHABLE, code=code)
    else:
        await run.retry_later(code)


async def _wait_for_capacity(run: JobRun, code: str) -> None:
    """Retry for as long as the gateway would queue the task, or else as the task could run."""
    if waits.is_disconnected(run):
        await waits.end_wait(run)
    timeouts = await read_timeouts(run)
    limit_s = min(timeouts.queue_s or timeouts.task_s, timeouts.task_s)
    await waits.record_wait(run, Cause.FULL, limit_s, code)
    clocks = await run.lease.read_clocks()
    if clocks.waited_s < limit_s:
        await run.lease.release(run.policy.retry_max_s)
        raise Released
    await run.commit_result(Reason.AGENT_UNREACHABLE, code="deadline")


async def _call_agent(run: JobRun, policy: AgentPolicy, waited_s: float) -> None:
    """Commit the attempt, send the message, and record the response."""
    job = run.job
    card = await _fetch_card(run, waited_s)
    if card is None:
        return
    if card.is_outdated_gateway:
        await _report_outdated_gateway(run)
        return
    if job.start_by_ms and not automatic_retries.is_allowed(run, card):
        await run.commit_result(Reason.TASK_REJECTED, text=automatic_retries.FORBIDDEN)
        return
    if not await issue_tasks.clear_for_sending(run, card):
        return
    await merge.merge_waiting(run)
    known_id, lineage = await run.lease.read_conversation()
    await run.load_metadata(card, lineage)
    await follow_ups.confirm_chat(run)
    # The agent chooses a new conversation's id, unless reconciliation needs one to search by.
    proposed_id = None
    if policy.reconcile and card.protocol == "1.0":
        proposed_id = ids.context(job.job_id)
    context_id = job.context_id or known_id or proposed_id
    timeout_s = choose_timeouts(run, card).task_s
    await run.lease.prepare_call(task_timeout_s=timeout_s, context_id=context_id)
    crashpoint(crashpoints.PREPARED)
    if run.job.canceled_by and (await run.lease.read_clocks()).cancel_pending:
        await run.lease.record_unsent()  # the stop came during the checks above
        await run.commit_result(Reason.CANCELED)
        return
    response = await _send_message(run, card)
    context_refused = isinstance(response, ports.Refused) and response.code in _CONTEXT_REFUSALS
    if context_refused and proposed_id and not known_id:  # the agent may accept only its own ids
        await run.lease.prepare_call_without_context()
        response = await _send_message(run, card)
    crashpoint(crashpoints.CALLED)
    await _record_response(run, response)


async def _report_outdated_gateway(run: JobRun) -> None:
    """End the job unsent, so that `!retry` can send it after the gateway's upgrade."""
    changes = [
        failure_facts(Failure(nothing_ran=True)),
        failure_details(GATEWAY_OUTDATED, retryable=True, is_early=True),
    ]
    await run.commit_result(Reason.RUN_FAILED, text=GATEWAY_OUTDATED, together=changes)


async def _fetch_card(run: JobRun, waited_s: float) -> ports.Card | None:
    """Return the agent's card. Without a usable one, the job is released or ended."""
    ghost = run.job.ghost
    response = await waits.watch_request(run, run.agents.card(ghost))
    if outage := waits.find_outage(response):
        await _wait_unsent(run, outage)
        return None
    if not isinstance(response, ports.Card):
        await waits.end_wait(run)
    match response:
        case ports.Card():
            return response
        case ports.Unreachable():
            await run.retry_later(response.code)
        case ports.AuthFailed() if waited_s > domain.AUTH_BUDGET_S:
            run.pause_peer(ghost)
            await run.commit_result(Reason.AGENT_UNREACHABLE, code=response.code)
        case ports.AuthFailed():
            await run.back_off_from(ghost, response.code)
        case ports.Refused():
            await run.commit_result(Reason.AGENT_REFUSED, code=response.code)
    return None


async def _send_message(run: JobRun, card: ports.Card) -> ports.SendResult:
    audit.log_call(run.job, "message", run.job.message_id)
    submission = run.build_submission(
        run.job.message_id, repeats.choose_prompt(run.job, card, run.issue), None
    )
    return await blocking.call_agent(run, submission)


async def _record_response(run: JobRun, response: ports.SendResult) -> None:
    """Commit the response to a message. A message that was not sent is tried again later."""
    job = run.job
    run.pauses.record_response(job.ghost, response)
    match response:
        case ports.Task():
            await record_task(run, response.view)
        case ports.Reply():
            await run.commit_reply(response)
        case ports.Refused():
            await run.commit_result(Reason.AGENT_REFUSED, code=response.code)
        case ports.NotSent() if response.full or waits.find_outage(response):
            await run.lease.record_unsent()
            crashpoint(crashpoints.NOT_SENT)
            if response.full:
                await _wait_for_capacity(run, response.code)
            else:
                await _wait_unsent(run, response.code)
        case ports.NotSent():
            await _release_unsent(run, response.code, run.retry_delay(), count=True)
        case ports.AuthFailed():
            await _release_unsent(run, response.code, run.pause_peer(job.ghost))
        case ports.PossiblySent():
            await _recover_call(run, response.code)


async def _release_unsent(run: JobRun, code: str, delay: timedelta, *, count: bool = False) -> None:
    await waits.end_wait(run)
    await run.lease.release_unsent(code, delay=delay, count_attempt=count)
    crashpoint(crashpoints.NOT_SENT)
    raise Released


async def record_task(run: JobRun, view: ports.TaskView) -> None:
    """Commit the new task's question or result, or else its id for polling."""
    if view.state is ports.TaskState.INPUT_REQUIRED and not responses.needs_history(view):
        await commit_question(run, view)
    elif is_result(view):
        await finish_if_done(run, view)
    else:
        await run.lease.record_task(view)
        crashpoint(crashpoints.TASK)


def is_result(view: ports.TaskView) -> bool:
    """Whether a `SendMessage` response is final. If it is empty, `GetTask` may have the reply."""
    empty = view.state is ports.TaskState.COMPLETED and not view.text.strip() and not view.artifacts
    return view.state in END_REASONS and not empty


async def abandon_task(
    run: JobRun,
    reason: Reason,
    *,
    code: str | None = None,
    context_id: str | None = None,
    task_id: str | None = None,
) -> None:
    """End a job whose task is still open, and cancel the task now or when its agent is back."""
    has_task = (task_id or run.job.task_id) is not None
    is_offline = waits.is_disconnected(run)
    owed = [owed_cancellation()] if has_task else []
    await run.commit_result(
        reason, code=code, context_id=context_id, task_id=task_id, together=owed
    )
    crashpoint(crashpoints.ABANDONED)
    if has_task and not is_offline:
        await cancellations.cancel_abandoned(run)


async def commit_question(run: JobRun, view: ports.TaskView, note: str = "") -> None:
    """Commit the task's question, with `note` appended, and wait for input."""
    await automatic_retries.record_facts(run, view)
    await run.lease.record_cost(view)
    await issue_tasks.record_progress(run, view)
    controls = await run.lease.read_controls()
    # The answer needs a slot too.
    fits = domain.control_fits(ControlKind.QUESTION, len(controls) + 1, run.policy.limits)
    # Without an owner the task is cancelled: "no" is not a safe answer to every question.
    if not (fits and run.job.sender):
        reason = Reason.CONTROLS_EXHAUSTED if run.job.sender else Reason.NOBODY_TO_ASK
        await abandon_task(run, reason, context_id=view.context_id or None, task_id=view.task_id)
        return
    files = content.question_files(view)
    timeouts = await read_timeouts(run)
    await run.lease.await_input(
        view,
        question=content.question_text(view) + note,
        files=pack_artifacts(files) if files else None,
        timeout_s=timeouts.input_s,
        next_turn_s=timeouts.next_turn_s,
    )
    crashpoint(crashpoints.ASKED)


END_REASONS = {
    ports.TaskState.COMPLETED: Reason.ANSWERED,
    ports.TaskState.FAILED: Reason.TASK_FAILED,
    ports.TaskState.CANCELED: Reason.TASK_CANCELED,
    ports.TaskState.REJECTED: Reason.TASK_REJECTED,
    ports.TaskState.AUTH_REQUIRED: Reason.AUTH_REQUIRED,
}


async def finish_if_done(
    run: JobRun, view: ports.TaskView, together: Sequence[Change] = ()
) -> bool:
    """Commit the result if the task has ended, and return whether it has."""
    await automatic_retries.record_facts(run, view)
    await run.lease.record_cost(view)
    if cancellations.is_stopping(view):
        together = [*together, awaited_confirmation()]
    if await issue_tasks.record_result(run, view, together):
        return True
    reason = END_REASONS.get(view.state)
    if reason is None:
        return False
    if reason is Reason.TASK_CANCELED and run.job.budget_stop and not run.job.canceled_by:
        await budget_stops.commit_stop(run, view, together)
        return True
    text = ""
    files: Sequence[ports.Artifact] = ()
    requests: Sequence[object] = ()
    if reason in {Reason.ANSWERED, Reason.TASK_FAILED, Reason.TASK_REJECTED}:
        requests, artifacts = split_requests(view.artifacts)
        text, files = content.compose_reply(view.text, artifacts)
    if reason is Reason.TASK_FAILED:
        reason, text, changes = await _describe_failure(run, view, text)
        together = [*together, *changes]
    elif reason is Reason.TASK_CANCELED:
        text = cancellations.describe_leftovers(view)
    elif reason is Reason.TASK_REJECTED and text and not view.notice:
        text = f"{DECLINED}\n\n{text}"
    await run.commit_result(
        reason,
        text=text,
        artifacts=files,
        requests=requests,
        together=together,
        context_id=view.context_id or None,
        task_id=view.task_id,
        own_turns=view.facts.own_turns,
    )
    return True


async def _describe_failure(
    run: JobRun, view: ports.TaskView, text: str
) -> tuple[Reason, str, list[Change]]:
    """Return a failed task's reason and text, and the transitions to commit with them."""
    failure = content.read_failure(view)
    if await automatic_retries.is_covered(run, view):
        reason = Reason.ANSWERED if failure.pushes else Reason.NOTHING_TO_REPORT
        return reason, failure.pushes, []
    changes = []
    if view.notice in a2a.INTERRUPTED_OUTCOMES:
        reason = Reason.TASK_INTERRUPTED
        text = failure.actions
    elif view.notice:
        reason = Reason.RUN_FAILED
        text = await explain_reset(run, text, failure.resets_at_ms)
        changes += [failure_facts(failure), _explain_failure(view)]
    else:
        return Reason.TASK_FAILED, text, [_explain_failure(view)]
    plan = await automatic_retries.plan_retry(run, view, did_no_work=content.did_no_work(view))
    if isinstance(plan, automatic_retries.Retry):
        text = join_paragraphs(plan.notice, failure.pushes)
        return reason, text, [*changes, planned_retry(plan.due_at, plan.history)]
    if plan:
        first_line, newline, rest = text.partition("\n")  # the agent's own text may follow
        text = f"{first_line}\n\nI will not continue by myself, because {plan.because}."
        text = f"{text}{newline}{rest}".lstrip()
    if reason is Reason.TASK_INTERRUPTED:  # any other notice's text has the line
        text = join_paragraphs(text, failure.pushes)
    return reason, text, changes


def _explain_failure(view: ports.TaskView) -> Change:
    """Only a notice's first line is the server's own. The agent's text so far may follow it."""
    has_failed = view.notice in {*health.FAILED_OUTCOMES, NOT_STARTED_OUTCOME, a2a.UNHEARD_OUTCOME}
    is_capped = content.read_failure(view).kind == Kind.TASK_CAP  # no fault of the agent's
    cause = None
    if not is_capped and (has_failed or view.notice in health.UNUSABLE_OUTCOMES):
        first_line, _, _ = view.text.strip().partition("\n")
        cause = without_control(first_line[:CAUSE_MAX_CHARS]) or view.notice
    return failure_details(
        cause, retryable=has_failed or not view.notice, is_early=content.did_no_work(view)
    )


async def _recover_call(run: JobRun, code: str) -> None:
    """Recover a possibly sent message, or report that the outcome is unknown."""
    policy = run.agent_policy
    if code == blocking.CANCELED_CODE:
        await _cancel_blocked_call(run)
        return
    if (
        policy is not None
        and policy.idempotent
        and await _resend_message(run, is_taken_over=code == RECOVERED)
    ):
        return
    if policy is not None and policy.reconcile and await _find_task(run):
        return
    reason = Reason.RESULT_TOO_LARGE if code == TOO_LARGE_CODE else Reason.CALL_UNCERTAIN
    left_s = (await run.lease.read_clocks()).task_s
    if code == "a2a_timeout" and left_s is not None and left_s <= 0:
        reason = Reason.TASK_TIMEOUT
    await run.commit_result(reason, code=code)


async def _cancel_blocked_call(run: JobRun) -> None:
    """If the agent lists the call's task, that is cancelled like any other."""
    job = run.job
    response = None
    if job.context_id:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CANCEL_TIMEOUT_S):
                response = await run.agents.find(job.ghost, job.context_id, job.message_id)
    if isinstance(response, ports.Task):
        await record_task(run, response.view)
    else:
        await run.commit_result(Reason.CALL_ABANDONED)


async def _resend_message(run: JobRun, *, is_taken_over: bool) -> bool:
    """Resend to an idempotent agent, waiting out an outage. Return whether that settled it."""
    async for _ in _recovery_attempts(run):
        outcome = await _probe_agent(run) or await _resend_once(run, is_taken_over=is_taken_over)
        if isinstance(outcome, bool):
            return outcome
        if outcome is not None and await waits.wait_for_return(run, outcome):
            break
    return False


async def _resend_once(run: JobRun, *, is_taken_over: bool) -> bool | str | None:
    """Return whether the call is settled, or the code of an outage, or None to try again."""
    card = await waits.watch_request(run, run.agents.card(run.job.ghost))
    if isinstance(card, ports.Unreachable | ports.AuthFailed):
        return waits.find_outage(card)
    if isinstance(card, ports.Refused) or not await _may_resend(run, card):
        return False
    # A search would miss a first attempt that is still on its way.
    is_findable = is_taken_over and card.lists_tasks and run.job.context_id
    may_search = is_findable or run.job.wait_cause == Cause.OFFLINE
    if may_search and (await run.lease.read_clocks()).cancel_pending:
        return await _find_cancelled_task(run)
    _, lineage = await run.lease.read_conversation()
    await run.load_metadata(card, lineage)
    response = await _send_message(run, card)
    if response == ports.PossiblySent(TOO_LARGE_CODE):
        await run.commit_result(Reason.RESULT_TOO_LARGE, code=TOO_LARGE_CODE)
    elif isinstance(response, ports.Task | ports.Reply):
        await waits.end_wait(run)
        await _record_response(run, response)
    elif isinstance(response, ports.Refused):
        return False  # the first attempt may still have started a task
    else:
        return waits.find_outage(response)
    return True


async def _may_resend(run: JobRun, card: ports.Card) -> bool:
    """Load the message's files. After an outage, repeat the checks of a first attempt too."""
    if not await _is_within_retention(run, card):
        return False
    if run.job.wait_cause == Cause.OFFLINE:
        refusal = await preflight.check_job(run, await run.lease.read_age_s())
    elif run.files:
        return True
    else:
        refusal = await preflight.load_attachments(run, run.job.attachments)
    return refusal is None


async def _find_cancelled_task(run: JobRun) -> bool | str | None:
    """Search instead of resending, which could start the work that was cancelled."""
    job = run.job
    response = await run.agents.find(job.ghost, job.context_id or "", job.message_id)
    if outage := waits.find_outage(response):
        return outage
    if isinstance(response, ports.Task):
        await waits.end_wait(run)
        await record_task(run, response.view)
    else:
        await run.commit_result(Reason.CALL_ABANDONED)
    return True


async def _is_within_retention(run: JobRun, card: ports.Card) -> bool:
    """Whether the message id is within the agent's declared retention."""
    since_s = (await run.lease.read_clocks()).since_prepared_s or 0.0
    return card.idempotent_for_s is not None and since_s < card.idempotent_for_s


async def _find_task(run: JobRun) -> bool:
    """Search the agent's tasks for our message. Not finding it proves nothing."""
    job = run.job
    async for _ in _recovery_attempts(run):
        response = await run.agents.find(job.ghost, job.context_id or "", job.message_id)
        if isinstance(response, ports.Task):
            await waits.end_wait(run)
            await record_task(run, response.view)
            return True
        if isinstance(response, ports.Unsupported | ports.AuthFailed):
            return False
        outage = waits.find_outage(response)
        if outage and await waits.wait_for_return(run, outage):
            return False
    return False


async def _recovery_attempts(run: JobRun) -> AsyncIterator[None]:
    """Yield with growing delays, until the time for recovery is up."""
    loop = asyncio.get_running_loop()
    delay_s = domain.POLL_FIRST_S
    deadline = loop.time() + run.policy.reconcile_timeout_s
    while loop.time() < deadline:
        yield
        await asyncio.sleep(delay_s)
        delay_s = min(delay_s * 2, run.policy.retry_max_s)
