"""Find the faults that `status`, `doctor`, the metrics and the operator's alerts share."""

import asyncio
import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Final

from corral.bridge.a2a.errors import OFFLINE_CODES
from corral.bridge.connection import Connection
from corral.bridge.diagnosis.spellings import check_spellings
from corral.bridge.domain import Reason
from corral.bridge.ledger.operators import listing
from corral.bridge.settings import BridgeSettings
from corral.core.clock import wall_ms
from corral.core.diagnosis import health
from corral.core.diagnosis.findings import Finding, fault, ok, warning
from corral.core.diagnosis.listing import OVERDUE_MS, Query, State
from corral.core.sqlfiles import load_sql
from corral.core.times.recurrence import find_zone

SQL: Final = load_sql("corral.bridge", "sql/faults.sql")
HOST: Final = "host"  # the reporter of what `corral doctor` shows itself
STUCK: Final = "requests_stuck"
_CAUSES: Final[Mapping[str, str]] = {
    Reason.TASK_FAILED: "the agent reports that it failed",
    Reason.AGENT_REFUSED: "the agent does not accept requests",
    Reason.AUTH_REQUIRED: "the agent asks for credentials",
    Reason.AGENT_UNREACHABLE: "the agent cannot be reached",
    Reason.TASK_UNREACHABLE: "the agent stopped responding",
    Reason.TASK_TIMEOUT: "the agent did not finish in time",
    Reason.TASK_LOST: "the agent lost the task",
    Reason.TASK_INTERRUPTED: "the agent was interrupted",
    Reason.CALL_UNCERTAIN: "the connection to the agent broke",
    Reason.ROOM_REFUSED: "the room refused the reply",
}
_OVERDUE: Final = f"no activity and no reply for {OVERDUE_MS // 60_000} minutes"
# By a job's error code, or else by its state.
_OBSTACLES: Final = {
    **{code: f"the agent is offline ({code})" for code in OFFLINE_CODES},
    "task_not_started": "the gateway cannot pass it to Redis, which may be full or down",
    "awaiting_task": _OVERDUE,
    "a2a_prepared": _OVERDUE,
    "reply_pending": "the reply is not posted",
}
_ROOM_HINTS: Final = {
    "not_joined": "accept the invitation to Corral alerts, or open a direct chat with an agent",
    "no_direct_chat": "open a direct chat with an agent, or accept its invitation",
    "not_in_room": "invite one of the agents to that room",
    "may_not_speak": "raise the agent's power level in that room",
}


async def check_health(database: Connection, settings: BridgeSettings) -> list[Finding]:
    """Return what `status` and `doctor` show."""
    reported = await check_reported(database, without={HOST})
    findings = [*await find_faults(database, settings), *reported]
    findings += await check_spellings(database, settings)
    if outage := await database.fetchrow(SQL["recent_outage"]):
        findings.append(describe_outage(settings, **outage))
    if settings.operator:
        findings.append(await _check_operator_room(database, settings.operator))
    return findings


async def find_faults(database: Connection, settings: BridgeSettings) -> list[Finding]:
    """Return failing agents, stuck and held requests, and nearly full disks."""
    failed = await database.fetch(SQL["failed_runs"], list(settings.agents))
    findings = [_check_runs(row) for row in failed]
    if await database.fetchval(SQL["has_open_jobs"]):  # spares an idle database
        statement = "\n".join((listing.SQL["matching"], SQL["stuck"]))
        for state in (State.STUCK, State.HELD):
            rows = await database.fetch(statement, *listing.list_values(Query(wall_ms(), state)))
            findings += [_describe_stuck(row) for row in rows]
    findings += [await asyncio.to_thread(_check_disk, path) for path in settings.watched_disks]
    return [finding for finding in findings if finding]


def _check_runs(row: Mapping[str, Any]) -> Finding | None:
    subject = f"agent {row['ghost']}"
    if not row["has_given_up"]:
        return health.check_runs(subject, row["failures"], _explain(row), row["job_id"])
    text = f"a request has failed, and is no longer retried automatically: {_explain(row)}"
    hint = f"fix the cause, and send !retry; for details, run: corral trace {row['job_id']}"
    return fault(subject, "agent_failing", text, hint)


def _check_disk(path: str) -> Finding | None:
    if os.path.exists(path):  # noqa: PTH110  never raises
        return health.check_disk(path)
    text = f"{path} does not exist or cannot be reached, so its disk is not watched"
    return fault(f"disk {path}", "disk_missing", text, "mount it, or correct watched_disks")


async def check_reported(database: Connection, without: Collection[str] = ()) -> list[Finding]:
    return [
        warning(row["subject"], f"{row['reporter']}_fault", row["text"], row["hint"])
        for row in await database.fetch(SQL["reported"])
        if row["reporter"] not in without
    ]


async def check_unresolved(database: Connection) -> list[Finding]:
    """`status` and `doctor` give the total of these."""
    findings = []
    for row in await database.fetch(SQL["unresolved"]):
        text = f"{_count(row['requests'])} no known or delivered outcome: {_explain(row)}"
        hint = health.advise_on_unresolved(row["job_id"])
        findings.append(warning(f"agent {row['ghost']}", "jobs_unresolved", text, hint))
    return findings


def check_budgets(accounts: Sequence[Mapping[str, Any]]) -> Iterator[Finding]:
    for account in accounts:
        if measures := ", ".join(account["exhausted"]):
            text = f"the {account['scope']} budget of {account['name']} is used up: {measures}"
            hint = f"raise it, or wait until {account['resets_at']}; see a2a-bridge budgets"
            yield warning("budgets", "budget_exhausted", text, hint)


def describe_loss(hook: str, result: str) -> Finding:
    text = f"an authenticated request was refused: {result}"
    hint = "see a2a-bridge doctor, then redeliver it, unless the sender has retried"
    return warning(f"webhook {hook}", "webhook_refused", text, hint)


def describe_outage(
    settings: BridgeSettings, down_at: datetime, up_at: datetime, *, restarted: bool
) -> Finding:
    """The times are those of the checks before and after it."""
    zone = find_zone(settings.time_zone)
    start = f"{down_at.astimezone(zone):%Y-%m-%d %H:%M:%S %Z}"
    end = f"{up_at.astimezone(zone):%Y-%m-%d %H:%M:%S %Z}"
    span = f"between {start} and {end} (up to {(up_at - down_at).total_seconds():.0f} s)"
    hint = "look for the cause in the logs of that time, and run corral messages --attention"
    if restarted:
        return warning("bridge", "bridge_outage", f"it or its database was down {span}", hint)
    return warning("database", "database_outage", f"the bridge could not use it {span}", hint)


def _explain(job: Mapping[str, Any]) -> str:
    reason = job["reason"]
    cause = job.get("cause")
    if reason == Reason.RUN_FAILED:
        return str(cause)
    text = _CAUSES.get(reason, reason)
    return f"{text} ({cause})" if cause else text


def _describe_stuck(row: Mapping[str, Any]) -> Finding:
    check = f"agent {row['agent']}"
    trace = f"corral trace {row['id']}"
    if row["state"] == State.HELD:
        text = f"{_count(row['requests'])} been interrupted and held for you"
        return warning(check, "requests_held", text, f"release or abandon the turn; see {trace}")
    code = row["reason"]
    cause = _OBSTACLES.get(code, f"the error {code}")
    if code.endswith(("_401", "_403", "_token")) or code.startswith(("a2a_oauth", "a2a_token")):
        cause = f"the bridge's token is refused or unusable ({code})"
    text = f"{_count(row['requests'])} got stuck: {cause}"
    return warning(check, STUCK, text, f"run corral doctor, then {trace}")


def _count(requests: int) -> str:
    return "1 request has" if requests == 1 else f"{requests} requests have"


async def _check_operator_room(database: Connection, operator: str) -> Finding:
    row = await database.fetchrow(SQL["operator_room"], operator)
    if row is None:
        return ok("alerts", f"they go to {operator}")
    if not row["problem"]:
        return ok("alerts", f"they go to {operator} in {row['room_id']}")
    hint = _ROOM_HINTS.get(row["problem"], "check the setting `operator` and the homeserver")
    text = f"{operator} would not be notified of a fault ({row['problem']})"
    return warning("alerts", "operator_unreachable", text, hint)
