"""Compare cowboy's `exec` runner with a bare loop that spawns the same command."""

import statistics
import sys
from collections.abc import Callable

from corral.core.errors import UnavailableError
from tests.bench.figures import backlog, take_median
from tests.bench.inbound.contenders import COWBOY, Contender
from tests.bench.inbound.loops import RUNS_CONCURRENT
from tests.bench.process import Process
from tests.bench.stand import AGENT, CHANNELS, Stand

# Both repeat their input. `cat` starts faster than any agent, so it shows the cost of supervision.
COMMANDS = {
    "python": (sys.executable, "-I", "-c", "print(input())"),
    "cat": ("cat",),
}


def bare_per_s(command: tuple[str, ...], count: int) -> float:
    loop = Contender("spawning loop", ("loops", "spawn", *command))
    with Stand() as stand:
        loop.fill(stand, count, channels=CHANNELS)
        return backlog(loop, stand, count).per_s


def cowboy_per_s(command: tuple[str, ...], count: int) -> float:
    source = {
        "runner": {"kind": "exec", "command": command},
        "turns_concurrent_max": RUNS_CONCURRENT,
    }
    with Stand(source=source) as stand:
        runner = Process(
            [sys.executable, "-P", "-m", "corral.cowboy.main", "runner", AGENT],
            stand.topology.environment(AGENT, redis=False),
            stand.topology.log_dir / "runner.log",
        )
        COWBOY.fill(stand, count, channels=CHANNELS)
        runner.start()
        try:
            per_s = backlog(COWBOY, stand, count).per_s
        finally:
            runner.kill()
        outcomes = {fields[b"outcome"].decode() for _, fields in stand.answers()}
    if outcomes != {"completed"}:
        raise UnavailableError(f"{command[0]}: runs ended as {', '.join(sorted(outcomes))}")
    return per_s


def compare(
    count: int, rounds: int, progress: Callable[[str], None]
) -> dict[str, dict[str, float]]:
    """Return the median messages per second and the median ratio, by command."""
    found = {}
    for name, command in COMMANDS.items():
        pairs = [(bare_per_s(command, count), cowboy_per_s(command, count)) for _ in range(rounds)]
        bare, cowboy = map(statistics.median, zip(*pairs, strict=True))
        ratio = take_median(ours / theirs for theirs, ours in pairs)
        found[name] = {"cowboy_per_s": cowboy, "bare_per_s": bare, "ratio": ratio}
        progress(f"exec {name}: {cowboy:,.0f}/s, spawning loop {bare:,.0f}/s")
    return found
