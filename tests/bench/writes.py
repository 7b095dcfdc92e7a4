"""`./corral bench writes`: what an idle `corral up --bridge -- rev` writes, in MB a day.

It answers one message and settles. The measurement spans whole checkpoint intervals of
PostgreSQL. Exit status: 0; 1 if `--check` finds a result past its limit.
"""

import argparse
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
from tests.bench.report import Bounds, finish, judged, listed, show_bounds
from tests.contract.local.kit import Shell

SQL = load_sql("tests.bench", "writes.sql")
SETTLE_S = 420.0  # until autovacuum has finished with the new databases
INTERVAL_S = 295.0  # ends before PostgreSQL would start the next checkpoint itself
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
    except (FileNotFoundError, ProcessLookupError):
        return 0
    return int(own[counter]) + sum(read_io(child, counter) for child in children)


async def read_after_checkpoint(
    database: Any, supervisor: int, services: Mapping[str, int]
) -> Counters:
    """Read the byte counters. Only `dirtied` includes mapped files, and excludes sockets."""
    await database.execute(SQL["checkpoint"])
    postgres = {
        "wal": await database.fetchval(SQL["wal_bytes"]),
        "written": read_io(services["postgres"], "wchar"),
    }
    dirtied: dict[str, float] = {
        name: read_io(pid, "write_bytes") for name, pid in services.items()
    }
    dirtied["total"] = read_io(supervisor, "write_bytes")
    return {"postgres": postgres, "dirtied": dirtied}


async def measure_intervals(
    target: Target, supervisor: int, services: Mapping[str, int], intervals: int
) -> Counters:
    async with connection(target) as database:
        await database.execute(SQL["settle"])
        await wait.at(time.monotonic() + SETTLE_S)
        before = await read_after_checkpoint(database, supervisor, services)
        started_s = time.monotonic()
        for number in range(1, intervals + 1):
            await wait.at(started_s + number * INTERVAL_S)
            after = await read_after_checkpoint(database, supervisor, services)
    scale = DAY_S / (intervals * INTERVAL_S) / 1e6
    return {
        kind: {name: (count - before[kind][name]) * scale for name, count in counts.items()}
        for kind, counts in after.items()
    }


def measure(intervals: int) -> dict[str, Any]:
    shell = Shell(passable_base("corral-writes-"))
    try:
        with shell.up("--bridge", "--", "rev") as process:
            assert shell.say("stressed") == "desserts"
            idle_s = SETTLE_S + intervals * INTERVAL_S
            print(f"bench: idle for {idle_s:g} s …", file=sys.stderr, flush=True)
            services = {file.name: int(file.read_text()) for file in shell.glob("pids/*")}
            (url_file,) = shell.glob("database")
            target = Target(url_file.read_text())
            return asyncio.run(measure_intervals(target, process.pid, services, intervals))
    finally:
        shutil.rmtree(shell.folder, ignore_errors=True)


def show(figures: Mapping[str, Any]) -> None:
    print(f"page cache dirtied, MB a day: {listed(figures['dirtied'])}")
    show_bounds(figures["bounds"])


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="./corral bench writes", allow_abbrev=False)
    parser.add_argument("--quick", action="store_true", help="measure for 5 min instead of 15")
    parser.add_argument("--check", action="store_true", help="exit 1 if a figure is past its limit")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args(arguments)
    figures = measure(1 if options.quick else 3)
    figures["bounds"] = judged(figures, BOUNDS)
    return finish(options, figures, show)


if __name__ == "__main__":
    sys.exit(main())
