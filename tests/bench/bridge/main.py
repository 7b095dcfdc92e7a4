"""`./corral bench bridge`: admission, drain, memory, kills, growth and load on Synapse.

    python -m tests.bench.bridge.main [--transactions N] [--rounds N] [--quick] [--no-synapse] …

The whole bridge runs, and PostgreSQL flushes at every commit. Each round also runs two baselines: a
mautrix appservice that stores nothing, and asyncpg that only inserts. Ratios are computed within a
round, because load on a shared machine varies. Exit status: 0; 1 if `--check` finds a result past
its limit; 69 if something could not be run.
"""

import argparse
import asyncio
import os
import sys
from collections.abc import Sequence
from typing import Any

from corral.core.errors import CorralError
from tests.bench.bridge import (
    encryption,
    growth,
    intake,
    jobs,
    report,
    rooms,
    schedules,
    webhooks,
)
from tests.bench.bridge.stand import BridgeStand
from tests.bench.figures import disk, parse_options
from tests.bench.inbound.main import Progress
from tests.bench.report import finish, make_parser

QUICK = {"transactions": 600, "rounds": 3, "kills": 5}


def options(arguments: Sequence[str] | None = None) -> argparse.Namespace:
    parser = make_parser("bridge")
    parser.add_argument(
        "--transactions", type=int, default=2_000, help="of one event, per run (of 100: a tenth)"
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--kills", type=int, default=10)
    parser.add_argument("--jobs", type=int, default=1_000_000, help="that have ended, in the large")
    parser.add_argument("--schedules", type=int, default=10_000)
    parser.add_argument("--alone", type=int, default=20, help="mentions one at a time")
    parser.add_argument("--no-synapse", action="store_true", help="without the load in rooms")
    found = parse_options(parser, arguments, QUICK)
    least = {"transactions": 100, "rounds": 1, "kills": 1, "jobs": 100, "alone": 2, "schedules": 50}
    for name, bound in least.items():
        if getattr(found, name) < bound:
            parser.error(f"--{name} is too small")
    return found


async def throughput(asked: argparse.Namespace, progress: Progress) -> dict[str, Any]:
    async with BridgeStand() as stand:
        stand.start()
        return await intake.throughput(stand, asked.transactions, asked.rounds, progress)


async def measure(asked: argparse.Namespace, progress: Progress) -> dict[str, Any]:
    figures: dict[str, Any] = {"load_before": os.getloadavg()[0], "disk": disk()}
    figures["throughput"] = await throughput(asked, progress)
    progress("webhooks beside one-event transactions")
    figures["webhooks"] = await webhooks.measure(asked.transactions, asked.rounds)
    progress("memory with a full queue")
    figures["when_full"] = await jobs.resident_when_full()
    progress("drains of a full queue")
    figures["drain"] = await jobs.drain(asked.rounds)
    progress(f"{asked.kills} kills")
    figures["after_a_kill_s"] = await jobs.after_a_kill(asked.kills)
    if asked.quick:
        figures["left_to_full_run"] = [
            "the cost in a large ledger",
            "many schedules",
            "rooms of a real Synapse",
            "encryption",
        ]
    else:
        progress(f"a ledger of {asked.jobs:,} jobs beside one of {growth.SMALL:,}")
        figures["growth"] = await growth.compare(asked.jobs, 200, progress)
        progress(f"an idle minute with {asked.schedules:,} schedules and with none")
        figures["schedules"] = await schedules.measure(asked.schedules)
        if not asked.no_synapse:
            progress("rooms of a real Synapse")
            figures["rooms"] = await rooms.measure(asked.alone, progress)
            progress("an encrypted room beside an unencrypted one")
            figures["encryption"] = await encryption.measure(asked.alone)
    figures["load_after"] = os.getloadavg()[0]
    return figures


def main(arguments: Sequence[str] | None = None) -> int:
    asked = options(arguments)
    try:
        figures = asyncio.run(measure(asked, Progress()))
    except CorralError as error:
        print(f"corral: {error}", file=sys.stderr)
        return error.exit_code
    figures["bounds"] = report.judge(figures)
    return finish(asked, figures, report.show)


if __name__ == "__main__":
    sys.exit(main())
