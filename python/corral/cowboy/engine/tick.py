"""The inputs and outputs of a tick, and the state shared by an agent's sources."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from corral.core.clock import Clock
from corral.core.errors import CorralError
from corral.core.sqlite import SqliteWriter
from corral.core.system.suspend import SleepLog
from corral.cowboy.engine.machine import TurnMachine
from corral.cowboy.engine.open_turns import Orders
from corral.cowboy.engine.store import RowCounter

Event = Callable[[], None]  # runs inside a tick's transaction, in the writer's thread


@dataclass(slots=True)
class Shared:
    """State shared by all sources of one agent."""

    agent: str
    uuid: str
    writer: SqliteWriter
    rows: RowCounter
    clock: Clock
    turns_concurrent_max: int
    machines: list[TurnMachine] = field(default_factory=list)
    send: Callable[[TurnMachine, Orders], None] = lambda _machine, _orders: None
    slot_freed: Callable[[], None] = lambda: None
    is_restart_pending: Callable[[], bool] = lambda: False  # then no new turn starts
    sleep_log: SleepLog = field(init=False)

    def __post_init__(self) -> None:
        self.sleep_log = SleepLog(self.clock)

    def count_used_slots(self) -> int:
        return sum(machine.turns.slots_used for machine in self.machines)


@dataclass(slots=True)
class Tick:
    """The side effects that are due after a tick's commit."""

    sequence: int
    orders: Orders
    points: set[str]
    fetch: dict[bytes, list[bytes]]  # channel -> parked entries to fetch
    freed: bool


@dataclass(slots=True, eq=False)
class Command:
    """An event whose caller waits until the tick in which it ran is committed."""

    action: Event
    done: asyncio.Future[None]
    ran: bool = False
    failure: CorralError | None = None

    def __call__(self) -> None:
        self.ran = True
        try:
            self.action()
        except CorralError as error:
            self.failure = error

    def complete(self, error: CorralError | None) -> None:
        if self.done.done():  # the caller was cancelled
            return
        if error is None:
            self.done.set_result(None)
        else:
            self.done.set_exception(error)
