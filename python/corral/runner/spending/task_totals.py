"""Keep each recent task's total in a conversation's usage record. No I/O.

The record is written whole, so its sums and these totals agree after any kill.
"""

from collections.abc import Mapping
from typing import Any, Final

from corral.core.shapes import as_object
from corral.core.wire.costs import MICROS_MAX, TaskCost
from corral.core.wire.values import read_number
from corral.runner.spending.usage import add_usage

TASKS_MAX: Final = 64
_MICROS: Final = 1_000_000
_SUMS: Final[tuple[str, ...]] = ("cost", "unreported", "currency")


def read_cost(usage: Mapping[str, Any], task: str) -> TaskCost | None:
    micros = _read_micros(usage, task)
    return TaskCost(task, micros) if micros else None


def add_report(
    usage: dict[str, Any], update: Mapping[str, Any], *, resets: bool | None, is_counted: bool
) -> float:
    """Merge the agent's `usage_update`, and return the cost that it adds.

    That is none if the proxy has counted those calls. The agent's total is then only remembered.
    """
    earlier = {key: usage[key] for key in _SUMS if key in usage}
    add_usage(usage, update, resets=resets)
    if is_counted:
        for key in _SUMS:
            usage.pop(key, None)
        usage.update(earlier)
    return _read_sum(usage, "cost") - _read_sum(earlier, "cost")


def add_amount(usage: dict[str, Any], task: str, amount: float) -> None:
    """Add to a task's total what the agent has reported."""
    _write_micros(usage, task, _read_micros(usage, task) + round(amount * _MICROS))


def list_tasks(usage: Mapping[str, Any]) -> list[str]:
    return list(as_object(usage.get("tasks")))


def add_task(usage: dict[str, Any], task: str) -> None:
    """Name a task before its first call, so that its count can be found after a kill."""
    add_amount(usage, task, 0)


def store_count(usage: dict[str, Any], cost: TaskCost) -> bool:
    """Add what is new in a total that the proxy has counted. Return whether anything was."""
    grown = max(cost.micros - _read_micros(usage, cost.task), 0)
    is_newly_unpriced = cost.has_unpriced and not usage.get("has_unpriced")
    if not (grown or is_newly_unpriced):
        return False
    _write_micros(usage, cost.task, cost.micros)
    for key in ("cost", "unreported"):
        usage[key] = _read_sum(usage, key) + grown / _MICROS
    usage["currency"] = "USD"
    usage["is_estimate"] = True
    if cost.is_guess:
        usage["is_guess"] = True
    if cost.has_unpriced:
        usage["has_unpriced"] = True
    return True


def _read_sum(usage: Mapping[str, Any], key: str) -> float:
    value = usage.get(key)
    return value if isinstance(value, int | float) else 0.0


def _read_micros(usage: Mapping[str, Any], task: str) -> int:
    return read_number(as_object(usage.get("tasks")).get(task), MICROS_MAX)


def _write_micros(usage: dict[str, Any], task: str, micros: int) -> None:
    others = [pair for pair in as_object(usage.get("tasks")).items() if pair[0] != task]
    usage["tasks"] = dict([*others, (task, min(micros, MICROS_MAX))][-TASKS_MAX:])
