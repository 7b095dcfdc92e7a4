"""What a request waits for before its turn starts, and what a stopped turn had done. No I/O.

cowboy reports both to the gateway, which shows them in a task's metadata.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

# A card extension: tasks are `submitted` until their turn starts, and the runner times the turn.
# Also a key in a submitted task's metadata: `{"for": WAIT}`.
WAITING_URI: Final = "urn:corral:a2a:waiting:1"
WAIT_TIMEOUT_PARAMETER: Final = "waitTimeoutSeconds"
NOT_STARTED_OUTCOME: Final = "not_started"  # of a notice: the wait expired, and nothing ran
AGENT_ERROR_OUTCOME: Final = "agent_error"
# In the metadata of a task that was cancelled or timed out, once cowboy has confirmed it.
STOPPED_KEY: Final = "urn:corral:a2a:stopped:1"
STOP_WAIT_S: Final = 30.0  # for that confirmation

# Stream fields.
REPORT_FIELD: Final = "corral_report"  # inbox: the producer wants the three below
PHASE_FIELD: Final = "corral_phase"  # of a progress entry: a `Wait`, or `STARTED`
STARTS_FIELD: Final = "corral_starts"  # of a `cancelled` notice
ACTIONS_FIELD: Final = "corral_actions"  # likewise
STARTED: Final = "started"


class Wait(StrEnum):
    """Every request passes through the first two, normally within two seconds."""

    DELIVERY = "delivery"  # not in Redis yet
    INBOX = "inbox"  # cowboy has reported nothing yet
    BUSY = "busy"
    QUESTIONS = "questions"  # of other conversations
    CONVERSATION = "conversation"
    TERMINAL = "terminal"  # `corral resume` has the conversation
    RESTART = "restart"
    AGENT = "agent"


TEXTS: Final[Mapping[Wait, str]] = {
    Wait.DELIVERY: "Waiting: the message has not reached the agent's inbox yet.",
    Wait.INBOX: "Waiting for the agent to pick up the message.",
    Wait.BUSY: "Waiting: the agent is busy with other requests.",
    Wait.QUESTIONS: "Waiting: the agent has open questions in other conversations.",
    Wait.CONVERSATION: "Waiting for an earlier message or question in this conversation.",
    Wait.TERMINAL: "Waiting: this conversation is open in a terminal.",
    Wait.RESTART: "Waiting: the agent is restarting.",
    Wait.AGENT: "Waiting: the agent is not running.",
}


@dataclass(frozen=True, slots=True)
class Stopped:
    """`started` is false only if nothing of the task ran. `actions` lists its tool calls."""

    started: bool
    actions: str = ""


def parse_wait(name: object) -> Wait:
    """Parse a wait. One that only a later release knows counts as `BUSY`."""
    return next((wait for wait in Wait if wait == name), Wait.BUSY)


def read_wait(metadata: object) -> Wait | None:
    """Return what a task with this metadata waits for."""
    fields = metadata.get(WAITING_URI) if isinstance(metadata, dict) else None
    return parse_wait(fields.get("for")) if isinstance(fields, dict) else None


def read_stopped(metadata: object) -> Stopped | None:
    """Return the confirmation that the turn of a task with this metadata was stopped."""
    fields = metadata.get(STOPPED_KEY) if isinstance(metadata, dict) else None
    if not isinstance(fields, dict):
        return None
    actions = fields.get("actions")
    return Stopped(
        started=fields.get("started") is not False,
        actions=actions if isinstance(actions, str) else "",
    )
