"""SQLite access: one group-committing writer and read-only readers."""

from corral.core.sqlfiles import load_sql, migrations
from corral.core.sqlite.reader import SqliteReader
from corral.core.sqlite.writer import (
    COMMIT_AFTER,
    COMMIT_BEFORE,
    JOURNAL_SIZE_LIMIT_BYTES,
    SqliteWriter,
)

__all__ = [
    "COMMIT_AFTER",
    "COMMIT_BEFORE",
    "JOURNAL_SIZE_LIMIT_BYTES",
    "SqliteReader",
    "SqliteWriter",
    "load_sql",
    "migrations",
]
