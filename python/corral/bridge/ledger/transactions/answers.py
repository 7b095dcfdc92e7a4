"""Ledger access for the approval rule: the agent's posts since a question, and asides.

An aside is a message that its sender wrote during their approval, and that is no answer. It may be
an assent in other words, so it must not reach the agent after a no. An approval that needs a
reply (`OriginRules.needs_reply`) has no asides.
"""

from typing import Final

from corral.bridge.connection import Connection
from corral.bridge.domain import Reason, State
from corral.bridge.incoming import SIDE_NOTES, Continuation, Incoming, Mention, NoticeKind, Refusal
from corral.bridge.ledger.queue.jobs import Job
from corral.bridge.ledger.transactions.admission_plan import Plan
from corral.bridge.ledger.transactions.snapshot import LedgerSnapshot
from corral.bridge.origins import RULES_OF
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/answers.sql")
_HINT_REASONS: Final = (
    Reason.ANSWER_UNCLEAR,
    Reason.ANSWER_NOT_DELIVERED,
    Reason.UNENCRYPTED,
    Reason.DEVICE_UNVERIFIED,
)
_HINT_KINDS: Final = (
    *SIDE_NOTES,
    NoticeKind.ASIDE,
    NoticeKind.BEHIND_QUESTION,
    NoticeKind.DELAYED,
    NoticeKind.HOW_TO_ANSWER,
    NoticeKind.NOW,
    NoticeKind.STEERING,
    NoticeKind.REACTION_UNENCRYPTED,
    NoticeKind.THREAD_GAP,
    NoticeKind.WAITING,
)


async def mark_overtaken(connection: Connection, incoming: Incoming, known: LedgerSnapshot) -> None:
    """Complete the snapshot. It costs a query only if somebody with an open question writes."""
    items = (item.mention if isinstance(item, Refusal) else item for item in incoming.classified)
    writers = {item.sender for item in items if isinstance(item, Mention | Continuation)}
    asking = {
        job.job_id: job
        for job in known.jobs
        if job.state is State.AWAITING_INPUT and job.sender in writers
    }
    if asking:
        rows = await connection.fetch(SQL["overtaken"], list(asking), _HINT_REASONS, _HINT_KINDS)
        for row in rows:
            asking[row["job_id"]].overtaken = True


async def write(connection: Connection, plan: Plan) -> None:
    """Mark a plan's answers and asides, in the admission's transaction."""
    for control in plan.controls:
        if control.approves is not None:
            await connection.execute(SQL["mark_answer"], control.control_id, control.approves)
    for job_id, question in plan.asides.items():
        await connection.execute(SQL["mark_aside"], job_id, question.job_id, question.number)
    if plan.delayed:
        ages_s = list(plan.delayed.values())
        origins = [origin for origin, rules in RULES_OF.items() if rules.needs_reply]
        await connection.execute(SQL["mark_delayed_asides"], list(plan.delayed), ages_s, origins)


async def was_approved(aside: Job, connection: Connection) -> bool:
    """Whether the work that an aside has waited for was approved and has finished."""
    approved = await connection.fetchval(
        SQL["was_approved"], aside.aside_to, aside.aside_generation
    )
    return bool(approved)
