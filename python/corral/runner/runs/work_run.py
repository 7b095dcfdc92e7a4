"""A turn that lists the background work of some conversations, or ends it."""

import asyncio
import math
from collections.abc import Callable

from corral.core.clock import wall_ms
from corral.core.crashpoints import crashpoint, register
from corral.core.wire import work
from corral.core.wire.work import Action, Entry, Fate, Query
from corral.runner.acp.conversation import Conversation
from corral.runner.acp.pool import Pool
from corral.runner.acp.work.items import Item
from corral.runner.protocol.messages import PrepareRequest, RunOutcome, RunResult
from corral.runner.replies.outcome import notice
from corral.runner.runs.base_run import TaskRun

STOPPED = register("work.query.stopped", "background work is ended; no result is held")


class WorkRun(TaskRun):
    """It claims no conversation, and starts no process."""

    def __init__(
        self, pool: Pool, request: PrepareRequest, query: Query, on_over: Callable[[], None]
    ) -> None:
        super().__init__(on_over)
        self._pool = pool
        self._request = request
        self._query = query
        self._report: list[Entry] | None = None

    async def _run(self) -> None:
        names = [name.encode() for name in self._request.origin.conversations]
        reports = [
            self._handle(conversation, names.index(conversation.channel_name))
            for conversation in self._pool.list_open()
            if conversation.channel_name in names
        ]
        # A cancelled run must not leave a stop half done.
        entries = await asyncio.shield(asyncio.gather(*reports))
        self._report = [entry for report in entries for entry in report]
        if self._report and self._query.action is not Action.LIST:
            crashpoint(STOPPED)

    def _conclude(self) -> None:
        if self._report is None:
            self._finish(notice(RunOutcome.KILLED, self._note, went=self._task is not None))
        else:
            reply = work.encode_report(self._report).encode()
            self._finish(RunResult(RunOutcome.COMPLETED, reply, "", went=True))

    async def _handle(self, conversation: Conversation, index: int) -> list[Entry]:
        conversation.account.scan(math.inf)
        endings = conversation.account.endings
        if self._query.action is Action.STOP_LOOPS:  # as after `!new`
            waker = conversation.waker
            waker.retired_ms = max(waker.retired_ms, self._query.before_ms)
        if self._query.action is Action.LIST:
            items = [*conversation.account.items, *self._list_wakes(endings.items)]
            fates = dict.fromkeys(items, Fate.RUNNING)
        else:
            wakes = self._list_wakes(endings.take(self._is_meant))
            chosen = [item for item in conversation.account.items if self._is_meant(item)]
            may_revive = self._may_revive_task(conversation)
            fates = {}
            if chosen or may_revive:
                fates = await self._pool.end_work(conversation, chosen, forbids_wakes=may_revive)
            fates |= dict.fromkeys(wakes, Fate.ENDED)
        return [_describe(item, index, fate) for item, fate in fates.items()]

    def _may_revive_task(self, conversation: Conversation) -> bool:
        """Whether work could wake the agent while its history ends in the stopped task's error."""
        account = conversation.account
        if self._query.action is not Action.STOP_TASK or not conversation.late.has_failed:
            return False
        task = self._request.origin.task
        is_latest = account.prompter.belongs_to(task) or account.cause.belongs_to(task)
        return is_latest and any(item.wakes_agent for item in account.items)

    def _list_wakes(self, ended: list[Item]) -> list[Item]:
        """Return the turns that this work is about to cause, so that a stop can prevent them."""
        if not (self._pool.plan.auto_continue and self._pool.plan.late_output):
            return []
        origins = dict.fromkeys(item.origin for item in ended)
        return [Item(work.WorkKind.TURN, "", origin) for origin in origins]

    def _is_meant(self, item: Item) -> bool:
        query = self._query
        if item.origin.asked_ms > query.before_ms:
            return False
        if query.action is Action.STOP_LOOPS and item.kind not in work.LOOPS:
            return False
        task = self._request.origin.task
        if query.action is Action.STOP_TASK and not item.origin.belongs_to(task):
            return False
        return query.everyone or item.origin.sender == self._request.sender


def _describe(item: Item, conversation: int, fate: Fate) -> Entry:
    owner = (item.origin.sender or b"").decode(errors="replace")
    age_s = max(wall_ms() - item.started_ms, 0) // 1000
    return Entry(conversation, item.kind, item.text, owner, age_s, fate)
