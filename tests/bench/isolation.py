"""Compare an isolated sandbox with a plain one: start, first token, download, push and counting."""

import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from corral.runner.network.plan import Egress, NetworkPlan
from corral.runner.sandbox.confinement import Grant, Sandbox, SandboxPlan
from tests.bench.counting import measure_counting
from tests.bench.figures import take_median
from tests.bench.pushes import measure_pushes
from tests.bench.report import Bounds, finish, judged, listed, make_parser, show_bounds

BOUNDS: Bounds = {
    "start, s more": (("more", "start_s"), 0.3, 0.3, False),
    "to a first response, s more": (("more", "response_s"), 0.3, None, False),
    "first token, ms more": (("more", "token_ms"), 10.0, 10.0, False),
    "download, MB/s": (("isolated", "download_mb_s"), 100.0, 100.0, True),
    "100 MB push, times direct": (("push", "ratio"), 1.3, 1.3, False),
    "proxy's growth in it, MiB": (("push", "growth_mib"), 10.0, 10.0, False),
    "counting: token, ms more": (("counting", "token_ms_more"), 1.0, 1.0, False),
    "counting: CPU, times": (("counting", "cpu_ratio"), 1.1, 1.1, False),
    "counting: 100 MB, MiB more": (("counting", "growth_mib"), 2.0, 2.0, False),
    "counting: idle, MiB more": (("counting", "idle_mib"), 2.0, 2.0, False),
}
MEGABYTE = bytes(1_000_000)
CLIENT = """
import json, os, statistics, sys, time
from http.client import HTTPConnection
started = time.monotonic()
api = HTTPConnection(os.environ["OPENAI_BASE_URL"].removeprefix("http://"))
ends = []
for _ in range(21):
    api.request("POST", "/0", bytes(100_000))
    api.getresponse().read()
    ends.append(time.monotonic())
files = HTTPConnection(os.environ.get("HTTPS_PROXY", sys.argv[1]).removeprefix("http://"))
if "HTTPS_PROXY" in os.environ:
    files.set_tunnel(sys.argv[1])
files.request("POST", "/200", b"")
response = files.getresponse()
size = sum(map(len, iter(lambda: response.read(1 << 20), b"")))
rate = size / 1e6 / (time.monotonic() - ends[-1])
token_ms = statistics.median(b - a for a, b in zip(ends, ends[1:])) * 1000
print(json.dumps([started, ends[0], token_ms, rate]))
"""


class Handler(BaseHTTPRequestHandler):
    """Responds with a token, and with as many megabytes as the path says."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        chunks = [b"token", *[MEGABYTE] * int(self.path[1:])]
        self.send_response_only(200)
        self.send_header("Content-Length", sum(map(len, chunks)))
        self.end_headers()
        self.wfile.writelines(chunks)


def start_server():
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"127.0.0.1:{server.server_port}"


def run_client(sandbox, api, files):
    variables = {"PATH": os.defpath, "OPENAI_API_KEY": "dummy", "OPENAI_BASE_URL": f"http://{api}"}
    began = time.monotonic()
    client = [sys.executable, "-ISc", CLIENT, files]
    command, variables = sandbox.enclose(client, variables, Path("/"), Grant(egress=Egress()))
    started, responded, token_ms, rate = json.loads(subprocess.check_output(command, env=variables))
    return {
        "start_s": started - began,
        "response_s": responded - began,
        "token_ms": token_ms,
        "download_mb_s": rate,
    }


def measure(rounds, home):
    """The two sides alternate, so both see the same load."""
    home.mkdir()
    api, files = start_server(), start_server()
    networks = {"plain": None, "isolated": NetworkPlan(records=home, hosts=(files,))}
    sandboxes = {
        side: Sandbox(SandboxPlan(home=home, user_home=Path.home(), network=network))
        for side, network in networks.items()
    }
    runs = []
    for _ in range(rounds):
        run = {side: run_client(sandbox, api, files) for side, sandbox in sandboxes.items()}
        run["more"] = {name: run["isolated"][name] - value for name, value in run["plain"].items()}
        runs.append(run)
    return {
        side: {name: take_median(run[side][name] for run in runs) for name in names}
        for side, names in runs[0].items()
    }


def show(figures):
    for side in ("plain", "isolated", "push", "counting"):
        print(f"{side:<10}{listed(figures[side])}")
    show_bounds(figures["bounds"])


def main():
    parser = make_parser("isolation", __doc__)
    parser.add_argument("--quick", action="store_true", help="7 rounds instead of 21")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        figures = measure(7 if given.quick else 21, Path(folder, "home"))
        figures["push"] = measure_pushes(3 if given.quick else 7, Path(folder))
        figures["counting"] = measure_counting(7 if given.quick else 21, Path(folder))
    figures["bounds"] = judged(figures, BOUNDS)
    return finish(given, figures, show)


if __name__ == "__main__":
    sys.exit(main())
