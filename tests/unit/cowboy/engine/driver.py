"""Drive the engine of one source synchronously, without an event loop.

The test decides when a tick runs, whether its commit succeeds, and whether the process survives it.
The ledger is a temporary SQLite database. It uses `synchronous = OFF`, because crashes are only
simulated here (tests/contract/cowboy/test_ledger.py kills real processes).
"""

import functools
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from typing import cast

from corral.core.clock import ManualClock
from corral.core.sqlfiles import statements
from corral.core.sqlite import SqliteWriter, migrations
from corral.cowboy.config import SourceConfig
from corral.cowboy.domain import State
from corral.cowboy.engine.engine import Engine
from corral.cowboy.engine.open_turns import Orders
from corral.cowboy.engine.store import RowCounter, open_ledger
from corral.cowboy.engine.tick import Shared
from corral.cowboy.turn import Turn
from tests.unit.cowboy.engine.samples import AGENT, SOURCE
from tests.unit.later import later

Event = Callable[[], None]


class CommitFailedError(Exception):
    """The disk refused: nothing of the tick is in the ledger."""


@functools.cache
def migrate_once() -> bytes:
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as conn:
        for text in later(migrations("corral.cowboy")):
            for statement in statements(text):
                conn.execute(statement)
        return conn.serialize()


def open_database() -> sqlite3.Connection:
    """A ledger of its own, gone with its connection."""
    conn = sqlite3.connect(":memory:", isolation_level=None)
    conn.deserialize(migrate_once())
    conn.execute("PRAGMA foreign_keys = ON")
    open_ledger(conn, AGENT, 1)
    return conn


class Driver(Engine):
    """One process of the daemon: from its loading of the ledger to its end."""

    def __init__(self, conn: sqlite3.Connection, config: SourceConfig, clock: ManualClock) -> None:
        shared = Shared(AGENT, "uuid", cast(SqliteWriter, None), RowCounter(), clock, 1_000_000)
        super().__init__(shared, SOURCE, config)
        self.conn = conn
        self.load()

    @property
    def events(self) -> list[Event]:
        return self._events

    @property
    def urgent(self) -> list[Event]:
        return self._urgent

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
        self.verified = self.drained = False
        self.outgoing.restart_session()
        self._reset_state()
        self._events, self._urgent = [], []
        with self.transaction():
            self._restore(*self._read_open_turns(self.conn))

    def commit(self, *, fail: bool = False) -> None:
        """The first half of a tick: all events so far, in one transaction."""
        with self.transaction(fail=fail):
            self._tick = self._apply_events(self.conn, self._take_events())
        self.sequence = max(self.sequence, self._tick.sequence)

    def follow_up(self, send: Callable[[Orders], None]) -> None:
        """The second half: what leaves the process after the commit."""
        send(self._tick.orders)
        self.outgoing.queue_writes(self._tick.fetch)

    def open(self, markers: Iterable[str]) -> None:
        """A session has attached."""
        self.verified = True
        self.outgoing.attach_session(markers)

    # ------------------------------------------------------------ for tests

    def held(self, turn_id: str) -> Turn | None:
        """The turn when an operator may release or abandon it."""
        turn = self.machine.turns.by_id.get(turn_id)
        return turn if turn is not None and turn.state is State.HELD else None
