"""Run a service with armed crash points: `python -m tests.harness.armed … -- run A`.

    python -m tests.harness.armed [options] [POINT:N[=VICTIM[+VICTIM]]]… -- run scout

The service is cowboy, unless `--program` selects `bridge` or `gateway`.

The Nth pass of POINT kills the victims with SIGKILL. A victim is `self` (the default) or the name
of another process's pid file (`daemon`, `runner`, `redis`). Victims are dead before the armed
process continues. `--hits FILE` gets a line for the first pass of each point, and a line before
each kill. With `--orders FILE`, SIGUSR2 makes the process read more points from FILE and delete it.
Their passes count from that moment. `--set MODULE.NAME=NUMBER` replaces a constant, such as a wait.

The packaged services accept none of these arguments and cannot be armed.
"""

import argparse
import asyncio
import faulthandler
import importlib
import os
import pkgutil
import signal
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING

from corral.core import crashpoints

if TYPE_CHECKING:
    from blockbuster import BlockBuster

SELF = "self"
GONE_TIMEOUT_S = 10.0


@dataclass(frozen=True)
class Arm:
    """One armed point."""

    point: str
    nth: int = 1
    victims: tuple[str, ...] = (SELF,)

    @classmethod
    def parse(cls, text: str) -> Arm:
        """Parse `POINT:N[=VICTIM[+VICTIM]]`, or raise ValueError."""
        where, _, victims = text.partition("=")
        point, _, nth = where.partition(":")
        arm = cls(point, int(nth or 1), tuple(victims.split("+")) if victims else (SELF,))
        if arm.nth < 1 or not point:
            raise ValueError(f"{text!r} is not POINT:N=VICTIM")
        return arm

    def __str__(self) -> str:
        return f"{self.point}:{self.nth}={'+'.join(self.victims)}"


def known_points(program: str = "cowboy") -> dict[str, str]:
    """Import the program's modules and return its crash points with their descriptions."""
    names = ("cowboy", "runner") if program == "cowboy" else (program,)
    for package in (f"corral.{name}" for name in ("core", *names)):
        module = importlib.import_module(package)
        for info in pkgutil.walk_packages(module.__path__, prefix=f"{package}."):
            importlib.import_module(info.name)
    own = [f"{name}." for name in names]
    return {
        name: text
        for name, text in crashpoints.registered().items()
        if name.startswith(("core.", *own))
    }


class Trap:
    """Observes the crash points of an armed process."""

    def __init__(self, arms: Sequence[Arm], hits: Path | None, pids: Path | None) -> None:
        self.arms = list(arms)
        self.pids = pids
        self.counts: dict[str, int] = {}
        self.detector: BlockBuster | None = None
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT
        self._hits = os.open(hits, flags, 0o600) if hits is not None else -1

    def set(self) -> None:
        for arm in self.arms:
            if arm.victims == (SELF,):
                crashpoints.arm(arm.point, arm.nth)
        crashpoints.set_observer(self.passed)

    def obey(self, orders: Path) -> None:
        """Arm the points in the file, counting passes from now, then delete the file."""
        for text in orders.read_text(encoding="utf-8").split():
            arm = Arm.parse(text)
            arm = replace(arm, nth=arm.nth + self.counts.get(arm.point, 0))
            self.arms.append(arm)
            if arm.victims == (SELF,):
                crashpoints.arm(arm.point, arm.nth)
        orders.unlink()

    def passed(self, name: str) -> None:
        """Called at every pass of a crash point, in the thread that passes it."""
        # The harness may block here, so pause the detector. Only the event loop's thread does so:
        # otherwise the ledger's thread could end the loop's pause early.
        watched = self.detector if _in_event_loop() else None
        if watched is not None:
            watched.deactivate()
        try:
            self._note(name)
        finally:
            if watched is not None:
                watched.activate()

    def _note(self, name: str) -> None:
        count = self.counts[name] = self.counts.get(name, 0) + 1
        if count == 1:
            self._write("pass", name, "")
        for arm in self.arms:
            if (arm.point, arm.nth) == (name, count):
                self._write("kill", name, "+".join(arm.victims))
                self._strike(arm)

    def _strike(self, arm: Arm) -> None:
        others = [victim for victim in arm.victims if victim != SELF]
        for victim in others:
            self._kill(victim)
        if others and SELF in arm.victims:
            os.kill(os.getpid(), signal.SIGKILL)

    def _kill(self, victim: str) -> None:
        if self.pids is None:
            raise ValueError("a victim needs --pids")
        pid = int((self.pids / victim).read_text(encoding="ascii"))
        try:
            os.kill(pid, signal.SIGKILL)
        except ProcessLookupError:
            return
        deadline = time.monotonic() + GONE_TIMEOUT_S
        while alive(pid) and time.monotonic() < deadline:
            os.sched_yield()

    def _write(self, what: str, name: str, victims: str) -> None:
        if self._hits >= 0:
            os.write(self._hits, f"{what}\t{name}\t{victims}\n".encode())


def _in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def alive(pid: int) -> bool:
    """Whether a process still executes (a zombie does not)."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rpartition(")")[2].split()[0]
    except FileNotFoundError, ProcessLookupError:
        return False
    return state not in {"Z", "X"}


def read_hits(folder: Path) -> tuple[set[str], list[tuple[str, str]]]:
    """Points passed, and (point, victims) of each kill, from all files in a folder."""
    passed: set[str] = set()
    kills: list[tuple[str, str]] = []
    for file in sorted(folder.glob("*.hits")):
        for line in file.read_text(encoding="utf-8").splitlines():
            what, name, victims = line.split("\t")
            passed.add(name)
            if what == "kill":
                kills.append((name, victims))
    return passed, kills


def parse(argv: Sequence[str]) -> tuple[argparse.Namespace, list[str]]:
    own, rest = list(argv), []
    if "--" in own:
        at = own.index("--")
        own, rest = own[:at], own[at + 1 :]
    parser = argparse.ArgumentParser(prog="python -m tests.harness.armed")
    parser.add_argument("arms", nargs="*", type=Arm.parse, metavar="POINT:N[=VICTIMS]")
    parser.add_argument("--hits", type=Path)
    parser.add_argument("--pids", type=Path)
    parser.add_argument("--orders", type=Path)
    parser.add_argument("--program", default="cowboy", choices=["cowboy", "bridge", "gateway"])
    parser.add_argument("--plant", action="append", default=[])
    parser.add_argument("--set", action="append", default=[], metavar="MODULE.NAME=NUMBER")
    parser.add_argument("--blockbuster", action="store_true")
    return parser.parse_args(own), rest


def tell_where(number: int, frame: FrameType | None) -> None:
    """On SIGUSR1, dump the threads and asyncio tasks, to diagnose a hung process."""
    del number, frame
    faulthandler.dump_traceback(all_threads=True)
    try:
        tasks = asyncio.all_tasks()
    except RuntimeError:
        return
    for task in tasks:
        task.print_stack(file=sys.stderr)
    sys.stderr.flush()


def set_constant(assignment: str) -> None:
    path, _, number = assignment.partition("=")
    module_name, _, name = path.rpartition(".")
    module = importlib.import_module(module_name)
    number_type = type(getattr(module, name))
    setattr(module, name, number_type(number))


def main(argv: Sequence[str], cli: Callable[[], object] | None = None) -> None:
    options, rest = parse(argv)
    trap = Trap(options.arms, options.hits, options.pids)
    trap.set()
    signal.signal(signal.SIGUSR1, tell_where)
    if options.orders is not None:
        signal.signal(signal.SIGUSR2, lambda *_: trap.obey(options.orders))
    if cli is None:
        cli = importlib.import_module(f"corral.{options.program}.main").cli
    for assignment in options.set:
        set_constant(assignment)
    if options.plant:
        from tests.harness.inbound import mutations

        for name in options.plant:
            mutations.plant(name)
    if options.blockbuster:
        from blockbuster import BlockBuster

        trap.detector = BlockBuster("corral", excluded_modules=["corral.demo", "corral.local"])
        trap.detector.activate()
    sys.argv = [options.program, *rest]
    cli()


if __name__ == "__main__":
    main(sys.argv[1:])
