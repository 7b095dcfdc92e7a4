"""Name the budget that has stopped a turn. No I/O."""

from typing import Final

from corral.bridge.domain import Reason

_UNPROMPTED: Final = "For work that no person requested,"
_NAMES: Final = {
    Reason.AGENT_BUDGET: "This agent's daily budget",
    Reason.SENDER_BUDGET: "The daily budget of this sender",
    Reason.UNPROMPTED_BUDGET: f"{_UNPROMPTED} this agent's daily budget",
    Reason.SHARE_BUDGET: f"{_UNPROMPTED} this sender's share of the daily budget",
}


def describe_cause(reason: Reason) -> str:
    """Return the clause that begins the notice of a stop or pause."""
    return f"{_NAMES[reason]} is used up"
