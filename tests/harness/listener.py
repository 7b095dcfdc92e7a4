"""Bases of the test proxies: listen, serve each connection in a task, and stop all tasks."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable
from types import TracebackType
from typing import Self

CHUNK_BYTES = 1 << 16

Ends = tuple[asyncio.StreamReader, asyncio.StreamWriter]
Pumps = tuple[Awaitable[None], Awaitable[None]]


class Listener(ABC):
    """An async context manager that serves connections until it exits."""

    def __init__(self) -> None:
        self._links: set[asyncio.Task[None]] = set()
        self._listener: asyncio.Server | None = None

    @abstractmethod
    async def _listen(self) -> asyncio.Server:
        """Start listening, and call `_accept` for each connection."""

    @abstractmethod
    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection until it closes."""

    async def __aenter__(self) -> Self:
        self._listener = await self._listen()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._listener is not None:
            self._listener.close()
        for task in self._links:
            task.cancel()
        await asyncio.gather(*self._links, return_exceptions=True)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.get_running_loop().create_task(self._serve(reader, writer))
        self._links.add(task)
        task.add_done_callback(self._links.discard)


class Relay(Listener):
    """Connects each client to a server, and cuts both connections when either direction ends."""

    @abstractmethod
    async def _connect(self) -> Ends:
        """Open a connection to the server."""

    @abstractmethod
    def _pump(self, client: Ends, server: Ends) -> Pumps:
        """Return the coroutines that forward the requests and the responses."""

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers = [writer]
        try:
            server = await self._connect()
            writers.append(server[1])
            await _race(self._pump((reader, writer), server))
        except OSError:
            pass  # the server is unavailable; the client sees its connection close
        finally:
            for one in writers:
                one.transport.abort()


async def _race(pumps: Pumps) -> None:
    """Run both directions until one ends."""
    tasks = [asyncio.ensure_future(pump) for pump in pumps]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
