"""Connect to Redis directly or through Sentinel, and wait for replicas to confirm writes.

Two redis-py defaults are turned off. Retries would turn one `XADD` with a lost response into
several entries. The `CLIENT` commands of its handshake are not in any identity's ACL.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from redis.asyncio import ConnectionPool, Redis
from redis.asyncio.connection import Connection, UnixDomainSocketConnection
from redis.asyncio.retry import Retry
from redis.asyncio.sentinel import MasterNotFoundError, Sentinel
from redis.backoff import NoBackoff
from redis.driver_info import DriverInfo
from redis.exceptions import (
    AuthenticationError,
    NoPermissionError,
    ReadOnlyError,
    RedisError,
    ResponseError,
)
from redis.exceptions import ConnectionError as RedisConnectionError

from corral.core import files
from corral.core.errors import ConfigError
from corral.core.redis.urls import RedisEndpoint

CONNECT_TIMEOUT_S: Final = 5.0
SENTINEL_TIMEOUT_S: Final = 2.0
KEEPALIVE: Final = {socket.TCP_KEEPIDLE: 15, socket.TCP_KEEPINTVL: 5, socket.TCP_KEEPCNT: 3}
SILENT: Final = DriverInfo(name="", lib_version="")  # suppresses CLIENT SETINFO


class ClusterError(ConfigError):
    """The URL points to a Cluster node or a Sentinel, not to a server that Corral can use."""


class NotReplicatedError(RedisError):
    """The primary has a write, but too few replicas confirmed it. A failover may lose it."""


# By OpenSSL's error code: what Python requires of a certificate, unlike `redis-cli`.
_STRICT_PROBLEMS: Final = {
    85: "a certificate lacks the extension authorityKeyIdentifier; issue it again with that",
    86: "the CA's certificate lacks the extension subjectKeyIdentifier; create it again with that",
    89: "the CA's extension basicConstraints is not critical; create its certificate again with "
    "-addext basicConstraints=critical,CA:TRUE",
    92: "the CA's certificate lacks the extension keyUsage; create it again with "
    "-addext keyUsage=critical,keyCertSign,cRLSign",
}


class _TcpConnection(Connection):
    """Looks up the primary and reloads the certificates each time it connects."""

    def __init__(self, endpoint: RedisEndpoint, **options: Any) -> None:
        super().__init__(host=endpoint.host, port=endpoint.port, **options)
        self._endpoint = endpoint
        self._tls: ssl.SSLContext | None = None

    async def _connect(self) -> None:
        if self._endpoint.tls:
            self._tls = await asyncio.to_thread(tls_context, self._endpoint)
        if self._endpoint.sentinels:
            self.host, self.port = await discover_primary(self._endpoint)
        try:
            await super()._connect()  # type: ignore[no-untyped-call]
        except ssl.SSLCertVerificationError as error:
            problem = _STRICT_PROBLEMS.get(error.verify_code, error.verify_message)
            raise RedisConnectionError(f"TLS: certificate verify failed: {problem}") from None

    async def on_connect_check_health(self, check_health: bool = True) -> None:
        try:
            await super().on_connect_check_health(check_health)
        except RedisConnectionError as error:
            if self._tls is None or type(error) is not RedisConnectionError:
                raise
            # In TLS 1.3, a rejected client certificate may show only as a closed connection.
            raise RedisConnectionError(f"closed after the TLS handshake: {error}") from None

    def _connection_arguments(self) -> Mapping[str, Any]:
        return {**super()._connection_arguments(), "ssl": self._tls}


def connection_to(endpoint: RedisEndpoint, timeout_s: float) -> Connection:
    """Return an unopened connection whose reads time out after `timeout_s`."""
    options: dict[str, Any] = {
        "username": endpoint.username or None,
        "password": endpoint.password,
        "protocol": endpoint.protocol,
        "db": endpoint.database,
        "socket_timeout": timeout_s,
        "socket_connect_timeout": min(timeout_s, CONNECT_TIMEOUT_S),
        "retry": Retry(NoBackoff(), 0),
        "driver_info": SILENT,
    }
    if endpoint.socket:
        return UnixDomainSocketConnection(path=endpoint.socket, **options)  # type: ignore[return-value]
    return _TcpConnection(
        endpoint, socket_keepalive=True, socket_keepalive_options=KEEPALIVE, **options
    )


def client_for(endpoint: RedisEndpoint, timeout_s: float) -> Redis:
    """Return a client with one connection, which opens on first use. Close it with `aclose`."""
    return _client_on(lambda: connection_to(endpoint, timeout_s), endpoint.protocol)


def _client_on(make: Callable[[], Connection], protocol: int) -> Redis:
    class Pool(ConnectionPool):
        def make_connection(self) -> Connection:
            return make()

    client = Redis(connection_pool=Pool(protocol=protocol), single_connection_client=True)
    client.auto_close_connection_pool = True
    return client


async def connect(endpoint: RedisEndpoint, timeout_s: float) -> Redis:
    """Open a client to the primary. Raises `RedisError`, `OSError` or `ConfigError`."""
    client = client_for(endpoint, timeout_s)
    try:
        client = await client.initialize()
        require_primary(await _call(client.connection, "HELLO"))
    except BaseException:
        await client.aclose()
        raise
    return client


def require_primary(hello: Any) -> None:
    """Check a `HELLO` response. Raises `ClusterError`, or `ReadOnlyError` for a replica."""
    facts = hello
    if not isinstance(hello, Mapping):  # RESP2 has a flat list of keys and values
        facts = dict(zip(hello[::2], hello[1::2], strict=True))
    if facts.get(b"mode") == b"cluster":
        raise ClusterError(
            "redis_url: Redis Cluster is not supported, because one script updates keys in "
            "several hash slots",
            hint="use one server or Sentinel, and shard by agent: docs/how-to/replication.md",
        )
    if facts.get(b"mode") == b"sentinel":
        raise ClusterError(
            "redis_url: this address is a Sentinel, not a Redis server",
            hint="write redis+sentinel://host:port,host:port/name-of-the-primary",
        )
    if facts.get(b"role") == b"replica":
        raise ReadOnlyError(
            "this server is a read only replica; point redis_url at the primary or the Sentinels"
        )


async def discover_primary(endpoint: RedisEndpoint) -> tuple[str, int]:
    """Ask all Sentinels at once, and return the healthy primary with the newest epoch.

    A Sentinel that missed a failover still names the old primary, so the first response is not
    enough. A majority is, because a failover needs one too.
    """
    tasks = [
        asyncio.create_task(_ask_sentinel(endpoint, *sentinel)) for sentinel in endpoint.sentinels
    ]
    views: list[tuple[int, str, int]] = []
    problems: set[str] = set()
    try:
        for task in asyncio.as_completed(tasks):
            view = await task
            if isinstance(view, str):
                problems.add(view)
                continue
            views.append(view)
            if len(views) > len(tasks) // 2:
                break
    finally:
        for pending in tasks:
            pending.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    if not views:
        reasons = "; ".join(sorted(problems))
        raise MasterNotFoundError(f"Sentinel gave no primary for {endpoint.service!r}: {reasons}")
    _epoch, host, port = max(views)
    return host, port


async def _ask_sentinel(
    endpoint: RedisEndpoint, host: str, port: int
) -> tuple[int, str, int] | str:
    """Return the primary's epoch, host and port as one Sentinel sees them, or the problem."""
    sentinel = replace(
        endpoint,
        host=host,
        port=port,
        sentinels=(),
        database=0,
        protocol=2,
        username=endpoint.sentinel_username or "",
        password=endpoint.sentinel_password,
    )
    connection = connection_to(sentinel, SENTINEL_TIMEOUT_S)
    client: Any = _client_on(lambda: connection, sentinel.protocol)
    try:
        state = (await client.sentinel_masters()).get(endpoint.service)
    except AuthenticationError, NoPermissionError:
        return "login refused, check redis_sentinel_username and redis_sentinel_password"
    except (RedisError, OSError) as error:
        return str(error)
    finally:
        # Close the socket without suspending: a cancellation inside `aclose` would leak it.
        await connection.disconnect(nowait=True)
        await client.aclose()
    if state is None:
        return "it monitors no primary of that name"
    if not Sentinel([]).check_master_state(state, endpoint.service):  # type: ignore[no-untyped-call, unused-ignore]
        return "the primary is down and no replica has been promoted yet"
    return int(state["config-epoch"]), state["ip"], state["port"]


def tls_context(endpoint: RedisEndpoint) -> ssl.SSLContext:
    """Load the certificates. Blocks. The `ConnectionError` names the setting at fault."""
    setting = f"redis_ca_file {endpoint.ca_file}"
    try:
        authorities = None
        if endpoint.ca_file:
            # Bundles have non-ASCII comments. An empty string would select the system's CAs.
            bundle = files.read_text(endpoint.ca_file)
            authorities = bundle.encode("ascii", "ignore").decode() + "\n"
        context = ssl.create_default_context(cadata=authorities)
        if endpoint.cert_file:
            setting = "redis_cert_file or redis_key_file (a matching, unencrypted PEM pair)"
            # Without a password, OpenSSL would prompt on the terminal for an encrypted key.
            context.load_cert_chain(endpoint.cert_file, endpoint.key_file, password="")
    except files.FileError as error:
        raise RedisConnectionError(f"TLS: {setting} {error.problem}") from None
    except OSError as error:
        raise RedisConnectionError(f"TLS: cannot load {setting}: {error.strerror}") from None
    return context


class ReplicaAck:
    """Waits until replicas have a connection's writes. Use one instance per connection.

    `WAITAOF` confirms that the replicas have the writes on disk. `WAIT` confirms only that they
    received them, and is used if the server or the ACL lacks `WAITAOF`.
    """

    def __init__(self, endpoint: RedisEndpoint) -> None:
        self.required = endpoint.min_replicas
        self.timeout_ms = endpoint.replica_timeout_ms
        self._on_disk = True

    async def wait(self, connection: Any) -> None:
        """Return once enough replicas have confirmed. Raises `NotReplicatedError` on timeout."""
        if not self.required:
            return
        confirmed = await self._count_replicas(connection)
        if confirmed < self.required:
            need = "be connected and have appendonly yes" if self._on_disk else "be connected"
            raise NotReplicatedError(
                f"{confirmed} of {self.required} replicas confirmed a write within "
                f"{self.timeout_ms} ms (redis_min_replicas); replicas must {need}"
            )

    async def _count_replicas(self, connection: Any) -> int:
        """Return how many replicas confirmed the connection's writes before the timeout."""
        if self._on_disk:
            try:
                counts = await _call(connection, "WAITAOF", 0, self.required, self.timeout_ms)
                return int(counts[1])  # the first count is of the primary itself
            except ResponseError as error:
                is_denied = isinstance(error, NoPermissionError)
                is_unknown = "unknown command" in str(error)
                if not (is_denied or is_unknown):
                    raise
                self._on_disk = False
        return int(await _call(connection, "WAIT", self.required, self.timeout_ms))


async def _call(connection: Any, *words: str | int) -> Any:
    # redis-py would reconnect silently, and a new connection has no writes to wait for.
    if not connection.is_connected:
        raise RedisConnectionError("the connection was closed")
    await connection.send_command(*words, check_health=False)
    return await connection.read_response()
