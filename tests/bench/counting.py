"""Compare a proxy that counts under a cap with one that does not count."""

import asyncio
import contextlib
import json
import os
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from corral.runner.network.plan import Egress, NetworkPlan
from corral.runner.sandbox.confinement import Grant, Sandbox, SandboxPlan
from corral.runner.spending.meter import Tallies
from corral.runner.spending.prices import PriceList
from corral.runner.spending.tally import Terms
from tests.bench.figures import take_median
from tests.bench.pushes import read_peak_mib

MODEL = "claude-sonnet-4-5"
CAP_MICROS = 10**12
STREAM_EVENTS = 1000
EVENT_INTERVAL_S = 0.001  # so that the proxy gets each event by itself, as from a model
CALLS_PER_ROUND = 9
CALL_INTERVAL_S = 0.02
CLIENT = f"""
import json, os, sys, time
from http.client import HTTPConnection
api = HTTPConnection(os.environ["ANTHROPIC_BASE_URL"].removeprefix("http://"))
body = json.dumps(dict(model="{MODEL}", messages="word " * 20_000)).encode()
for query in sys.stdin:
    began = time.monotonic()
    api.request("POST", "/v1/messages?" + query.strip(), body)
    response = api.getresponse()
    assert response.status == 200 and response.read(1)
    token_ms = (time.monotonic() - began) * 1000
    while response.read(1 << 20):
        pass
    print(token_ms, flush=True)
"""
# What counting adds to a runner and to a proxy, after a call was priced.
IDLE = f"""
import asyncio, pathlib, sys
import aiohttp.web, corral.runner.main, corral.runner.network.launch
def read_mib():
    return int(pathlib.Path("/proc/self/statm").read_text().split()[1]) / 256
async def main():
    before = read_mib()
    from corral.runner.network.counting import counter, requests
    from corral.runner.spending import meter, prices
    price = prices.PriceList(dict()).price
    tallies = meter.Tallies(pathlib.Path(sys.argv[1]), price, meter.Terms())
    one = tallies.open_meter(lambda *_: None)
    await one.start("task")
    request = requests.ModelRequest("POST", "/v1/messages", b'{{"model": "{MODEL}"}}', 1000)
    (await counter.Counter(one.spec).open_call(request, "https://api.anthropic.com")).close()
    assert (await one.settle()).micros
    print(read_mib() - before)
asyncio.run(main())
"""


def encode_event(kind, **fields):
    return f"event: {kind}\ndata: {json.dumps({'type': kind, **fields})}\n\n".encode()


START = encode_event("message_start", message={"model": MODEL, "usage": {"input_tokens": 25_000}})
DELTA = encode_event("content_block_delta", index=0, delta={"type": "text_delta", "text": "a word"})
END = encode_event("message_delta", usage={"output_tokens": 2000}) + encode_event("message_stop")


class Model(BaseHTTPRequestHandler):
    """Streams as Anthropic does. The query has the number of writes, and of events in each."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        writes, events = map(int, self.path.partition("?")[2].split(","))
        chunks = [START, *[DELTA * events] * writes, END]
        self.send_response_only(200)
        self.send_header("Content-Length", sum(map(len, chunks)))
        self.end_headers()
        for chunk in chunks:
            self.wfile.write(chunk)
            time.sleep(EVENT_INTERVAL_S)


class Client:
    """A program in an isolated sandbox. Its process is the proxy."""

    def __init__(self, process):
        self.process = process

    async def call(self, writes, events=1):
        """Return the milliseconds to the first token."""
        self.process.stdin.write(f"{writes},{events}\n".encode())
        token_ms = float(await self.process.stdout.readline())
        await asyncio.sleep(CALL_INTERVAL_S)
        return token_ms

    def read_cpu_ms(self):
        """The proxy's time, and that of this thread, which does the runner's part."""
        proxy_ns = int(Path(f"/proc/{self.process.pid}/schedstat").read_text().split()[0])
        return (proxy_ns + time.thread_time_ns()) / 1e6

    async def measure(self):
        token_ms = take_median([await self.call(1) for _ in range(CALLS_PER_ROUND)])
        before_ms = self.read_cpu_ms()
        await self.call(STREAM_EVENTS)
        return {"token_ms": token_ms, "cpu_ms": self.read_cpu_ms() - before_ms}

    async def measure_growth_mib(self):
        """Stream 100 MB, after 5 MB have filled the buffers."""
        events = 1_000_000 // len(DELTA) + 1
        await self.call(5, events)
        before_mib = read_peak_mib(self.process.pid)
        await self.call(100, events)
        return read_peak_mib(self.process.pid) - before_mib


@contextlib.asynccontextmanager
async def start_client(sandbox, port, meter):
    variables = {"PATH": os.defpath, "ANTHROPIC_API_KEY": "dummy"}
    variables["ANTHROPIC_BASE_URL"] = f"http://127.0.0.1:{port}"
    grant = Grant(egress=Egress(meter=meter))
    program = [sys.executable, "-ISc", CLIENT]
    command, variables = sandbox.enclose(program, variables, Path("/"), grant)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    process = await asyncio.create_subprocess_exec(*command, env=variables, **pipes)
    try:
        client = Client(process)
        await client.call(1)
        yield client
    finally:
        process.stdin.close()
        await process.wait()


async def compare(rounds, folder, sandbox, port):
    """The two sides alternate, so both see the same load."""
    meter = Tallies(folder, PriceList({}).price, Terms(CAP_MICROS, is_strict=True)).open_meter(
        lambda *_: None
    )
    await meter.start("task")
    runs = []
    async with (
        start_client(sandbox, port, None) as plain,
        start_client(sandbox, port, meter.spec) as counted,
    ):
        for _ in range(rounds):
            without = await plain.measure()
            run = await counted.measure()
            run["token_ms_more"] = run["token_ms"] - without["token_ms"]
            run["cpu_ratio"] = run["cpu_ms"] / without["cpu_ms"]
            runs.append(run)
        growth_mib = await counted.measure_growth_mib()
    assert (await meter.settle()).micros
    meter.close()
    medians = {name: take_median(run[name] for run in runs) for name in runs[0]}
    return medians | {"growth_mib": growth_mib}


def measure_counting(rounds, folder):
    home = folder / "counted"
    home.mkdir()
    network = NetworkPlan(records=home)
    sandbox = Sandbox(SandboxPlan(home=home, user_home=Path.home(), network=network))
    with ThreadingHTTPServer(("127.0.0.1", 0), Model) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        figures = asyncio.run(compare(rounds, folder / "spending", sandbox, server.server_port))
        server.shutdown()
    idle_mib = float(subprocess.check_output([sys.executable, "-c", IDLE, folder / "idle"]))
    return figures | {"idle_mib": idle_mib}
