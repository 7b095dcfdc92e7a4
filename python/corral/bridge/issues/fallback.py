"""Move waiting issue tasks to their agent's `issue_fallback` while its provider pauses the queue.

Tasks move one at a time, each when the fallback has room for it. The rest stay, so the first agent
does them as soon as it works again. A move changes the task's row, in one commit with its notice,
and `scheduler` starts the task once that notice is posted. Several processes may run this at once.
"""

import asyncio
import time
import uuid
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from corral.bridge import crashpoints, ids, periodic, ports
from corral.bridge.budgets import Scope
from corral.bridge.chat.issue_replies import name_model
from corral.bridge.connection import Connection
from corral.bridge.context_keys import Task, TaskKind, add_branch
from corral.bridge.domain import Origin
from corral.bridge.incoming import NoticeKind
from corral.bridge.issues.terms import AgentChat, TermsReader
from corral.bridge.ledger.background import AccessCheck
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.issue_tasks import issue_runs, queue_pauses
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.bridge.ledger.queue import unprompted
from corral.bridge.ledger.spending import budgets
from corral.bridge.origins import RULES_OF
from corral.bridge.settings import BridgeSettings
from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.core.sqlfiles import load_sql
from corral.core.wire.issue_terms import Terms, TermsQuery

SQL: Final = load_sql("corral.bridge", "sql/issue_fallback.sql")
INTERVAL_S: Final = 1.0
RETRY_S: Final = 30.0  # for a task that cannot move

_log = logs.get("bridge.audit")


class Outage(NamedTuple):
    """A time in which an agent's provider holds back its queue. Each chat gets one notice of it.

    Work that the provider has interrupted keeps its process. If that was the last one, no task can
    start and find out whether the provider works.
    """

    name: str
    only_if_full: bool = False


class Move(NamedTuple):
    """A task's chat with the fallback, and both agents' terms."""

    task: IssueTask
    chat: AgentChat
    first: Terms
    terms: Terms

    @property
    def stays_in_room(self) -> bool:
        return self.chat.room_id == self.task.room_id


@dataclass(frozen=True, kw_only=True)
class Fallbacks:
    """`resolve_room` takes a ghost, and a room's id or the user id for a direct chat.

    `names` has each agent's display name. `noticed` is called after a notice is committed.
    """

    ledger: Ledger
    settings: BridgeSettings
    terms: TermsReader
    resolve_room: Callable[[str, str], Awaitable[str | ports.Problem]]
    refusal: AccessCheck
    names: Mapping[str, str]
    noticed: Callable[[], None]
    _retry_at_s: dict[str, float] = field(default_factory=dict)  # by task

    async def run(self, active: asyncio.Event) -> None:
        """Run until cancelled. It ignores `Ledger.pace`, for which a paused queue is idle."""
        await asyncio.gather(
            *(
                periodic.repeat(partial(self.tick, ghost, fallback), INTERVAL_S, active=active)
                for ghost, agent in self.settings.agents.items()
                if (fallback := agent.issue_fallback)
            )
        )

    async def tick(self, ghost: str, fallback: str) -> None:
        """Move at most one of an agent's tasks."""
        now_s = time.monotonic()
        for task_id in [task_id for task_id, due_s in self._retry_at_s.items() if due_s <= now_s]:
            del self._retry_at_s[task_id]
        async with self.ledger.connection() as connection:
            outage = await _find_outage(connection, ghost)
            if outage is None:
                return
            rows = await connection.fetch(SQL["list_movable"], ghost, fallback, None)
        if not (rows and await self._has_room(fallback)):
            return
        if outage.only_if_full and await self._has_room(ghost):
            return
        for task in map(IssueTask.of, rows):
            if task.task_id in self._retry_at_s:
                continue
            move = await self._plan_move(task, fallback)
            obstacle = move if isinstance(move, str) else await self._commit(move)
            if not obstacle:
                return
            self._retry_at_s[task.task_id] = time.monotonic() + RETRY_S
            _log.info("task not moved", agent=ghost, number=task.number, reason=obstacle)

    async def _has_room(self, ghost: str) -> bool:
        card = await self.terms.queries.cards.find(ghost)
        if card is None or not card.issue_processes:
            return False
        async with self.ledger.connection() as connection:
            load = await issue_runs.read_load(connection, ghost)
        processes = min(card.issue_processes, self.settings.concurrency)
        return load.has_room(processes, one_at_a_time=self.settings.order != "conversation")

    async def _plan_move(self, task: IssueTask, fallback: str) -> Move | str:
        """Return the move, or the code of what rules it out."""
        own_chat = AgentChat(task.ghost, task.owner, task.room_id, add_branch(task.context_key, ""))
        if why := self.refusal(task.owner, task.room_id, task.ghost):
            return why
        chat = await self._find_chat(own_chat, fallback)
        if chat is None:
            return "no_chat_with_fallback"
        read = partial(self.terms.read, uuid.uuid4().hex)  # an earlier reply may have an older mode
        query = TermsQuery(task.repository, task.project)
        first, terms = await asyncio.gather(read(own_chat, query), read(chat, query))
        if not (isinstance(first, Terms) and isinstance(terms, Terms)):
            return "agent_silent"
        if first.project != task.project or (task.by_label and not first.label):
            return "project_changed"  # the first agent will end the task
        return Move(task, chat, first, terms) if terms.project else "fallback_lacks_project"

    async def _find_chat(self, own: AgentChat, fallback: str) -> AgentChat | None:
        """Return the task's room if its owner may use the fallback there, or their direct chat."""
        for address in (own.room_id, own.owner):
            room_id = await self.resolve_room(fallback, address)
            if isinstance(room_id, ports.Forbidden):
                continue
            if not isinstance(room_id, str):
                return None  # the homeserver has not said whether it is in the room
            if self.refusal(own.owner, room_id, fallback):
                continue
            has_threads = self.settings.agents[fallback].context == "thread"
            key = own.context_key if has_threads and room_id == own.room_id else room_id
            return AgentChat(fallback, own.owner, room_id, key)
        return None

    async def _commit(self, move: Move) -> str | None:
        """Store the move and its notice. Return the code of what rules it out by now."""
        task = move.task
        fallback = move.chat.ghost
        async with unprompted.open_locked(self.ledger) as connection:
            outage = await _find_outage(connection, task.ghost)
            row = await connection.fetchrow(SQL["list_movable"], task.ghost, fallback, task.task_id)
            if outage is None or row is None or row["room_id"] != task.room_id:
                return None  # the next pass looks again
            if await self._must_wait(connection, move):
                return "fallback_waits"
            await self._write_move(connection, move, outage)
            crashpoint(crashpoints.ISSUE_MOVE_WRITTEN)
        crashpoint(crashpoints.ISSUE_MOVED)
        _log.info("task moved", agent=task.ghost, number=task.number, fallback=fallback)
        self.noticed()
        return None

    async def _must_wait(self, connection: Connection, move: Move) -> bool:
        """Whether a pause or a budget would hold the task back at the fallback too."""
        task = move.task
        pauses = await queue_pauses.list_pauses(connection, move.chat.ghost)
        if any(pause.project in (None, move.terms.project) for pause in pauses):
            return True
        limits = self.settings.limits.budgets
        if not limits.limit(*Scope):
            return False
        rules = RULES_OF[Origin.LABEL if task.by_label else Origin.ISSUE]
        accounts = rules.list_accounts(move.chat.ghost, task.owner, str(task.number))
        spending = await budgets.read_spending(connection, limits)
        return bool(spending.find_exhausted(accounts))

    async def _write_move(self, connection: Connection, move: Move, outage: Outage) -> None:
        task, chat, first, terms = move
        subject = f"issues moved {outage.name} {task.room_id} {task.owner}"
        notice_id = ids.room_notice(NoticeKind.SCHEDULE, subject, task.ghost)
        place = (task.room_id, task.ghost, task.owner, task.thread_root)
        text = format_notice(move, self.names[chat.ghost])
        await connection.execute(issue_runs.SQL["add_notice"], notice_id, *place, text, False)
        context_id = ids.context(f"{task.task_id} moved")
        branch = str(Task(TaskKind.ISSUE, task.number, context_id))
        await connection.execute(
            SQL["move"],
            task.task_id,
            chat.ghost,
            notice_id,
            chat.room_id,
            task.thread_root if move.stays_in_room else None,
            task.plain if move.stays_in_room else self.settings.plain_direct_chats,
            add_branch(chat.context_key, branch),
            context_id,
            terms.project,
            terms.model.value,
            terms.model.name,
            first.mode,
            first.label,
        )


async def _find_outage(connection: Connection, ghost: str) -> Outage | None:
    """Return None if the provider works, or if a task is due to try it again."""
    pauses = await queue_pauses.list_pauses(connection, ghost)
    pause = next((one for one in pauses if one.cause.is_providers), None)
    if pause and pause.due_at > await connection.fetchval(SQL["now"]):
        return Outage(pause.pause_id)
    if job_id := await connection.fetchval(SQL["find_interrupted"], ghost):
        return Outage(pause.pause_id if pause else job_id, only_if_full=True)
    return None


def format_notice(move: Move, name: str) -> str:
    place = "here" if move.stays_in_room else "in your direct chat with it"
    return (
        f"While my provider is unavailable, your issue tasks that have not begun go to {name}, "
        f"starting with issue {move.task.number}. They run {place}, on its bill, and in a mode no "
        f"looser than yours. Model: {name_model(move.terms.model)}."
    )
