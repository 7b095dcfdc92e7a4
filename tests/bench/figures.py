"""Shared benchmark measurements: rounds, backlog throughput, disk speed and percentiles."""

import argparse
import os
import sqlite3
import statistics
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from tests.bench.inbound.contenders import Contender
from tests.bench.stand import CHANNELS, Stand, milliseconds, usage

RUN_TIMEOUT_S = 180
WARM_UP_SHARE = 10  # the first tenth of the answers is not counted
DISK_PROBE_S = 0.5
SQL = Path(__file__).with_name("disk.sql")
SPREAD_MAX = 0.2  # from the lowest round to the highest, as a share of the figure
SERIES_ROUNDS = 3


class Figure(float):
    """A result that keeps the value of each round, so that the report can tell if they disagree."""

    rounds: tuple[float, ...]

    def __new__(cls, value: float, rounds: Iterable[float]) -> Self:
        figure = super().__new__(cls, value)
        figure.rounds = tuple(rounds)
        return figure

    def disagrees(self, limit: float | None = None) -> bool:
        """Whether the rounds spread too far, or lie on both sides of the limit."""
        lowest = min(self.rounds)
        highest = max(self.rounds)
        if limit is not None and lowest < limit < highest:
            return True
        return highest - lowest > SPREAD_MAX * abs(self)


def take_median(rounds: Iterable[float]) -> Figure:
    """Return the median of one value per round. Arithmetic on the result drops the rounds."""
    values = list(rounds)
    return Figure(statistics.median(values), values)


def take_medians(rounds: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Return the median of each figure, by contender and size of run."""
    return {
        name: {
            size: {
                figure: statistics.median(found[name][size][figure] for found in rounds)
                for figure in run
            }
            for size, run in runs.items()
        }
        for name, runs in rounds[0].items()
    }


def take_series_median(samples: Sequence[float]) -> Figure:
    """Return the median of single requests, which vary too much to count as rounds.

    Each third of the series is a round.
    """
    count = min(SERIES_ROUNDS, len(samples))
    parts = [
        samples[len(samples) * number // count : len(samples) * (number + 1) // count]
        for number in range(count)
    ]
    return Figure(statistics.median(samples), map(statistics.median, parts))


def compare_series(ours: Sequence[float], theirs: Sequence[float]) -> Figure:
    """Return the ratio of the medians of two series that were measured alternately."""
    our_median = take_series_median(ours)
    their_median = take_series_median(theirs)
    pairs = zip(our_median.rounds, their_median.rounds, strict=True)
    return Figure(our_median / their_median, (our / their for our, their in pairs))


def parse_options(
    parser: argparse.ArgumentParser, arguments: Sequence[str] | None, quick: Mapping[str, int]
) -> argparse.Namespace:
    """Add `--quick`, which replaces the defaults with `quick`, and parse the command line."""
    sizes = " ".join(f"--{name} {value}" for name, value in quick.items())
    parser.add_argument(
        "--quick", action="store_true", help=f"at most about two minutes; defaults to {sizes}"
    )
    if parser.parse_args(arguments).quick:
        parser.set_defaults(**quick)
    return parser.parse_args(arguments)


@dataclass(frozen=True)
class Run:
    """One contender's way through a backlog, by the answers after the warm-up."""

    per_s: float
    cpu_us: float  # user and system, per message
    server_cpu_us: float
    resident_bytes: int
    peak_bytes: int


def backlog(contender: Contender, stand: Stand, count: int) -> Run:
    """Let a contender answer what is in the inbox. UnavailableError when it does not."""
    warm = count // WARM_UP_SHARE
    with contender.running(stand) as process:
        stand.await_length(warm, RUN_TIMEOUT_S)
        length, own, server = stand.length(), usage(process.pid), usage(stand.server.pid)
        stand.await_length(count, RUN_TIMEOUT_S)
        own_end, server_end = usage(process.pid), usage(stand.server.pid)
        times = [milliseconds(entry) for entry, _ in stand.answers()]
    measured = max(count - length, 1)
    return Run(
        per_s=(count - warm) * 1000 / max(times[count - 1] - times[warm], 1),
        cpu_us=(own_end.cpu_s - own.cpu_s) / measured * 1e6,
        server_cpu_us=(server_end.cpu_s - server.cpu_s) / measured * 1e6,
        resident_bytes=own_end.resident_bytes,
        peak_bytes=own_end.peak_bytes,
    )


def fresh_backlog(contender: Contender, count: int, *, channels: int = CHANNELS) -> Run:
    """The same on a server and a ledger of its own."""
    with Stand() as stand:
        contender.fill(stand, count, channels=channels)
        return backlog(contender, stand, count)


def percentiles(values: Sequence[float]) -> dict[str, float]:
    """The middle, the tail and the worst. ValueError when there are fewer than two values."""
    cuts = statistics.quantiles(values, n=100, method="inclusive")
    return {"p50": cuts[49], "p95": cuts[94], "p99": cuts[98], "max": max(values)}


def disk() -> dict[str, float]:
    """What the disk of the temporary directory gives: flushes and SQLite commits per second."""
    with tempfile.TemporaryDirectory(prefix="corral-bench-") as folder:
        file = os.open(Path(folder) / "flushed", os.O_WRONLY | os.O_CREAT, 0o600)
        try:

            def flush() -> None:
                os.write(file, b"x" * 512)
                os.fsync(file)

            flushes = _per_s(flush)
        finally:
            os.close(file)
        conn = sqlite3.connect(Path(folder) / "committed", isolation_level=None)
        try:
            *setup, insert = SQL.read_text().strip().split(";\n")
            for statement in setup:
                conn.execute(statement)
            commits = _per_s(lambda: conn.execute(insert))
        finally:
            conn.close()
    return {"append_and_fsync_per_s": flushes, "sqlite_full_commits_per_s": commits}


def _per_s(action: Callable[[], object]) -> float:
    began = time.perf_counter()
    count = 0
    while (took := time.perf_counter() - began) < DISK_PROBE_S:
        action()
        count += 1
    return count / took
