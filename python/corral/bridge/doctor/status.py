"""`a2a-bridge status`: the doctor's checks that need no write, and the job counts."""

import asyncio
import contextlib
from collections.abc import Iterator
from typing import Any, Final

from corral.bridge.a2a.address import WELL_KNOWN_PATHS, Address
from corral.bridge.account.doctor import check_accounts
from corral.bridge.diagnosis.checks import (
    HomeserverFacts,
    LedgerFacts,
    check_homeserver,
    check_ledger,
)
from corral.bridge.diagnosis.faults import check_health
from corral.bridge.diagnosis.ledger_facts import read_facts
from corral.bridge.ledger.database import Target, check, connection, faults_named
from corral.bridge.settings import LOOPBACK_OF as LOOPBACK_OF  # noqa: PLC0414  re-exported
from corral.bridge.settings import BridgeSettings
from corral.core.diagnosis.findings import Finding, fault, ok, warning
from corral.core.errors import CorralError
from corral.core.http import probe
from corral.core.http.proxies import ProxyUrlError, find_proxy
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/operator.sql")
DOCTOR: Final = "a2a-bridge doctor"
# A replica that only works on jobs is healthy, although it is not ready for transactions.
STANDBY: Final = frozenset({"another_replica_takes_transactions", "takes_no_transactions"})


async def read_status(settings: BridgeSettings) -> tuple[list[Finding], dict[str, Any]]:
    """Return the findings, and the number of open and unresolved jobs by state."""
    (facts, faults, counts), ready, homeserver, agents = await asyncio.gather(
        _read_ledger(settings),
        asyncio.to_thread(_probe_service, settings),
        _check_matrix(settings),
        asyncio.gather(
            *(
                asyncio.to_thread(_check_agent, name, agent.url)
                for name, agent in settings.agents.items()
            )
        ),
    )
    ledger = check_ledger(
        facts, room_capacity=settings.room_queue_capacity, capacity=settings.global_queue_capacity
    )
    return [*_check_service(ready, facts), *ledger, *homeserver, *agents, *faults], counts


async def _read_ledger(
    settings: BridgeSettings,
) -> tuple[LedgerFacts, list[Finding], dict[str, Any]]:
    dsn = settings.database.get_secret_value()
    target = Target(dsn, settings.database_pooled, "a2a-bridge cli")
    try:
        async with connection(target) as conn:
            await check(conn)
            facts = await read_facts(conn, target)
            with faults_named():
                rows = [*await conn.fetch(SQL["gauges"]), *await conn.fetch(SQL["unresolved"])]
                faults = await check_health(conn, settings)
    except CorralError as error:
        return LedgerFacts(error), [], {}
    return facts, faults, {"jobs": {row["state"]: row["jobs"] for row in rows}}


def _probe_service(settings: BridgeSettings) -> probe.Probe:
    return probe.fetch(f"{settings.local_url}/readyz")


def _check_service(ready: probe.Probe, facts: LedgerFacts) -> Iterator[Finding]:
    reason = ready.body.get("reason", f"HTTP {ready.status}")
    if ready.error and facts.workers_alive:
        text = f"a worker is running, but not at this host's listen_port ({ready.error})"
        yield warning("service", "not_serving_here", text, DOCTOR)
    elif ready.error:
        hint = "start it: a2a-bridge run; accepted messages are safe"
        yield fault("service", "not_serving", f"no response: {ready.error}", hint)
    elif ready.status == 200:
        yield ok("service", "ready")
    elif reason in STANDBY:
        yield ok("service", "running as a standby replica")
    else:
        yield fault("service", "not_ready", f"not ready: {reason}", DOCTOR)
    for code in ready.body.get("warnings", ()):
        yield warning("service", str(code), f"the bridge reports {code}", DOCTOR)


async def _check_matrix(settings: BridgeSettings) -> list[Finding]:
    if not settings.has_accounts:
        return [await _check_homeserver(settings)]
    dsn = settings.database.get_secret_value()
    return await check_accounts(settings, Target(dsn, settings.database_pooled, "a2a-bridge cli"))


async def _fetch_whoami(url: str, token: str) -> probe.Probe:
    """aiohttp is slow to import, so only a request through a proxy uses it."""
    with contextlib.suppress(ProxyUrlError):
        if find_proxy(url) is None:
            return await asyncio.to_thread(probe.fetch, url, token=token)
    from corral.core.http import client

    return await client.fetch_probe(url, token)


async def _check_homeserver(settings: BridgeSettings) -> Finding:
    url = settings.homeserver_url
    sender = f"@{settings.sender_localpart}:{settings.server_name}"
    whoami = f"{url.rstrip('/')}/_matrix/client/v3/account/whoami"
    response = await _fetch_whoami(whoami, settings.as_token.get_secret_value())
    code = response.error or f"http_{response.status}"
    if response.status == 200:
        facts = HomeserverFacts(sender=str(response.body.get("user_id")))
    elif response.status == 403:
        facts = HomeserverFacts(sender_missing=True)
    elif response.status == 401:
        facts = HomeserverFacts(token=code)
    else:
        facts = HomeserverFacts(reachable=code)
    # The later findings are about checks that only `doctor` runs.
    return next(check_homeserver(facts, url=url, sender=sender))


def _check_agent(name: str, url: str) -> Finding:
    """Request the agent's card without credentials. `doctor` checks what it says."""
    address = Address.parse(url)
    path = address.path.partition("?")[0]
    card = address
    if not path.endswith(".json"):
        card = address.with_path(path.rstrip("/") + WELL_KNOWN_PATHS[0])
    response = probe.fetch(card.url, unix_socket=card.socket, fingerprint=card.fingerprint)
    if response.error or response.status >= 500:
        cause = response.error or f"HTTP {response.status}"
        text = f"no response: {cause}"
        return fault(f"agent {name}", "agent_unreachable", text, f"start it; then run {DOCTOR}")
    return ok(f"agent {name}", "responding")
