"""A Redis connection without retries, and the classification of Redis errors.

Each command is sent once. A lost response raises `Unreachable`. A cancelled or failed read closes
the connection, so that a late response is never mistaken for the next command's.
"""

from collections.abc import Sequence
from typing import Any, Self

from hiredis import pack_command
from redis.asyncio.connection import Connection
from redis.exceptions import (
    AuthenticationError,
    BusyLoadingError,
    MasterDownError,
    NoPermissionError,
    NoScriptError,
    OutOfMemoryError,
    ReadOnlyError,
    RedisError,
    ResponseError,
)
from redis.exceptions import ConnectionError as RedisConnectionError
from redis.exceptions import TimeoutError as RedisTimeoutError

from corral.core.errors import CorralError
from corral.core.redis import connection as redis
from corral.cowboy.settings import RedisEndpoint

Reply = Any

# Transient errors: the same command may succeed later, so they spend no attempt.
_LATER = (
    "LOADING",
    "BUSY ",
    "MASTERDOWN",
    "MISCONF",
    "READONLY",
    "CLUSTERDOWN",
    "TRYAGAIN",
    "NOREPLICAS",
    "FAILOVER",
    "UNBLOCKED",
)
TLS_HINT = "check redis_ca_file, redis_cert_file and redis_key_file"
connection_to = redis.connection_to


class RedisFault(CorralError):
    """A Redis command failed."""

    code = "redis"
    exit_code = 69


class Unreachable(RedisFault):
    """No connection, or no response in time. The command may have been executed."""

    code = "redis_unreachable"


class NotNow(RedisFault):
    """Redis is temporarily unavailable (loading, busy, read-only, disk error)."""

    code = "redis_not_now"


class Full(NotNow):
    """`maxmemory` is reached. Nothing is lost; work resumes when memory is freed."""

    code = "redis_full"


class NotReplicated(RedisFault):
    """Too few replicas confirmed a write (`redis_min_replicas`)."""

    code = "redis_not_replicated"


class Denied(RedisFault):
    """Authentication failed: wrong credential, or the identity does not exist."""

    code = "redis_denied"


class Refused(RedisFault):
    """Redis rejected the command: the ACL forbids it, or a key has the wrong type."""

    code = "redis_refused"


class NoGroup(RedisFault):
    """The consumer group or its stream is gone."""

    code = "redis_no_group"


class ScriptGone(RedisFault):
    """A script is no longer in the server's cache. cowboy reloads it."""

    code = "redis_script_gone"


def classify_error_text(text: str) -> RedisFault:
    """Classify a Redis error message by its first word, the error code."""
    if text.startswith("OOM"):
        return Full(
            "Redis has reached maxmemory",
            hint="raise maxmemory, or wait for the trim: docs/runbooks/storage.md#redis-is-full",
        )
    if text.startswith(_LATER):
        return NotNow(f"Redis is unavailable: {text[:120]}")
    if text.startswith(("NOAUTH", "WRONGPASS")):
        return Denied("Redis refused the credential", hint="check the identity and its secret")
    if text.startswith("NOGROUP"):
        return NoGroup("the consumer group is gone")
    if text.startswith("NOSCRIPT"):
        return ScriptGone("a script is gone")
    return Refused(f"Redis refused: {text[:160]}")


def classify_exception(error: BaseException) -> RedisFault:
    """Classify an exception from the client library."""
    if isinstance(error.__cause__, AuthenticationError):  # wrapped while connecting
        error = error.__cause__
    text = str(error)
    if isinstance(error, redis.NotReplicatedError):
        return NotReplicated(text, hint="see docs/how-to/replication.md")
    if isinstance(error, OutOfMemoryError):
        return classify_error_text("OOM")
    if isinstance(error, BusyLoadingError | MasterDownError | ReadOnlyError):
        return NotNow(f"Redis is unavailable: {text[:120]}")
    if isinstance(error, NoScriptError):
        return classify_error_text("NOSCRIPT")
    if isinstance(error, NoPermissionError):
        return Refused(f"Redis refused: {text[:160]}", hint="check the ACL of this identity")
    if isinstance(error, AuthenticationError):
        return classify_error_text("WRONGPASS")
    if isinstance(error, RedisTimeoutError | TimeoutError):
        return Unreachable("Redis timed out")
    if isinstance(error, RedisConnectionError | OSError | EOFError):
        tls = any(word in text for word in ("SSL", "TLS"))
        return Unreachable(f"no connection to Redis: {text[:300]}", hint=TLS_HINT if tls else "")
    if isinstance(error, ResponseError):
        return classify_error_text(text)
    return Refused(f"Redis: {type(error).__name__}: {text[:160]}")


class Wire:
    """A dedicated Redis connection. Commands are sent once and responses arrive in order."""

    def __init__(self, connection: Connection, replicas: redis.ReplicaAck | None = None) -> None:
        self._connection: Any = connection
        self._replicas = replicas

    @classmethod
    def to(cls, endpoint: RedisEndpoint, timeout_s: float) -> Self:
        """Return an unopened wire that follows the endpoint's replication settings."""
        if not endpoint.min_replicas:
            return cls(connection_to(endpoint, timeout_s))
        timeout_s = max(timeout_s, endpoint.replica_timeout_ms / 1000 + 1)
        return cls(connection_to(endpoint, timeout_s), redis.ReplicaAck(endpoint))

    async def connect(self) -> None:
        try:
            await self._connection.connect()
        except (RedisError, OSError, TimeoutError) as error:
            raise classify_exception(error) from error

    async def require_primary(self) -> None:
        """Raise `NotNow` on a replica, and `ClusterError` on a Cluster node or a Sentinel."""
        try:
            redis.require_primary(await self.call("HELLO"))
        except ReadOnlyError as error:
            raise classify_exception(error) from error

    async def wait_for_replicas(self) -> None:
        """Wait until the required replicas have this connection's writes. Raises `RedisFault`."""
        if self._replicas is None:
            return
        try:
            await self._replicas.wait(self._connection)
        except (RedisError, OSError, EOFError) as error:
            raise classify_exception(error) from error

    async def close(self) -> None:
        await self._connection.disconnect(nowait=True)

    async def call(self, *args: Any) -> Reply:
        """Send one command and return its response. Raises `RedisFault`."""
        (reply,) = await self.pipeline([args])
        if isinstance(reply, RedisFault):
            raise reply
        return reply

    async def pipeline(self, commands: Sequence[Sequence[Any]]) -> list[Reply]:
        """Send commands in one write. A rejected command yields a `RedisFault` in the list.

        Raises `Unreachable` and closes the connection if any response is missing. Cancellation also
        closes the connection.
        """
        connection = self._connection
        try:
            if not connection.is_connected:
                await self.connect()
            # The client library's pure-Python packing would take a third of the daemon's CPU time.
            packed = b"".join([pack_command(tuple(command)) for command in commands])
            await connection.send_packed_command(packed, check_health=False)
            replies: list[Reply] = []
            for _ in commands:
                try:
                    replies.append(await connection.read_response())
                except ResponseError as error:
                    replies.append(classify_exception(error))
        except (RedisError, OSError, TimeoutError, EOFError) as error:
            await connection.disconnect(nowait=True)
            raise classify_exception(error) from error
        except BaseException:
            await connection.disconnect(nowait=True)
            raise
        return replies
