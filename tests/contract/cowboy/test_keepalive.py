"""TCP keepalive detects dead peers, and the systemd watchdog detects a hung ledger writer."""

import asyncio
import socket
import sqlite3
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from corral.cowboy.daemon import control_handlers
from corral.cowboy.daemon.service import Daemon
from corral.cowboy.settings import RedisEndpoint
from corral.cowboy.streams.connection import Wire, connection_to
from corral.local.servers.wait import until_true
from tests.contract.kit import TIMEOUT_S, Backend, House
from tests.harness.listener import Listener


class Agreeing(Listener):
    """Says OK to each command on a TCP port: enough of a server to log in."""

    port = 0

    async def _listen(self) -> asyncio.Server:
        server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self.port = server.sockets[0].getsockname()[1]
        return server

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            async for line in reader:
                if line.startswith(b"*"):
                    writer.write(b"+OK\r\n")
        finally:
            writer.close()


async def test_the_kernel_gives_up_a_dead_tcp_peer_within_half_a_minute() -> None:
    async with Agreeing() as server:
        endpoint = RedisEndpoint("agent-scout", "any", 2, host="127.0.0.1", port=server.port)
        connection: Any = connection_to(endpoint, TIMEOUT_S)
        wire = Wire(connection)
        await wire.connect()
        try:
            made = connection._writer.get_extra_info("socket")
            assert made.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            idle_s, interval_s, probes = (
                made.getsockopt(socket.IPPROTO_TCP, option)
                for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
            )
            assert idle_s + interval_s * probes <= 30
        finally:
            await wire.close()


@pytest.fixture
def manager(reachable: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """The socket at which systemd would hear from a daemon in this process."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as receiver:
        receiver.bind(str(reachable / "notify"))
        monkeypatch.setenv("NOTIFY_SOCKET", receiver.getsockname())
        yield receiver


def fed(manager: socket.socket) -> bool:
    """Whether the watchdog was fed since this was last asked."""
    lines: list[bytes] = []
    with suppress(BlockingIOError):
        while True:
            lines += manager.recv(4096).splitlines()
    return b"WATCHDOG=1" in lines


@asynccontextmanager
async def writer_hanging(daemon: Daemon) -> AsyncIterator[None]:
    """The thread of the ledger's writer stands still meanwhile."""
    entered, released = threading.Event(), threading.Event()

    def hang(_conn: sqlite3.Connection) -> None:
        entered.set()
        released.wait()

    hanging = asyncio.create_task(daemon.writer.submit(hang))
    try:
        await until_true(entered.is_set, TIMEOUT_S, "the writer to hang")
        yield
    finally:
        released.set()
        await hanging


async def test_the_watchdog_is_fed_only_while_the_writer_answers(
    one_backend: Backend,
    manager: socket.socket,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
) -> None:
    def missed() -> bool:
        return "ledger_writer_hangs" in capfd.readouterr().err

    monkeypatch.setattr(control_handlers, "HEARTBEAT_S", 0.02)
    async with House(one_backend, only=("echo",)) as house, house.inside() as daemon:
        await house.until(lambda: fed(manager), "the watchdog to be fed")
        with monkeypatch.context() as impatient:
            impatient.setattr(control_handlers, "WRITER_ANSWER_S", 0.02)
            async with writer_hanging(daemon):
                capfd.readouterr()
                await house.until(missed, "a beat without the writer's answer")
                fed(manager)  # by the beats before that one
                await house.until(missed, "another such beat")
                assert not fed(manager)
        await house.until(lambda: fed(manager), "the watchdog to be fed again")


@pytest.mark.suite("ci")
async def test_the_status_line_names_lost_entries_for_the_hosts_check(
    one_backend, manager, monkeypatch
):
    def is_named():
        with suppress(BlockingIOError):
            while b" | Fault: anomalies echo (incarnation_began): " not in manager.recv(4096):
                pass
            return True
        return False

    monkeypatch.setattr(control_handlers, "HEARTBEAT_S", 0.02)
    async with House(one_backend, only=("echo",)) as house, house.inside():
        await house.until_answered("echo", [await house.send("echo", "hello", channel="c")])
        await house.until_quiet("echo")
        assert not is_named()
        await house.admin("FLUSHALL")
        await house.until(is_named, "the fault in the status line")
