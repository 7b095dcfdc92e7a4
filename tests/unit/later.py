"""Simulate a later release's schema, with an extra column in every table.

The model-based tests of cowboy and TAMQ use this schema, so their results also hold after a
rollback. The other tests use the current schema.
"""

import contextlib
import functools
import sqlite3
from collections.abc import Sequence

from corral.core.sqlfiles import statements

TABLES = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite_%'"


def later(migrations: Sequence[str]) -> list[str]:
    """Its migrations: the last one leaves the schema usable for this release."""
    return _later(tuple(migrations))


@functools.cache
def _later(migrations: tuple[str, ...]) -> list[str]:
    with contextlib.closing(sqlite3.connect(":memory:")) as conn:
        for text in migrations:
            for statement in statements(text):
                conn.execute(statement)
        tables = [name for (name,) in conn.execute(TABLES)]
    added = [f"ALTER TABLE {name} ADD COLUMN of_later TEXT DEFAULT 'later';" for name in tables]
    return [*migrations, "\n".join([f"-- oldest: {len(migrations)}", *added])]
