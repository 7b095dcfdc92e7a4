"""`gateway run` rejects invalid settings and a second instance."""

import asyncio
import json
import signal
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import NoReturn

import aiohttp
import pytest

from corral.core.settings import load
from corral.gateway import daemon
from corral.gateway.relay import Relay
from corral.gateway.settings import GatewaySettings
from corral.local.servers.ports import free_port
from corral.local.servers.wait import until_async
from corral.local.stack.topology import base_environment
from tests.contract.cowboy.test_redis_setup import second_server
from tests.contract.kit import AGENT, House
from tests.harness.gateway_process import GatewayProcess

WAIT_S = 60


def environment(folder: Path, **changes: str) -> dict[str, str]:
    for name in ("token", "password"):
        (folder / name).write_text(f"a-{name}")
    agents = {"scout": {"password_file": str(folder / "password")}}
    given = {
        "GATEWAY_SOCKET": str(folder / "s"),
        "GATEWAY_STATE_DIR": str(folder),
        "GATEWAY_REDIS_URL": f"unix://{folder / 'redis'}",
        "GATEWAY_AGENTS": json.dumps(agents),
        "GATEWAY_CLIENTS": json.dumps({"ann": str(folder / "token")}),
    }
    return base_environment() | given | changes


async def start(given: Mapping[str, str], *words: str) -> asyncio.subprocess.Process:
    return await asyncio.create_subprocess_exec(
        sys.executable, "-P", "-m", "corral.gateway.main", *words,
        env=given, stderr=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.DEVNULL,
    )  # fmt: skip


async def ended(given: Mapping[str, str], *words: str) -> tuple[int | None, str]:
    process = await start(given, *words)
    _, err = await process.communicate()
    return process.returncode, err.decode()


async def test_the_daemon_runs_once_and_stops_on_request(tmp_path: Path) -> None:
    """Redis is away all the time: messages are taken, and nothing else is affected."""
    given = environment(tmp_path)
    process = await start(given, "run")
    try:

        async def listens() -> bool:
            return (tmp_path / "s").exists()

        await until_async(listens, WAIT_S, "the gateway to listen")
        libraries = await asyncio.to_thread(Path(f"/proc/{process.pid}/maps").read_text)
        assert "pydantic_core" not in libraries
        status, err = await ended(given, "run")
        assert (status, "another gateway serves" in err) == (69, True)
    finally:
        process.send_signal(signal.SIGTERM)
        await process.communicate()
    assert process.returncode == 0
    assert not (tmp_path / "s").exists()


def peak_mib(pid):
    return int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024


async def test_stalled_uploads_use_bounded_memory_and_block_nobody(tmp_path):
    socket, writers = tmp_path / "s", []
    head = b"POST /a2a/scout/ HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer a-token\r\n"

    async def listed():
        headers = {"Authorization": "Bearer a-token", "A2A-Version": "1.0"}
        call = {"jsonrpc": "2.0", "id": 1, "method": "ListTasks"}
        async with (
            aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(socket))) as http,
            http.post("http://localhost/a2a/scout/", json=call, headers=headers) as response,
        ):
            return (await response.json())["result"]["tasks"]

    process = await start(environment(tmp_path), "run")
    try:
        while b"serving" not in await process.stderr.readuntil():
            pass
        assert await listed() == []
        before = await asyncio.to_thread(peak_mib, process.pid)
        for _ in range(300):
            writers.append((await asyncio.open_unix_connection(socket))[1])
            writers[-1].write(head + b"Content-Length: 1000001\r\n\r\n" + bytes(1_000_000))
            await writers[-1].drain()
        assert await listed() == []
        assert await asyncio.to_thread(peak_mib, process.pid) - before < 64
    finally:
        for writer in writers:
            writer.transport.abort()
        process.kill()
        await process.communicate()


class Broken(Relay):
    """As if nobody had foreseen what its leg meets."""

    async def _connect(self) -> NoReturn:
        raise KeyError("some words")


async def test_an_internal_relay_error_stops_the_gateway(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in environment(tmp_path).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(daemon, "Relay", Broken)
    with pytest.raises(ExceptionGroup) as found:
        await daemon.run(load(GatewaySettings))
    assert found.group_contains(KeyError)
    assert not (tmp_path / "s").exists()


@pytest.mark.parametrize(
    ("changes", "wrong"),
    [
        ({"GATEWAY_AGENTS": "{}"}, "agents"),
        ({"GATEWAY_AGENTS": '{"Scout": {"password_file": "/x"}}'}, "agents"),
        ({"GATEWAY_AGENTS": '{"scout": {"password": "secret"}}'}, "agents.scout"),
        ({"GATEWAY_CLIENTS": "{}"}, "clients"),
        ({"GATEWAY_BASE_URL": "ftp://x"}, "base_url"),
        ({"GATEWAY_SOCKET_MODE": "01000"}, "socket_mode"),
        ({"GATEWAY_REDIS_URL": "redis://u:secret@h"}, "redis_url"),
        ({"GATEWAY_RETENTION_S": "1"}, "retention_s"),
    ],
)
async def test_settings_that_are_wrong(tmp_path: Path, changes: dict[str, str], wrong: str) -> None:
    status, err = await ended(environment(tmp_path, **changes), "check-config")
    assert status == 78
    assert err.startswith(f"corral-gateway: {wrong}")
    assert "secret" not in err


async def test_settings_that_are_right(tmp_path: Path) -> None:
    assert (await ended(environment(tmp_path), "check-config"))[0] == 0


@pytest.mark.parametrize("held", ["", "two words", "t\xfc"])
async def test_an_invalid_token_file_is_rejected(tmp_path: Path, held: str) -> None:
    given = environment(tmp_path)
    (tmp_path / "token").write_bytes(held.encode("latin-1"))
    status, err = await ended(given, "run")
    assert status == 78
    assert "clients.ann" in err
    assert "words" not in err


async def test_two_clients_need_two_tokens(tmp_path: Path) -> None:
    token = str(tmp_path / "token")
    clients = json.dumps({"ann": token, "bob": token})
    status, err = await ended(environment(tmp_path, GATEWAY_CLIENTS=clients), "run")
    assert (status, "same token" in err) == (78, True)


async def test_redis_cluster_is_refused_at_start(one_backend, tmp_path):
    cluster = {"cluster-enabled": "yes", "port": free_port(), "cluster-port": free_port()}
    async with House(one_backend, only=("echo",)) as house, second_server(house, cluster) as redis:
        given = base_environment() | GatewayProcess(tmp_path / "g", house.topology, AGENT).environ
        status, err = await ended(given | {"GATEWAY_REDIS_URL": f"unix://{redis.socket}"}, "run")
    assert (status, "Redis Cluster is not supported" in err) == (78, True)
