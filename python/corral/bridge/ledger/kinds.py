"""Store and read the kind of a job's message, and classify the rows of older bridges."""

from collections.abc import Mapping
from typing import Any, Final

from corral.bridge.connection import Connection
from corral.core.chat.commands import CLEAR
from corral.core.chat.grammar import Kind, Parsed, Summary, summarise_prompt
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/kinds.sql")


def read_summary(row: Mapping[str, Any]) -> Summary:
    """Return the stored kind of a job's row. One that an older bridge wrote is classified now."""
    if row.get("kind") is None:
        return summarise_prompt(row["prompt"] or "", has_files=bool(row.get("attachments")))
    return Summary(Kind(row["kind"]), tuple(row["commands"]))


def only_shows(parsed: Parsed) -> bool:
    """Whether a message has only commands that choose nothing, such as `!projects` or `!mode`."""
    chooses = any(call.argument or call.command is CLEAR for call in parsed.calls)
    return not chooses and not parsed.request


async def store_summary(connection: Connection, job_id: str, summary: Summary) -> None:
    await connection.execute(SQL["store"], job_id, summary.kind.value, summary.names)


async def classify_old_jobs(connection: Connection) -> None:
    """Store the kind of each open job that has none. An older bridge may still be writing them."""
    for row in await connection.fetch(SQL["list_unclassified"]):
        kind, names = read_summary(row)
        await connection.execute(SQL["classify"], row["job_id"], kind.value, names, row["prompt"])
