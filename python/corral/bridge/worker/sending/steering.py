"""Hand queued messages to a running turn, at most once each.

The running job's worker sends them between its polls, so they need no worker of their own.
"""

import asyncio
from dataclasses import replace
from typing import Final, NoReturn

from corral.bridge import crashpoints, ports
from corral.bridge.a2a import content
from corral.bridge.domain import State, storable
from corral.bridge.ledger.queue import steering
from corral.bridge.ledger.queue.jobs import Job
from corral.bridge.ledger.queue.steering import Facts, Steering
from corral.bridge.ledger.transactions import audit
from corral.bridge.worker.job.chats import describe_chat
from corral.bridge.worker.job.context import JobRun, Released, pack_artifacts
from corral.core.chat import commands
from corral.core.chat.commands import AgentKind
from corral.core.chat.grammar import Kind
from corral.core.crashpoints import crashpoint
from corral.core.wire.waits import NOT_STARTED_OUTCOME

POLL_S: Final = 0.5
LAST_POLLS_MAX: Final = 30  # once the running job has ended
OFFER_AFTER_S: Final = 2.0  # a quicker turn costs no commit
_NOT_RUN: Final = (NOT_STARTED_OUTCOME, "approval_expired", "start_failed", "payload_lost")


async def offer_steering(run: JobRun, age_s: float) -> None:
    """Enable the hint about `!now`."""
    if run.job.steerable or age_s < OFFER_AFTER_S or not run.job.has_event:
        return
    card = await run.agents.card(run.job.ghost)
    if isinstance(card, ports.Card) and card.steering and card.agent_kind is AgentKind.ACP:
        await run.lease.mark_steerable()


async def steer_turn(run: JobRun) -> bool:
    """Advance the running job's corrections in order. Return whether one is still open."""
    for job in await run.lease.read_corrections():
        if not await _advance(run, job):
            return True
    return False


async def pass_take_back(run: JobRun) -> None:
    """Let `!takeback` and other instant commands pass a job that waits for a terminal."""
    await run.lease.steering.mark_take_backs(run.job)
    await steer_turn(run)


async def settle_leftover(run: JobRun) -> NoReturn:
    """Settle a claimed job whose turn has ended first. That ends it, or queues it again."""
    for _ in range(LAST_POLLS_MAX):
        if await _advance(run, run.job):
            raise Released
        await asyncio.sleep(POLL_S)
    await _settle(run, run.job, Steering.UNKNOWN, steering.UNKNOWN)
    raise Released


async def _advance(run: JobRun, job: Job) -> bool:
    """Make one request for the job, and return whether it is settled."""
    if job.steering_task_id:
        return await _record(run, job, await run.agents.get(job.ghost, job.steering_task_id))
    card = await run.agents.card(job.ghost)
    facts = await run.lease.steering.read_facts(job)
    if job.steering == Steering.SENT:
        return await _recover(run, job, card, facts)
    if not (isinstance(card, ports.Card) and card.steering and _may_send(run, job, facts)):
        return await _settle(run, job, Steering.DECLINED, steering.DECLINED)
    sent = await run.lease.steering.mark_sent(job)
    if sent is None:
        return False
    crashpoint(crashpoints.STEERING_PREPARED)
    job = sent
    response = await _send(run, job)
    if isinstance(response, ports.NotSent | ports.Refused | ports.AuthFailed):
        return await _settle(run, job, Steering.DECLINED, steering.DECLINED)
    return await _record(run, job, response)


def _may_send(run: JobRun, job: Job, facts: Facts) -> bool:
    """A job that fails a check here gets its refusal when it leaves the queue."""
    if job.steers != run.job.job_id or job.aside_to or job.attachments:
        return False
    if not _is_still_wanted(run, job, facts):
        return False
    if job.summary.only_command is commands.TAKEBACK:
        return True
    if job.summary.is_instant:
        return not facts.follows_command  # the earlier one could undo it
    return job.summary.kind is Kind.REQUEST and run.job.state is State.AWAITING_TASK


def _is_still_wanted(run: JobRun, job: Job, facts: Facts) -> bool:
    access = run.homeserver.access
    if access and access.access_refusal(job.sender, job.room_id, job.ghost):
        return False
    age_max_s = run.homeserver.rules.message_age_max_s
    is_too_old = age_max_s > 0 and facts.age_s > age_max_s
    return not (is_too_old or facts.is_stopped or job.canceled_by)


async def _recover(run: JobRun, job: Job, card: ports.CardResult, facts: Facts) -> bool:
    """Resend a possibly sent message to an idempotent agent. Otherwise its outcome is unknown."""
    if not isinstance(card, ports.Card):
        return False
    is_idempotent = run.agent_policy is not None and run.agent_policy.trusts_idempotency(card)
    is_remembered = is_idempotent and facts.age_s < (card.idempotent_for_s or 0)
    if is_remembered and card.steering and _is_still_wanted(run, job, facts):
        return await _record(run, job, await _send(run, job))
    return await _settle(run, job, Steering.UNKNOWN, steering.UNKNOWN)


async def _send(run: JobRun, job: Job) -> ports.SendResult:
    submission = ports.Submission(
        agent=job.ghost,
        message_id=job.message_id,
        context_id=job.context_id,
        task_id=None,
        text=job.prompt or "",
        user=job.sender,
        traceparent=job.traceparent,
        chat=replace(await describe_chat(job, run.homeserver), steer=True),
    )
    audit.log_call(job, "steer", job.message_id)
    response = await run.agents.send(submission)
    crashpoint(crashpoints.STEERING_CALLED)
    return response


async def _record(run: JobRun, job: Job, response: ports.SendResult | ports.GetResult) -> bool:
    """Record the agent's response, and return whether the job is settled."""
    if isinstance(response, ports.TaskGone | ports.Refused | ports.Reply):
        return await _settle(run, job, Steering.UNKNOWN, steering.UNKNOWN)
    if not isinstance(response, ports.Task):
        return False
    view = response.view
    if view.state is ports.TaskState.COMPLETED and job.summary.only_command is commands.DIFF:
        await _store_reply(run, job, view)
        return True
    if view.state in ports.TASK_ENDED:
        outcome, text = await _judge_result(run, job, view)
        return await _settle(run, job, outcome, text)
    if job.steering_task_id is None:
        await run.lease.steering.record_task(job, view.task_id)
    return False


async def _store_reply(run: JobRun, job: Job, view: ports.TaskView) -> None:
    """Commit an ordinary reply, because a room notice is short and has no files."""
    text, files = content.compose_reply(view.text, view.artifacts)
    await run.lease.steering.store_reply(job, storable(text), pack_artifacts(files))
    crashpoint(crashpoints.STEERING_SETTLED)


async def _judge_result(run: JobRun, job: Job, view: ports.TaskView) -> tuple[Steering, str]:
    """Return the outcome of a task that has ended, and the text of its notice."""
    if view.state is ports.TaskState.REJECTED or view.notice in _NOT_RUN:
        return Steering.DECLINED, steering.DECLINED
    if view.state is not ports.TaskState.COMPLETED:
        return Steering.UNKNOWN, steering.UNKNOWN
    if job.summary.is_instant:
        text, _ = content.compose_reply(view.text, view.artifacts)
        return Steering.ACCEPTED, text
    facts = await run.lease.steering.read_facts(job)
    if facts.is_stopped:
        return Steering.UNKNOWN, steering.STOPPED
    return Steering.ACCEPTED, steering.ACCEPTED


async def _settle(run: JobRun, job: Job, outcome: Steering, text: str) -> bool:
    """Commit the outcome. Return True, which the callers pass on as "settled"."""
    await run.lease.steering.settle_job(job, outcome, text)
    crashpoint(crashpoints.STEERING_SETTLED)
    return True
