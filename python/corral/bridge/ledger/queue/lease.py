"""A leased job, and the fenced transitions that change it. Their SQL is in sql/jobs.sql."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from datetime import datetime, timedelta
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.chat import approvals
from corral.bridge.connection import Connection
from corral.bridge.domain import (
    TERMINAL_STATE_OF,
    ControlKind,
    ControlState,
    Reason,
    State,
    error_code,
)
from corral.bridge.errors import LeaseLostError, LedgerError
from corral.bridge.incoming import NoticeKind
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.queue.jobs import LOCKING, RELEASING, SQL, Change, Clocks, Control, Job
from corral.bridge.ledger.queue.steering import SteeringStore
from corral.bridge.ports import TaskView
from corral.core.backoff import Backoff
from corral.core.wire.status_facts import Failure

Write = Callable[[Connection], Awaitable[None]]  # gets a connection with an open transaction
FRESH_RESULT_S: Final = 0.1


def _optional_code(code: str | None) -> str | None:
    if not code:
        return code
    return error_code(code)


def continuation_end(
    control: Control, state: ControlState = ControlState.APPLIED, code: str | None = None
) -> Change:
    """The transition that ends an answer's control, for a commit together with another."""
    return ("answered", control.control_id, state.value, _optional_code(code))


def failure_details(cause: str | None, *, retryable: bool, is_early: bool = False) -> Change:
    """The transition that explains a failed run, for a commit together with its result."""
    return "explain_failure", cause, retryable, is_early


def failure_facts(failure: Failure) -> Change:
    """The transition that records the facts of a run's notice, for a commit with its result."""
    return "failure_facts", failure.nothing_ran, failure.resets_at_ms, failure.kind


def planned_retry(due_at: datetime, history: Sequence[str]) -> Change:
    """The transition that records when a job will be retried, for a commit with its result."""
    return "plan_retry", due_at, history


def reported_cost(job: Job, view: TaskView) -> Change | None:
    """The transition that charges what the task's cost has grown by, or None if it cannot have."""
    if total := view.task_cost:
        marks = (total.has_unpriced, total.is_guess)
        return "task_spent", total.task, total.amount, *marks, total.billed_amount
    return ("spent", view.cost) if view.cost > job.cost else None


def owed_cancellation() -> Change:
    """The transition that keeps a task's cancellation, for a commit together with the result."""
    return ("cancellation", True, False, None)  # owed, not sent, and no actions are known


def awaited_confirmation() -> Change:
    """The transition that keeps a sent cancellation until the work has ended, likewise."""
    return ("cancellation", True, True, None)


def conversion_to_notice() -> Change:
    """The transition that turns an unsent follow-up turn into a notice, likewise."""
    return ("become_notice",)


class LeasedJob:
    """A job under our lease. Each transition updates `job`, or raises as `commit` does."""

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
        self._idle = asyncio.Event()
        self._idle.set()
        self._reading = False
        self._ledger = rows
        self.steering = SteeringStore(rows)
        self._owner = owner
        self._timeout_s = patience_s
        self._on_change = changed
        self._due_at_claim = self.job.due_at
        self._result_at_s = -math.inf  # monotonic time just before we stored the result
        self._recorded_cost: Change | None = None

    # ---- the lease

    async def release(self, pause_s: float) -> None:
        """Release the lease. The job is due after `pause_s`, or at once if a control arrived."""
        await self.change("release", timedelta(seconds=pause_s), self._due_at_claim)

    async def release_after_failure(
        self, code: str, *, delay: timedelta, failures: int, faults: int
    ) -> None:
        await self.change("failed", delay, failures, error_code(code), faults)

    async def defer(self, *, behind: str) -> None:
        """Release a follow-up turn, and take it out of the queue until an earlier one has ended."""
        await self.change("defer", behind)

    # ---- the call and its task

    async def read_followers(self) -> list[Job]:
        """Return the jobs that wait behind this one in its conversation, in order."""
        return [Job.of(row) for row in await self._ledger.fetch(SQL["followers"], self.job.job_id)]

    async def read_corrections(self) -> list[Job]:
        """Return the jobs that are on their way to this one's turn, in order."""
        return [Job.of(row) for row in await self._retry_read(self._ledger.fetch, "corrections")]

    async def mark_steerable(self) -> None:
        await self.change("steerable")

    async def merge(self, jobs: Sequence[Job], *, prompt: str, attachments: str | None) -> None:
        """Take over the messages of these jobs, unless one has changed since it was read."""
        job_ids = [job.job_id for job in jobs]
        generations = [job.generation for job in jobs]
        await self.change("merge", job_ids, generations, prompt, attachments)

    async def prepare_call(self, *, task_timeout_s: float, context_id: str | None) -> None:
        await self.change("prepare", timedelta(seconds=task_timeout_s), context_id)

    async def prepare_call_without_context(self) -> None:
        await self.change("context_refused")

    async def release_unsent(self, code: str, *, delay: timedelta, count_attempt: bool) -> None:
        await self.change("never_left", delay, int(count_attempt), error_code(code))

    async def record_unsent(self) -> None:
        await self.change("unsent")

    async def record_task(self, view: TaskView) -> None:
        await self.change("task_known", view.task_id, view.context_id or None)

    async def adopt_task(self, *, task_timeout_s: float) -> None:
        await self.change("adopt_task", timedelta(seconds=task_timeout_s))

    async def record_cost(self, view: TaskView) -> None:
        """Charge what the task's total has grown by. Recording it again changes nothing."""
        change = reported_cost(self.job, view)
        if change and change != self._recorded_cost:
            await self.commit(change)
            self._recorded_cost = change

    async def hold_queue(self) -> None:
        """Have the messages behind the job deferred if it ends unfinished."""
        await self.change("hold_queue")

    async def record_cause(self, first_job: str) -> None:
        """Name the task whose work has caused this turn of the agent's own."""
        await self.change("caused_by", first_job)

    async def record_poll(self, *, has_news: bool = False) -> None:
        await self.change("polled", has_news)

    async def record_unstarted_task(self) -> None:
        """Record a poll which found that the agent cannot start the task."""
        await self.change("not_started")

    async def record_wait(self, cause: str, limit_s: float | None, code: str | None) -> None:
        await self.change("wait", str(cause), limit_s, code)

    async def end_wait(self, left_s: float | None) -> None:
        """With `left_s`, the task has that much time from now."""
        await self.change("wait_ended", None if left_s is None else timedelta(seconds=left_s))

    async def discount_sleep(self, slept_s: float) -> None:
        await self.change("slept", timedelta(seconds=slept_s))

    async def record_cancellation(
        self, *, is_owed: bool, is_sent: bool, actions: str | None = None
    ) -> None:
        await self.change("cancellation", is_owed, is_sent, actions)

    async def hold(self, *, notice: str, timeout: timedelta) -> None:
        """Let the task wait for an operator for up to `timeout`, and queue the room's notice."""
        notice_id = ids.room_notice(NoticeKind.HELD, self.job.event_id, self.job.ghost)
        await self.change("hold", timeout, notice_id, notice)

    async def record_failed_poll(self, code: str) -> None:
        await self.change("poll_failed", error_code(code))

    async def await_input(
        self,
        view: TaskView,
        *,
        question: str,
        files: bytes | None,
        timeout_s: float,
        next_turn_s: float = 0.0,
    ) -> None:
        """After the answer, the task has at least `next_turn_s` left."""
        context_id = view.context_id or self.job.context_id
        timeout = timedelta(seconds=timeout_s)
        choices = await asyncio.to_thread(approvals.digest_choices, question)
        await self.commit(
            ("resumed", view.status_id or None, view.status_time or None, files),
            ("ask", view.task_id, context_id, question, timeout, view.asks_approval, choices),
            ("extend_deadline", timedelta(seconds=next_turn_s)),
        )

    async def resume_task(self) -> None:
        """Record that the task has moved past its latest question."""
        await self.change("resumed", None, None, None)

    async def continue_in_task(self, control: Control, task_id: str) -> None:
        await self.commit(continuation_end(control), ("next_task", task_id))

    # ---- the result

    async def store_result(
        self,
        reason: Reason,
        *,
        text: str | None = None,
        files: bytes | None = None,
        context_id: str | None = None,
        task_id: str | None = None,
        code: str | None = None,
        together: Sequence[Change] = (),
        also: Write | None = None,
    ) -> None:
        result = (
            "result",
            TERMINAL_STATE_OF[reason].value,
            reason.value,
            text,
            files,
            context_id,
            _optional_code(code),
            task_id,
        )
        started_s = time.monotonic()
        await self.commit(*together, result, also=also)
        self._result_at_s = started_s

    async def replace_result(self, reason: Reason, code: str) -> None:
        state = TERMINAL_STATE_OF[reason]
        await self.change("replaced", state.value, reason.value, error_code(code))

    async def plan_placeholder(self) -> None:
        await self.change("placeholder_planned")

    async def adopt_placeholder(self, event_id: str) -> None:
        await self.change("placeholder_found", event_id)

    async def record_primary_event(self, event_id: str) -> None:
        await self.change("primary_sent", event_id)

    async def record_step(self, step: str | None) -> None:
        await self.change("step", step)

    async def record_progress_event(self, event_id: str) -> None:
        await self.change("progress_sent", event_id)

    async def set_unconfirmed_edit(self, txn_id: str | None) -> None:
        await self.change("partial_edit", txn_id)

    async def record_edit_event(self, event_id: str) -> None:
        await self.change("edit_sent", event_id)

    async def record_part_event(self, event_id: str, slot: int) -> None:
        await self.change("part_sent", event_id, slot)

    async def finish(self, *, also: Write | None = None) -> None:
        await self.commit(("finish",), also=also)

    async def deny(self, reason: Reason, *, also: Write | None = None) -> None:
        """End a pending job as admission would have, so that its notice can be limited."""
        await self.commit(("deny", reason.value), also=also)

    # ---- controls

    async def add_control(self, kind: ControlKind, slot: int, text: str | None, limit: int) -> None:
        control_id = ids.control(self.job.job_id, kind, "", slot)
        fingerprint = ids.fingerprint(kind, "", "", slot, text or "")
        txn_id = ids.control_txn(control_id)
        await self.change(
            "control_add", control_id, kind.value, slot, fingerprint, text, txn_id, limit
        )

    async def move_question_to_control(self) -> None:
        kind = ControlKind.QUESTION
        slot = self.job.input_generation
        text = self.job.result or ""
        control_id = ids.control(self.job.job_id, kind, "", slot)
        fingerprint = ids.fingerprint(kind, "", "", slot, text)
        await self.change("question", control_id, fingerprint, text, ids.control_txn(control_id))

    async def prepare_control(self, control: Control) -> None:
        await self.change("control_prepare", control.control_id)

    async def retry_control(
        self, control: Control, code: str, *, delay: timedelta, count_attempt: bool
    ) -> None:
        await self.change(
            "control_again", control.control_id, delay, int(count_attempt), error_code(code)
        )

    async def end_control(
        self,
        control: Control,
        state: ControlState,
        code: str | None = None,
        event_id: str | None = None,
    ) -> None:
        await self.change(
            "control_end", control.control_id, state.value, _optional_code(code), event_id
        )

    async def end_continuation(
        self, control: Control, state: ControlState, code: str | None = None
    ) -> None:
        await self.commit(continuation_end(control, state, code))

    async def add_room_notice(self, kind: NoticeKind) -> None:
        """Queue a notice about this job, once per kind."""
        notice_id = ids.room_notice(kind, self.job.event_id, self.job.ghost)
        await self._ledger.execute(SQL["add_notice"], self.job.job_id, notice_id, kind.value)

    # ---- reads

    async def read_controls(self, *kinds: ControlKind) -> list[Control]:
        """The job's controls in order: all of them, or those of the given kinds."""
        rows = await self._retry_read(self._ledger.fetch, "controls")
        return [Control.of(row) for row in rows if not kinds or row["kind"] in kinds]

    async def read_clocks(self) -> Clocks:
        return Clocks(**await self._retry_read(self._ledger.fetchrow, "clocks"))

    async def read_age_s(self) -> float:
        """Seconds since admission. A result that was just stored has the database's time."""
        since_result_s = time.monotonic() - self._result_at_s
        if since_result_s < FRESH_RESULT_S:
            return self.job.took_s + since_result_s
        return (await self.read_clocks()).since_created_s

    async def has_other_question(self) -> bool:
        return bool(await self._retry_read(self._ledger.fetchval, "has_other_question"))

    async def is_mode_changed(self) -> bool:
        return bool(await self._retry_read(self._ledger.fetchval, "is_mode_changed"))

    async def read_conversation(self) -> tuple[str | None, str]:
        """Return the conversation's context id, and its `Chat.lineage`."""
        row = await self._ledger.fetchrow(SQL["conversation"], self.job.job_id)
        if row is None:
            return None, ""
        return row["context_id"], row["lineage"] or ""

    async def read_with[T](self, read: Callable[[Connection], Awaitable[T]]) -> T:
        """Run a read that is not about this job's row."""
        async with self._ledger.connection() as connection:
            return await read(connection)

    async def _retry_read[T](self, fetch: Callable[[str, str], Awaitable[T]], statement: str) -> T:
        """An outage must not discard a response that is not yet recorded."""
        deadline = time.monotonic() + self._timeout_s
        backoff = Backoff(0.05, 1.0)
        self._reading = True
        try:
            while True:
                try:
                    return await fetch(SQL[statement], self.job.job_id)
                except LedgerError:
                    if time.monotonic() > deadline:
                        raise
                await asyncio.sleep(backoff.next_s())
        finally:
            self._reading = False

    # ---- fenced writes

    @property
    def writing(self) -> bool:
        """Whether a write is in progress."""
        return not self._idle.is_set()

    @property
    def busy(self) -> bool:
        """Whether a write, or a read that a write depends on, is in progress."""
        return self.writing or self._reading

    async def wait_for_write(self) -> None:
        """Wait until no write is in progress."""
        while self.writing:
            await self._idle.wait()

    async def change(self, name: str, *args: Any) -> Job:
        """Commit one statement. Callers use the typed methods above."""
        return await self.commit((name, *args))

    async def commit(self, *changes: Change, also: Write | None = None) -> Job:
        """Commit fenced transitions and `also` in one transaction, and return the updated job.

        After a broken connection, the row's generation shows whether the commit happened.
        Raises `LeaseLostError` if the fence fails, or `LedgerError` after `patience_s`.
        """
        before = self.job.state
        unknown = False
        deadline = time.monotonic() + self._timeout_s
        backoff = Backoff(0.05, 1.0)
        self._idle.clear()
        try:
            while True:
                try:
                    if unknown:
                        row = await self._read_back(changes)
                    else:
                        row = await self._write(changes, also)
                except LedgerError:
                    if time.monotonic() > deadline:
                        raise
                    unknown = True
                    await asyncio.sleep(backoff.next_s())
                    continue
                if row is not None:
                    self.job = Job.of(row)
                    self._on_change(before, self.job)
                    return self.job
                if not unknown:
                    raise self._lease_lost()
                unknown = False  # not committed: retry the write
        finally:
            self._idle.set()

    async def _write(self, changes: tuple[Change, ...], also: Write | None) -> Any:
        """Return the updated row. A failed fence returns None or raises `LeaseLostError`."""
        job_id = self.job.job_id
        generation = self.job.generation
        name, *args = changes[0]
        if len(changes) == 1 and name not in LOCKING and also is None:
            return await self._ledger.fetchrow(SQL[name], job_id, self._owner, generation, *args)
        async with self._ledger.connection() as connection, connection.transaction():
            await connection.execute(SQL["lock"], job_id)
            row = None
            # Each transition increments the generation, which fences the next one.
            for fence, (name, *args) in enumerate(changes, start=generation):
                row = await connection.fetchrow(SQL[name], job_id, self._owner, fence, *args)
                if row is None:
                    raise self._lease_lost()
            if also is not None:
                await also(connection)
            return row

    async def _read_back(self, changes: tuple[Change, ...]) -> Any:
        """Return the row if the changes were committed, or None if it is unchanged."""
        row = await self._ledger.fetchrow(SQL["read"], self.job.job_id)
        if row is None:
            raise self._lease_lost()
        steps = row["generation"] - self.job.generation
        is_ours = row["lease_owner"] == self._owner
        if is_ours and steps == len(changes):
            return row
        last_statement = changes[-1][0]
        if last_statement in RELEASING and steps >= len(changes):
            return row  # after the release, another claim may have advanced the job further
        if is_ours and steps == 0:
            return None
        raise self._lease_lost()

    def _lease_lost(self) -> LeaseLostError:
        job_id = self.job.job_id
        return LeaseLostError(f"lost the lease on job {job_id}", ids={"job_id": job_id})
