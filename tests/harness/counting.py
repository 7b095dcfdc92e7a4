"""Run a counting proxy without a sandbox: in this process, or in one that a crash point kills."""

import asyncio
import contextlib
import json
import socket
import sys

from corral.core import crashpoints
from corral.runner.network import proxy
from corral.runner.network.spec import LOOPBACK


def build_spec(origin, port, meter):
    route = {"port": port, "origin": origin, "path": "/v1", "header": "X-Api-Key"}
    spec = {"port": 0, "routes": [route | {"key": "dummy-key", "placeholder": "placeholder"}]}
    spec |= {"relays": [], "allowed": [], "closed": [], "logs": [], "granted": "", "api_errors": ""}
    return spec | {"variables": {}, "meter": meter}


@contextlib.asynccontextmanager
async def serve_in_process(origin, meter):
    """Yield the proxy's URL."""
    with socket.create_server((LOOPBACK, 0)) as listener:
        port = listener.getsockname()[1]
        made = proxy._Proxy(build_spec(origin, port, meter))
        task = asyncio.create_task(made.serve({listener: (LOOPBACK, port)}))
        try:
            yield f"http://{LOOPBACK}:{port}"
        finally:
            task.cancel()
            await asyncio.wait([task])
            await made._load_forwarder()._http.close()


@contextlib.asynccontextmanager
async def start_armed(origin, meter, point):
    """Yield the proxy's URL and its process."""
    with socket.create_server((LOOPBACK, 0)) as listener:
        port = listener.getsockname()[1]
        orders = json.dumps([listener.fileno(), build_spec(origin, port, meter), point])
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", __name__, orders, pass_fds=[listener.fileno()]
        )
    try:
        yield f"http://{LOOPBACK}:{port}", process
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()


def main():
    descriptor, spec, point = json.loads(sys.argv[1])
    crashpoints.arm(point)
    listener = socket.socket(fileno=descriptor)
    proxy.run_proxy(spec, {listener: listener.getsockname()})


if __name__ == "__main__":
    main()
