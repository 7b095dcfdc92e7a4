"""Control socket handlers that find, cancel and annotate turns.

Queries use their own SQLite connection, so they never delay a commit.
"""

import asyncio
import importlib
import json
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from corral.core.diagnosis import listing
from corral.core.errors import UsageError
from corral.core.sqlite import SqliteReader, load_sql
from corral.core.wire.waits import Wait
from corral.cowboy.daemon.control_handlers import ControlHandlers, describe_turn
from corral.cowboy.daemon.state import LedgerState
from corral.cowboy.domain import State, classify_id, message_key, pack_id, parse_turn_id
from corral.cowboy.engine.engine import Engine
from corral.cowboy.engine.store import EXTRAS_SQL, turns_from_rows
from corral.cowboy.turn import Turn

SQL = load_sql("corral.cowboy", "sql/inquiry.sql")
LISTING: Final = load_sql("corral.cowboy", "sql/listing.sql")
EPOCHS_MAX: Final = 100  # stream epochs searched for an entry id
FOUND_MAX: Final = 20  # turns and notes per source in one response
CANCEL_WAIT_S: Final = 8.0  # for a cancelled turn's run to end
CANCEL_POLL_S: Final = 0.05
ENTRIES_MAX: Final = 200
NOTE_MAX_CHARS: Final = 500

Request = Mapping[str, Any]


class LookupHandlers:
    """The control socket handlers that `ControlHandlers` does not provide."""

    def __init__(self, daemon: LedgerState, operations: ControlHandlers) -> None:
        self._daemon = daemon
        self._operations = operations

    def table(self) -> dict[str, Callable[[Request], Awaitable[Mapping[str, object]]]]:
        return {
            "find": self.find,
            "requests": self.requests,
            "cancel": self.cancel,
            "integrity": self.integrity,
            "anomalies": self.anomalies,
            "unknown": self.unknown,
            "resubmitted": self.resubmitted,
        }

    async def _open_reader(self) -> SqliteReader:
        await asyncio.to_thread(importlib.import_module, "aiosqlite")  # reads files
        return SqliteReader(self._daemon.settings.ledger_path(self._daemon.agent))

    # ------------------------------------------------------------ find

    async def find(self, request: Request) -> dict[str, object]:
        """Look up an entry id, a turn id or a producer's message id in the ledger.

        The response has one part per source (or only for `source`), even without a match. With
        `answer`, an entry id refers to the outbox.
        """
        text = request.get("id")
        if not isinstance(text, str) or not text or not text.isprintable():
            raise UsageError("id must be a non-empty string")
        source = request.get("source")
        by = classify_id(text)
        if by == "entry" and request.get("answer") is True:
            by = "answer"
        if by == "turn":
            engine, _ = self._operations.find_engine({"turn_id": text})
            source = engine.name
        engines = [e for e in self._daemon.engines.values() if source in (None, e.name)]
        async with await self._open_reader() as reader:
            sources = [await self._find_in_source(reader, engine, by, text) for engine in engines]
        return {"by": by, "sources": sources}

    async def _find_in_source(
        self, reader: SqliteReader, engine: Engine, by: str, text: str
    ) -> dict[str, object]:
        entry = b""  # notes are stored by inbox entry, so a message or outbox id finds none
        rows = []
        if by == "message":
            key = message_key(text.encode())
            # An identity starts with this key, so the range covers every content.
            bounds = (engine.name, key + b"\0" * 16, key + b"\xff" * 16, FOUND_MAX)
            rows = await reader.fetch(SQL["turns_of_message"], bounds)
        elif by == "answer":
            rows = await reader.fetch(
                SQL["turns_of_answer"], (engine.name, text.encode(), FOUND_MAX)
            )
        elif by == "turn":
            _, _, epoch, entry = parse_turn_id(text)
            rows = await reader.fetch(SQL["turns_of_entry"], (engine.name, epoch, entry))
        else:
            entry = pack_id(text.encode())
            for epoch in _stream_epochs(engine):
                rows += await reader.fetch(SQL["turns_of_entry"], (engine.name, epoch, entry))
        notes = await reader.fetch(SQL["notes_of_entry"], (engine.name, entry, FOUND_MAX))
        return {
            "source": engine.name,
            "verified": engine.verified,
            "incarnation": engine.intake.stream_epoch,
            **engine.intake.describe_position(),
            "turns": [await _with_output(reader, turn) for turn in turns_from_rows(rows)],
            "notes": [dict(note) for note in notes],
        }

    async def requests(self, request: Request) -> dict[str, object]:
        """Answer a `listing.Query` about this agent's turns."""
        query = listing.Query.parse(request.get("query"))
        agent = self._daemon.agent
        blocked = self._operations.list_blocked()
        engines = list(self._daemon.engines.values())
        sleep_log = engines[0].shared.sleep_log
        waits: list[tuple[int, Wait]] = []
        overdue_ms = sleep_log.stretch_ms(listing.OVERDUE_MS)
        active: list[int] = []
        for engine in engines:
            times = engine.machine.turns.list_activity_ms()
            active += [row for row, at_ms in times.items() if at_ms >= query.now_ms - overdue_ms]
            waits += engine.machine.turns.waits.items()
        async with await self._open_reader() as reader:
            response = await listing.read_requests(
                reader,
                LISTING,
                replace(query, blocked=blocked),
                f"cowboy {agent}",
                name=agent,
                queued=json.dumps([row for row, wait in waits if wait is not Wait.AGENT]),
                stalled_ms=sleep_log.stretch_ms(listing.STALLED_MS),
                overdue_ms=overdue_ms,
                active=json.dumps(active),
            )
        return response | {"blocked": [f"{agent}.{source}" for source in blocked]}

    async def integrity(self, _request: Request) -> dict[str, object]:
        """Run SQLite's integrity check. The result is `ok` or the first problem found."""
        async with await self._open_reader() as reader:
            (row,) = await reader.fetch(SQL["integrity"])
        return {"integrity": str(row[0])}

    async def anomalies(self, request: Request) -> dict[str, object]:
        """List each source's anomalies since `since_ms`: kind, count and latest time.

        Turns that could not be started also count, until a later turn completes.
        """
        since_ms = request.get("since_ms")
        if not isinstance(since_ms, int):
            raise UsageError("since_ms must be a number")
        sources: dict[str, object] = {}
        async with await self._open_reader() as reader:
            for name in self._daemon.engines:
                rows = await reader.fetch(SQL["anomalies_since"], (name, since_ms))
                failed = await reader.fetch(SQL["start_failures_since"], (name, since_ms))
                sources[name] = [dict(row) for row in (*rows, *failed)]
        return {"sources": sources}

    async def unknown(self, request: Request) -> dict[str, object]:
        """Return those of a source's entries that have neither a turn nor a note in the ledger."""
        name = request.get("source")
        entries = request.get("entries")
        engine = self._daemon.engines.get(str(name))
        if engine is None or not isinstance(entries, list) or len(entries) > ENTRIES_MAX:
            raise UsageError(f"'source' must be a source, 'entries' at most {ENTRIES_MAX} ids")
        if not all(isinstance(entry, str) and classify_id(entry) == "entry" for entry in entries):
            raise UsageError("'entries' must be ids of entries")
        async with await self._open_reader() as reader:
            known = {entry for entry in entries if await _is_known(reader, engine, entry)}
        return {
            "source": engine.name,
            "unknown": [entry for entry in entries if entry not in known],
        }

    # ------------------------------------------------------------ actions

    async def cancel(self, request: Request) -> dict[str, object]:
        """Cancel a turn. If it is running, wait up to `CANCEL_WAIT_S` for the run to end.

        `cancelled` is false if the run is still going, or if it finished first.
        """
        engine, turn_id = self._operations.find_engine(request)
        _, _, epoch, entry = parse_turn_id(turn_id)
        intake = engine.intake
        machine = engine.machine
        await engine.run_command(
            lambda: machine.cancel_by_operator(intake.load_turn(epoch, entry, engine.ledger))
        )
        clock = self._daemon.clock
        until_s = clock.mono_s() + CANCEL_WAIT_S
        turn = await engine.find_committed_turn(turn_id)
        while turn.state is State.DISPATCHED and clock.mono_s() < until_s:
            await clock.sleep(CANCEL_POLL_S)
            turn = await engine.find_committed_turn(turn_id)
        return {
            "turn_id": turn_id,
            "cancelled": turn.outcome == "cancelled",
            "state": turn.state,
            "outcome": turn.outcome,
        }

    async def resubmitted(self, request: Request) -> dict[str, object]:
        """Record that a turn was resubmitted as another entry, and why."""
        engine, turn_id = self._operations.find_engine(request)
        _, _, _, entry = parse_turn_id(turn_id)
        new = request.get("as")
        note = request.get("note")
        if not isinstance(new, str) or classify_id(new) != "entry" or not isinstance(note, str):
            raise UsageError("'as' must be an entry id and 'note' a text")
        detail = f"as {new}: {note[:NOTE_MAX_CHARS]}"
        await engine.run_command(
            lambda: engine.machine.batch.note_anomaly("resubmitted", entry, detail)
        )
        return {"turn_id": turn_id, "as": new}


async def _with_output(reader: SqliteReader, turn: Turn) -> dict[str, object]:
    """Describe a turn, with a failed run's last output and the times that a retry depends on."""
    rows = await reader.fetch(EXTRAS_SQL["output_tails"], (turn.row,))
    tails = {row["name"]: row["value"].decode(errors="replace") for row in rows}
    description = describe_turn(turn)
    if tails:
        description["output"] = tails
    for row in await reader.fetch(EXTRAS_SQL["retry_times"], (turn.row,)):
        description[row["name"].removeprefix("corral_")] = int(row["value"])
    return description


def _stream_epochs(engine: Engine) -> range:
    """Return the stream epochs to search, newest first."""
    return range(engine.intake.stream_epoch, 0, -1)[:EPOCHS_MAX]


async def _is_known(reader: SqliteReader, engine: Engine, entry_id: str) -> bool:
    entry = pack_id(entry_id.encode())
    for epoch in _stream_epochs(engine):
        if await reader.fetch(SQL["turns_of_entry"], (engine.name, epoch, entry)):
            return True
    notes = await reader.fetch(SQL["notes_of_entry"], (engine.name, entry, FOUND_MAX))
    return any(note["kind"] != "passed_over" for note in notes)  # skipped, so never ingested
