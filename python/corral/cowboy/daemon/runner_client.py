"""The daemon's side of the runner protocol: one connection that reconnects automatically.

Requests are never queued for a later connection. Those sent on a lost connection may or may not
have arrived, so after ``on_connected`` the daemon queries all its open turns.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import cast

from corral.core import logs
from corral.core.backoff import Backoff
from corral.core.errors import UnavailableError
from corral.runner.protocol import messages as domain
from corral.runner.protocol.frames import FrameError, FrameSplitter
from corral.runner.protocol.messages import (
    Clone,
    Clones,
    Hello,
    PrepareRequest,
    Rejected,
    Request,
    RunnerEvent,
    Welcome,
)

HELLO_TIMEOUT_S = 5.0
CLONES_TIMEOUT_S = 25.0  # longer than the runner waits for git
RETRY_INITIAL_S = 0.05
RETRY_MAX_S = 0.5
# Drop the connection if the runner stops reading. A new one starts with a query.
SEND_BUFFER_MAX_BYTES = 64 * 1024 * 1024

_log = logs.get("cowboy.runner_client")


class RunnerClient:
    """The client for one agent's runner.

    All callbacks run in the event loop and must not block. ``on_connected`` is called after the
    runner's response to the hello. ``on_lost`` is called once when that connection ends, even if
    `run` is cancelled. Events are delivered only between the two.
    """

    def __init__(
        self,
        path: Path,
        agent: str,
        ledger: str,
        on_event: Callable[[RunnerEvent], None],
        on_connected: Callable[[], None],
        on_lost: Callable[[], None],
    ) -> None:
        self._path = path
        self._hello = Hello(domain.PROTOCOL_VERSION, agent, ledger)
        self._on_event = on_event
        self._on_connected = on_connected
        self._on_lost = on_lost
        self._connection: _Connection | None = None

    @property
    def connected(self) -> bool:
        """Whether a runner has answered the hello on a connection that is still open."""
        return self._connection is not None

    @property
    def runner_id(self) -> str | None:
        """The connected runner's id. A new id means that the previous runner died."""
        return None if self._connection is None else self._connection.runner_id

    async def run(self) -> None:
        """Connect, and reconnect with backoff, until cancelled."""
        backoff = Backoff(RETRY_INITIAL_S, RETRY_MAX_S)
        while True:
            if await self._serve_once():
                backoff.reset()
            await asyncio.sleep(backoff.next_s())

    def prepare(self, request: PrepareRequest) -> bool:
        """Return False if disconnected. Raises `FrameError` if the request is too large."""
        return self._send(request)

    def go(self, turn: str, attempt: int) -> bool:
        return self._send(domain.Go(turn, attempt))

    def query(self, turns: Iterable[tuple[str, int]]) -> bool:
        """Query turns. The runner responds with one `RunState` per turn, in order."""
        pending = list(turns)
        step = domain.QUERY_MAX_TURNS
        chunks = [tuple(pending[at : at + step]) for at in range(0, len(pending), step)]
        return all(self._send(domain.Query(chunk)) for chunk in chunks) and self.connected

    def kill(self, turn: str, attempt: int, reason: str) -> bool:
        return self._send(domain.Kill(turn, attempt, reason))

    def forget(self, turn: str, attempt: int) -> bool:
        return self._send(domain.Forget(turn, attempt))

    async def list_clones(self, *, sizes: bool = False) -> tuple[Clone, ...]:
        """Raises `UnavailableError`."""
        connection = self._connection
        if connection is None or not self._send(domain.ListClones(sizes)):
            raise UnavailableError("the runner is not connected", hint="see corral doctor")
        # Concurrent callers share one response.
        response = connection.clones.setdefault(sizes, asyncio.Future())
        await asyncio.wait([response], timeout=CLONES_TIMEOUT_S)
        if response.cancelled() or not response.done():
            raise UnavailableError("the runner did not respond", hint="try again")
        return response.result()

    async def ping(self, timeout_s: float) -> bool:
        """Whether the runner responds in time. It responds to each hello, also to a repeated one.

        A timeout leaves the connection open: the runner would take its loss for the daemon's death.
        """
        connection = self._connection
        if connection is None:
            return False
        if connection.answered.is_set():  # concurrent callers share one response
            connection.answered.clear()
            self._send(self._hello)
        with suppress(TimeoutError):
            await asyncio.wait_for(connection.answered.wait(), timeout_s)
        return connection.answered.is_set() and not connection.lost.is_set()

    def _send(self, request: Request) -> bool:
        frame = domain.encode_request(request)
        return self._connection is not None and self._connection.send(frame)

    async def _serve_once(self) -> bool:
        """Serve one connection until it is lost. Return whether the handshake succeeded."""
        loop = asyncio.get_running_loop()
        connection = _Connection(self._on_welcome, self._on_event)
        try:
            await loop.create_unix_connection(lambda: connection, str(self._path))
        except OSError as error:
            _log.debug("runner_unreachable", path=str(self._path), errno=error.errno)
            return False
        try:
            connection.send(domain.encode_request(self._hello))
            async with asyncio.timeout(HELLO_TIMEOUT_S):
                await connection.answered.wait()
            await connection.lost.wait()
        except TimeoutError:
            _log.warning("runner_hello_timeout", path=str(self._path), timeout_s=HELLO_TIMEOUT_S)
        finally:
            connection.abort()
            self._on_disconnect(connection)
            await connection.lost.wait()
        return connection.runner_id is not None

    def _on_welcome(self, connection: _Connection) -> None:
        self._connection = connection
        _log.info("runner_connected", runner=connection.runner_id)
        self._on_connected()

    def _on_disconnect(self, connection: _Connection) -> None:
        if self._connection is not connection:
            return
        self._connection = None
        _log.warning("runner_lost", runner=connection.runner_id)
        self._on_lost()


class _Connection(asyncio.Protocol):
    def __init__(
        self,
        on_welcome: Callable[[_Connection], None],
        on_event: Callable[[RunnerEvent], None],
    ) -> None:
        self._on_welcome = on_welcome
        self._on_event = on_event
        self._frames = FrameSplitter(domain.FRAME_MAX_BYTES)
        self._transport: asyncio.Transport | None = None
        self._open = False
        self.runner_id: str | None = None
        self.answered = asyncio.Event()
        self.lost = asyncio.Event()
        self.clones: dict[bool, asyncio.Future[tuple[Clone, ...]]] = {}  # by `sizes`

    def send(self, frame: bytes) -> bool:
        if not self._open or self._transport is None:
            return False
        self._transport.write(frame)
        if self._transport.get_write_buffer_size() > SEND_BUFFER_MAX_BYTES:
            _log.error("runner_not_reading", buffered_bytes=SEND_BUFFER_MAX_BYTES)
            self.abort()
        return self._open

    def abort(self) -> None:
        self._open = False
        if self._transport is not None:
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._open = True

    def data_received(self, data: bytes) -> None:
        try:
            for line in self._frames.feed(data):
                if not self._open:
                    return
                self._handle_event(domain.decode_event(line))
        except FrameError as error:
            _log.error("runner_frame_invalid", error=str(error))
            self.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._open = False
        self.answered.set()
        self.lost.set()
        while self.clones:
            self.clones.popitem()[1].cancel()

    def _handle_event(self, event: domain.Event) -> None:
        match event:
            case Welcome(protocol, runner):
                if protocol != domain.PROTOCOL_VERSION:
                    raise FrameError(f"the runner speaks protocol {protocol}")
                if self.answered.is_set():
                    raise FrameError("a second hello response")
                self.answered.set()
                if self.runner_id is None:
                    self.runner_id = runner
                    self._on_welcome(self)
            case Rejected(reason):
                _log.error("runner_rejected", reason=reason)
                self.abort()
            case Clones(clones, sizes):
                if sizes in self.clones:
                    self.clones.pop(sizes).set_result(clones)
            case _ if self.runner_id is not None:
                self._on_event(event)
            case _:
                raise FrameError("an event before the hello response")
