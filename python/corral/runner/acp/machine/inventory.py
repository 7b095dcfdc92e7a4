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
from corral.runner.acp.machine.items import Command, Item, ListedCall, OpenCall, Reported


@dataclass(slots=True)
class Inventory:
    """The work of one agent process. Commands count as of the last scan."""

    items: list[Item] = field(default_factory=list)
    endings: Endings = field(default_factory=Endings)
    open_calls: dict[str, OpenCall] = field(default_factory=dict)  # by id
    awaited: dict[str, ListedCall] = field(default_factory=dict)  # whose end is due, by its key
    reported_kinds: set[WorkKind] = field(default_factory=set)
    turn_number: int = 0  # rises at the end of each turn
    reacts_until_s: float = 0.0  # the agent may react to ended work; infinite while any runs
    owes_report: bool = False  # until then, on work that it tracks
    command_ms: int = -1  # when the agent last reported on a command
    kill_ended_ms: int = 0  # of its latest call that signals processes
    dismissed_ms: int = 0  # when it last stopped a command with its own tool

    @property
    def commands(self) -> list[Command]:
        return [item for item in self.items if isinstance(item, Command)]

    @property
    def reported(self) -> list[Reported]:
        return [item for item in self.items if isinstance(item, Reported)]

    @property
    def lasting(self) -> list[Item]:
        """All items but a turn."""
        return [item for item in self.items if item.kind is not WorkKind.TURN]

    @property
    def unreported(self) -> list[Item]:
        """The running items, and the ended ones that may still cause a turn."""
        return [*self.items, *self.endings.items]

    @property
    def has_own_calls(self) -> bool:
        return any(call.prompt is None for call in self.open_calls.values())

    @property
    def running_calls(self) -> list[OpenCall]:
        """The open calls whose commands are no items yet."""
        calls = self.open_calls.values()
        return [call for call in calls if call.runs_command and call.item is None]

    def list_items(self, *kinds: WorkKind) -> list[Item]:
        return [item for item in self.items if item.kind in kinds]

    def find_reported(self, key: str) -> Reported | None:
        return next((item for item in self.reported if item.sign.key == key), None)
