"""Keep the work that has ended until the agent or the person is told."""

from collections.abc import Callable
from typing import Final

from corral.runner.acp.machine.items import Item

GATHER_MS = 1500  # for an exit status, and for other items that end at the same time
ENDINGS_MAX: Final = 64


class Endings:
    """The items that have ended after their turn, without the agent or the person knowing."""

    def __init__(self) -> None:
        self._items: list[Item] = []
        self._latest_ms = 0

    @property
    def items(self) -> list[Item]:
        return [item for item in self._items if not item.is_stopped]

    def are_due(self, now_ms: int) -> bool:
        return bool(self.items) and now_ms >= self._latest_ms + GATHER_MS

    def add(self, item: Item, now_ms: int) -> None:
        self._items = [*self.items[1 - ENDINGS_MAX :], item]
        self._latest_ms = now_ms

    def take(self, is_meant: Callable[[Item], bool] = lambda _: True) -> list[Item]:
        taken = [item for item in self.items if is_meant(item)]
        self._items = [item for item in self.items if item not in taken]
        return taken
