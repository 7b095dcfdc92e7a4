"""The facts that a runner states about a result, for the bridge. No I/O.

cowboy and the gateway carry them as a JSON object, in `StatusFacts.carried`. README.md says how to
add one.
"""

from dataclasses import dataclass
from typing import Annotated, Any, Final

from corral.core import codec
from corral.core.wire import issues
from corral.core.wire.pulls import PullEvent
from corral.core.wire.values import OptionalText, read_number

EVENTS: Final = ("pull_event", "label_event")  # only late output has them; its text is their notice
OWN_TURNS_MAX: Final = 1_000_000


@dataclass(frozen=True, slots=True, kw_only=True)
class RunFacts:
    """Each default stands for a fact that is absent or invalid."""

    # Of late output: the turns that its agent has started by itself since its last late output.
    own_turns: Annotated[int, lambda value: read_number(value, OWN_TURNS_MAX)] = 0
    pull_event: PullEvent | None = None
    is_cost_report: bool = False  # late output that only carries the cost of work that goes on
    issue_result: issues.Result | None = None  # of a turn in an issue task's conversation
    issue_model: OptionalText = ""  # likewise: the name of the model on which it ran
    label_event: Annotated[issues.LabelEvent | None, issues.read_label_event] = None

    def to_json(self) -> dict[str, Any]:
        fields = codec.parse(codec.encode(self))  # with lists for tuples, as on the wire
        return {name: value for name, value in fields.items() if value}


NO_FACTS: Final = RunFacts()


def read(value: object) -> RunFacts:
    """Read a parsed object. Unknown and invalid facts are ignored."""
    return codec.convert_tolerant(value, RunFacts) if value else NO_FACTS
