"""Keep a `!drop` from its Matrix transaction until it has its reply.

A drop is a row of `bridge_drops`, and is open while its notice has the kind `drop`. Its reply makes
that an ordinary notice. Until then, the notice's body says that the drop has not finished, which
is what `!stop all` and an older bridge post.
"""

from typing import Final

from corral.bridge.chat import drop_arguments, drop_texts
from corral.bridge.connection import Connection
from corral.bridge.incoming import RoomNotice
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/drops.sql")


async def store(connection: Connection, notice: RoomNotice, message: str) -> None:
    if arguments := drop_arguments.parse_command(message):
        command = arguments.format_command()
        body = drop_texts.INTERRUPTED.format(number=arguments.number, command=command)
        await connection.execute(SQL["store"], notice.notice_id, *arguments, notice.by_power, body)


async def stop(connection: Connection, room_id: str, sender: str) -> str:
    """End a person's open drops. Return a sentence if there were any."""
    stopped = await connection.fetch(SQL["stop"], room_id, sender)
    return drop_texts.STOPPED if stopped else ""
