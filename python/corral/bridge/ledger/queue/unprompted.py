"""Admit jobs that no Matrix event started, inside the caller's transaction.

They share the queue limits, the deduplication keys and the worker with messages.
"""

import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from corral.bridge import context_keys, ids
from corral.bridge.budgets import Account, Scope
from corral.bridge.connection import Connection
from corral.bridge.domain import BUDGET_REASONS, Limits, Origin, Queue, Reason, storable
from corral.bridge.incoming import Attachment, pack_attachments
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.queue import kinds
from corral.bridge.ledger.spending import budgets
from corral.bridge.origins import RULES_OF
from corral.core import logs
from corral.core.chat.grammar import Kind, summarise_prompt
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/unprompted.sql")
_BEGIN_LOCKED: Final = "\n".join([SQL["begin"], SQL["lock_intake"], SQL["reuse_plans"]])

_log = logs.get("bridge.audit")


@dataclass(frozen=True, slots=True, kw_only=True)
class UnpromptedJob:
    """A job to admit. `origin`, `name` and `key` identify it permanently, and hold no content."""

    origin: Origin
    name: str  # of the schedule, the webhook, or the agent that has late output
    key: str  # the due instant, delivery id or task id
    room_id: str
    ghost: str
    prompt: str = ""
    owner: str | None = None  # gets notifications and questions; without one, a question is denied
    thread_root: str | None = None
    context_key: str | None = None  # None: the room's conversation
    isolated: bool = False  # it has a conversation of its own, which is dropped afterwards
    task_id: str | None = None  # the agent already has this task, so the job only polls
    context_id: str | None = None
    plain: bool = False  # answered as in a direct chat, without a placeholder
    quiet: bool = False  # a reply that is empty or `domain.QUIET_REPLY` is not posted
    denial: Reason | None = None  # it does not run, and the room gets this notice
    attachments: tuple[Attachment, ...] = ()

    @property
    def identity(self) -> str:
        """Stored in place of an event id."""
        return f"{self.origin}:{self.name}:{self.key}"

    @property
    def job_id(self) -> str:
        return ids.job(self.identity, self.ghost)

    @property
    def stored_context_key(self) -> str | None:
        """An existing task must not bring back a context that `!new` has ended."""
        if context_keys.find_task(self.context_key):
            return self.context_key
        if self.isolated or self.task_id:
            return context_keys.add_branch(self.context_key or self.room_id, self.job_id)
        return self.context_key

    @property
    def accounts(self) -> list[Account]:
        """The budgets that must allow it."""
        return RULES_OF[self.origin].list_accounts(self.ghost, self.owner, self.name)

    @property
    def seen_key(self) -> bytes:
        """It omits the agent, so that a changed configuration repeats nothing."""
        return ids.mention_key(self.identity, "")


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result for one job. It runs if it is `stored` and has no `refusal`."""

    job: UnpromptedJob
    stored: bool
    refusal: Reason | None = None

    @property
    def duplicate(self) -> bool:
        return not self.stored and self.refusal is None


async def lock_intake(connection: Connection) -> None:
    """Take the admission lock. A caller that locks other rows before `admit` calls this first."""
    await connection.execute(SQL["lock_intake"])


@contextlib.asynccontextmanager
async def open_locked(ledger: Ledger) -> AsyncIterator[Connection]:
    """Begin a transaction and take the admission lock in one round trip. An error rolls it back."""
    async with ledger.connection() as connection:
        await connection.execute(_BEGIN_LOCKED)
        yield connection
        await connection.execute(SQL["commit"])


async def admit(
    connection: Connection,
    jobs: Sequence[UnpromptedJob],
    limits: Limits,
    *,
    post_refusals: bool = False,
    has_lock: bool = False,
) -> list[Verdict]:
    """Admit the jobs in order. Call `log_verdicts` after the commit.

    A job that does not fit leaves no trace and can be offered again. With `post_refusals`, it is
    stored as denied instead, and the room gets a notice. A job over budget is always stored.
    """
    if not connection.is_in_transaction():
        raise ValueError("admit needs an open transaction")
    if not has_lock:
        await lock_intake(connection)
    keys = [job.seen_key for job in jobs]
    room_ids = [job.room_id for job in jobs]
    load = await connection.fetchrow(SQL["read_load"], keys, room_ids)
    spending = None
    if limits.budgets.limit(*Scope):
        spending = await budgets.read_spending(connection, limits.budgets)
    agents = load["agents"]
    queue = Queue(
        limits, Counter(load["rooms"]), len(agents), Counter(agents), spending, load["unprompted"]
    )
    seen = set(load["seen"])
    verdicts = []
    for job, key in zip(jobs, keys, strict=True):
        if key in seen:
            verdicts.append(Verdict(job, stored=False))
            continue
        refusal = job.denial or queue.admit(job.room_id, job.ghost, job.accounts, job.origin)
        is_queue_full = refusal is not None and job.denial is None and refusal not in BUDGET_REASONS
        stored = post_refusals or not is_queue_full
        if stored:
            seen.add(key)
        verdicts.append(Verdict(job, stored, refusal))
    await _store_jobs(connection, verdicts, limits)
    return verdicts


async def _store_jobs(connection: Connection, verdicts: Sequence[Verdict], limits: Limits) -> None:
    rows = [_build_row(verdict) for verdict in verdicts if verdict.stored]
    if rows:
        await connection.execute(SQL["insert"], *zip(*rows, strict=True))
    for verdict in verdicts:
        summary = summarise_prompt(verdict.job.prompt, has_files=bool(verdict.job.attachments))
        if verdict.stored and summary.kind is not Kind.REQUEST:
            await kinds.store_summary(connection, verdict.job.job_id, summary)
    if over_budget := _list_over_budget(verdicts):
        await budgets.limit_notices(connection, over_budget, limits.budgets, unprompted=True)


def _list_over_budget(verdicts: Iterable[Verdict]) -> list[budgets.Denial]:
    denials = []
    for verdict in verdicts:
        job = verdict.job
        refusal = verdict.refusal
        if refusal is not None and refusal in BUDGET_REASONS:
            source = f"{job.origin}:{job.name}"
            denials.append(budgets.Denial(job.job_id, refusal, job.room_id, job.ghost, source))
    return denials


def _build_row(verdict: Verdict) -> tuple[Any, ...]:
    job = verdict.job
    job_id = job.job_id
    context_key = job.stored_context_key
    return (
        job.seen_key,
        job_id,
        job.identity,
        job.origin.value,
        job.name,
        job.room_id,
        job.ghost,
        job.owner or "",
        job.thread_root,
        storable(job.prompt),
        ids.message(job_id),
        context_key,
        job.task_id,
        job.context_id,
        job.plain,
        job.quiet,
        verdict.refusal,
        None if verdict.refusal else pack_attachments(job.attachments),
    )


def log_verdicts(verdicts: Iterable[Verdict]) -> None:
    """Write the audit records of the stored jobs."""
    for verdict in verdicts:
        job = verdict.job
        refusal = verdict.refusal
        if verdict.stored:
            details = {"reason": refusal.value} if refusal else {}
            _log.info(
                "denied" if refusal else "admitted",
                job_id=job.job_id,
                event_id=job.identity,
                room_id=job.room_id,
                agent=job.ghost,
                by=job.owner or "",
                origin=job.origin.value,
                **details,
            )
