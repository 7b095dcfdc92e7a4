"""End a job whose task was cancelled for a used-up budget. `ledger.costs` asks for that."""

import asyncio
from collections.abc import Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Final

from corral.bridge import ports
from corral.bridge.chat import pull_texts
from corral.bridge.domain import Origin, Reason
from corral.bridge.ledger.jobs import Change
from corral.bridge.ledger.lease import failure_details, failure_facts
from corral.bridge.worker import budget_check, cancellations, send_event
from corral.bridge.worker.context import JobRun
from corral.bridge.worker.usage_limits import format_when
from corral.core.failures.kinds import Kind
from corral.core.text import join_paragraphs
from corral.core.wire.status_facts import NO_FAILURE, Failure

_BUDGET_NAMES: Final[dict[str, str]] = {
    Reason.AGENT_BUDGET: "This agent's daily budget",
    Reason.SENDER_BUDGET: "The daily budget of this sender",
}


async def commit_stop(run: JobRun, view: ports.TaskView, together: Sequence[Change]) -> None:
    job = run.job
    commit = partial(run.commit_result, context_id=view.context_id or None, task_id=view.task_id)
    if not view.is_unstarted:
        changes = [failure_facts(Failure(kind=Kind.BUDGET)), failure_details(None, retryable=True)]
        text = await _describe_stop(run, view)
        await commit(Reason.RUN_FAILED, text=text, together=[*together, *changes])
    elif job.origin is Origin.PULL:
        notice = job.pull_notice or send_event.reply_place(run).header
        text = join_paragraphs(notice, pull_texts.OVER_BUDGET)
        await commit(Reason.ANSWERED, text=text, together=together)
    else:
        await budget_check.commit_refusal(run, Reason(job.budget_stop or ""), together)


async def _describe_stop(run: JobRun, view: ports.TaskView) -> str:
    budgets = run.policy.limits.budgets
    now = datetime.now(UTC)
    name = _BUDGET_NAMES.get(run.job.budget_stop or "", "A daily budget")
    cause = f"{name} is used up, so I stopped. {budgets.describe_reset(now)}"
    offer = ""
    limits = await run.read_schedule_limits()
    if run.job.may_be_retried and limits.per_user_max:
        _, reset = budgets.day_of(now)
        when = await asyncio.to_thread(format_when, reset, limits.time_zone)
        offer = f"To continue then, send `!retry {when}`."
    _, actions = (view.failure or NO_FAILURE).split_work(view.actions)
    return join_paragraphs(cause, offer, actions, cancellations.describe_leftovers(view))
