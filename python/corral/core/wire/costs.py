"""What a task has cost so far. No I/O.

It is a total, so it may be repeated or lost on its way: each reader keeps the greatest.
"""

from dataclasses import dataclass, replace
from typing import Annotated, Final

from corral.core import codec
from corral.core.wire.values import OptionalFlag, read_number

TASK_COST_FIELD: Final = "corral_task_cost"  # of an outbox entry
TASK_COST_KEY: Final = "urn:corral:a2a:task-cost:1"  # in an A2A task's metadata
TASK_MAX_CHARS: Final = 256
MICROS_MAX: Final = 10**15
ESTIMATE_NOTE: Final = " (an estimate in USD)"  # after an amount in a runner's text
_Micros = Annotated[int, lambda value: read_number(value, MICROS_MAX)]


@dataclass(frozen=True, slots=True)
class TaskCost:
    """The total of a request with its retries, answers, own turns and background work."""

    task: str  # its `Chat.task`, or else a name that the runner has chosen
    micros: _Micros  # millionths of a US dollar, or of the currency that the agent reports
    has_unpriced: OptionalFlag = False  # it leaves out calls whose price is unknown
    is_guess: OptionalFlag = False  # some calls count at a price that is not their own
    billed_micros: _Micros = 0  # what the proxy has counted on an API key, and could price

    @property
    def amount(self) -> float:
        return self.micros / 1_000_000

    @property
    def billed_amount(self) -> float:
        return self.billed_micros / 1_000_000

    def encode(self) -> str:
        return codec.encode(self)


def from_json(value: object) -> TaskCost | None:
    """Read a parsed object. An invalid one counts as absent."""
    cost = codec.convert_or_none(value, TaskCost)
    if cost is None or not cost.task.isprintable() or not 0 < len(cost.task) <= TASK_MAX_CHARS:
        return None
    return replace(cost, billed_micros=min(cost.billed_micros, cost.micros))


def decode(field: bytes | str | None) -> TaskCost | None:
    return from_json(codec.parse(field))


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
