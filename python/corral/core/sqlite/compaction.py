"""Return a database's free pages to the file system. Blocks."""

import sqlite3
from typing import Final

FREE_MIN_BYTES: Final = 1024 * 1024
FREE_MIN_SHARE: Final = 0.1  # less than this is soon reused
STEP_BYTES: Final = 8 * 1024 * 1024
_INCREMENTAL: Final = 2


def release_free_pages(connection: sqlite3.Connection, *, rewrite_max_bytes: float) -> bool:
    """Release up to `STEP_BYTES`, and return whether any were. The file shrinks at a checkpoint.

    A file from release 0.2 or earlier must be rewritten once. That blocks writes, so it is done
    only while the data is within `rewrite_max_bytes`. Raises `sqlite3.Error`.
    """
    page_bytes, pages, free, mode = (
        connection.execute(f"PRAGMA {name}").fetchone()[0]
        for name in ("page_size", "page_count", "freelist_count", "auto_vacuum")
    )
    if free * page_bytes < FREE_MIN_BYTES or free < pages * FREE_MIN_SHARE:
        return False
    if mode == _INCREMENTAL:
        script = f"PRAGMA incremental_vacuum({STEP_BYTES // page_bytes})"
    elif (pages - free) * page_bytes <= rewrite_max_bytes:
        # VACUUM makes a temporary copy of the whole database, which may not fit in memory.
        script = "PRAGMA temp_store = FILE; PRAGMA auto_vacuum = INCREMENTAL; VACUUM"
    else:
        return False
    sqlite3.Connection.executescript(connection, script)  # `execute` would release only one page
    return True
