"""The kinds of failure, and what cures each. The values are stored and sent, so they never change.

A new kind needs a member here, a rule in `classifier` and a sentence in `texts`.
"""

from enum import Enum, StrEnum, auto
from typing import Final


class Kind(StrEnum):
    RATE_LIMIT = auto()
    USAGE_LIMIT = auto()  # with a known reset
    UNDATED_LIMIT = auto()  # a usage limit without one
    SERVER = auto()
    UNREACHABLE = auto()
    REVIEW_OUTAGE = auto()  # the model answers, but the automatic review of its calls does not
    KILLED = auto()
    LOGIN = auto()
    FORBIDDEN = auto()
    CERTIFICATE = auto()
    CREDIT = auto()
    QUOTA = auto()
    SPEND_CAP = auto()
    TIER_CAP = auto()
    NOT_IN_PLAN = auto()
    UNVERIFIED = auto()
    POLICY = auto()
    LONG_CONTEXT = auto()
    TOO_LONG = auto()
    TOO_MANY_TOKENS = auto()  # for one minute
    TOO_MANY_BYTES = auto()
    OUTPUT_LIMIT = auto()
    MODEL = auto()
    OUTDATED = auto()
    OTHER_ACCOUNT = auto()
    SESSION_IN_USE = auto()
    EMPTY_RESPONSE = auto()
    TASK_CAP = auto()  # the task has cost its `task_cost_max`
    UNCOUNTED = auto()  # it has that cap, but its cost cannot be counted or stored
    TASK_TERMS = auto()  # the agent lacks the model or the mode of an issue task's hand-over
    BUDGET = auto()  # the bridge has stopped it for a daily budget
    UNKNOWN = auto()
    REPEATED = auto()  # the same unknown error twice in one session


class Cure(Enum):
    AT_RESET = auto()
    BACK_OFF = auto()
    AFTER_RESTART = auto()
    PERSON = auto()


class RetryObstacle(StrEnum):
    """Why it is not safe to continue after a kill."""

    COMMAND = auto()
    OPEN_CALL = auto()
    BACKGROUND_WORK = auto()
    SHUTDOWN = auto()
    REBOOT = auto()
    NO_PROOF = auto()


class Leftover(StrEnum):
    """What a notice says about the work that outlives a request."""

    MAY_RUN = auto()
    EARLIER_RUN = auto()
    EARLIER_ENDED = auto()
    KEPT = auto()
    EARLIER_WORK = auto()
    STOP_AGAIN = auto()
    TOO_LATE = auto()


# Corral itself has stopped the work. The runner words these, and they are no fault of the agent.
COST_STOPS: Final = (Kind.TASK_CAP, Kind.UNCOUNTED)

_CURES: Final[dict[str, Cure]] = {
    Kind.USAGE_LIMIT: Cure.AT_RESET,
    Kind.UNDATED_LIMIT: Cure.BACK_OFF,
    Kind.RATE_LIMIT: Cure.BACK_OFF,
    Kind.SERVER: Cure.BACK_OFF,
    Kind.UNREACHABLE: Cure.BACK_OFF,
    Kind.REVIEW_OUTAGE: Cure.BACK_OFF,
    Kind.KILLED: Cure.AFTER_RESTART,
}


def find_cure(kind: str) -> Cure:
    """Any kind outside the table needs a person, also one that only a later release knows."""
    return _CURES.get(kind, Cure.PERSON)


def is_model_error(kind: str) -> bool:
    """Whether the kind says why the agent could not use its model."""
    return kind not in ("", Kind.UNKNOWN, Kind.REPEATED, Kind.KILLED, Kind.TASK_TERMS, *COST_STOPS)
