"""End a job whose task was cancelled for a used-up budget, as `ledger.spending.costs` asks."""

import asyncio
from collections.abc import Sequence
from datetime import UTC, datetime

from corral.bridge import ports
from corral.bridge.chat import budget_texts, pull_texts
from corral.bridge.domain import Origin, Reason
from corral.bridge.ledger.queue.jobs import Change
from corral.bridge.ledger.queue.lease import failure_details, failure_facts
from corral.bridge.worker import issue_pauses
from corral.bridge.worker.job import cancellations
from corral.bridge.worker.job.context import JobRun
from corral.bridge.worker.posts import send_event
from corral.bridge.worker.retries.usage_limits import format_when
from corral.bridge.worker.spending import budget_check
from corral.core.failures.kinds import Kind
from corral.core.text import join_paragraphs
from corral.core.wire.status_facts import NO_FAILURE, Failure


async def commit_stop(run: JobRun, view: ports.TaskView, together: Sequence[Change]) -> None:
    job = run.job
    reason = Reason(job.budget_stop or "")
    if not view.is_unstarted:
        await _commit_started(run, view, reason, together)
    elif job.origin is Origin.PULL:
        notice = job.pull_notice or send_event.reply_place(run).header
        text = join_paragraphs(notice, pull_texts.OVER_BUDGET)
        await run.commit_result(
            Reason.ANSWERED,
            text=text,
            together=together,
            context_id=view.context_id or None,
            task_id=view.task_id,
        )
    else:
        await budget_check.commit_refusal(run, reason, together)


async def _commit_started(
    run: JobRun, view: ports.TaskView, reason: Reason, together: Sequence[Change]
) -> None:
    """Report a turn that was running. An issue task is paused, and any other waits for `!retry`."""
    _, actions = (view.failure or NO_FAILURE).split_work(view.actions)
    work = join_paragraphs(actions, cancellations.describe_leftovers(view))
    if await issue_pauses.pause_task(
        run, reason, work=work, together=together, task_id=view.task_id
    ):
        return
    changes = [failure_facts(Failure(kind=Kind.BUDGET)), failure_details(None, retryable=True)]
    await run.commit_result(
        Reason.RUN_FAILED,
        text=join_paragraphs(await _describe_stop(run, reason), work),
        together=[*together, *changes],
        context_id=view.context_id or None,
        task_id=view.task_id,
    )


async def _describe_stop(run: JobRun, reason: Reason) -> str:
    budgets = run.policy.limits.budgets
    now = datetime.now(UTC)
    cause = f"{budget_texts.describe_cause(reason)}, so I stopped. {budgets.describe_reset(now)}"
    offer = ""
    limits = await run.read_schedule_limits()
    if run.job.may_be_retried and limits.per_user_max:
        _, reset = budgets.day_of(now)
        when = await asyncio.to_thread(format_when, reset, limits.time_zone)
        offer = f"To continue then, send `!retry {when}`."
    return join_paragraphs(cause, offer)
