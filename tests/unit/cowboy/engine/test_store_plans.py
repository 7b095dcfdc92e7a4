"""Query plans: no statement of a tick scans a whole table.

Nothing runs ANALYZE, so plans do not depend on row counts, and an empty ledger has the same plans
as a large one.
"""

import sqlite3

import pytest

from corral.cowboy.engine.store import SQL

BY_ROW = "INTEGER PRIMARY KEY (rowid=?)"
BY_ENTRY = "(source_id=? AND incarnation=? AND entry=?)"
IDENTITIES = "(source_id=? AND identity>? AND identity<?)"
# Statement -> what its search must be bounded by, where it reads or changes turns.
BOUNDED = {
    "update_turn": BY_ROW,
    "finish_done": BY_ROW,
    "finish_turn": BY_ROW,
    "open_turns": "INDEX turns_open (source_id=?)",
    "parked_counts": "INDEX turns_parked (source_id=?)",
    "parked_of_channel": "INDEX turns_parked (source_id=? AND <expr>=?)",
    "by_entry": BY_ENTRY,
    "by_message": IDENTITIES,
    "same_message": IDENTITIES,
    "first_open": "INDEX turns_open (source_id=? AND incarnation=?)",
    "purge_turns": "INTEGER PRIMARY KEY (rowid>? AND rowid<?)",
}


def plan(conn: sqlite3.Connection, statement: str) -> list[str]:
    values = [0] * statement.count("?")
    return [row[3] for row in conn.execute(f"EXPLAIN QUERY PLAN {statement}", values)]


@pytest.mark.parametrize("name", list(BOUNDED))
def test_turns_are_found_by_what_bounds_them(conn: sqlite3.Connection, name: str) -> None:
    steps = [step for step in plan(conn, SQL[name]) if " turns" in step]
    assert any(BOUNDED[name] in step for step in steps), steps
    assert [step for step in steps if step.startswith("SCAN")] == []
    others = {BOUNDED[name], BY_ROW}  # a change finds each row of its list by its number
    assert all(any(other in step for other in others) for step in steps), steps


def test_every_statement_that_reads_turns_is_in_the_table() -> None:
    others = {"insert_turn", "insert_answered", "last_row", "parked_of_other_epochs"}
    reads = {name for name, text in SQL.items() if " turns" in text}
    assert reads - others == set(BOUNDED)
