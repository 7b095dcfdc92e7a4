"""`./corral bench writes`: what an idle `corral up --bridge -- rev` writes, in MB a day.

It answers one message and settles. The measurement spans whole checkpoint intervals of
PostgreSQL. `--quick` is shorter than one, so it reports a sample and no daily figures. Exit status:
0; 1 if `--check` finds a result past its limit.
"""

import asyncio
import shutil
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from corral.bridge.ledger.database import Target, connection
from corral.core.sqlfiles import load_sql
from corral.local.servers import wait
from corral.local.stack.topology import passable_base
from tests.bench import idle
from tests.bench.report import Bounds, finish, judged, listed, make_parser, show_bounds
from tests.contract.local.kit import Shell

SQL = load_sql("tests.bench", "writes.sql")
SETTLE_S = 420.0  # until autovacuum has finished with the new databases
INTERVAL_S = 295.0  # ends before PostgreSQL would start the next checkpoint itself
INTERVALS = 3
SAMPLE_S = 30.0
DAY_S = 86_400
BOUNDS: Bounds = {
    "WAL, MB a day": (("postgres", "wal"), 6.7, 15.0, False),
    "PostgreSQL's writes, MB/day": (("postgres", "written"), 26.0, 100.0, False),
}
Counters = dict[str, dict[str, float]]


def read_io(pid: int | str, counter: str) -> int:
    """Sum a counter of `/proc/PID/io` over a process and its descendants, exited ones included."""
    proc = Path(f"/proc/{pid}")
    try:
        own = dict(line.split(": ") for line in (proc / "io").read_text().splitlines())
        children = " ".join(path.read_text() for path in proc.glob("task/*/children")).split()
    except FileNotFoundError, ProcessLookupError:
        return 0
    return int(own[counter]) + sum(read_io(child, counter) for child in children)


def read_dirtied(supervisor: int, services: Mapping[str, int]) -> dict[str, float]:
    dirtied: dict[str, float] = {
        name: read_io(pid, "write_bytes") for name, pid in services.items()
    }
    dirtied["total"] = read_io(supervisor, "write_bytes")
    return dirtied


async def read_after_checkpoint(
    database: Any, supervisor: int, services: Mapping[str, int]
) -> Counters:
    """Read the byte counters. Only `dirtied` includes mapped files, and excludes sockets."""
    await database.execute(SQL["checkpoint"])
    postgres = {
        "wal": await database.fetchval(SQL["wal_bytes"]),
        "written": read_io(services["postgres"], "wchar"),
    }
    return {"postgres": postgres, "dirtied": read_dirtied(supervisor, services)}


async def measure_intervals(
    target: Target, supervisor: int, services: Mapping[str, int]
) -> Counters:
    print(f"bench: idle for {SETTLE_S + INTERVALS * INTERVAL_S:g} s …", file=sys.stderr, flush=True)
    async with connection(target) as database:
        await database.execute(SQL["settle"])
        await wait.at(time.monotonic() + SETTLE_S)
        before = await read_after_checkpoint(database, supervisor, services)
        started_s = time.monotonic()
        for number in range(1, INTERVALS + 1):
            await wait.at(started_s + number * INTERVAL_S)
            after = await read_after_checkpoint(database, supervisor, services)
    scale = DAY_S / (INTERVALS * INTERVAL_S) / 1e6
    return {
        kind: {name: (count - before[kind][name]) * scale for name, count in counts.items()}
        for kind, counts in after.items()
    }


async def measure_sample(supervisor: int, services: Mapping[str, int]) -> dict[str, Any]:
    """Show who writes while idle. Checkpoints and autovacuum decide how much it is in a day."""
    print(f"bench: idle for {idle.SETTLE_S + SAMPLE_S:g} s …", file=sys.stderr, flush=True)
    await wait.at(time.monotonic() + idle.SETTLE_S)
    before = read_dirtied(supervisor, services)
    await wait.at(time.monotonic() + SAMPLE_S)
    after = read_dirtied(supervisor, services)
    return {
        "sample_kib": {name: (after[name] - before[name]) / 1024 for name in after},
        "left_to_full_run": ["the daily figures, which need whole checkpoint intervals"],
    }


def measure(*, quick: bool) -> dict[str, Any]:
    shell = Shell(passable_base("corral-writes-"))
    try:
        with shell.up("--bridge", "--", "rev") as process:
            assert shell.say("stressed") == "desserts"
            services = {file.name: int(file.read_text()) for file in shell.glob("pids/*")}
            if quick:
                return asyncio.run(measure_sample(process.pid, services))
            (url_file,) = shell.glob("database")
            target = Target(url_file.read_text())
            return asyncio.run(measure_intervals(target, process.pid, services))
    finally:
        shutil.rmtree(shell.folder, ignore_errors=True)


def show(figures: Mapping[str, Any]) -> None:
    if "sample_kib" in figures:
        sample = listed(figures["sample_kib"])
        print(f"page cache dirtied in {SAMPLE_S:g} s, soon after the start, KiB: {sample}")
    else:
        print(f"page cache dirtied, MB a day: {listed(figures['dirtied'])}")
    show_bounds(figures["bounds"])


def main(arguments: Sequence[str] | None = None) -> int:
    parser = make_parser("writes")
    parser.add_argument("--quick", action="store_true", help="sample 30 s; no daily figures")
    options = parser.parse_args(arguments)
    figures = measure(quick=options.quick)
    figures["bounds"] = judged(figures, BOUNDS)
    return finish(options, figures, show)


if __name__ == "__main__":
    sys.exit(main())
