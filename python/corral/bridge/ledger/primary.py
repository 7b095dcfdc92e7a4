"""Find the writable server among the hosts of a PostgreSQL connection URL.

asyncpg alone accepts a standby, and it tries hosts in order under one timeout: a first host that
is frozen or still starting hides a healthy second one. Here all hosts are tried at once.
"""

import asyncio
from typing import Any, Final
from urllib.parse import parse_qs, unquote

import asyncpg

from corral.bridge.errors import LedgerError
from corral.core.errors import ConfigError

PORT: Final = 5432


def hosts_of(dsn: str) -> list[tuple[str, int]]:
    """Parse `//a:1,b:2/db` or `?host=a,b&port=1,2`. Return [] for a single host."""
    address, _, query = dsn.partition("://")[2].partition("?")
    parameters = {name: values[-1] for name, values in parse_qs(query).items()}
    listed = address.partition("/")[0].rpartition("@")[2] or parameters.get("host", "")
    if "," not in listed:
        return []
    hosts, ports = listed.split(","), parameters.get("port", "").split(",")
    found = []
    try:
        for item, default in zip(hosts, ports if ports[1:] else ports * len(hosts), strict=True):
            host, colon, port = item.strip().rpartition(":")
            if not colon or item.startswith("/") or item.endswith("]"):
                host, port = item.strip(), default
            found.append((unquote(host).strip("[]"), int(port or PORT)))
    except ValueError:
        found = []
    if not found or not all(host and 0 < port < 65536 for host, port in found):
        raise ConfigError(
            "database: the list of hosts and ports is invalid",
            hint="write postgresql://user@host:port,host:port/name",
        )
    return found


async def connect_primary(dsn: str, **options: Any) -> Any:
    """Like `asyncpg.connect`, but of several hosts only one that accepts writes is used."""
    hosts = hosts_of(dsn)
    if not hosts:
        return await asyncpg.connect(dsn, **options)
    options["target_session_attrs"] = "read-write"
    problems: list[str] = []

    async def attempt(host: str, port: int) -> Any:
        try:
            return await asyncpg.connect(dsn, host=host, port=port, **options)
        except asyncpg.TargetServerAttributeNotMatched:
            problems.append(f"{host}:{port} is read-only")
        except (OSError, asyncpg.PostgresError, asyncpg.InterfaceError) as error:
            problems.append(f"{host}:{port} {type(error).__name__}")
        return None

    def discard(task: "asyncio.Task[Any]") -> None:
        if not task.cancelled() and not task.exception() and task.result() not in (None, primary):
            task.result().terminate()

    primary = None
    attempts = [asyncio.create_task(attempt(*host)) for host in hosts]
    try:
        for finished in asyncio.as_completed(attempts):
            if (primary := await finished) is not None:
                return primary
    finally:
        for task in attempts:
            task.cancel()
            task.add_done_callback(discard)
    raise LedgerError(
        f"no PostgreSQL host accepts writes ({'; '.join(sorted(problems))})",
        hint="start the primary or promote a standby; the bridge reconnects automatically",
    )
