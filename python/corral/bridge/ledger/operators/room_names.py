"""Add the names of rooms to what the operator's commands list."""

import asyncio
from typing import Any, Final

from corral.bridge.ledger.database import Ledger
from corral.core.http import probe
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/room_names.sql")
REFRESH_PATH: Final = "/room-names"
REFRESH_WAIT_S: Final = 1.0


async def add_room_names(
    ledger: Ledger,
    rows: list[dict[str, Any]],
    bridge_url: str | None,
    *,
    id_key: str,
    room_key: str = "room_id",
) -> list[dict[str, Any]]:
    """Give each job, schedule or webhook a `room_name`, which is None if none is known.

    The bridge at `bridge_url` first updates the stored names. If it cannot, the old ones are used.
    """
    if rows and bridge_url:
        body = {"ids": [row[id_key] for row in rows]}
        url = bridge_url + REFRESH_PATH
        await asyncio.to_thread(probe.fetch, url, body=body, timeout_s=REFRESH_WAIT_S)
    named_rooms = await ledger.fetch(SQL["read"], [row[room_key] for row in rows])
    names = {row["room_id"]: row["name"] for row in named_rooms}
    return [row | {"room_name": names.get(row[room_key])} for row in rows]
