"""Read a stopped daemon's ledger. This is the checker's only dependency on the schema."""

import json
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

from corral.core.sqlfiles import load_sql
from corral.demo.checker.evidence import Effect, Note, TurnRow, text

SQL = load_sql("corral.demo", "sql/ledger.sql")


def _id(packed: bytes | None) -> str | None:
    """Unpack an entry id as `<ms>-<seq>`. This is independent of cowboy's code on purpose."""
    if packed is None:
        return None
    return f"{int.from_bytes(packed[:8], 'big')}-{int.from_bytes(packed[8:], 'big')}"


def copy_ledger(ledger: Path, directory: Path) -> Path:
    """Copy the ledger's files, so that reading cannot change them. Return the copy's path."""
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    for suffix in ("", "-wal", "-shm"):
        part = ledger.with_name(ledger.name + suffix)
        if part.exists():
            shutil.copyfile(part, directory / part.name)
    return directory / ledger.name


def read_ledger(copy: Path) -> tuple[list[TurnRow], list[Note], list[str]]:
    """Read the turns, notes and integrity errors of a ledger's copy."""
    with closing(sqlite3.connect(copy)) as conn:
        faults = [row[0] for row in conn.execute(SQL["integrity"]) if row[0] != "ok"]
        faults += [f"foreign key: {row}" for row in conn.execute(SQL["foreign_keys"])]
        rows = [_turn(row) for row in conn.execute(SQL["turns"])]
        notes = [
            Note(source, kind, _id(entry)) for source, kind, entry in conn.execute(SQL["notes"])
        ]
    return rows, notes, faults


def _turn(row: tuple[Any, ...]) -> TurnRow:
    source, turn_id, entry, kind, state, outcome, ack, starts, scrubbed, message_id, channel = row
    return TurnRow(
        source=source,
        turn_id=turn_id,
        entry_id=_id(entry) or "",
        kind=kind,
        state=state,
        outcome=outcome,
        ack=ack,
        starts=starts,
        scrubbed=bool(scrubbed),
        message_id=text(message_id),
        channel=text(channel),
    )


def read_effects(path: Path) -> list[Effect]:
    """The lines of the agents' effect log, in the order in which they were appended."""
    if not path.exists():
        return []
    lines = path.read_bytes().split(b"\n")[:-1]  # the last line may be incomplete
    return [Effect(**json.loads(line)) for line in lines]
