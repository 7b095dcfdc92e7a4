"""Read the ledger's facts for `checks`. Writes nothing, and imports nothing slow."""

from datetime import UTC, datetime, timedelta
from typing import Any, Final

from corral.bridge.diagnosis.checks import WAITING_S, LedgerFacts
from corral.bridge.ledger.database import Target, faults_named, find_primaries
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/doctor.sql")


async def read_facts(conn: Any, target: Target) -> LedgerFacts:
    with faults_named():
        before = datetime.now(UTC)
        now = await conn.fetchrow(SQL["now"])
        middle = before + (datetime.now(UTC) - before) / 2  # about when the database read its clock
        workers = await conn.fetchrow(SQL["workers"])
        jobs = await conn.fetchrow(SQL["jobs"], timedelta(seconds=WAITING_S))
        uncertain = await conn.fetchrow(SQL["uncertain"])
        wedge = await conn.fetchrow(SQL["wedge"])
        late_skips = await conn.fetch(SQL["late_skips"])
    primaries = await find_primaries(target)
    return LedgerFacts(
        writable=now["writable"],
        clock_off_s=(middle - now["now"]).total_seconds(),
        workers_alive=workers["alive"],
        pooled=target.pooled,
        open_jobs=jobs["open"],
        fullest_room=jobs["fullest_room"],
        oldest_s=jobs["oldest_s"],
        waiting=jobs["waiting"],
        ambiguous=uncertain["ambiguous"],
        dead=uncertain["dead"],
        latest_unresolved=uncertain["latest"] or "",
        wedged_txn=wedge["txn_id"] if wedge else None,
        late_skips=[tuple(row) for row in late_skips],
        primaries=[f"{host.address} (timeline {host.timeline})" for host in primaries],
    )
