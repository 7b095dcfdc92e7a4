"""Queue a hand-off's offer as a room notice to one person's direct chat."""

import asyncio
from typing import Final

from corral.bridge import ids
from corral.bridge.incoming import NoticeKind
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.operators.room_names import add_room_names
from corral.core.ids import new_uuid
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/offers.sql")
POLL_S: Final = 0.2
POLLS_MAX: Final = 150


async def list_senders(ghost: str, ledger: Ledger) -> set[str]:
    return {row["sender"] for row in await ledger.fetch(SQL["senders"], ghost)}


async def post_offer(
    ghost: str, person: str, text: str, ledger: Ledger, *, url: str | None = None
) -> str | None:
    """Return the name and id of the offer's room: "" if it has none, and None if it is queued.

    `url` is that of the bridge, which knows the name.
    """
    notice_id = ids.room_notice(NoticeKind.OFFER, new_uuid(), ghost)
    await ledger.execute(SQL["add"], notice_id, NoticeKind.OFFER, ghost, person, text)
    for _ in range(POLLS_MAX):
        if row := await ledger.fetchrow(SQL["result"], notice_id):
            break
        await asyncio.sleep(POLL_S)
    else:
        return None
    if not row["event_id"]:
        return ""
    (named,) = await add_room_names(ledger, [dict(row)], url, id_key="notice_id")
    if named["room_name"]:
        return f"“{named['room_name']}” ({row['room_id']})"
    return str(row["room_id"])
