"""Cowboy's and TAMQ's sockets check the peer's uid before they handle a request."""

import asyncio
import os
import stat

import pytest

from corral.core.control_socket import ControlServer
from corral.core.errors import ConfigError
from corral.core.system import sockets
from corral.tamq.daemon import server

RUNNER_UID, OTHER_UID = 4242, 4243


@pytest.fixture
def ping_as(monkeypatch):
    real = sockets.credentials

    async def ping(uid, path):
        monkeypatch.setattr(sockets, "credentials", lambda peer: real(peer)._replace(uid=uid))
        reader, writer = await asyncio.open_unix_connection(path)
        try:
            writer.write(b'{"op": "ping"}\n')
            return await reader.readline()
        finally:
            writer.close()

    return ping


async def handle(*_):
    return {"handled": True}


@pytest.mark.parametrize(("also", "mode"), [(None, 0o600), (RUNNER_UID, 0o666)])
async def test_cowboy(tmp_path, ping_as, also, mode):
    path = tmp_path / "socket"
    async with ControlServer(path, {"ping": handle}, also=also):
        assert stat.S_IMODE(path.stat().st_mode) == mode
        assert b"handled" in await ping_as(os.getuid(), path)
        assert b"peer_denied" in await ping_as(OTHER_UID, path)
        assert (b"handled" if also else b"peer_denied") in await ping_as(RUNNER_UID, path)


async def test_tamq(tmp_path, ping_as):
    path, tamq = tmp_path / "socket", server.Server(handle)
    listener, _ = await asyncio.to_thread(server.listen, path)
    await tamq.start(listener)
    try:
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
        assert b"handled" in await ping_as(os.getuid(), path)
        assert b"who owns this TAMQ" in await ping_as(OTHER_UID, path)
    finally:
        await tamq.stop()


def test_tamq_needs_a_private_folder(tmp_path):
    tmp_path.chmod(0o777)
    with pytest.raises(ConfigError):
        server.listen(tmp_path / "socket")
