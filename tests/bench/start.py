"""`./corral bench start`: the time of a restart of `corral up --bridge`, and of `corral status`.

A restart, until "ready", is compared with a start of the same deployment's Synapse alone. `status`
is compared with release 0.11's, each on a running deployment of its own. The contenders alternate,
and a first round that compiles the code is not counted. Exit status: 0; 1 if `--check` finds a
result past its limit.
"""

import json
import shutil
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any

from corral.local.servers import synapse
from corral.local.stack.topology import base_environment, passable_base
from tests.bench.figures import take_median
from tests.bench.report import Bounds, finish, judged, listed, make_parser, show_bounds
from tests.contract.compat.releases import extract_release
from tests.contract.local.kit import Shell

UP = ("--bridge", "--", "rev")
RELEASE = "0.11"
BOUNDS: Bounds = {
    "restart, of Synapse's start": (("restart", "ratio"), 2.0, 2.4, False),
    f"status, of release {RELEASE}'s": (("status", "ratio"), 1.0, 1.2, False),
}
Timer = Callable[[], float]


class ConfiguredSynapse(synapse.Synapse):
    """A stopped deployment's Synapse, with its configuration and data."""

    def write(self) -> None:
        """Keep the files that `corral up` wrote."""


def time_restart(shell: Shell) -> float:
    began = time.perf_counter()
    with shell.up(*UP):
        took_s = time.perf_counter() - began
        assert "up: ready" in shell.printed, shell.printed
    return took_s


def time_synapse(shell: Shell) -> float:
    (facts,) = shell.glob("facts.json")
    options = synapse.Options(port=json.loads(facts.read_text())["synapse_port"])
    server = ConfiguredSynapse(facts.with_name("synapse"), options)
    began = time.perf_counter()
    with server:
        return time.perf_counter() - began


def time_status(shell: Shell) -> float:
    began = time.perf_counter()
    shell.run("status")  # fails unless every service is healthy
    return time.perf_counter() - began


def compare(ours: Timer, baseline: Timer, rounds: int) -> dict[str, float]:
    """Return the median times, and the median of the rounds' ratios."""
    times: dict[Timer, list[float]] = {ours: [], baseline: []}
    order = [ours, baseline]
    for _ in range(rounds):
        for timer in order:
            times[timer].append(timer())
        order.reverse()
    pairs = zip(times[ours], times[baseline], strict=True)
    return {
        "corral_s": take_median(times[ours]),
        "baseline_s": take_median(times[baseline]),
        "ratio": take_median(own_s / other_s for own_s, other_s in pairs),
    }


def open_shell(stops: ExitStack, release: str | None = None) -> Shell:
    folder = passable_base("corral-start-")
    stops.callback(shutil.rmtree, folder, ignore_errors=True)
    if release is None:
        return Shell(folder)
    extract_release(release, folder, "python")
    return Shell(folder, base_environment() | {"PYTHONPATH": str(folder / "python")})


def measure(restarts: int, statuses: int) -> dict[str, Any]:
    with ExitStack() as stops:
        ours = open_shell(stops)
        released = open_shell(stops, RELEASE)
        print(f"bench: {statuses} rounds of `corral status` …", file=sys.stderr, flush=True)
        with ours.up(*UP), released.up(*UP):
            for shell in (ours, released):
                assert shell.say("stressed") == "desserts"
                time_status(shell)
            status = compare(partial(time_status, ours), partial(time_status, released), statuses)
        print(f"bench: {restarts} rounds of restarts …", file=sys.stderr, flush=True)
        restart = compare(partial(time_restart, ours), partial(time_synapse, ours), restarts)
    return {"restart": restart, "status": status}


def show(figures: Mapping[str, Any]) -> None:
    print(f"restart, beside Synapse's start alone: {listed(figures['restart'])}")
    print(f"status, beside release {RELEASE}'s: {listed(figures['status'])}")
    show_bounds(figures["bounds"])


def main(arguments: Sequence[str] | None = None) -> int:
    parser = make_parser("start")
    parser.add_argument("--quick", action="store_true", help="3 restarts instead of 9")
    options = parser.parse_args(arguments)
    figures = measure(restarts=3, statuses=5) if options.quick else measure(restarts=9, statuses=15)
    figures["bounds"] = judged(figures, BOUNDS)
    return finish(options, figures, show)


if __name__ == "__main__":
    sys.exit(main())
