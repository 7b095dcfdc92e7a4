"""The location of an agent's streams, the Redis login, and the connection."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast

from corral.core import files
from corral.core.redis.urls import RedisEndpoint

if TYPE_CHECKING:
    import redis.asyncio

SOURCE: Final = "a2a"
ANSWER_TIMEOUT_S: Final = 20.0
PASSWORD_MAX_BYTES: Final = 4_096


@dataclass(frozen=True, slots=True)
class Stream:
    """One agent's inbox and outbox, and the identity that may use them."""

    agent: str
    server: RedisEndpoint  # without the password
    password_file: Path
    source: str = SOURCE

    @property
    def inbox(self) -> str:
        return f"{self.agent}:{self.source}:inbox"

    @property
    def outbox(self) -> str:
        return f"{self.agent}:{self.source}:outbox"

    @property
    def sent(self) -> str:
        """The hash that holds the fence and the deduplication keys."""
        return f"{self.agent}:{self.source}:sent"

    def password(self) -> str:
        """Read the password file. Blocks. The `ConfigError` never quotes its content."""
        return files.read_secret(self.password_file, PASSWORD_MAX_BYTES)


async def connect(stream: Stream, *, timeout_s: float = ANSWER_TIMEOUT_S) -> redis.asyncio.Redis:
    """Open a connection to the primary. Raises `RedisError`, `OSError` or `ConfigError`."""
    # The settings import this module, and `status` needs no Redis.
    from corral.core.redis import connection

    login = replace(stream.server, password=await asyncio.to_thread(stream.password))
    return await connection.connect(login, timeout_s)


async def run_command(client: redis.asyncio.Redis, *words: str | bytes | int) -> Any:
    """Run one command and return its response."""
    run = cast(Callable[..., Awaitable[Any]], client.execute_command)
    reply = await run(*words)
    reraise_cancellation()
    return reply


def reraise_cancellation() -> None:
    """Raise a pending cancellation, which redis-py may swallow while it connects."""
    task = asyncio.current_task()
    if task is not None and task.cancelling():
        raise asyncio.CancelledError
