"""The runner's side of counting: which task a proxy charges, and what each task has cost."""

import asyncio
import contextlib
import json
import os
import secrets
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final
from weakref import WeakSet, WeakValueDictionary

from corral.core.ids import hex_id
from corral.runner.network.counting.files import BELL_SUFFIX, GATE_SUFFIX, Gate
from corral.runner.network.spec import MeterSpec
from corral.runner.spending.tally import PriceFunction, Tally, Terms, Total
from corral.runner.storage.directories import DRAFT, make_private
from corral.runner.tasks import report_errors

RETENTION_S: Final = 30 * 86_400  # a later retry of the task counts from zero
SETTLE_WAIT_S: Final = 0.5  # for a proxy to notice that its agent has hung up
SETTLE_POLL_S: Final = 0.02
BELL_READ_BYTES: Final = 64 * 1024

Listener = Callable[[str, Total], None]


class Tallies:
    """The totals of one source's tasks, in a `directory` that no sandbox sees."""

    def __init__(self, directory: Path, price: PriceFunction, terms: Terms) -> None:
        self.directory = directory.absolute()
        self.terms = terms
        self.meters: WeakSet[Meter] = WeakSet()
        self._price = price
        self._loaded: WeakValueDictionary[str, Tally] = WeakValueDictionary()

    def open_meter(self, on_change: Listener) -> Meter:
        """`on_change` gets a task and its new total, after the proxy has been told of it."""
        meter = Meter(self, on_change)
        self.meters.add(meter)
        return meter

    async def read_total(self, task: str) -> Total:
        """Return any task's total, with the calls that a kill has cut off."""
        tally = self.load(task)
        await tally.update()
        return tally.total

    def load(self, task: str) -> Tally:
        name = hex_id("corral/account/1", task)
        tally = self._loaded.get(name)
        if tally is None:
            tally = Tally(self.directory / name, self._price, self.terms)
            self._loaded[name] = tally
        tally.terms = self.terms
        return tally

    def sweep(self) -> None:
        """Delete the files of old tasks, and of the meters of earlier runners."""
        in_use = {*self._loaded, *(meter.name for meter in self.meters)}
        groups: dict[str, list[Path]] = {}
        with contextlib.suppress(OSError):
            for path in self.directory.iterdir():
                groups.setdefault(path.stem, []).append(path)
        for name in groups.keys() - in_use:
            paths = groups[name]
            is_meter = any(path.suffix in (GATE_SUFFIX, BELL_SUFFIX) for path in paths)
            with contextlib.suppress(OSError):  # the next sweep tries again
                age_s = time.time() - max(path.stat().st_mtime for path in paths)
                if is_meter or age_s > RETENTION_S:
                    for path in paths:
                        path.unlink()


class Meter:
    """The count of one conversation or run. Its processes get `spec` in their `Egress`.

    Every call is charged to the task that was started last. No method raises `OSError`.
    """

    def __init__(self, tallies: Tallies, on_change: Listener) -> None:
        self.name = secrets.token_hex(8)
        self.task = ""
        self._tallies = tallies
        self._on_change = on_change
        self._path = tallies.directory / self.name
        self.spec = MeterSpec(path=str(self._path), is_strict=tallies.terms.is_strict)
        self._followed: dict[str, Tally] = {}  # earlier tasks too, until their calls are over
        self._reported: dict[str, Total] = {}
        self._gate: Gate | None = None
        self._bell: int | None = None
        self._is_closed = False
        self._has_rung = False
        self._updating: asyncio.Task[None] | None = None

    @property
    def total(self) -> Total:
        """The current task's total, as far as it is priced."""
        tally = self._followed.get(self.task)
        return tally.total if tally else Total()

    async def start(self, task: str, *, grant: str = "") -> Total:
        """Charge the next calls to a new or continued task. Check the result's `must_stop`.

        A `grant` allows the cap once more from the present total. Repeating one changes nothing.
        """
        tally = self._tallies.load(task)
        await tally.start(grant)
        self.task = task
        self._followed[task] = tally
        self._gate = None
        self._write_gate()
        self._reported[task] = tally.total
        return tally.total

    async def settle(self) -> Total:
        """Price all calls that have ended or were cut off, and return the current task's total."""
        deadline_s = time.monotonic() + SETTLE_WAIT_S
        await self._update()
        while self._has_running_calls() and time.monotonic() < deadline_s:
            await asyncio.sleep(SETTLE_POLL_S)
            await self._update()
        return self.total

    def close(self) -> None:
        """Call once the processes are gone. `settle` still works."""
        self._is_closed = True
        if self._bell is not None:
            asyncio.get_running_loop().remove_reader(self._bell)
            os.close(self._bell)
            self._bell = None
        self._remove(GATE_SUFFIX, BELL_SUFFIX)

    def _has_running_calls(self) -> bool:
        return any(tally.has_running_calls for tally in self._followed.values())

    def _open_bell(self) -> None:
        path = self._path.with_suffix(BELL_SUFFIX)
        make_private(path.parent)
        with contextlib.suppress(FileExistsError):
            os.mkfifo(path, 0o600)
        self._bell = os.open(path, os.O_RDWR | os.O_NONBLOCK)  # as a writer, it never reads an end
        asyncio.get_running_loop().add_reader(self._bell, self._answer_bell, self._bell)

    def _answer_bell(self, bell: int) -> None:
        """A line is empty, or has a tally whose journal cannot be written and the cause."""
        for line in os.read(bell, BELL_READ_BYTES).decode(errors="replace").splitlines():
            name, _, cause = line.partition(" ")
            for tally in self._followed.values():
                if tally.name == name:
                    tally.record_lost_count(cause)
        self._has_rung = True
        if self._updating is None or self._updating.done():
            self._updating = report_errors(asyncio.create_task(self._update_while_rung()))

    async def _update_while_rung(self) -> None:
        while self._has_rung:
            self._has_rung = False
            await self._update()

    async def _update(self) -> None:
        for task, tally in list(self._followed.items()):
            await tally.update()
            self._write_gate()
            if task not in self._followed:
                continue
            total = tally.total
            has_changed = total != self._reported[task]
            self._reported[task] = total
            if task != self.task and not tally.has_running_calls:
                del self._followed[task], self._reported[task]
            if has_changed:
                self._on_change(task, total)

    def _write_gate(self) -> None:
        """If that fails, remove the gate. A proxy without one refuses calls if it is strict."""
        tally = self._followed[self.task]
        gate = tally.build_gate()
        if gate == self._gate or self._is_closed:
            return
        draft = self._path.with_suffix(f".{DRAFT}")
        try:
            if self._bell is None:
                self._open_bell()
            draft.write_text(json.dumps(gate))
            draft.replace(self._path.with_suffix(GATE_SUFFIX))
            self._gate = gate
        except OSError as error:
            self._gate = None
            self._remove(GATE_SUFFIX, f".{DRAFT}")
            tally.record_lost_count(error.strerror or "")

    def _remove(self, *suffixes: str) -> None:
        for suffix in suffixes:
            with contextlib.suppress(OSError):
                self._path.with_suffix(suffix).unlink()
