"""Drive one source synchronously: the state machine, intake, packets and real ledger.

It performs the steps of `engine.Engine` in the same order, without an event loop. The test decides
when a tick runs, whether its commit succeeds, and whether the process survives it. The ledger is a
temporary SQLite database with the real schema and statements. It uses `synchronous = OFF`, because
crashes are only simulated here (tests/contract/cowboy/test_ledger.py kills real processes).
"""

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import cast

from corral.core.clock import ManualClock
from corral.core.sqlfiles import statements
from corral.core.sqlite import migrations
from corral.cowboy.config import SourceConfig
from corral.cowboy.domain import State, previous_id
from corral.cowboy.engine.engine import Engine
from corral.cowboy.engine.intake import Intake
from corral.cowboy.engine.machine import TurnMachine
from corral.cowboy.engine.open_turns import Orders
from corral.cowboy.engine.outgoing import Outgoing
from corral.cowboy.engine.store import RowCounter, SourceLedger, open_ledger
from corral.cowboy.streams.connection import RedisFault
from corral.cowboy.turn import Turn
from tests.unit.cowboy.engine.samples import AGENT, SOURCE
from tests.unit.later import later

Event = Callable[[], None]


class CommitFailedError(Exception):
    """The disk refused: nothing of the tick is in the ledger."""


def open_database() -> sqlite3.Connection:
    """A ledger of its own, gone with its connection."""
    conn = sqlite3.connect("", isolation_level=None)
    conn.execute("PRAGMA synchronous = OFF")
    conn.execute("PRAGMA foreign_keys = ON")
    for text in later(migrations("corral.cowboy")):
        for statement in statements(text):
            conn.execute(statement)
    open_ledger(conn, AGENT, 1)
    return conn


class Driver:
    """One process of the daemon: from its loading of the ledger to its end."""

    name = SOURCE

    def __init__(self, conn: sqlite3.Connection, config: SourceConfig, clock: ManualClock) -> None:
        self.conn = conn
        self.config = config
        self.clock = clock
        self.sequence = 0
        self.ledger = SourceLedger(SOURCE, RowCounter())
        self.events: list[Event] = []
        self.urgent: list[Event] = []  # run before the source is verified, too
        self.verified = False  # nothing moves until Redis has confirmed whose ledger this is
        self.drained = False
        self._fetch: dict[bytes, list[bytes]] = {}
        self.outgoing = Outgoing(cast(Engine, self))
        self.machine: TurnMachine
        self.intake: Intake
        self.load()

    def post(self, event: Event) -> None:
        self.events.append(event)

    @contextmanager
    def transaction(self, *, fail: bool = False) -> Iterator[None]:
        self.conn.execute("BEGIN IMMEDIATE")
        self.ledger.bind(self.conn)
        try:
            yield
            if fail:
                raise CommitFailedError
        except BaseException:
            self.conn.execute("ROLLBACK")
            raise
        self.conn.execute("COMMIT")

    # ------------------------------------------------------------ as the engine

    def load(self) -> None:
        """Read the ledger, as after a crash."""
        self.machine = TurnMachine(AGENT, SOURCE, self.config)
        self.intake = Intake(self.machine)
        self.events.clear()
        self.urgent.clear()
        self.verified = self.drained = False
        self.outgoing.restart_session()
        with self.transaction():
            position = self.ledger.load_position()
            waiting = self.intake.load_open_turns(
                self.ledger.open_turns(), self.ledger.parked_counts()
            )
        self.sequence = position.sequence
        self.intake.stream_epoch = position.incarnation
        self.intake.watermark = position.watermark
        self.intake.last_taken = position.last_taken
        for order in waiting:
            self.post(lambda order=order: self.intake.resume_cancel(order, self.ledger))  # type: ignore[misc]

    def commit(self, *, fail: bool = False) -> None:
        """The first half of a tick: all events so far, in one transaction."""
        events, self.urgent = self.urgent, []
        if self.verified:
            events += self.events
            self.events = []
        with self.transaction(fail=fail):
            self._transact(events)

    def _transact(self, events: list[Event]) -> None:
        machine, open_turns, intake, ledger = (
            self.machine,
            self.machine.turns,
            self.intake,
            self.ledger,
        )
        start = (intake.stream_epoch, intake.watermark, intake.last_taken)
        batch = open_turns.begin_tick(self.clock.wall_ms())
        open_turns.requeue_due(batch.now_ms)
        for event in events:
            event()
        if self.verified:
            machine.dispatch_waiting()
        if batch.created or batch.changed or batch.notes or batch.tallies:
            ledger.write_batch(batch)
            self.sequence = ledger.raise_sequence()
        if self.drained:
            first = ledger.first_open_entry(intake.stream_epoch)
            mark = previous_id(first) if first is not None else intake.last_taken
            intake.watermark = max(intake.watermark, mark)
        if start != (intake.stream_epoch, intake.watermark, intake.last_taken):
            ledger.save_position(intake.stream_epoch, intake.watermark, intake.last_taken, start[0])
        self._fetch = {
            lane: [turn.entry for turn in ledger.read_parked(lane, intake.fetch_count(lane))]
            for lane in open_turns.parked
            if lane not in self.outgoing.fetching and intake.fetch_count(lane)
        }

    def follow_up(self, send: Callable[[Orders], None]) -> None:
        """The second half: what leaves the process after the commit."""
        send(self.machine.turns.orders)
        self.outgoing.queue_writes(self._fetch)

    def open(self, markers: Iterable[str]) -> None:
        """A session has attached."""
        self.verified = True
        self.outgoing.attach_session(markers)

    def fetched(self, lane: bytes, contents: dict[bytes, bytes | None] | RedisFault) -> None:
        self.outgoing.fetching.discard(lane)
        if not isinstance(contents, RedisFault):
            self.post(lambda: self.intake.unpark_fetched(contents, self.ledger))

    # ------------------------------------------------------------ for tests

    def held(self, turn_id: str) -> Turn | None:
        """The turn when an operator may release or abandon it."""
        turn = self.machine.turns.by_id.get(turn_id)
        return turn if turn is not None and turn.state is State.HELD else None
