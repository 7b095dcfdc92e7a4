"""Keep the ledger's facts about issue tasks' pull requests and issues current.

The runner signals a change, and the bridge then asks for all facts of that project. It also asks at
its start, when its tasks change, and every five minutes. So a lost signal, a kill or a restore only
delays a fact, and no fact depends on the order of deliveries.
"""

import asyncio
import contextlib
import functools
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from corral.bridge import periodic, ports
from corral.bridge.a2a.queries import Queries, build_query, read_reply
from corral.bridge.ledger.issue_tasks import forge_facts
from corral.bridge.ledger.issue_tasks.forge_facts import Watched
from corral.core.backoff import Backoff
from corral.core.clock import mono_s
from corral.core.ids import new_uuid
from corral.core.wire import forge_facts as wire
from corral.core.wire.chats import Chat

INTERVAL_S: Final = 3.0  # between looks for changed tasks, while the ledger has work
CONFIRM_INTERVAL_S: Final = 300.0
SILENT_AFTER_S: Final = 20.0
QUERY_TIMEOUT_S: Final = 600.0
RETRY_INITIAL_S: Final = 2.0
MESSAGE_PREFIX: Final = "forge-facts-"
# The gateway makes this name the client's own. No person's message can have one.
_CONVERSATION: Final = "forge-facts"


def is_signal(task: ports.LateTask) -> bool:
    """Whether late output follows a query. A gateway of release 0.11 would drop a new fact."""
    return task.follows_message.startswith(MESSAGE_PREFIX)


@dataclass
class _Asked:
    """The last query about one project and repository, and when to repeat it."""

    watched: Watched
    due_s: float = 0.0
    backoff: Backoff = field(default_factory=lambda: Backoff(RETRY_INITIAL_S, CONFIRM_INTERVAL_S))


class ForgeWatch:
    """Asks each agent in a loop of its own, so that a silent one delays no other."""

    def __init__(self, queries: Queries, ghosts: Collection[str]) -> None:
        self._queries = queries
        self._ledger = queries.ledger
        self._wakes = {ghost: asyncio.Event() for ghost in ghosts}
        self._asked: dict[str, dict[tuple[str, str], _Asked]] = {ghost: {} for ghost in ghosts}
        self._signalled: set[str] = set()
        self._listing = asyncio.Lock()  # so that idle agents share a connection

    async def run(self, active: asyncio.Event) -> None:
        async with asyncio.TaskGroup() as group:
            for ghost, wake in self._wakes.items():
                update = functools.partial(self._update, ghost)
                group.create_task(periodic.repeat(update, INTERVAL_S, active=active, wake=wake))

    def note_news(self, ghost: str) -> None:
        """Note that the agent's last reports may be outdated."""
        self._signalled.add(ghost)
        self._wakes[ghost].set()

    async def _update(self, ghost: str) -> float:
        """Send the queries that are due. Return the seconds until the next pass."""
        async with self._listing:
            listed = await forge_facts.list_watched(self._ledger, ghost)
        has_news = ghost in self._signalled
        self._signalled.discard(ghost)
        earlier = self._asked[ghost]
        self._asked[ghost] = current = {}
        for watched in listed:
            key = (watched.query.project, watched.query.repository)
            current[key] = asked = earlier.get(key) or _Asked(watched)
            if has_news or asked.watched != watched:
                asked.due_s = 0.0
            asked.watched = watched
        for asked in current.values():
            if asked.due_s <= mono_s():
                await self._refresh(ghost, asked)
        delay_s = self._ledger.pace.choose_delay_s(INTERVAL_S, self._wakes[ghost])
        return min([delay_s, *(max(asked.due_s - mono_s(), 0) for asked in current.values())])

    async def _refresh(self, ghost: str, asked: _Asked) -> None:
        """Ask and store. A slow agent keeps its one query, so that none pile up for it."""
        watched = asked.watched
        report = None
        asking = asyncio.create_task(self._ask_agent(ghost, watched))
        try:
            await asyncio.wait([asking], timeout=SILENT_AFTER_S)
            if not asking.done():
                await forge_facts.mark_silent(self._ledger, watched)
            with contextlib.suppress(TimeoutError):
                report = await asyncio.wait_for(asking, QUERY_TIMEOUT_S)
        finally:
            asking.cancel()
        if report is None:
            await forge_facts.mark_silent(self._ledger, watched)
            asked.due_s = mono_s() + asked.backoff.next_s()
            return
        await forge_facts.record(self._ledger, watched, report)
        asked.backoff.reset()
        asked.due_s = mono_s() + CONFIRM_INTERVAL_S

    async def _ask_agent(self, ghost: str, watched: Watched) -> wire.Report | None:
        """Return None if the agent gives no report. A runner of release 0.11 declines."""
        card = await self._queries.cards.find(ghost)
        if not (card and card.issue_processes and card.late_output):
            return None
        submission = build_query(
            ghost,
            watched.owner,
            watched.query.encode(),
            Chat(steer=True, conversations=(_CONVERSATION,)),
            message_id=f"{MESSAGE_PREFIX}{new_uuid()}",
        )
        return wire.decode_report(read_reply(await self._queries.exchange(submission)))
