"""Task operations for the HTTP server and the relay. Each commits before it returns."""

import asyncio
import contextlib
import math
import sqlite3
from collections import Counter, defaultdict
from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Self

from corral.core import logs
from corral.core.clock import Clock, SystemClock
from corral.core.crashpoints import crashpoint
from corral.core.errors import StorageError
from corral.core.sqlite import SqliteReader, loss
from corral.core.system.suspend import SleepLog
from corral.gateway import crashpoints, domain, expiry, late, store
from corral.gateway.domain import Answer, Delivery, Limits, Send, Task
from corral.gateway.metrics import TaskCounts, count_tasks
from corral.gateway.store import Caller, Page, TaskFilter

_LATE = ""  # in place of a task id: the followers of all late output

_log = logs.get(__name__)


def _set_event() -> asyncio.Event:
    """Start set, because an earlier process may have left deliveries behind."""
    event = asyncio.Event()
    event.set()
    return event


class Gateway:
    """`async with Gateway(path) as gateway`. Belongs to one event loop.

    The methods raise the errors of `corral.gateway.errors`, and `StorageError`.
    """

    def __init__(
        self, path: Path, *, limits: Limits | None = None, clock: Clock | None = None
    ) -> None:
        self.limits = limits or Limits()
        self.clock = clock or SystemClock()
        self.late_results: Counter[tuple[str, late.Result]] = Counter()  # by agent
        self._sleep_log = SleepLog(self.clock)
        self._writer = store.open_writer(path)
        self._reader = SqliteReader(path)
        self._watchers: defaultdict[str, set[asyncio.Event]] = defaultdict(set)
        self._work: defaultdict[str, asyncio.Event] = defaultdict(_set_event)
        self._handoffs: dict[str, list[Delivery]] = {}  # by agent, while its publisher waits

    async def __aenter__(self) -> Self:
        await asyncio.to_thread(loss.check_not_lost, self._writer.path)
        await self._writer.open()
        await asyncio.to_thread(loss.mark_created, self._writer.path)
        await self._reader.__aenter__()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self._reader.__aexit__(kind, error, trace)
        await self._writer.close()

    # ---- clients -------------------------------------------------------------------------

    async def send(self, caller: Caller, message: Send) -> Task:
        """Accept a message and return its task."""
        return await self.get(caller, await self.accept_message(caller, message))

    async def accept_message(self, caller: Caller, message: Send) -> str:
        """Accept a message and return its task's id."""
        now_ms = self.clock.wall_ms()

        def write(conn: sqlite3.Connection) -> str:
            return store.send(conn, caller, message, self.limits, now_ms)

        return await self._commit(write, crashpoints.SENT, recipient=caller.agent)

    async def get(self, caller: Caller, task_id: str) -> Task:
        return await store.get_task(self._reader, caller, task_id)

    async def cancel(self, caller: Caller, task_id: str) -> Task:
        now_ms = self.clock.wall_ms()
        await self._commit(
            lambda conn: store.cancel(conn, caller, task_id, now_ms), crashpoints.CANCELED, task_id
        )
        return await self.get(caller, task_id)

    def mark_read(self, task: Task) -> None:
        """Note that the client received `task`. For a result, this starts `content_kept_s`."""
        if task.state in domain.ENDED and not task.read:
            now_ms = self.clock.wall_ms()
            with contextlib.suppress(StorageError):
                self._writer.ask(
                    lambda conn: expiry.mark_read(conn, task.task_id, now_ms), lambda *_: None
                )

    async def page(self, caller: Caller, wanted: TaskFilter) -> Page:
        return await store.list_tasks(self._reader, caller, wanted)

    async def list_late(
        self, caller: Caller, after: int, count: int, wait_s: float, *, with_labels: bool = False
    ) -> list[domain.LateTask]:
        """List late tasks past a sequence number. Without any, wait up to `wait_s` for one."""
        changed = asyncio.Event()
        self._watchers[_LATE].add(changed)
        try:
            if tasks := await late.list_tasks(
                self._reader, caller, after, count, with_labels=with_labels
            ):
                return tasks
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(changed.wait(), min(wait_s, self.limits.wait_max_s))
            return await late.list_tasks(
                self._reader, caller, after, count, with_labels=with_labels
            )
        finally:
            self._watchers[_LATE].discard(changed)

    def end_late_waits(self) -> None:
        self._notify_change(_LATE)

    async def wait_until_resting(
        self, caller: Caller, task_id: str, wait_s: float = math.inf
    ) -> Task:
        """Wait until the task finishes or asks a question, for at most `wait_s` or `wait_max_s`."""
        task = None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(min(wait_s, self.limits.wait_max_s)):
                async with contextlib.aclosing(self.follow(caller, task_id)) as tasks:
                    async for task in tasks:  # noqa: B007  the last one counts
                        pass
        return task or await self.get(caller, task_id)

    async def follow(
        self, caller: Caller, task_id: str, past_question: bool = False
    ) -> AsyncGenerator[Task]:
        """Yield the task now and after each change, until it finishes or asks a question.

        With `past_question`, a question that is already open does not end the iteration.
        """
        changed = asyncio.Event()
        watchers = self._watchers[task_id]
        watchers.add(changed)
        try:
            seen_generation = 0
            while True:
                changed.clear()
                task = await self.get(caller, task_id)
                if task.generation > seen_generation:
                    yield task
                    is_first = seen_generation == 0
                    final_states = domain.ENDED if past_question and is_first else domain.RESTING
                    if task.state in final_states:
                        return
                    seen_generation = task.generation
                await changed.wait()
        finally:
            watchers.discard(changed)
            if not watchers:
                self._watchers.pop(task_id, None)

    # ---- the agent's side ----------------------------------------------------------------

    async def wait_for_delivery(self, agent: str) -> Sequence[Delivery]:
        """Wait until there may be a delivery for the agent. Return any that is already taken.

        One that is committed after the wait has ended is left to `take_deliveries`.
        """
        handoff: list[Delivery] = []
        self._handoffs[agent] = handoff
        try:
            await self._work[agent].wait()
        finally:
            self._handoffs.pop(agent, None)
        self._work[agent].clear()
        return tuple(handoff)

    async def take_deliveries(self, agent: str, count: int) -> Sequence[Delivery]:
        """Return the next deliveries in order. Each is repeated until marked as published."""
        return await self._writer.submit(
            lambda conn: store.take_deliveries(conn, agent, count, self.limits.inbox_max_bytes)
        )

    async def requeue_lost(self, agent: str, last_id: str) -> int:
        """Queue again what was published after the entry `last_id`. Return how many deliveries."""
        now_ms = self.clock.wall_ms()
        count = await self._writer.submit(
            lambda conn: store.requeue_lost(conn, agent, last_id, now_ms)
        )
        if count:
            crashpoint(crashpoints.REQUEUED)
        return count

    async def unrecorded_keys(self, agent: str) -> frozenset[str]:
        """Return the entry keys of deliveries that were taken but not marked as published."""
        return await self._writer.submit(lambda conn: store.unrecorded_keys(conn, agent))

    async def mark_published(self, delivery: Delivery, entry_id: str = "") -> None:
        """Record that a delivery is in the agent's inbox."""
        now_ms = self.clock.wall_ms()
        await self._commit(
            lambda conn: store.mark_published(conn, delivery, now_ms, entry_id),
            crashpoints.PUBLISHED,
            delivery.task.task_id,
        )

    async def apply_answer(self, answer: Answer) -> bool:
        """Apply an outbox entry. Return whether it changed the task."""
        now_ms = self.clock.wall_ms()
        clean = replace(
            answer, text=domain.storable(answer.text), partial=domain.storable(answer.partial)
        )
        if answer.late:
            return await self._apply_late(clean, now_ms)
        return await self._commit(
            lambda conn: store.apply_answer(conn, clean, now_ms),
            crashpoints.SETTLED,
            answer.task_id,
        )

    async def _apply_late(self, answer: Answer, now_ms: int) -> bool:
        task_id = domain.late_task_id(answer.agent, answer.entry_key)
        result = await self._commit(
            lambda conn: late.apply_answer(conn, answer, now_ms), crashpoints.LATE, task_id
        )
        self.late_results[answer.agent, result] += 1
        if result is late.Result.SKIPPED:
            _log.warning("late output follows no stored task; skipped", turn_id=answer.entry_key)
        self.end_late_waits()
        return result is late.Result.CREATED

    # ---- expiry and metrics --------------------------------------------------------------

    async def sweep(self) -> expiry.SweepResult:
        """Time out overdue tasks and purge expired ones."""
        total = expiry.SweepResult()
        while True:
            now_ms = self._sleep_log.observe()
            # A sleep is dropped only after its commit, so a failed write is repeated.
            while sleeps := self._sleep_log.sleeps:
                await self._writer.submit(partial(expiry.discount_sleep, sleep=sleeps[0]))
                sleeps.popleft()
            done = await self._writer.submit(
                partial(expiry.sweep, limits=self.limits, now_ms=now_ms)
            )
            crashpoint(crashpoints.SWEPT)
            if done.ended or done.stopping:
                self._wake_publishers()
            for task_id in done.ended:
                self._notify_change(task_id)
            total += done
            if not done.more:
                return total

    async def probe(self) -> None:
        await store.probe(self._writer, self._reader)

    async def count_tasks(self) -> TaskCounts:
        return await count_tasks(self._reader)

    def wal_bytes(self) -> int:
        return self._writer.wal_bytes()

    # ---- commits -------------------------------------------------------------------------

    async def _commit[T](
        self,
        write: Callable[[sqlite3.Connection], T],
        point: str,
        task_id: str | None = None,
        *,
        recipient: str = "",
    ) -> T:
        """Commit, then wake the followers of `task_id` (default: the id that `write` returns).

        Both steps complete even if the caller is cancelled. If the publisher of the agent
        `recipient` is waiting, the same commit takes its next delivery.
        """
        handoff = self._handoffs.pop(recipient, None)

        def write_and_take(conn: sqlite3.Connection) -> tuple[T, list[Delivery], bool]:
            result = write(conn)
            taken = []
            if handoff is not None:
                taken = store.take_deliveries(conn, recipient, 1, self.limits.inbox_max_bytes)
            return result, taken, store.has_deliveries(conn)

        async def commit_and_notify() -> T:
            result, taken, has_deliveries = await self._writer.submit(write_and_take)
            crashpoint(point)
            if handoff is not None:
                handoff.extend(taken)
            if has_deliveries:
                self._wake_publishers()
            self._notify_change(task_id if task_id is not None else str(result))
            return result

        return await asyncio.shield(commit_and_notify())

    def _wake_publishers(self) -> None:
        for work in self._work.values():
            work.set()

    def _notify_change(self, task_id: str) -> None:
        for watcher in self._watchers.get(task_id, ()):
            watcher.set()
