"""`session_stores.py VENDOR FROM TO SESSION [DIRECTORY]`: copy one session between two stores.

Gemini CLI and opencode tie a session to its directory, which DIRECTORY replaces. This runs in a
sandbox. A session that the store lacks is no error.
"""

import contextlib
import hashlib
import os
import sqlite3
import sys
from pathlib import Path

from corral.core.sqlfiles import load_sql

SQL = load_sql("corral.runner.vendors", "session_stores.sql")
GEMINI_MARKER = ".project_root"
SESSION_TABLES = ("session", "session_v2")  # of opencode 1 and 2
# Its sessions refer to these rows by their hashes. Each value names the condition for one session.
_SHARED_ROWS = {"blob": "own_blobs", "instruction_blob": "own_instructions"}


def copy_gemini_session(origin: Path, target: Path, session_id: str, directory: str) -> None:
    for file in origin.glob(f"*/chats/session-*-{session_id[:8]}.json*"):
        if file.is_symlink() or not file.is_file():
            continue
        data = file.read_bytes()
        if session_id.encode() not in data:
            continue
        root = os.fsencode(directory) or (file.parents[1] / GEMINI_MARKER).read_bytes().strip()
        markers = [
            path for path in target.glob(f"*/{GEMINI_MARKER}") if path.read_bytes().strip() == root
        ]
        folder = markers[0].parent if markers else target / hashlib.sha256(root).hexdigest()[:16]
        (folder / "chats").mkdir(parents=True, exist_ok=True)
        for path, content in ((folder / GEMINI_MARKER, root), (folder / "chats" / file.name, data)):
            with path.open("wb") as copy:
                copy.write(content)
                copy.flush()
                os.fsync(copy)


def copy_opencode_session(origin: Path, target: Path, session_id: str, directory: str) -> None:
    for file in origin.glob("opencode*.db"):
        # Without its log, a database on a read-only mount opens only as immutable.
        mode = "mode=ro" if Path(f"{file}-wal").exists() else "immutable=1"
        with contextlib.closing(sqlite3.connect(f"{file.as_uri()}?{mode}", uri=True)) as old:
            projects = {
                table: project
                for table in SESSION_TABLES
                if list_columns(old, table)
                for (project,) in old.execute(SQL["project"].format(table=table), [session_id])
            }
            if not projects:
                continue
            target.mkdir(parents=True, exist_ok=True)
            with contextlib.closing(sqlite3.connect(target / file.name)) as new, new:
                new.execute(SQL["begin"])
                _copy_rows(old, new, {"id": session_id, "project": [*projects.values()][-1]})
                for table in projects:
                    if directory and list_columns(new, table):
                        new.execute(SQL["move"].format(table=table), [directory, session_id])


def _copy_rows(old: sqlite3.Connection, new: sqlite3.Connection, ids: dict[str, str]) -> None:
    """Leave out the other sessions, the accounts and the project's saved approvals."""
    is_new = not new.execute(SQL["definitions"]).fetchall()
    for kind, name, definition in old.execute(SQL["definitions"]).fetchall():
        if is_new and kind in ("table", "index"):
            new.execute(definition)
        known = list_columns(new, name)
        columns = [column for column in list_columns(old, name) if column in known]
        if columns and (condition := _choose_rows(name, columns, is_new=is_new)):
            names = {"table": _quote(name), "columns": ", ".join(map(_quote, columns))}
            rows = old.execute(SQL["read_rows"].format(condition=condition, **names), ids)
            values = ", ".join("?" * len(columns))
            new.executemany(SQL["write_row"].format(values=values, **names), rows)


def _choose_rows(table: str, columns: list[str], *, is_new: bool) -> str:
    if table in SESSION_TABLES:
        return "id = :id"
    if table in _SHARED_ROWS:
        return SQL[_SHARED_ROWS[table]].rstrip(";\n")
    if table == "project":
        return "id = :project"
    for column in ("session_id", "aggregate_id"):
        if column in columns:
            return f"{column} = :id"
    return "true" if is_new and "migration" in table else ""


def list_columns(database: sqlite3.Connection, table: str) -> list[str]:
    return [name for (name,) in database.execute(SQL["columns"], [table])]


def _quote(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def main() -> None:
    vendor, origin, target, session_id, *directory = sys.argv[1:]
    copy = {"gemini": copy_gemini_session, "opencode": copy_opencode_session}[vendor]
    os.umask(0o077)
    copy(Path(origin), Path(target), session_id, "".join(directory))
