"""Have the forge asked for the pull requests of issue tasks whose results the ledger lacks.

That is so after a lost result, and for any task that may have run between a backup and its restore.
The summary of such a task waits for this check. It changes nothing, so a kill only repeats it.
"""

import asyncio
import contextlib
import itertools
from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Final

from corral.bridge import periodic
from corral.bridge.a2a.queries import Queries, build_query, read_reply
from corral.bridge.ledger.issue_tasks import pull_checks
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.core.wire import issue_pulls
from corral.core.wire.chats import CONVERSATIONS_MAX, Chat
from corral.core.wire.issue_pulls import PullQuery
from corral.core.wire.issues import Result

INTERVAL_S: Final = 3_600.0  # the scheduler sets `wake` while a summary waits
TIMEOUT_S: Final = 120.0  # after a restore, the agent may start later than the bridge
ATTEMPTS_MAX: Final = 3
RETRY_S: Final = 0.5


@dataclass(frozen=True)
class PullChecker:
    """Does the checks that are due. Set `wake` after a task may have got one."""

    queries: Queries
    ghosts: Collection[str]  # the configured agents
    wake: asyncio.Event = field(default_factory=asyncio.Event)

    async def run(self, active: asyncio.Event) -> None:
        await periodic.repeat(self._check_due, INTERVAL_S, active=active, wake=self.wake)

    async def _check_due(self) -> None:
        groups = defaultdict(list)
        for task in await pull_checks.list_due(self.queries.ledger):
            groups[task.ghost, task.owner, task.project, task.repository].append(task)
        checks = [
            self._check(batch)
            for tasks in groups.values()
            for batch in itertools.batched(tasks, CONVERSATIONS_MAX, strict=False)
        ]
        await asyncio.gather(*checks)

    async def _check(self, tasks: Sequence[IssueTask]) -> None:
        """Record what the forge says about tasks of one agent, owner and repository."""
        found: dict[str, Result] = {}
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                for attempt in range(ATTEMPTS_MAX):
                    if unknown := [task for task in tasks if task.task_id not in found]:
                        await asyncio.sleep(RETRY_S * attempt)
                        found |= await self._ask_agent(unknown)
        for task in tasks:
            await pull_checks.record(self.queries.ledger, task, found.get(task.task_id))

    async def _ask_agent(self, tasks: Sequence[IssueTask]) -> dict[str, Result]:
        """Return the results that the forge has given. A runner of release 0.11 declines."""
        first = tasks[0]
        if first.ghost not in self.ghosts:
            return {}
        card = await self.queries.cards.wait_for(first.ghost)
        if not card.issue_processes:  # it would take the query for a request
            return {}
        text = PullQuery(first.project, first.repository).encode()
        chat = Chat(steer=True, conversations=tuple(task.context_id for task in tasks))
        view = await self.queries.exchange(build_query(first.ghost, first.owner, text, chat))
        report = issue_pulls.decode_report(read_reply(view), len(tasks))
        if report is None:
            return {}
        pairs = zip(tasks, report.results, strict=True)
        return {task.task_id: result for task, result in pairs if result}
