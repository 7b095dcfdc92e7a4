"""Peer authorisation on the runner's socket, with fake credentials on real connections."""

import asyncio
import contextlib
import os
import socket
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from corral.core.errors import UnavailableError
from corral.core.system import sockets
from corral.runner import main, server
from corral.runner.active_runs import RunRequest
from corral.runner.protocol import messages as protocol
from corral.runner.protocol.messages import (
    Event,
    Hello,
    Query,
    Rejected,
    RunPhase,
    RunState,
    Welcome,
)
from corral.runner.server import RunnerServer

WELCOME = Welcome(1, "a-runner", "a-boot")


@pytest.mark.parametrize(
    ("daemon_uid", "served", "mode"),
    [
        (None, {1000, 0}, 0o600),
        (1000, {1000, 0}, 0o600),
        (2000, {2000, 0}, 0o666),  # and not its own uid, which every run has
        (0, {0}, 0o666),
    ],
)
def test_allowed_uids_and_socket_mode(daemon_uid: int | None, served: set[int], mode: int) -> None:
    assert main.socket_access(daemon_uid, 1000) == (frozenset(served), mode)


class Served:
    """A server and what it was told. `peer` is the uid that every connection seems to have."""

    def __init__(self, path: Path, monkeypatch: pytest.MonkeyPatch, *uids: int) -> None:
        self.path = path
        self.requests: list[RunRequest] = []
        self.losses = 0
        self.peer = os.getuid()
        monkeypatch.setattr(server, "_peer_uid", lambda _: self.peer)
        listener, _ = sockets.listen(path, "runtime_dir")
        self.server = RunnerServer(listener, "scout", WELCOME, uids, self._lost)

    def _lost(self) -> None:
        self.losses += 1

    async def ask(self, *requests: protocol.Request) -> list[Event]:
        """Everything that the server answers until it closes, or for each request one event."""
        reader, writer = await asyncio.open_unix_connection(self.path)
        events: list[Event] = []
        try:
            writer.writelines(protocol.encode_request(request) for request in requests)
            with contextlib.suppress(ConnectionResetError):  # it closed with requests unread
                while len(events) < len(requests) and (line := await reader.readline()):
                    events.append(protocol.decode_event(line.removesuffix(b"\n")))
        finally:
            writer.close()
        return events


@pytest.fixture
def made(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Served:
    """Not in a coroutine: the runner, too, makes its socket before it serves anybody."""
    return Served(tmp_path / "runner.sock", monkeypatch, 1000, 0)


@pytest.fixture
async def served(made: Served) -> AsyncIterator[Served]:
    await made.server.start(made.requests.append)
    yield made
    made.server.close()


HELLO = Hello(1, "scout", "a-ledger")


@pytest.mark.parametrize("uid", [1000, 0])
async def test_own_uid_and_root_are_served(served: Served, uid: int) -> None:
    served.peer = uid
    assert await served.ask(HELLO) == [WELCOME]


@pytest.mark.parametrize("uid", [1001, 65534, 2**32 - 1])
async def test_other_uids_are_rejected_on_connect(served: Served, uid: int) -> None:
    served.peer = uid
    assert await served.ask(HELLO, Query((("t", 1),))) == [
        Rejected(f"uid {uid} is not served here")
    ]
    assert served.requests == []
    assert not served.server.connected


def test_the_peer_is_the_one_that_the_kernel_names() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        assert server._peer_uid(ours) == os.getuid()


async def test_requests_are_handled_in_order(
    served: Served,
) -> None:
    served.server.send(RunState("dropped", 1, RunPhase.UNKNOWN, None))  # nobody is there
    query = Query((("t", 1),))
    served.peer = 1000

    def answer(request: RunRequest) -> None:
        served.requests.append(request)
        served.server.send(RunState("t", 1, RunPhase.UNKNOWN, None))

    served.server.handle = answer
    state = RunState("t", 1, RunPhase.UNKNOWN, None)
    assert await served.ask(HELLO, query, query) == [WELCOME, state, state]
    assert served.requests == [query, query]


async def test_a_daemon_that_does_not_read_is_disconnected(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "SEND_BUFFER_MAX_BYTES", 100_000)
    served.peer = 1000
    reader, writer = await asyncio.open_unix_connection(served.path)
    writer.write(protocol.encode_request(HELLO))
    await reader.readline()
    sent = 0
    while served.server.connected:
        served.server.send(Rejected("x" * 50_000))
        await asyncio.sleep(0)
        sent += 1
        assert sent < 1000
    assert served.losses == 1
    writer.close()


def test_the_lock_is_awaited_briefly(
    tmp_path: Path,
) -> None:
    held = server.lock(tmp_path / "runner.lock")
    release = threading.Timer(0.1, os.close, [held])
    release.start()
    os.close(server.lock(tmp_path / "runner.lock"))
    release.join()


def test_the_lock_of_another_runner_is_refused_in_the_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "LOCK_WAIT_S", 0.05)
    held = server.lock(tmp_path / "runner.lock")
    with pytest.raises(UnavailableError, match="another runner holds"):
        server.lock(tmp_path / "runner.lock")
    os.close(held)
