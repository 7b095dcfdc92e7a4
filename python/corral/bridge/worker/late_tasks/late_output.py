"""Watch agents for tasks that they start by themselves, and admit each as a job that only polls."""

import asyncio
from collections.abc import Collection, Iterable
from typing import Final

from corral.bridge import crashpoints, periodic, ports
from corral.bridge.domain import Limits
from corral.bridge.errors import LedgerError
from corral.bridge.issues import label_events
from corral.bridge.issues.forge_watch import ForgeWatch, is_signal
from corral.bridge.issues.label_events import OwnersChat
from corral.bridge.issues.label_owners import LabelOwners
from corral.bridge.ledger import background
from corral.bridge.ledger.background import AccessCheck
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.late_tasks import late
from corral.bridge.ledger.late_tasks.late import SQL, Result
from corral.bridge.ledger.operators.metrics import JobMetrics
from corral.core import logs
from corral.core.backoff import Backoff
from corral.core.crashpoints import crashpoint

IDLE_S: Final = 1.0  # between looks at a card that is already cached
RETRY_INITIAL_S: Final = 0.2
RETRY_MAX_S: Final = 5.0
CARD_RETRY_MAX_S: Final = 30.0

_log = logs.get("bridge.late")


class LateWatcher:
    """Any number of processes may watch one agent: a task has one identity in the ledger."""

    def __init__(
        self,
        ledger: Ledger,
        agents: ports.LateOutput,
        limits: Limits,
        refusal: AccessCheck,
        counts: JobMetrics,
        label_owners: LabelOwners,
        forge_watch: ForgeWatch,
    ) -> None:
        self._ledger = ledger
        self._agents = agents
        self._limits = limits
        self._refusal = refusal
        self._counts = counts
        self._label_owners = label_owners
        self._forge_watch = forge_watch
        # Idle agents' long polls end together, and each would keep a connection of the pool open.
        self._reading_cursor = asyncio.Lock()

    async def run(
        self, ghosts: Iterable[str], active: asyncio.Event, gateways: Collection[str] = ()
    ) -> None:
        """Run until cancelled, while `active` is set.

        The cards of likely `gateways` are fetched at once: the intake needs their limits too.
        """
        async with asyncio.TaskGroup() as group:
            group.create_task(self._check_access(active))
            group.create_task(self._forge_watch.run(active))
            for ghost in ghosts:
                group.create_task(self._fetch_card(ghost, active, at_once=ghost in gateways))
                group.create_task(self._watch(ghost, active))

    async def _check_access(self, active: asyncio.Event) -> None:
        """Access changes with the settings, and so with a start."""

        async def check() -> bool:
            await active.wait()
            await background.stop_without_access(self._ledger, self._refusal)
            return True

        await periodic.retry(check, Backoff(RETRY_INITIAL_S, RETRY_MAX_S))

    async def _watch(self, ghost: str, active: asyncio.Event) -> None:
        backoff = Backoff(RETRY_INITIAL_S, RETRY_MAX_S)
        failing = None  # the last error code, so that a lasting error is logged once

        async def admit_next() -> float:
            """Return the delay before the next call."""
            nonlocal failing
            if not self._agents.sends_late_output(ghost):
                return IDLE_S
            try:
                problem = await self._admit_page(ghost)
            except LedgerError as error:
                problem = error.code
            if problem and problem != failing:
                _log.warning("could not fetch late output; retrying", agent=ghost, code=problem)
            failing = problem
            if problem:
                return backoff.next_s()
            backoff.reset()
            return 0.0

        await periodic.repeat(admit_next, RETRY_MAX_S, active=active)

    async def _fetch_card(self, ghost: str, active: asyncio.Event, *, at_once: bool) -> None:
        """Fetch it once the agent has had a job, which another process may have run."""

        async def fetch() -> bool:
            await active.wait()
            if not at_once and not await self._ledger.fetchval(SQL["has_met"], ghost):
                return False
            return isinstance(await self._agents.card(ghost), ports.Card | ports.Refused)

        await periodic.retry(fetch, Backoff(RETRY_INITIAL_S, CARD_RETRY_MAX_S))

    async def _admit_page(self, ghost: str) -> str | None:
        """Wait for the next tasks and admit them in order. Return an error code, or None."""
        async with self._reading_cursor:
            cursor = await self._ledger.fetchval(SQL["cursor"], ghost)
        tasks = await self._agents.list_late(ghost, cursor)
        if not isinstance(tasks, list):
            return tasks.code
        for task in tasks:
            crashpoint(crashpoints.LATE_LISTED)
            if is_signal(task):  # a start asks anyway, so a kill loses nothing
                self._forge_watch.note_news(ghost)
                await self._ledger.execute(SQL["advance"], ghost, task.cursor)
                continue
            if event := task.facts.label_event:
                chat = await self._label_owners.find_chat(ghost, event)
                if not isinstance(chat, OwnersChat | str):
                    return chat.code
                result = await label_events.admit_event(self._ledger, ghost, task, event, chat)
            else:
                result = await late.admit_task(
                    self._ledger, ghost, task, self._limits, self._refusal
                )
            self._counts.count_late(result)
            if task.facts.pull_event:  # it may name a task's pull request, and a signal can be lost
                self._forge_watch.note_news(ghost)
            if result is Result.DEFERRED:
                return "queue_full"
        if not tasks:
            await asyncio.sleep(RETRY_INITIAL_S)  # an agent need not wait before it responds
        return None
