"""Admit a pull request's event as a turn or a notice, with its row and the agent's cursor."""

from dataclasses import astuple, dataclass, replace
from datetime import datetime
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.budgets import Scope
from corral.bridge.chat import pull_texts
from corral.bridge.connection import Connection
from corral.bridge.context_keys import ContextKey, Task, TaskKind
from corral.bridge.domain import Limits, Origin
from corral.bridge.ledger.background import AccessCheck
from corral.bridge.ledger.queue import unprompted
from corral.bridge.ledger.queue.unprompted import UnpromptedJob, Verdict
from corral.bridge.ledger.spending import budgets
from corral.bridge.origins import RULES_OF
from corral.bridge.ports import LateTask
from corral.core.sqlfiles import load_sql
from corral.core.text import join_paragraphs
from corral.core.wire.pulls import EventKind, PullEvent

SQL: Final = load_sql("corral.bridge", "sql/pulls.sql")


@dataclass(frozen=True, slots=True, kw_only=True)
class Pull:
    """A row of `bridge_pulls`: the chat of the request that last pushed, in the columns' order."""

    room_id: str
    thread_root: str | None
    plain: bool
    owner: str
    has_person: bool
    context_id: str
    task: str
    task_seq: int | None = None
    stopped_at: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class EventAdmission:
    """One event, in a transaction that has the intake lock.

    `followed` is the late task's conversation, and `late_job` the job that other late output would
    become there. Both are None if the ledger no longer knows it.
    """

    connection: Connection
    ghost: str
    task: LateTask
    event: PullEvent
    followed: Any
    late_job: UnpromptedJob | None
    limits: Limits

    async def mark_seen(self) -> bool:
        """Return False for a repeat. The key outlives the event's job and the row."""
        key = ids.mention_key(f"pull-event:{self.event.pull}:{self.event.id}", self.ghost)
        return bool(await self.connection.fetchval(SQL["mark_seen"], key))

    async def update_pull(self) -> Pull | None:
        """Store the chat that the event belongs to, and return it. None if that is unknown."""
        pull = known = await self._read_pull()
        if pull is None or self.event.task not in ("", pull.task):
            pull = await self._follow_push(pull)
        if pull is None:
            return None
        if known is None and self.event.kind is EventKind.ENDED:
            return pull  # a failing base's notice must not become its task's pull request
        names = (self.ghost, self.event.pull)
        await self.connection.execute(SQL["write"], *names, self.event.number, *astuple(pull))
        pull = await self._read_pull()  # its new task may be stopped already
        if self.event.kind is EventKind.ENDED:
            await self.connection.execute(SQL["remove"], *names)
        return pull

    async def _read_pull(self) -> Pull | None:
        row = await self.connection.fetchrow(SQL["read"], self.ghost, self.event.pull)
        return Pull(**row) if row else None

    async def _follow_push(self, before: Pull | None) -> Pull | None:
        """Return the chat of the event's task. Only a person's later request ends a stop."""
        request = await self.connection.fetchrow(SQL["request"], self.ghost, self.event.task)
        stopped_at = before.stopped_at if before else None
        if request is None:  # nothing proves that it is later
            return before if stopped_at else self._guess_chat() or before
        if before and request["pull"] and request["origin"] != Origin.MESSAGE:
            # A follow-up turn has pushed.
            return before
        if before and stopped_at and request["task_seq"] < (before.task_seq or 0):
            return before
        return Pull(
            room_id=request["room_id"],
            thread_root=request["thread_root"],
            plain=request["plain"],
            owner=request["sender"],
            has_person=bool(request["sender"]) and request["origin"] != Origin.WEBHOOK,
            context_id=self.task.context_id,
            task=self.event.task,
            task_seq=request["task_seq"],
            stopped_at=None if RULES_OF[request["origin"]].is_prompted else stopped_at,
        )

    def _guess_chat(self) -> Pull | None:
        """The request's jobs are purged, or unnamed. The agent's record names its sender."""
        job = self.late_job
        if job is None:
            return None
        return Pull(
            room_id=job.room_id,
            thread_root=job.thread_root,
            plain=job.plain,
            owner=job.owner or "",
            has_person=bool(job.owner) and self.followed["origin"] != Origin.WEBHOOK,
            context_id=self.task.context_id,
            task=self.event.task,
        )

    async def add_job(self, pull: Pull, refusal: AccessCheck) -> list[Verdict]:
        """Store the event's turn or notice. A refused verdict means that the queue is full."""
        if self.event.kind is EventKind.PUSHED:
            return []
        if pull.owner and refusal(pull.owner, pull.room_id, self.ghost):
            return []
        why = ""
        if self.event.kind is EventKind.TURN:
            turn = self._build_turn(pull)
            why = await self._find_objection(pull, turn)
            if not why:
                verdict = await self._store_job(turn, "")
                if not verdict.refusal:
                    return [verdict]
                why = pull_texts.QUEUE_FULL
        return [await self._store_job(self._build_notice(pull), why)]

    async def _find_objection(self, pull: Pull, turn: UnpromptedJob) -> str:
        if pull.stopped_at:
            return pull_texts.STOPPED
        if not pull.has_person:
            return pull_texts.NO_PERSON
        if self.limits.budgets.limit(*Scope):
            spending = await budgets.read_spending(self.connection, self.limits.budgets)
            if spending.find_exhausted(turn.accounts):
                return pull_texts.OVER_BUDGET
        return ""

    def _build_notice(self, pull: Pull) -> UnpromptedJob:
        return UnpromptedJob(
            origin=Origin.LATE,
            name=self.ghost,
            key=self.task.task_id,
            room_id=pull.room_id,
            ghost=self.ghost,
            owner=pull.owner or None,
            thread_root=pull.thread_root,
            context_key=str(ContextKey(pull.room_id, pull.thread_root or "")),
            task_id=self.task.task_id,
            plain=pull.plain,
            quiet=True,
        )

    def _build_turn(self, pull: Pull) -> UnpromptedJob:
        event = self.event
        context_id = ids.pull_context(self.ghost, event.conversation or event.pull)
        branch = str(Task(TaskKind.PULL, event.number, context_id))
        return replace(
            self._build_notice(pull),
            origin=Origin.PULL,
            name=str(event.number),
            key=f"{self.ghost}:{event.pull}:{event.id}",
            prompt=pull_texts.format_prompt(str(event.number), is_retry=False),
            context_key=str(ContextKey(pull.room_id, pull.thread_root or "", branch=branch)),
            task_id=None,
            context_id=context_id,
        )

    async def _store_job(self, job: UnpromptedJob, why: str) -> Verdict:
        event = self.event
        [verdict] = await unprompted.admit(self.connection, [job], self.limits, has_lock=True)
        if verdict.stored:
            follows_reply = self.task.after_reply and self.followed and self.followed["followed"]
            await self.connection.execute(
                SQL["set_event"],
                job.job_id,
                event.pull,
                event.id,
                join_paragraphs(self.task.notice, why),
                event.rings,
                event.audience,
                self.followed["job_id"] if follows_reply else None,
            )
        return verdict
