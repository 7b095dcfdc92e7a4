"""Store and read the kind of a job's message, and classify the rows of older bridges."""

from collections.abc import Mapping
from typing import Any, Final

from corral.bridge.connection import Connection
from corral.bridge.incoming import Mention
from corral.core.chat.commands import CLEAR, PLAN
from corral.core.chat.grammar import Kind, Summary, summarise_prompt
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/kinds.sql")
# Commands of the coding agents that only show something, if they have no argument.
_REPORTS: Final = ("/context", "/cost", "/help", "/mcp", "/skills", "/stats", "/status", "/usage")


def read_summary(row: Mapping[str, Any]) -> Summary:
    """Return the stored kind of a job's row. One that an older bridge wrote is classified now."""
    if row.get("kind") is None:
        return summarise_prompt(row["prompt"] or "", has_files=bool(row.get("attachments")))
    return Summary(Kind(row["kind"]), tuple(row["commands"]))


def only_shows(message: Mention) -> bool:
    """Whether a message has only commands that choose nothing, such as `!projects` or `!mode`."""
    if message.summary.kind is not Kind.COMMAND:
        return message.text.strip() in _REPORTS and not message.attachments
    return not any(call.argument or call.command in (CLEAR, PLAN) for call in message.parsed.calls)


async def store_summary(connection: Connection, job_id: str, summary: Summary) -> None:
    await connection.execute(SQL["store"], job_id, summary.kind.value, summary.names)


async def classify_old_jobs(connection: Connection) -> None:
    """Store the kind of each open job that an older bridge has left without one."""
    for row in await connection.fetch(SQL["list_unclassified"]):
        kind, names = read_summary(row)
        await connection.execute(SQL["classify"], row["job_id"], kind.value, names, row["prompt"])
