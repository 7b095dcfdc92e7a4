"""Large files pass through the gateway, a 256 MB Redis and cowboy in bounded memory."""

import asyncio
import base64
import io
import json
import random
import re
from pathlib import Path

import aiohttp

from corral.local.servers.wait import until_async
from corral.local.stack.cowboy import DAEMON, REDIS, RUNNER
from tests.contract.kit import AGENT, PAIRS, House
from tests.harness.gateway_process import SOURCE, TOKEN, GatewayProcess

FILES = 100
FILE_BYTES = 5 * 1024 * 1024
MEMORY_MAX_MIB = 200
WAIT_S = 400


def peak_mib(pid):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) // 1024


async def call(http, method, params):
    """Return the result, or None if the request should be retried."""
    body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    headers = {"Authorization": f"Bearer {TOKEN}", "A2A-Version": "1.0"}
    url, data = f"http://localhost/a2a/{AGENT}/", io.BytesIO(json.dumps(body).encode())
    try:
        async with http.post(url, data=data, headers=headers) as response:
            return (await response.json())["result"] if response.ok else None
    except aiohttp.ClientError:
        return None


def send_params(number, file):
    parts = [{"text": f"m{number}\n"}, file]
    message = {"messageId": f"m{number}", "role": "ROLE_USER", "parts": parts}
    return {"message": message, "configuration": {"returnImmediately": True}}


async def test_each_file_is_answered_once_despite_kills(tmp_path, seed):
    rng, log = random.Random(seed), tmp_path / "starts"
    kill_at = rng.randint(20, 80)
    runner = {"kind": "exec", "command": ["sh", "-c", f"tee -a {log}; sleep 1"]}
    file = {"raw": base64.b64encode(rng.randbytes(FILE_BYTES)).decode(), "filename": "a.bin"}
    changes = {SOURCE: {"runner": runner, "reclaim_idle_ms": 600_000}}
    async with House(PAIRS[0], only=(SOURCE,), changes=changes) as house:
        await house.start()
        gateway = GatewayProcess(house.base / "gateway", house.topology, AGENT)
        uploads, peaks = asyncio.Semaphore(4), {}
        http = aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(gateway.place)))

        async def send(number):
            params = send_params(number, file)
            async with uploads:
                await until_async(lambda: call(http, "SendMessage", params), WAIT_S, "an upload")

        async def completed(count):
            page = await call(http, "ListTasks", {"status": "TASK_STATE_COMPLETED", "pageSize": 1})
            return page and page["totalSize"] >= count

        def measure():
            pids = {
                name: house.supervisor.services[name].process.pid
                for name in (DAEMON, RUNNER, REDIS)
            }
            for name, pid in (pids | {"gateway": gateway.process.pid}).items():
                peaks[name] = max(peaks.get(name, 0), peak_mib(pid))

        gateway.start()
        try:
            await asyncio.gather(*map(send, range(FILES)))
            await until_async(lambda: completed(kill_at), WAIT_S, "some replies")
            measure()
            gateway.kill()
            await house.slay(DAEMON)
            gateway.start()
            await house.start(DAEMON)
            await until_async(lambda: completed(FILES), WAIT_S, "all replies")
            measure()
        finally:
            gateway.kill()
            await http.close()
    print(f"peak MiB: {peaks}")  # noqa: T201
    assert sorted(log.read_text().split()) == sorted(f"m{n}" for n in range(FILES))
    assert max(peaks.values()) < MEMORY_MAX_MIB, peaks
