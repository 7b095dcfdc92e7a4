"""Keep the work that has ended until the agent or the person is told."""

from collections.abc import Callable
from typing import Final

from corral.runner.acp.machine.items import Item

GATHER_MS = 1500  # for an exit status, and for other items that end at the same time
ENDINGS_MAX: Final = 64


class Endings:
    """The background commands and subagents that have ended, unknown to agent and person."""

    def __init__(self) -> None:
        self._items: list[Item] = []
        self._latest_ms = 0

    @property
    def items(self) -> list[Item]:
        """The ended commands and subagents that are worth telling: those that nobody stopped."""
        return [item for item in self._items if not item.is_stopped]

    def are_due(self, now_ms: int) -> bool:
        """Whether it is time to tell of ended commands, as the short wait for more is over."""
        return bool(self.items) and now_ms >= self._latest_ms + GATHER_MS

    def add(self, item: Item, now_ms: int) -> None:
        """Remember an ended command or subagent. Beyond `ENDINGS_MAX`, the oldest is dropped."""
        self._items = [*self.items, item][-ENDINGS_MAX:]
        self._latest_ms = now_ms

    def take(self, is_selected: Callable[[Item], bool] = lambda _: True) -> list[Item]:
        """Remove and return the ended commands and subagents that `is_selected` accepts."""
        taken = [item for item in self.items if is_selected(item)]
        self._items = [item for item in self.items if item not in taken]
        return taken
