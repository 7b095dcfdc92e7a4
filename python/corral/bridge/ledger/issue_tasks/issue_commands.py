"""Keep an `!issue` command from its Matrix transaction until its tasks are accepted.

The command is a column of the notice that will reply to it, so a repeated event stores nothing.
One transaction accepts the tasks, clears the command and stores the reply.
"""

from typing import Final

from corral.bridge.chat import issue_replies
from corral.bridge.connection import Connection
from corral.bridge.incoming import Mention
from corral.core.sqlfiles import load_sql
from corral.core.text import storable

SQL: Final = load_sql("corral.bridge", "sql/issue_commands.sql")


async def store(connection: Connection, notice_id: str, command: Mention) -> None:
    age_s = max(command.age_s or 0.0, 0.0)  # another server's clock may be ahead
    await connection.execute(SQL["store"], notice_id, storable(command.text), command.plain, age_s)


async def drop(connection: Connection, room_id: str, sender: str) -> str:
    """Stop a person's commands that have no tasks yet. Return a sentence if there were any."""
    dropped = await connection.fetch(SQL["drop"], room_id, sender, issue_replies.STOPPED)
    return issue_replies.DROPPED if dropped else ""
