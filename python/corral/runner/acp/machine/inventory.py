"""The list of an agent's work. Every rule that asks what goes on reads it.

| item | is alive while | ends by |
| --- | --- | --- |
| command | its processes exist, whatever the adapter has reported | signals |
| subagent | it was started, and no end was reported | the exit of the agent's program |
| timer | it is set, and has neither fired for the last time nor been deleted | likewise |
| goal | it is set, and the agent starts turns for it | the vendor's request |
| turn | the agent works without a request | `session/cancel` |
"""

from dataclasses import dataclass, field

from corral.core.wire.work import WorkKind
from corral.runner.acp.machine.endings import Endings
from corral.runner.acp.machine.items import Command, Item, ListedCall, OpenCall, ReportedItem


@dataclass(slots=True)
class Inventory:
    """The list of what one agent process has running: commands, subagents, timers and so on.

    Commands count as of the last reading of /proc.
    """

    items: list[Item] = field(default_factory=list)
    endings: Endings = field(default_factory=Endings)
    open_calls: dict[str, OpenCall] = field(default_factory=dict)  # by id
    # The listed calls whose results the agent has yet to report, by the agent's key for their work.
    awaited: dict[str, ListedCall] = field(default_factory=dict)
    reported_kinds: set[WorkKind] = field(default_factory=set)  # that this agent has ever reported
    turn_number: int = 0  # rises at the end of each turn
    # Until then, the agent may react to ended work. It is infinite while any work runs.
    reacts_until_s: float = 0.0
    owes_report: bool = False  # the agent tracks some of that work, so a reaction is expected
    command_ms: int = -1  # when the agent last reported on a command
    kill_ended_ms: int = 0  # when its latest call ended that signals processes
    dismissed_ms: int = 0  # when it last stopped a command with its own tool

    @property
    def commands(self) -> list[Command]:
        return [item for item in self.items if isinstance(item, Command)]

    @property
    def reported(self) -> list[ReportedItem]:
        """The subagents, timers and goals, which are known only from the agent's messages."""
        return [item for item in self.items if isinstance(item, ReportedItem)]

    @property
    def lasting(self) -> list[Item]:
        """All that runs and can outlive a turn, which leaves out only an unprompted turn."""
        return [item for item in self.items if item.kind is not WorkKind.TURN]

    @property
    def unreported(self) -> list[Item]:
        """All that runs, and all that has ended but may still make the agent start a turn."""
        return [*self.items, *self.endings.items]

    @property
    def has_own_calls(self) -> bool:
        """Whether a tool call that the agent has made without a request is still open."""
        return any(call.prompt is None for call in self.open_calls.values())

    @property
    def running_calls(self) -> list[OpenCall]:
        """The open tool calls that run a command whose processes have not been found yet."""
        calls = self.open_calls.values()
        return [call for call in calls if call.runs_command and call.item is None]

    def list_items(self, *kinds: WorkKind) -> list[Item]:
        """Return what is running of these kinds, such as all subagents."""
        return [item for item in self.items if item.kind in kinds]

    def find_reported(self, key: str) -> ReportedItem | None:
        """Return the subagent, timer or goal that the agent knows by this key, or None."""
        return next((item for item in self.reported if item.sign.key == key), None)
