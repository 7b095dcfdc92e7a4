"""`./corral bench inbound`: compare cowboy with a bare loop, a naive ledger and two libraries.

    python -m tests.bench.inbound.main [--messages N] [--rounds N] [--only NAME…] [--quick] [--json]

Each run has a fresh server (append-only file, always flushed), the same messages and the same read
count. Runs are interleaved and ratios are computed within a round, because load on a shared machine
varies. Exit status: 0; 1 if `--check` finds a result past its limit; 69 if something could not be
run.
"""

import argparse
import statistics
import sys
import time
from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

from corral.core.errors import CorralError
from tests.bench.figures import Run, disk, fresh_backlog, parse_options, take_median
from tests.bench.inbound import exec_agent, growth, pace
from tests.bench.inbound.contenders import BARE, COWBOY, FASTSTREAM, NAIVE, OWN, PEERS, TASKIQ
from tests.bench.report import finish, judge, make_parser, show

SLOW_SHARE = 5  # the slow ones get a fifth of the messages
EXEC_SHARE = 50  # an `exec` agent gets a fiftieth
ALL = (*OWN, *PEERS)
# A shared machine's speed drifts, so cowboy runs between the two that its limits compare it with.
RUN_ORDER = (FASTSTREAM, NAIVE, BARE, COWBOY, TASKIQ)
OTHER_ROUNDS_MAX = 5  # for figures that are not close to a limit
QUICK = {"messages": 10_000, "rounds": 3, "kills": 5}


def options(arguments: Sequence[str] | None = None) -> argparse.Namespace:
    parser = make_parser("inbound")
    parser.add_argument(
        "--messages", type=int, default=20_000, help="per run (the slow ones: a fifth)"
    )
    parser.add_argument("--rounds", type=int, default=11)
    parser.add_argument("--only", nargs="+", choices=[one.name for one in ALL], metavar="NAME")
    parser.add_argument("--kills", type=int, default=10)
    parser.add_argument("--pace", type=int, default=500, help="messages per second")
    parser.add_argument("--turns", type=int, default=1_000_000, help="in the large ledger")
    found = parse_options(parser, arguments, QUICK)
    for name in ("messages", "rounds", "kills", "pace", "turns"):
        if getattr(found, name) < (100 if name == "messages" else 1):
            parser.error(f"--{name} is too small")
    return found


class Progress:
    """What is being done, on standard error."""

    def __init__(self) -> None:
        self._began = time.monotonic()

    def __call__(self, text: str) -> None:
        print(f"[{time.monotonic() - self._began:5.0f} s] {text}", file=sys.stderr, flush=True)


def throughput(asked: argparse.Namespace, progress: Progress) -> dict[str, Any]:
    """Runs of every contender, round by round, and the ratios within rounds."""
    contenders = [one for one in ALL if not asked.only or one.name in asked.only]
    rounds: list[dict[str, Run]] = []
    for number in range(1, asked.rounds + 1):
        runs: dict[str, Run] = {}
        for contender in sorted(contenders, key=RUN_ORDER.index):
            slow = contender.is_peer or contender is NAIVE
            count = max(asked.messages // (SLOW_SHARE if slow else 1), 100)
            runs[contender.name] = fresh_backlog(contender, count)
            progress(f"round {number}: {contender.name} {runs[contender.name].per_s:,.0f}/s")
        rounds.append(runs)
    result: dict[str, Any] = {
        contender.name: {
            field: statistics.median(getattr(runs[contender.name], field) for runs in rounds)
            for field in asdict(rounds[0][contender.name])
        }
        for contender in contenders
    }
    return {"contenders": result, "ratios": ratios(rounds)}


def ratios(rounds: Sequence[dict[str, Run]]) -> dict[str, float]:
    """Cowboy's speed over the others', the middle of the rounds; and the same by CPU time.

    A message's CPU time is that of the process and of the server. It says what a busy machine
    hides: who overlaps work waits less there.
    """
    found: dict[str, float] = {}
    for name, others in (
        ("of_bare", [BARE.name]),
        ("of_naive", [NAIVE.name]),
        ("of_best_peer", [peer.name for peer in PEERS]),
    ):
        whole = [runs for runs in rounds if all(one in runs for one in (COWBOY.name, *others))]
        if not whole:
            continue
        found[name] = take_median(
            runs[COWBOY.name].per_s / max(runs[one].per_s for one in others) for runs in whole
        )
        found[f"{name}_by_cpu"] = take_median(
            min(_cpu_us(runs[one]) for one in others) / _cpu_us(runs[COWBOY.name]) for runs in whole
        )
    return found


def _cpu_us(run: Run) -> float:
    return run.cpu_us + run.server_cpu_us


def one_channel(asked: argparse.Namespace, progress: Progress) -> dict[str, float]:
    """All messages in one channel: the order of that channel is all there is."""
    runs = [
        fresh_backlog(COWBOY, asked.messages, channels=1)
        for _ in range(min(asked.rounds, OTHER_ROUNDS_MAX))
    ]
    figure = statistics.median(run.per_s for run in runs)
    progress(f"one channel: {figure:,.0f}/s")
    return {"per_s": figure, "cpu_us": statistics.median(run.cpu_us for run in runs)}


def measure(asked: argparse.Namespace, progress: Progress) -> dict[str, Any]:
    figures: dict[str, Any] = {"disk": disk(), "throughput": throughput(asked, progress)}
    if asked.only and COWBOY.name not in asked.only:
        return figures
    figures["exec"] = exec_agent.compare(
        max(asked.messages // EXEC_SHARE, 100), min(asked.rounds, OTHER_ROUNDS_MAX), progress
    )
    figures["one_channel"] = one_channel(asked, progress)
    progress("latency, one at a time")
    figures["latency_alone_ms"] = pace.one_at_a_time(300)
    progress(f"latency at {asked.pace} messages per second")
    figures["latency_paced_ms"] = pace.at_a_pace(asked.pace, 10.0)
    progress(f"{asked.kills} kills")
    figures["after_a_kill_s"] = pace.after_a_kill(asked.kills)
    if asked.quick:
        figures["left_to_full_run"] = ["the cost in a large ledger"]
        return figures
    progress(f"a ledger of {asked.turns:,} turns beside one of {growth.SMALL:,}")
    figures["growth"] = growth.compare(
        asked.turns, asked.messages, min(asked.rounds, OTHER_ROUNDS_MAX), progress
    )
    return figures


def main(arguments: Sequence[str] | None = None) -> int:
    asked = options(arguments)
    try:
        figures = measure(asked, Progress())
    except CorralError as error:
        print(f"corral: {error}", file=sys.stderr)
        return error.exit_code
    figures["bounds"] = judge(figures)
    return finish(asked, figures, show)


if __name__ == "__main__":
    sys.exit(main())
