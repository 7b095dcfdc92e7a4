"""`./corral bench idle`: memory and CPU time of an idle `corral up --bridge -- rev`.

It answers one message and settles. Then every process but Synapse is measured. Exit status: 0; 1 if
`--check` finds a result past its limit.
"""

import asyncio
import shutil
import sys
import time
from collections.abc import Mapping, Sequence
from typing import Any

from corral.local.servers import wait
from corral.local.stack.topology import passable_base
from tests.bench.end_to_end import read_pss_kib
from tests.bench.process import read_cpu_s
from tests.bench.report import Bounds, finish, judged, listed, make_parser, show_bounds
from tests.contract.local.kit import Shell

SETTLE_S = 40.0  # the bridge closes idle database connections after 30 s
BOUNDS: Bounds = {
    "memory, MiB": (("pss_mib", "total"), 230.0, 275.0, False),
    "CPU, % of a core": (("cpu_percent", "total"), 1.0, 1.5, False),
}


def read_each(read: Any, supervisor: int, services: Mapping[str, int]) -> dict[str, float]:
    """`read` includes descendants, so the supervisor's own share is what the services leave."""
    values = {name: read(pid) for name, pid in services.items()}
    values["supervisor"] = read(supervisor) - sum(values.values())
    del values["synapse"]
    return values | {"total": sum(values.values())}


def measure(seconds: float) -> dict[str, Any]:
    shell = Shell(passable_base("corral-idle-"))
    try:
        with shell.up("--bridge", "--", "rev") as process:
            assert shell.say("stressed") == "desserts"
            print(f"bench: idle for {SETTLE_S + seconds:g} s …", file=sys.stderr, flush=True)
            asyncio.run(wait.at(time.monotonic() + SETTLE_S))
            services = {file.name: int(file.read_text()) for file in shell.glob("pids/*")}
            before = read_each(read_cpu_s, process.pid, services)
            asyncio.run(wait.at(time.monotonic() + seconds))
            after = read_each(read_cpu_s, process.pid, services)
            sizes = read_each(read_pss_kib, process.pid, services)
    finally:
        shutil.rmtree(shell.folder, ignore_errors=True)
    return {
        "pss_mib": {name: kib / 1024 for name, kib in sizes.items()},
        "cpu_percent": {name: 100 * (after[name] - before[name]) / seconds for name in after},
    }


def show(figures: Mapping[str, Any]) -> None:
    print(f"memory (PSS), MiB: {listed(figures['pss_mib'])}")
    print(f"CPU, % of a core: {listed(figures['cpu_percent'])}")
    show_bounds(figures["bounds"])


def main(arguments: Sequence[str] | None = None) -> int:
    parser = make_parser("idle")
    parser.add_argument("--quick", action="store_true", help="measure for 30 s instead of 120")
    options = parser.parse_args(arguments)
    figures = measure(30.0 if options.quick else 120.0)
    figures["bounds"] = judged(figures, BOUNDS)
    return finish(options, figures, show)


if __name__ == "__main__":
    sys.exit(main())
