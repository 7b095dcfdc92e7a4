"""What the shell has observed at the moment of an event."""

from collections.abc import Sequence, Set
from typing import NamedTuple

from corral.runner.acp.machine.items import ListedCall
from corral.runner.supervision.process_table import Table


class Scan(NamedTuple):
    """The agent's processes, as one reading of /proc has found them."""

    commands: Table | None  # None if /proc could not be read
    agent_sessions: Set[int]
    has_died: bool  # the adapter, or the program behind it


class Draft(NamedTuple):
    """The message that the agent is writing outside any request, which is not posted yet."""

    is_growing: bool  # the agent has not fallen silent
    has_output: bool  # text or a file
    has_answer: bool  # text


class OpenQuestion(NamedTuple):
    """The question of the agent's that waits for a person's answer."""

    expires_at_s: float
    is_late: bool = False  # no prompt waits for the answer
    is_requests: bool = True  # it was asked as a request's reply, even if it is late by now
    is_async: bool = False
    outlives_prompt: bool = False  # the agent still waits for it after its prompt


class Snapshot(NamedTuple):
    """The time and the outside facts that come with an event.

    Rules read these instead of a clock or the system. `scan` is set if `transitions.needs_scan`
    says so.
    """

    mono_s: float = 0.0
    wall_ms: int = 0
    scan: Scan | None = None
    draft: Draft | None = None
    question: OpenQuestion | None = None
    listed_calls: Sequence[ListedCall] = ()  # of the latest prompt, oldest first
    is_clearing_goal: bool = False

    @property
    def has_died(self) -> bool:
        """Whether the reading of /proc, if there is one, shows that the agent has died."""
        return self.scan is not None and self.scan.has_died

    def find_listed_call(self, call_id: str) -> ListedCall | None:
        """Return the latest prompt's newest tool call with this id."""
        return next((call for call in reversed(self.listed_calls) if call.id == call_id), None)
