"""What an agent's messages say about its work, in terms that fit every vendor."""

from enum import Enum, auto
from typing import NamedTuple

from corral.core.wire.work import WorkKind

GOAL_KEY = "goal"  # a session has one at most


class Result(Enum):
    FINISHED = auto()
    FAILED = auto()
    STOPPED = auto()  # by a call of the agent's own, so its model knows
    UNKNOWN = auto()  # as after any other stop


class Started(NamedTuple):
    """Work that may outlive the call `call_id`. It replaces earlier work with the same `key`."""

    kind: WorkKind
    key: str
    text: str = ""
    call_id: str = ""
    due_ms: int = 0  # the Unix time at which a timer first fires, if that is known
    repeats: bool = False
    is_stored: bool = False  # a process that restores the session would revive it
    is_session: bool = False  # `key` names a subagent's session, which `session/cancel` stops


class Ended(NamedTuple):
    key: str
    result: Result = Result.FINISHED


class TurnFailed(NamedTuple):
    """The agent could not use its model. It has also written the `error` as a message."""

    error: str
    is_own: bool = False  # the turn was no prompt's, even if a prompt is open
    code: str = ""  # the provider's


class Review(NamedTuple):
    """The end of a call's automatic review. With an `error`, the call was not judged."""

    is_approved: bool = False
    error: str = ""
    call_id: str = ""  # if the agent may announce the call only after its review


class Turn(Enum):
    """The agent's model works on a prompt, or on a turn that the agent has started by itself."""

    STARTED = auto()
    ENDED = auto()
    WAS_TIMED = auto()  # a timer had started it


Sign = Started | Ended | TurnFailed | Turn


def read_goal_command(prompt: str) -> list[Sign]:
    """Return what a `/goal` command does to the session's goal."""
    match prompt.split(maxsplit=1):
        case ["/goal", argument] if argument.strip().lower() in ("clear", "pause"):
            return [Ended(GOAL_KEY)]
        case ["/goal", argument]:
            return [Started(WorkKind.GOAL, GOAL_KEY, argument)]
    return []
