"""`./corral bench memory`: the resident memory of one bridge while it answers many mentions.

The homeserver and the agent are stubs. Exit status: 0; 1 if `--check` finds a result past its
limit.
"""

import asyncio
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from corral.core.errors import UnavailableError
from corral.local.servers import wait
from tests.bench.bridge.jobs import WORK_S
from tests.bench.bridge.stand import SQL, BridgeStand, Line, body, event
from tests.bench.inbound.main import Progress
from tests.bench.report import MIB, Bounds, finish, judged, make_parser, show_bounds

BATCH_JOBS = 200
TRANSACTION_EVENTS = 10
SAMPLES = 20
TEXT = "Is **build {number}** green?"
BOUNDS: Bounds = {
    "peak, MiB": (("peak_mib",), 120.0, 120.0, False),
    "growth in second half, MiB": (("late_growth_mib",), 2.0, 5.0, False),
}


async def measure(jobs: int, progress: Callable[[str], None]) -> dict[str, Any]:
    """Return the MiB by number of finished jobs, the peak, and the growth in the second half."""
    async with BridgeStand() as stand:
        stand.start()
        line = Line(stand.port)
        sizes = {0: stand.bridge.usage().resident_bytes / MIB}
        for sample in range(1, SAMPLES + 1):
            end = jobs * sample // SAMPLES
            for first in range(max(sizes), end, BATCH_JOBS):
                await _run_jobs(stand, line, range(first, min(first + BATCH_JOBS, end)))
            sizes[end] = stand.bridge.usage().resident_bytes / MIB
            progress(f"{sizes[end]:.1f} MiB after {end:,} jobs")
        line.close()
        answered = (await stand.counts())["answered"]
        if answered != jobs:
            raise UnavailableError(f"the bridge answered {answered:,} of {jobs:,} mentions")
        return {
            "resident_mib": sizes,
            "peak_mib": stand.bridge.usage().peak_bytes / MIB,
            "late_growth_mib": sizes[jobs] - sizes[jobs // 2],
        }


async def _run_jobs(stand: BridgeStand, line: Line, numbers: range) -> None:
    """Send the mentions, and wait for all replies."""
    events = [event("memory/", number, TEXT.format(number=number)) for number in numbers]
    for first in range(0, len(events), TRANSACTION_EVENTS):
        line.put(f"memory-{numbers[first]}", body(events[first : first + TRANSACTION_EVENTS]))

    async def is_drained() -> bool:
        stand.bridge.must_run()
        return not await stand.sql.fetchval(SQL["has_open"])

    await wait.until_async(is_drained, WORK_S, "every job to end")


def show(figures: Mapping[str, Any]) -> None:
    print(f"{'jobs':>8}{'resident MiB':>14}")
    for jobs, mib in figures["resident_mib"].items():
        print(f"{jobs:>8,}{mib:>14.1f}")
    show_bounds(figures["bounds"])


def main(arguments: Sequence[str] | None = None) -> int:
    parser = make_parser("memory")
    parser.add_argument("--quick", action="store_true", help="run 3,000 jobs instead of 50,000")
    options = parser.parse_args(arguments)
    figures = asyncio.run(measure(3_000 if options.quick else 50_000, Progress()))
    if options.quick:
        figures["left_to_full_run"] = ["slow growth, which shows only after many more jobs"]
    figures["bounds"] = judged(figures, BOUNDS)
    return finish(options, figures, show)


if __name__ == "__main__":
    sys.exit(main())
