"""Follow an issue's blockers on the forge, to find a cycle in which each waits for the next."""

import contextlib
import graphlib
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import SHAPE_ERRORS, ForgeError
from corral.runner.forge.api.issue_links import UNREADABLE, IssueName, list_blockers

READS_MAX: Final = 30  # of further issues, in one query


class BlockerGraph:
    """The open blockers of the issues that one query has read."""

    def __init__(self) -> None:
        self.edges: dict[IssueName, Sequence[IssueName]] = {UNREADABLE: ()}

    async def explore(self, forge: Forge, may_ask: Callable[[], bool] = lambda: True) -> None:
        """Read the blockers' blockers, nearest first. A failure only hides a cycle for now."""
        with contextlib.suppress(ForgeError, *SHAPE_ERRORS):
            for _ in range(READS_MAX):
                names = (name for blockers in self.edges.values() for name in blockers)
                unread = next((name for name in names if name not in self.edges), None)
                if unread is None or not may_ask():
                    return
                self.edges[unread] = await list_blockers(forge, unread)

    def leads_to_cycle(self, number: int) -> bool:
        """Whether an issue is in a cycle, or waits for one that is."""
        try:
            graphlib.TopologicalSorter(self._find_reachable(IssueName(number))).prepare()
        except graphlib.CycleError:
            return True
        return False

    def _find_reachable(self, start: IssueName) -> Mapping[IssueName, Sequence[IssueName]]:
        reached = {}
        pending = [start]
        while pending:
            name = pending.pop()
            if name not in reached:
                reached[name] = self.edges.get(name, ())
                pending += reached[name]
        return reached
