"""Redis clients for local deployments and tests, without retries or an extra handshake.

By default redis-py repeats an `XADD` whose response was lost, and its handshake uses commands that
a source's ACL denies.
"""

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, cast

import redis
import redis.asyncio
from redis.backoff import NoBackoff
from redis.maint_notifications import MaintNotificationsConfig
from redis.retry import Retry

from corral.core.redis import connection as connector
from corral.core.redis.urls import RedisEndpoint

ANSWER_TIMEOUT_S = 5.0


SILENT = connector.SILENT


def blocking_client(
    socket: Path, username: str, password: str, *, protocol: int = 3
) -> redis.Redis:
    """A client for fixtures and tests that have no event loop."""
    pool = redis.ConnectionPool(
        connection_class=redis.UnixDomainSocketConnection,
        path=str(socket),
        retry=Retry(NoBackoff(), 0),
        # Over RESP3 the client would request notifications, which every identity's ACL denies.
        maint_notifications_config=MaintNotificationsConfig(enabled=False),
        username=username,
        password=password,
        protocol=protocol,
        socket_timeout=ANSWER_TIMEOUT_S,
        socket_connect_timeout=ANSWER_TIMEOUT_S,
        driver_info=SILENT,
    )
    return redis.Redis.from_pool(pool)


# A socket's path, or host and port.
Address = Path | tuple[str, int]


def client(
    address: Address, username: str, password: str, *, protocol: int = 3
) -> redis.asyncio.Redis:
    """A client of one connection; close it with `aclose()`."""
    if isinstance(address, Path):
        endpoint = RedisEndpoint(username, password, protocol, socket=str(address))
    else:
        endpoint = RedisEndpoint(username, password, protocol, host=address[0], port=address[1])
    return connector.client_for(endpoint, ANSWER_TIMEOUT_S)


async def command(connection: redis.asyncio.Redis, *words: str | bytes | int) -> Any:
    """Send a raw command and return the client's parsed response."""
    run = cast(Callable[..., Awaitable[Any]], connection.execute_command)
    return await run(*words)


def decode_map(response: Any) -> dict[str, Any]:
    """Return a map of either protocol as a dict with text keys."""
    if not isinstance(response, dict):
        response = dict(zip(response[::2], response[1::2], strict=True))
    return {k.decode() if isinstance(k, bytes) else k: v for k, v in response.items()}
