"""Decide which ends of background work are news, and keep them until somebody is told. No I/O."""

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from corral.core.clock import wall_ms
from corral.runner.acp.work.items import Item
from corral.runner.acp.work.work_log import CALLS_SHOWN_MAX

GATHER_MS = 1500  # for an exit status, and for other items that end at the same time
ENDINGS_MAX: Final = 64
_DETACHES: Final = re.compile(r"(?<![&<>|])&(?![&>])|\b(?:setsid|nohup)\b")
_KILLS: Final = re.compile(
    r"(?:^|[;&|(]|\b(?:xargs|then|do))\s*(?:p?kill|killall|fuser -k)\b(?! -0)", re.MULTILINE
)


def detaches_work(command: str) -> bool:
    """Whether a command line itself leaves something running, unlike a tool's own daemon."""
    return _DETACHES.search(command) is not None


def kills_work(command: str) -> bool:
    return _KILLS.search(command) is not None


def read_exit_status(update: Mapping[str, Any]) -> int | None:
    match update:
        case {"_meta": {"terminal_exit": {"exit_code": int(status)}}} if status >= 0:
            return status
        case {"rawOutput": {"exit_code": int(status)}} if status >= 0:
            return status
    return None


def describe_endings(items: Iterable[Item]) -> str:
    names = []
    for item in items:
        status = "" if item.exit_status is None else f" (exit status {item.exit_status})"
        names.append(item.describe() + status)
    shown = names[:CALLS_SHOWN_MAX]
    if hidden := len(names) - len(shown):
        shown.append(f"and {hidden} more")
    return f"Background work has ended: {', '.join(shown)}."


class Endings:
    """The items that have ended after their turn, without the agent or the person knowing."""

    def __init__(self) -> None:
        self._items: list[Item] = []
        self._latest_ms = 0

    @property
    def items(self) -> list[Item]:
        return [item for item in self._items if not item.is_stopped]

    @property
    def are_due(self) -> bool:
        return bool(self.items) and wall_ms() >= self._latest_ms + GATHER_MS

    def add(self, item: Item) -> None:
        """Keep an item that has just ended, if that is news."""
        is_known = item.wakes_agent or item.is_dismissed
        was_work = item.is_awaited and item.seen_ms >= item.counts_from_ms
        if item.has_outlived_turn and was_work and not is_known:
            item.is_awaited = False
            self._items = [*self.items[1 - ENDINGS_MAX :], item]
            self._latest_ms = wall_ms()

    def take(self, is_meant: Callable[[Item], bool] = lambda _: True) -> list[Item]:
        taken = [item for item in self.items if is_meant(item)]
        self._items = [item for item in self.items if item not in taken]
        return taken
