"""Stop a pull request's follow-ups. A trigger records the stops that cancel a job."""

from typing import Final

from corral.bridge.chat import pull_texts, stop_texts
from corral.bridge.connection import Connection
from corral.bridge.incoming import RoomNotice
from corral.bridge.ledger.transactions import stops
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/pulls.sql")


async def apply_stop(connection: Connection, stop: RoomNotice) -> None:
    """Apply a stop in reply to a pull request's message. Others stop only their own replies."""
    pull = await connection.fetchrow(SQL["find_by_message"], stop.refers_to, stop.room_id)
    if pull is None:
        text = pull_texts.NOT_FOLLOWED
    elif pull["owner"] == stop.sender or stop.by_power:
        await stops.cancel_jobs(connection, stop, pull=pull["pull"])
        await connection.execute(SQL["stop"], pull["ghost"], pull["pull"])
        text = pull_texts.format_stop(pull["number"])
    elif await stops.cancel_jobs(connection, stop, pull=pull["pull"], sender=stop.sender):
        text = stop_texts.format_reply_stop(f"pull request {pull['number']}")
    else:
        text = pull_texts.NOT_YOURS
    await stops.set_reply(connection, stop, text)
