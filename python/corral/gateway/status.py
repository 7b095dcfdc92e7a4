"""Read the gateway's health and list its requests, without writing anything."""

import asyncio
import json
from dataclasses import replace
from typing import Any, Final

from corral.core.diagnosis import health, listing
from corral.core.diagnosis.findings import Finding
from corral.core.errors import ForeignDatabaseError
from corral.core.http import probe
from corral.core.sqlite import SqliteReader, load_sql
from corral.core.wire import a2a
from corral.gateway.doctor.checks import ServiceFacts, check_service, check_tasks
from corral.gateway.doctor.collect_tasks import collect_tasks
from corral.gateway.settings import GatewaySettings
from corral.gateway.store import MIGRATIONS

SQL: Final = load_sql("corral.gateway", "sql/listing.sql")
LEDGER: Final = "corral-gateway"


async def read_status(settings: GatewaySettings) -> tuple[list[Finding], dict[str, Any]]:
    """Return the findings, and the number of open tasks by state."""
    socket = str(settings.socket)
    tasks, ready = await asyncio.gather(
        collect_tasks(settings),
        asyncio.to_thread(probe.fetch, "http://localhost/readyz", unix_socket=socket),
    )
    service = ServiceFacts(socket, trouble=ready.error, legs=ready.body.get("trouble", {}))
    findings = [*check_tasks(tasks, settings.limits), *check_service(service)]
    if disk := await asyncio.to_thread(health.check_disk, settings.database.parent):
        findings.append(disk)
    counts = {} if tasks.error else {"tasks": tasks.by_state}
    return findings, counts


async def list_requests(settings: GatewaySettings, query: listing.Query) -> dict[str, Any]:
    """List tasks. `sources` names the cowboy sources that the gateway publishes to."""
    path = await asyncio.to_thread(settings.find_database)
    sources = {name: f"{name}.{agent.source}" for name, agent in settings.agents.items()}
    blocked = [
        name for name, source in sources.items() if name in query.blocked or source in query.blocked
    ]
    async with SqliteReader(path) as reader:
        [row] = await reader.fetch(SQL["version"])
        version = row[0]
        if version < len(MIGRATIONS):
            raise ForeignDatabaseError(
                f"{path} has the schema {version}, this release needs {len(MIGRATIONS)}",
                hint="start the gateway once to migrate the schema",
            )
        requests = await listing.read_requests(
            reader,
            SQL,
            replace(query, blocked=blocked),
            LEDGER,
            interrupted=json.dumps(a2a.INTERRUPTED_OUTCOMES),
            input_timeout_ms=int(settings.limits.input_timeout_s * 1000),
        )
    return {"ledgers": {LEDGER: requests}, "sources": list(sources.values())}
