"""What a task has cost so far. No I/O.

It is a total, so it may be repeated or lost on its way: each reader keeps the greatest.
"""

import json
from dataclasses import asdict, dataclass
from typing import Final

from corral.core.wire.status_facts import read_number

TASK_COST_FIELD: Final = "corral_task_cost"  # of an outbox entry
TASK_COST_KEY: Final = "urn:corral:a2a:task-cost:1"  # in an A2A task's metadata
TASK_MAX_CHARS: Final = 256
MICROS_MAX: Final = 10**15


@dataclass(frozen=True, slots=True)
class TaskCost:
    """The total of a request with its retries, answers, own turns and background work."""

    task: str  # its `Chat.task`, or else a name that the runner has chosen
    micros: int  # millionths of a US dollar, or of the currency that the agent reports
    has_unpriced: bool = False  # it leaves out calls whose price is unknown
    is_guess: bool = False  # some calls count at a price that is not their own
    billed_micros: int = 0  # the part that the proxy has counted on an API key, and could price

    @property
    def amount(self) -> float:
        return self.micros / 1_000_000

    @property
    def billed_amount(self) -> float:
        return self.billed_micros / 1_000_000

    def encode(self) -> str:
        return json.dumps(asdict(self), separators=(",", ":"))


def from_json(value: object) -> TaskCost | None:
    """Read a parsed object. An invalid one counts as absent."""
    if not isinstance(value, dict):
        return None
    task = value.get("task")
    if not isinstance(task, str) or not task.isprintable() or not 0 < len(task) <= TASK_MAX_CHARS:
        return None
    micros = read_number(value.get("micros"), MICROS_MAX)
    return TaskCost(
        task,
        micros,
        has_unpriced=value.get("has_unpriced") is True,
        is_guess=value.get("is_guess") is True,
        billed_micros=min(read_number(value.get("billed_micros"), MICROS_MAX), micros),
    )


def decode(field: bytes | str | None) -> TaskCost | None:
    try:
        return from_json(json.loads(field)) if field else None
    except ValueError, RecursionError:
        return None


def keep_greatest(known: TaskCost | None, reported: TaskCost) -> TaskCost:
    """Merge a report into what is known. A report about another task replaces it."""
    if known is None or known.task != reported.task:
        return reported
    return TaskCost(
        known.task,
        max(known.micros, reported.micros),
        has_unpriced=known.has_unpriced or reported.has_unpriced,
        is_guess=known.is_guess or reported.is_guess,
        billed_micros=max(known.billed_micros, reported.billed_micros),
    )


def format_cost(amount: float, *, has_unpriced: bool = False, is_guess: bool = False) -> str:
    """Return "$1.20", "at least $1.20", "$1.20, a guess" or "unknown".

    No cost above zero is shown as zero.
    """
    if has_unpriced and not amount:
        return "unknown"
    text = f"${max(amount, 0.0001):.4f}" if 0 < amount < 0.01 else f"${amount:.2f}"
    if is_guess:
        text += ", a guess"
    return f"at least {text}" if has_unpriced else text
