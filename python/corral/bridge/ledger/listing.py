"""List jobs as requests, for `corral messages`."""

from datetime import UTC, datetime, timedelta
from typing import Any, Final

from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.room_names import add_room_names
from corral.core.diagnosis.listing import FAILURE_SHOWN_MS, OVERDUE_MS, ROW_MAX, STALLED_MS, Query
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/listing.sql")
LEDGER: Final = "a2a-bridge"
EPOCH: Final = datetime.fromtimestamp(0, UTC)
MILLISECOND: Final = timedelta(milliseconds=1)


def list_values(query: Query) -> tuple[object, ...]:
    """Return the parameters of the statement `matching`."""
    since = EPOCH + query.since_ms * MILLISECOND
    until = datetime.max.replace(tzinfo=UTC)
    if query.until_ms != ROW_MAX:
        until = EPOCH + (query.until_ms + 1) * MILLISECOND
    return (
        query.state,
        query.origin,
        query.sender,
        query.room,
        query.agent,
        query.attention,
        query.only_open,
        since,
        until,
        query.held,
        FAILURE_SHOWN_MS * MILLISECOND,
        STALLED_MS * MILLISECOND,
        OVERDUE_MS * MILLISECOND,
        query.blocked,
        query.dismissed,
    )


async def list_requests(
    ledger: Ledger, query: Query, bridge_url: str | None = None
) -> dict[str, Any]:
    """Answer `query`. `task_ids` has each agent's newest task, by which a gateway knows us."""
    values = list_values(query)

    async def fetch(name: str, *more: object) -> list[dict[str, Any]]:
        statement = "\n".join((SQL["matching"], SQL[name]))
        return [dict(row) for row in await ledger.fetch(statement, *values, *more)]

    listing: dict[str, Any] = {}
    if query.attention:
        totals = await fetch("total")
        listing = totals[0]
    if query.bucket_ms:
        listing["buckets"] = await fetch("buckets", query.bucket_ms * MILLISECOND)
    else:
        rows = await fetch("page", query.before.get(LEDGER, ROW_MAX), query.limit)
        listing["rows"] = await add_room_names(
            ledger, rows, bridge_url, id_key="id", room_key="room"
        )
    task_ids = [row["task_id"] for row in await ledger.fetch(SQL["newest_tasks"])]
    return {"ledgers": {LEDGER: listing}, "task_ids": task_ids}
