"""A turn that lists the background work of some conversations, or ends it."""

import asyncio
from collections.abc import Callable

from corral.core.clock import wall_ms
from corral.core.crashpoints import crashpoint, register
from corral.core.wire import work
from corral.core.wire.work import Action, Entry, Fate, Query
from corral.runner.acp.conversation import Conversation
from corral.runner.acp.machine import events, stops
from corral.runner.acp.machine.items import Item
from corral.runner.acp.source import AcpSource
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.runs.base_run import TaskRun

STOPPED = register("work.query.stopped", "background work is ended; no result is held")


class WorkRun(TaskRun):
    """It claims no conversation, and starts no process."""

    def __init__(
        self, source: AcpSource, request: PrepareRequest, query: Query, on_over: Callable[[], None]
    ) -> None:
        super().__init__(on_over)
        self._source = source
        self._request = request
        self._query = query

    async def _run(self) -> None:
        if self._source.follower and self._request.origin.task:  # it is stopped, or gets no retry
            self._source.follower.release_holds(self._request.origin.task)
        names = [name.encode() for name in self._request.origin.conversations]
        if self._source.follower and self._query.has_lost_access:
            self._source.follower.end_following(self._request.sender or b"", names)
        reports = [
            self._handle(conversation, names.index(conversation.channel_name))
            for conversation in self._source.list_open()
            if conversation.channel_name in names
        ]
        # A cancelled run must not leave a stop half done.
        entries = await asyncio.shield(asyncio.gather(*reports))
        items = [entry for report in entries for entry in report]
        self._reply_text = work.encode_report(items)
        if items and self._query.action is not Action.LIST:
            crashpoint(STOPPED)

    async def _handle(self, conversation: Conversation, index: int) -> list[Entry]:
        state = conversation.driver.scan()
        items = state.inventory.items
        ended = state.inventory.endings.items
        if self._query.action is Action.LIST:
            fates = dict.fromkeys([*items, *stops.list_due_reports(state, ended)], Fate.RUNNING)
        else:
            order = events.StopOrder(self._query, self._request.sender, self._request.origin.task)
            chosen = stops.select_items(items, order)
            reports = stops.list_due_reports(state, stops.select_items(ended, order))
            await conversation.driver.run(events.StopOrdered(order))
            fates = {item: stops.find_fate(state, item) for item in chosen}
            fates |= dict.fromkeys(reports, Fate.ENDED)
        return [_describe(item, index, fate) for item, fate in fates.items()]


def _describe(item: Item, conversation: int, fate: Fate) -> Entry:
    owner = (item.origin.sender or b"").decode(errors="replace")
    age_s = max(wall_ms() - item.started_ms, 0) // 1000
    return Entry(conversation, item.kind, item.text, owner, age_s, fate, item.origin.task)
