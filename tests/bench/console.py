"""Time the console's first page on a small and a large ledger, and `corral status`.

`corral status` is compared with that of an earlier commit, each on its own `corral up --bridge`.
"""

import asyncio
import contextlib
import resource
import shutil
import statistics
import subprocess
import sys
import time

import asyncpg

from corral.local.stack.topology import base_environment, passable_base
from tests.bench.bridge.stand import SQL, BridgeStand
from tests.bench.figures import take_series_median
from tests.bench.report import finish, judged, make_parser, note_doubt
from tests.contract.local.kit import Shell
from tests.lint.repository import ROOT

BEFORE_STATUS = "bda30e6d"  # the last commit whose `corral status` ran the doctors
SMALL = 1_000
LIMITS = {"first page": 1.5, "attention": 1.5, "status, wall": 0.5, "status, CPU": 0.5}
BOUNDS = {name: ((name, "ratio"), limit, limit, False) for name, limit in LIMITS.items()}


def time_ms(call, *arguments, **options):
    started = time.perf_counter()
    call(*arguments, **options)
    return 1000 * (time.perf_counter() - started)


async def fill(target, jobs):
    connection = await asyncpg.connect(target.dsn)
    for name in ("grow_transactions", "grow_jobs"):
        await connection.execute(SQL[name], jobs)
    await connection.execute(SQL["settle"])
    await connection.close()


def console_of(stand, target):
    return Shell(stand.base, stand.environment() | {"BRIDGE_DATABASE": target.dsn}).console()


async def compare_pages(jobs, rounds):
    """Return pairs of times, for the small and the large ledger."""
    async with BridgeStand() as stand:
        await stand.make("make_large", stand.large)
        await fill(stand.target, SMALL)
        await fill(stand.large, jobs)
        with console_of(stand, stand.target) as small, console_of(stand, stand.large) as large:
            both = small, large
            assert all(len(one.get("messages")["messages"]) == 50 for one in both)
            return {
                name: [
                    [time_ms(one.get, "messages", **query) for one in both] for _ in range(rounds)
                ]
                for name, query in (("first page", {}), ("attention", {"attention": 1}))
            } | {"chart, not cached": [[time_ms(one.get, "activity") for one in both]]}


def time_status(shell):
    def cpu_ms():
        return 1000 * sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    before = cpu_ms()
    return time_ms(shell.run, "status"), cpu_ms() - before


def compare_status(commit, rounds):
    """Return pairs of times, for `commit` and this checkout."""
    with contextlib.ExitStack() as stack:
        shells = [Shell(passable_base("corral-bench-")) for _ in range(2)]
        for shell in shells:
            stack.callback(shutil.rmtree, shell.folder, ignore_errors=True)
        tree = subprocess.check_output(["git", "-C", ROOT, "archive", commit, "python"])
        subprocess.run(["tar", "-xC", shells[0].folder], input=tree, check=True)
        shells[0].env |= base_environment() | {"PYTHONPATH": str(shells[0].folder / "python")}
        for shell in shells:
            stack.enter_context(shell.up("--bridge", "--", "rev"))
            shell.say("hello")
        times = [[time_status(shell) for shell in shells] for _ in range(rounds + 1)][1:]
    return {
        name: [[one[column] for one in pair] for pair in times]
        for column, name in enumerate(("status, wall", "status, CPU"))
    }


def show(figures):
    line = "{name}: {ms:.0f} ms against {baseline_ms:.0f} ms, ratio {ratio:.2f} (limit: {limit})"
    for name, figure in figures.items():
        if name != "bounds":
            print(line.format(name=name, **figure) + note_doubt(figure["ratio"], figure["limit"]))


def main():
    parser = make_parser("console", __doc__)
    parser.add_argument("--only", choices=["pages", "status"])
    parser.add_argument("--jobs", type=int, default=100_000, help="in the large ledger")
    parser.add_argument("--against", default=BEFORE_STATUS, metavar="COMMIT")
    parser.add_argument("--quick", action="store_true", help="run fewer rounds")
    options = parser.parse_args()
    rounds, measured = 3 if options.quick else 9, {}
    if options.only != "status":
        measured |= asyncio.run(compare_pages(options.jobs, 10 * rounds))
    if options.only != "pages":
        measured |= compare_status(options.against, rounds)
    figures = {
        name: {
            "baseline_ms": statistics.median(baseline for baseline, _ in pairs),
            "ms": statistics.median(ours for _, ours in pairs),
            "ratio": take_series_median([ours / baseline for baseline, ours in pairs]),
            "limit": LIMITS.get(name),
        }
        for name, pairs in measured.items()
    }
    figures["bounds"] = judged(figures, BOUNDS)
    return finish(options, figures, show)


if __name__ == "__main__":
    sys.exit(main())
