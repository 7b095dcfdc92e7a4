"""Job and control rows, and fenced updates to a leased job."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Final, TypeVar

from corral.bridge.domain import (
    CONTROL_TERMINAL,
    TERMINAL,
    ControlKind,
    ControlState,
    Reason,
    State,
)
from corral.bridge.errors import LeaseLostError, LedgerError
from corral.bridge.ledger.database import Ledger
from corral.core.backoff import Backoff
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/jobs.sql")
# Transitions that release the lease.
RELEASING: Final = frozenset({"release", "failed", "never_left", "finish", "control_again"})
# Transitions that also end controls. They lock the job first, so that they see every control.
LOCKING: Final = frozenset({"finish"})

T = TypeVar("T")
Change = tuple[str, *tuple[Any, ...]]  # a statement's name and its arguments


@dataclass(frozen=True, slots=True)
class Job:
    """One row of `bridge_delegations`, as of its generation."""

    job_id: str
    event_id: str
    room_id: str
    ghost: str
    sender: str
    thread_root: str | None
    traceparent: str | None
    state: State
    intended: State | None
    reason: Reason | None
    generation: int
    due_at: datetime
    failures: int
    faults: int
    prompt: str | None
    result: str | None
    artifacts: bytes | None
    message_id: str
    attempts: int
    never_left: int
    context_id: str | None
    task_id: str | None
    input_generation: int
    placeholder: bool
    primary_event_id: str | None
    edit_event_id: str | None
    part_event_ids: tuple[str, ...]
    question_id: str | None = None
    question_time: str | None = None
    resumed_generation: int = 0
    poll_failures: int = 0
    attachments: str | None = None
    expires: bool = False
    took_s: float = 0.0  # from admission to the result
    partial_txn_id: str | None = None  # of a partial edit whose outcome is unknown

    @classmethod
    def of(cls, row: Mapping[str, Any]) -> "Job":
        intended, reason = row["intended"], row["reason"]
        ended = row.get("reply_pending_at")
        return cls(
            job_id=row["job_id"],
            event_id=row["event_id"],
            room_id=row["room_id"],
            ghost=row["ghost"],
            sender=row["sender"],
            thread_root=row["thread_root"],
            traceparent=row["traceparent"],
            state=State(row["state"]),
            intended=None if intended is None else State(intended),
            reason=None if reason is None else Reason(reason),
            generation=row["generation"],
            due_at=row["due_at"],
            failures=row["failures"],
            faults=row["faults"],
            prompt=row["prompt"],
            result=row["result"],
            artifacts=row["artifacts"],
            message_id=row["a2a_message_id"],
            attempts=row["attempts"],
            never_left=row["never_left"],
            context_id=row["context_id"],
            task_id=row.get("next_task_id") or row["task_id"],
            input_generation=row["input_generation"],
            placeholder=row["placeholder"],
            primary_event_id=row["primary_event_id"],
            edit_event_id=row["edit_event_id"],
            part_event_ids=tuple(row["part_event_ids"]),
            question_id=row.get("question_id"),
            question_time=row.get("question_time"),
            resumed_generation=row.get("resumed_generation", 0),
            poll_failures=row.get("poll_failures", 0),
            attachments=row.get("attachments"),
            expires=row.get("expires", False),
            took_s=(ended - row["created_at"]).total_seconds() if ended else 0.0,
            partial_txn_id=row.get("partial_txn_id"),
        )

    @property
    def call_open(self) -> bool:
        """Whether the latest attempt was possibly sent."""
        return self.state is State.A2A_PREPARED and self.attempts > self.never_left

    @property
    def terminal(self) -> bool:
        return self.state in TERMINAL

    @property
    def thread(self) -> str:
        """The root of the thread for progress and questions."""
        return self.thread_root or self.primary_event_id or self.event_id


@dataclass(frozen=True, slots=True)
class Control:
    """One row of `bridge_delegation_controls`."""

    control_id: str
    kind: ControlKind
    state: ControlState
    slot: int
    sender: str
    input_generation: int
    fingerprint: bytes
    payload: str | None
    message_id: str | None
    event_id: str | None
    attachments: str | None = None
    source_event: str | None = None

    @classmethod
    def of(cls, row: Mapping[str, Any]) -> "Control":
        return cls(
            control_id=row["control_id"],
            kind=ControlKind(row["kind"]),
            state=ControlState(row["state"]),
            slot=row["slot"],
            sender=row["sender"],
            input_generation=row["input_generation"],
            fingerprint=row["fingerprint"],
            payload=row["payload"],
            message_id=row["message_id"],
            event_id=row["event_id"],
            attachments=row.get("attachments"),
            source_event=row.get("source_event"),
        )

    @property
    def open(self) -> bool:
        return self.state not in CONTROL_TERMINAL


@dataclass(frozen=True, slots=True)
class Clocks:
    """Seconds until each deadline and since each step, by the database's clock. None if unset."""

    task_s: float | None
    input_s: float | None
    since_created_s: float
    since_prepared_s: float | None
    since_task_s: float | None
    since_reply_s: float | None


class LeasedJob:
    """A job under our lease. All changes go through `change`."""

    def __init__(
        self,
        rows: Ledger,
        owner: str,
        row: Any,
        patience_s: float,
        changed: Callable[[State, Job], None] = lambda _before, _job: None,
    ) -> None:
        self.job = Job.of(row)
        self.wake = asyncio.Event()
        self._written = asyncio.Event()
        self._written.set()
        self._reading = False
        self._rows = rows
        self._owner = owner
        self._patience_s = patience_s
        self._changed = changed
        self._first_due = self.job.due_at

    @property
    def writing(self) -> bool:
        """Whether a write is in progress."""
        return not self._written.is_set()

    async def wait_for_write(self) -> None:
        """Wait until no write is in progress."""
        while self.writing:
            await self._written.wait()

    @property
    def busy(self) -> bool:
        """Whether a write, or a read that a write depends on, is in progress."""
        return self.writing or self._reading

    async def change(self, name: str, *args: Any) -> Job:
        """Commit one fenced transition and return the updated job.

        After a broken connection, the row's generation shows whether the commit happened.
        Raises `LeaseLostError` if the fence fails, or `LedgerError` after `patience_s`.
        """
        return await self.commit((name, *args))

    async def commit(self, *changes: Change) -> Job:
        """Like `change`, for several transitions in one database transaction."""
        job, unknown = self.job, False
        give_up = time.monotonic() + self._patience_s
        backoff = Backoff(0.05, 1.0)
        self._written.clear()
        try:
            while True:
                try:
                    row = await (self._read(changes) if unknown else self._write(changes))
                except LedgerError:
                    if time.monotonic() > give_up:
                        raise
                    unknown = True
                    await asyncio.sleep(backoff.next_s())
                    continue
                if row is not None:
                    self.job = Job.of(row)
                    self._changed(job.state, self.job)
                    return self.job
                if not unknown:
                    raise self._lost()
                unknown = False  # not committed: retry the write
        finally:
            self._written.set()

    async def _write(self, changes: tuple[Change, ...]) -> Any:
        job_id, generation = self.job.job_id, self.job.generation
        name, *args = changes[0]
        if len(changes) == 1 and name not in LOCKING:
            return await self._rows.fetchrow(SQL[name], job_id, self._owner, generation, *args)
        async with self._rows.connection() as connection, connection.transaction():
            await connection.execute(SQL["lock"], job_id)
            row = None
            for fence, (name, *args) in enumerate(changes, generation):
                row = await connection.fetchrow(SQL[name], job_id, self._owner, fence, *args)
                if row is None:
                    raise self._lost()
            return row

    async def _read(self, changes: tuple[Change, ...]) -> Any:
        """Return the row if the changes were committed, or None if it is unchanged."""
        row = await self._rows.fetchrow(SQL["read"], self.job.job_id)
        if row is not None:
            steps, count = row["generation"] - self.job.generation, len(changes)
            ours = row["lease_owner"] == self._owner
            if (steps == count and ours) or (steps >= count and changes[-1][0] in RELEASING):
                return row
            if steps == 0 and ours:
                return None
        raise self._lost()

    def _lost(self) -> LeaseLostError:
        job_id = self.job.job_id
        return LeaseLostError(f"lost the lease on job {job_id}", ids={"job_id": job_id})

    async def _patiently(self, ask: Callable[[], Awaitable[T]]) -> T:
        """Retry a read, so that an outage does not discard a response that is not yet recorded."""
        give_up = time.monotonic() + self._patience_s
        backoff = Backoff(0.05, 1.0)
        self._reading = True
        try:
            while True:
                try:
                    return await ask()
                except LedgerError:
                    if time.monotonic() > give_up:
                        raise
                await asyncio.sleep(backoff.next_s())
        finally:
            self._reading = False

    async def release(self, pause_s: float) -> None:
        """Release the lease. The job is due after `pause_s`, or at once if a control arrived."""
        await self.change("release", timedelta(seconds=pause_s), self._first_due)

    async def read_controls(self) -> list[Control]:
        ask = self._rows.fetch
        rows = await self._patiently(lambda: ask(SQL["controls"], self.job.job_id))
        return [Control.of(row) for row in rows]

    async def read_clocks(self) -> Clocks:
        ask = self._rows.fetchrow
        row = await self._patiently(lambda: ask(SQL["clocks"], self.job.job_id))
        return Clocks(**dict(row))

    async def read_context_id(self) -> str | None:
        """The context id of this room's conversation with the agent."""
        found: str | None = await self._rows.fetchval(SQL["conversation"], self.job.job_id)
        return found
