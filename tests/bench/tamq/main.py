"""`./corral bench tamq`: compare sends to TAMQ with two in-process queues and a bare server.

    python -m tests.bench.tamq.main [--operations N] [--rounds N] [--quick] [--check] [--json]

Each operation is one connection, request and response, and is durable before the response
(`synchronous=FULL`). Clients are separate processes. Runs are interleaved and ratios are computed
within a round, because load on a shared machine varies. Exit status: 0; 1 if `--check` finds a
result past its limit; 69 if something could not be run.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

from corral.core.errors import CorralError, UnavailableError
from corral.local.servers.wait import until
from corral.local.stack.topology import base_environment
from tests.bench.figures import disk, parse_options, take_median, take_medians
from tests.bench.inbound.contenders import peers_python
from tests.bench.inbound.main import OTHER_ROUNDS_MAX, Progress
from tests.bench.report import finish, make_parser
from tests.bench.tamq import growth, report
from tests.bench.tamq.stand import START_S, BareStand, TamqStand

CLIENTS = (1, 8, 64)
PEERS = ("litequeue", "persist-queue")
SHARES = {1: 5, 8: 2, 64: 1}  # few clients get a part of the operations
PEER_TIMEOUT_S = 600
QUICK = {"operations": 5_000, "rounds": 5, "kills": 5}


def options(arguments: Sequence[str] | None = None) -> argparse.Namespace:
    parser = make_parser("tamq")
    parser.add_argument(
        "--operations", type=int, default=10_000, help="per run of 64 clients (fewer: a part)"
    )
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--kills", type=int, default=10)
    parser.add_argument("--messages", type=int, default=1_000_000, help="in the large queue")
    found = parse_options(parser, arguments, QUICK)
    for name in ("operations", "rounds", "kills", "messages"):
        if getattr(found, name) < (100 if name == "operations" else 1):
            parser.error(f"--{name} is too small")
    return found


def peer(name: str, count: int) -> dict[str, float]:
    """A library that puts, in a process of its own."""
    with tempfile.TemporaryDirectory(prefix="corral-bench-") as folder:
        argv = [peers_python(), "-P", "-m", "tests.bench.tamq.peers", name, folder, str(count)]
        done = subprocess.run(
            argv, env=base_environment(), capture_output=True, text=True,
            timeout=PEER_TIMEOUT_S, check=False,
        )  # fmt: skip
    if done.returncode:
        raise UnavailableError(f"{name}: {done.stderr.strip()[-600:]}")
    found: dict[str, float] = json.loads(done.stdout)
    return found


def sends(stand: TamqStand | BareStand, operations: int, clients: Sequence[int]) -> dict[str, Any]:
    """Runs of each number of clients against one server."""
    with stand:
        return {
            str(count): asdict(
                stand.server.load(count, max(operations // SHARES[count], 10), f"c{count}")
            )
            for count in clients
        }


def throughput(asked: argparse.Namespace, progress: Progress) -> dict[str, Any]:
    """Each contender, round by round, and the ratios within rounds."""
    rounds: list[dict[str, Any]] = []
    for number in range(1, asked.rounds + 1):
        puts = asked.operations // SHARES[1]
        found: dict[str, Any] = {name: {"1": peer(name, puts)} for name in PEERS}
        # The limits compare these two, so they run back to back.
        found["bare server"] = sends(BareStand(), asked.operations, CLIENTS)
        found["TAMQ"] = sends(TamqStand(), asked.operations, CLIENTS)
        rounds.append(found)
        progress(
            f"round {number}: "
            + "; ".join(
                f"{name} " + ", ".join(f"{run['per_s']:,.0f}/s" for run in runs.values())
                for name, runs in found.items()
            )
        )
    return {"contenders": take_medians(rounds), "ratios": ratios(rounds)}


def ratios(rounds: Sequence[dict[str, Any]]) -> dict[str, float]:
    """TAMQ's sends over the puts of each library, and over the bare server's, by clients."""

    def of(name: str, clients: str, theirs: str) -> float:
        return take_median(
            float(found["TAMQ"][clients]["per_s"] / found[name][theirs]["per_s"])
            for found in rounds
        )

    result: dict[str, float] = {}
    for clients in rounds[0]["TAMQ"]:
        for name in PEERS:
            result[f"{clients} of {name}"] = of(name, clients, "1")
        result[f"{clients} of bare server"] = of("bare server", clients, clients)
    return result


def after_a_kill(kills: int) -> dict[str, float]:
    """Seconds from SIGKILL to the next message that is admitted; restarted at once."""
    took, spent = [], []
    with TamqStand() as stand:
        for number in range(kills):
            stand.server.load(8, 100, f"kill-{number}")
            stand.server.kill()
            began = time.perf_counter()
            stand.server.start()
            until(
                lambda number=number: stand.send(str(number)),  # type: ignore[misc]
                START_S, "a message to be admitted",
            )  # fmt: skip
            took.append(time.perf_counter() - began)
            spent.append(stand.server.usage().cpu_s)
    return {
        "median": statistics.median(took),
        "max": max(took),
        "cpu_median": statistics.median(spent),
    }


def measure(asked: argparse.Namespace, progress: Progress) -> dict[str, Any]:
    figures: dict[str, Any] = {"load_before": os.getloadavg()[0], "disk": disk()}
    figures["throughput"] = throughput(asked, progress)
    progress(f"{asked.kills} kills")
    figures["after_a_kill_s"] = after_a_kill(asked.kills)
    if asked.quick:
        figures["left_to_full_run"] = ["the cost in a large queue"]
    else:
        progress(f"a queue of {asked.messages:,} messages beside one of {growth.SMALL:,}")
        figures["growth"] = growth.compare(
            asked.messages, asked.operations // 2, min(asked.rounds, OTHER_ROUNDS_MAX), progress
        )
    figures["load_after"] = os.getloadavg()[0]
    return figures


def main(arguments: Sequence[str] | None = None) -> int:
    asked = options(arguments)
    try:
        figures = measure(asked, Progress())
    except CorralError as error:
        print(f"corral: {error}", file=sys.stderr)
        return error.exit_code
    figures["bounds"] = report.judge(figures)
    return finish(asked, figures, report.show)


if __name__ == "__main__":
    sys.exit(main())
