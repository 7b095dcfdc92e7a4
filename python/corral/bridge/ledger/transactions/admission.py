"""Store a Matrix transaction as jobs, controls and notices in one database transaction.

One statement reads the ledger, `admission_plan` decides, and the plan is written unless another
transaction was admitted in between. Plain jobs usually need one statement and no read
(python/corral/README.md).
"""

import asyncio
import contextlib
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from corral.bridge import crashpoints, ids
from corral.bridge.budgets import Scope
from corral.bridge.connection import Connection
from corral.bridge.domain import ControlKind, Limits, Reason
from corral.bridge.errors import LedgerError
from corral.bridge.incoming import Admitted, Committed, Conflict, Incoming, Mention, Replay
from corral.bridge.ledger.database import Target, close, connect, faults_named
from corral.bridge.ledger.queue import dependents, kinds, steering
from corral.bridge.ledger.schedules import commands
from corral.bridge.ledger.spending import budgets
from corral.bridge.ledger.transactions import (
    admission_plan,
    answers,
    audit,
    conversations,
    snapshot,
)
from corral.bridge.ledger.transactions.admission_plan import Plan
from corral.bridge.ledger.transactions.snapshot import LedgerSnapshot
from corral.core.crashpoints import crashpoint
from corral.core.sqlfiles import load_sql

if TYPE_CHECKING:
    import asyncpg

SQL: Final = load_sql("corral.bridge", "sql/intake.sql")
CONFLICTS_MAX: Final = 50  # write conflicts before giving up
# Audit lines wait this long, so that the response, the claim and the next transaction start first.
AUDIT_DELAY_S: Final = 0.001


def _add_conditions(statement: str, *conditions: str) -> str:
    """Return the statement with the named SQL conditions added to its fence."""
    head, fence, tail = SQL[statement].partition("WHERE admissions = $1")
    clauses = [SQL[name].rstrip("; \n") for name in conditions]
    return head + "\nAND ".join([fence, *clauses]) + tail


_IF_NEW: Final = {
    "record": _add_conditions("record", "new_transaction"),
    "admit": _add_conditions("admit", "new_transaction", "new_mentions"),
}


@dataclass(slots=True)
class _Load:
    """Upper bounds on the open jobs, valid at this admission count: workers only end jobs."""

    admissions: int
    total: int
    fullest: int  # jobs in any one room at the last read
    added: Counter[str] = field(default_factory=Counter)

    def add(self, plan: Plan) -> None:
        self.admissions += 1
        for job in plan.jobs:
            if job.reason is None:
                self.total += 1
                self.added[job.mention.room_id] += 1


class LedgerAdmission:
    """Admits transactions one at a time, over a dedicated connection."""

    def __init__(
        self,
        target: Target,
        limits: Limits,
        *,
        epochs: bool = False,
        by_power: bool = False,
        denied: Callable[[Reason], None] = lambda _: None,
    ) -> None:
        self._target = target
        self._limits = limits
        self._budgeted = limits.budgets.limit(Scope.AGENT, Scope.SENDER)
        self._epochs = epochs
        self._by_power = by_power
        self._denied = denied
        self._load: _Load | None = None
        self._lock = asyncio.Lock()
        self._connection: asyncpg.Connection[asyncpg.Record] | None = None
        self._connected_at_s = 0.0
        self._unlogged: deque[tuple[str, Plan, int, list[str]]] = deque()

    async def admit(self, incoming: Incoming) -> Admitted:
        """See `corral.bridge.incoming.Admission`."""
        async with self._exclusive_connection() as connection:
            if committed := await self._admit_without_reading(connection, incoming):
                return committed
            for _ in range(CONFLICTS_MAX):
                if admitted := await self._read_and_admit(connection, incoming):
                    return admitted
            raise LedgerError(
                f"could not store the transaction: {CONFLICTS_MAX} write conflicts "
                "with another process",
                hint="only one bridge process should accept transactions; run a2a-bridge doctor",
            )

    async def fresh(self, mentions: Sequence[Mention]) -> Sequence[Mention]:
        """See `corral.bridge.incoming.Admission`."""
        keys = {ids.mention_key(mention.event_id, mention.ghost): mention for mention in mentions}
        async with self._exclusive_connection() as connection:
            event_ids = [mention.event_id for mention in mentions]
            row = await connection.fetchrow(SQL["seen"], list(keys), event_ids)
        seen = set(row["seen"] or ())
        processed = set(row["processed"] or ())
        return [
            mention
            for key, mention in keys.items()
            if key not in seen and mention.event_id not in processed
        ]

    @contextlib.asynccontextmanager
    async def _exclusive_connection(self) -> AsyncIterator[Connection]:
        async with self._lock:
            try:
                with faults_named():
                    if self._connection is None or self._connection.is_closed():
                        self._connection = await connect(self._target)
                        self._load = None
                        self._connected_at_s = time.monotonic()
                        if not self._target.pooled:
                            await self._connection.execute(SQL["prefer_index_scans"])
                    yield self._connection
            except BaseException:
                # The connection's state is unknown, so the next admission opens a new one.
                if self._connection is not None:
                    self._connection.terminate()
                    self._connection = None
                raise

    async def close(self) -> None:
        async with self._lock:
            self._log_commits()
            connection = self._connection
            self._connection = None
            if connection is not None:
                await close(connection)

    async def _admit_without_reading(
        self, connection: Connection, incoming: Incoming
    ) -> Committed | None:
        """Admit new, plain jobs that certainly fit in one round trip. Otherwise write nothing."""
        load = self._load
        if load is None or self._budgeted:
            return None
        mentions = sum(isinstance(item, Mention) for item in incoming.classified)
        if load.total + mentions > self._limits.agent_jobs_max:
            return None
        *_, rooms, needs_jobs = snapshot.build_query(incoming)
        if needs_jobs:
            return None
        # Assume that the transaction and its mentions are new. `_IF_NEW` writes only if they are.
        known = LedgerSnapshot(
            admissions=load.admissions,
            epoch=None,
            body_digest=None,
            events={},
            seen=frozenset(),
            processed=frozenset(),
            total=load.total,
            jobs=[],
            rooms={room: load.fullest + load.added.get(room, 0) for room in rooms},
            connected_s=time.monotonic() - self._connected_at_s,
        )
        plan = admission_plan.plan(incoming, known, self._limits, by_power=self._by_power)
        # The load is only an upper bound, so a denial needs the real counts.
        if plan.denied or not plan.jobs_alone:
            return None
        written = await self._write_jobs(
            connection, incoming, plan, load.admissions, epoch=0, sql=_IF_NEW
        )
        if not written:
            return None
        return self._record_commit(incoming, plan, epoch=0, redacted=[])

    async def _read_and_admit(self, connection: Connection, incoming: Incoming) -> Admitted | None:
        """Return None, with nothing written, after a write conflict."""
        known = await self._read_snapshot(connection, incoming)
        repeat = snapshot.compare(incoming, known)
        if isinstance(repeat, Replay):
            if redacted_events := snapshot.redacted_since(incoming, known):
                async with connection.transaction():
                    redacted = await self._write_redactions(connection, redacted_events)
                audit.log_redactions(redacted)
            return repeat
        # A known id with other events is accepted if it only adds some, or as a new epoch.
        added = snapshot.select_added(incoming, known)
        if isinstance(repeat, Conflict) and not (added or self._epochs):
            await _record_conflict(connection, incoming, "reject")
            audit.log_conflict(incoming.txn_id, "reject")
            return repeat
        if self._budgeted and any(isinstance(item, Mention) for item in incoming.classified):
            known.spending = await budgets.read_spending(connection, self._limits.budgets)
        await answers.mark_overtaken(connection, incoming, known)
        plan = admission_plan.plan(added or incoming, known, self._limits, by_power=self._by_power)
        if added:
            plan.redacted_in_retry = snapshot.redacted_since(incoming, known)
        return await self._write_plan(connection, incoming, plan, known)

    async def _read_snapshot(self, connection: Connection, incoming: Incoming) -> LedgerSnapshot:
        """Also renew the bounds that let later transactions skip this read."""
        parameters = snapshot.build_query(incoming)
        row = await connection.fetchrow(SQL["read_admission_state"], *parameters)
        if row["has_unclassified"]:
            await kinds.classify_old_jobs(connection)
            row = await connection.fetchrow(SQL["read_admission_state"], *parameters)
        known = LedgerSnapshot.of(row)
        known.connected_s = time.monotonic() - self._connected_at_s
        self._load = _Load(known.admissions, total=known.total, fullest=row["fullest"] or 0)
        return known

    async def _write_plan(
        self, connection: Connection, incoming: Incoming, plan: Plan, known: LedgerSnapshot
    ) -> Committed | None:
        """Return None, with nothing written, after a write conflict."""
        epoch = 0 if known.epoch is None else known.epoch + 1
        if epoch == 0 and plan.jobs_alone:  # one statement needs no transaction
            written = await self._write_jobs(connection, incoming, plan, known.admissions, epoch)
            if not written:
                return None
            return self._record_commit(incoming, plan, epoch=0, redacted=[])
        await connection.execute(SQL["begin"])
        written = await self._write_jobs(connection, incoming, plan, known.admissions, epoch)
        if not written or not await self._lock_jobs(connection, plan):
            await connection.execute(SQL["rollback"])
            return None
        reused = epoch if self._epochs else 0  # an extended retry is no conflict
        if reused:
            await _record_conflict(connection, incoming, "epoch")
        redacted = await self._write_rest(connection, plan)
        await connection.execute(SQL["commit"])
        return self._record_commit(incoming, plan, reused, redacted)

    @staticmethod
    async def _write_jobs(
        connection: Connection,
        incoming: Incoming,
        plan: Plan,
        admissions: int,
        epoch: int,
        *,
        sql: Mapping[str, str] = SQL,
    ) -> bool:
        """Write the transaction and its new jobs. False after a write conflict."""
        columns = plan.job_columns() if plan.jobs else ()
        written = await connection.fetchrow(
            sql["admit" if plan.jobs else "record"],
            admissions,
            incoming.txn_id,
            epoch,
            incoming.body_digest,
            [event.event_id for event in incoming.events],
            [event.digest for event in incoming.events],
            *columns,
        )
        return written is not None

    @staticmethod
    async def _lock_jobs(connection: Connection, plan: Plan) -> bool:
        """Lock the jobs whose state the plan relies on. If one has moved on, plan again."""
        asking = {new.job_id for new in plan.controls if new.kind is ControlKind.CONTINUATION}
        stopping = {new.job_id for new in plan.controls if new.kind is ControlKind.CANCEL}
        # A job is locked before those that wait behind it, as when its worker ends it.
        expected = {"still_asking": asking, "still_open": stopping, "still_waiting": plan.waiting}
        for statement, jobs in expected.items():
            if jobs and len(await connection.fetch(SQL[statement], list(jobs))) != len(jobs):
                return False
        return True

    async def _write_rest(self, connection: Connection, plan: Plan) -> list[str]:
        """Write the rest of the plan, and return the jobs that a redaction ended."""
        if plan.answered:
            await connection.execute(SQL["answered"], plan.answered)
        if plan.canceled:
            job_ids = [cancel.job_id for cancel in plan.canceled]
            senders = [cancel.sender for cancel in plan.canceled]
            ended = await connection.fetch(SQL["cancel_queued"], job_ids, senders)
            plan.keep_unclaimed({row["job_id"] for row in ended})
        if plan.controls:
            await connection.fetchrow(SQL["control"], *plan.control_columns())
        await conversations.write(connection, plan, self._limits.schedules)
        await answers.write(connection, plan)
        for job in plan.detailed:
            if job.mention.steers:
                await steering.mark_request(connection, job.job_id, job.mention)
        redacted = await self._write_redactions(connection, plan.redacted, plan.redacted_in)
        redacted += await self._write_redactions(connection, plan.redacted_in_retry)
        await dependents.defer_delayed(connection, plan.delayed)
        if plan.canceled:
            await dependents.settle_messages(connection)
        await budgets.limit_notices(connection, plan.windowed, self._limits.budgets)
        return redacted

    def _record_commit(
        self, incoming: Incoming, plan: Plan, epoch: int, redacted: list[str]
    ) -> Committed:
        """After the commit: pass the crash points, update the load and queue the audit lines."""
        crashpoint(crashpoints.INTAKE)
        if self._load is not None:
            self._load.add(plan)
        self._unlogged.append((incoming.txn_id, plan, epoch, redacted))
        asyncio.get_running_loop().call_later(AUDIT_DELAY_S, self._log_commits)
        if plan.denied:
            crashpoint(crashpoints.DENIED)
        for job in plan.jobs:
            if job.reason is not None:
                self._denied(job.reason)
        if plan.controls or plan.canceled:
            crashpoint(crashpoints.CONTROLLED)
        if plan.notices:
            crashpoint(crashpoints.ROOM_NOTICE)
        return Committed(
            accepted=len(plan.jobs) - plan.denied,
            denied=plan.denied,
            controls=len(plan.controls) + len(plan.canceled),
            ignored=plan.ignored,
            epoch=epoch,
            answers=tuple(plan.answers),
            asides=len(plan.asides),
        )

    def _log_commits(self) -> None:
        while self._unlogged:
            _log_plan(*self._unlogged.popleft())

    @staticmethod
    async def _write_redactions(
        connection: Connection, events: list[str], rooms: list[str] | None = None
    ) -> list[str]:
        """End the queued jobs and the schedules of redacted events, and return the jobs' ids."""
        if not events:
            return []
        rows = await connection.fetch(SQL["redact_queued"], events, rooms)
        await commands.end_redacted(connection, events, rooms)
        return [row["job_id"] for row in rows]


async def _record_conflict(connection: Connection, incoming: Incoming, policy: str) -> None:
    await connection.execute(SQL["conflict"], incoming.txn_id, policy, incoming.body_digest)


def _log_plan(txn_id: str, plan: Plan, epoch: int, redacted: list[str]) -> None:
    if epoch:
        audit.log_conflict(txn_id, "epoch")
    audit.log_admission(txn_id, plan)
    audit.log_redactions(redacted)
    for job_id, event_id in plan.edited:
        audit.log_edit(job_id, event_id)
