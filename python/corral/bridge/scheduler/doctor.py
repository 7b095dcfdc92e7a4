"""The checks of `a2a-bridge doctor` for schedules."""

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

from corral.bridge.connection import Connection
from corral.bridge.ledger.database import Target, connection, faults_named
from corral.bridge.ledger.schedules.store import SQL
from corral.core.diagnosis.findings import Finding, fault, ok, warning

OVERDUE_S: Final = 60.0
NAMED_MAX: Final = 10


async def diagnose_schedules(target: Target, declared: Collection[str]) -> list[Finding]:
    async with connection(target) as database:
        with faults_named():
            return await read_schedules(database, declared)


async def read_schedules(database: Connection, declared: Collection[str]) -> list[Finding]:
    names = list(declared)
    summary = dict(await database.fetchrow(SQL["summary"], names))
    stopped = [row["schedule_id"] for row in await database.fetch(SQL["without_room"], names)]
    return list(check_schedules(summary | {"without_room": stopped}, declared))


def check_schedules(summary: Mapping[str, Any], declared: Collection[str]) -> Iterator[Finding]:
    missing = sorted(set(declared) - set(summary["declared"]))
    stopped = [name for name in missing if name in summary.get("without_room", ())]
    waiting = [name for name in missing if name not in stopped]
    if stopped:
        names = ", ".join(stopped[:NAMED_MAX])
        text = f"stopped, because the agent has not joined the declared room: {names}"
        hint = "invite the agent to that room; the schedule then starts by itself"
        yield fault("schedules", "schedule_room", text, hint)
    if waiting:
        text = f"declared, but not started: {', '.join(waiting[:NAMED_MAX])}"
        hint = "invite the agent to the schedule's room, and restart the bridge after a change"
        yield fault("schedules", "schedule_not_started", text, hint)
    if summary["failing"]:
        text = f"paused by the bridge: {', '.join(summary['failing'][:NAMED_MAX])}"
        hint = "see a2a-bridge schedules list, fix the cause, then: a2a-bridge schedules resume ID"
        yield warning("schedules", "schedule_paused", text, hint)
    if summary["overdue_s"] > OVERDUE_S:
        text = f"a run has been due for {summary['overdue_s']:.0f} s"
        hint = "check that a bridge accepts transactions, and that its queue is less than half full"
        yield fault("schedules", "schedule_overdue", text, hint)
    elif summary["active"] and not (missing or summary["failing"]):
        yield ok("schedules", f"{summary['active']} active; none is overdue")
