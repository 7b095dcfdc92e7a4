"""One task's total, which the runner derives from the task's journal.

The total is stored together with the length of the journal that it covers. A runner that is killed
before it stores them prices the same entries again from the older total, so nothing is added twice.
"""

import asyncio
import contextlib
import copy
import fcntl
import json
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, NamedTuple

from corral.core.crashpoints import crashpoint, register
from corral.runner.network.counting.files import (
    JOURNAL_SUFFIX,
    TOTAL_SUFFIX,
    Entry,
    Gate,
    parse_entries,
)
from corral.runner.network.counting.usage import Usage
from corral.runner.spending.rates import Basis, Price
from corral.runner.storage.directories import DRAFT, write_durably

PRICED = register("spending.total.priced", "calls are priced; the task's total is not stored")
TOTAL_STORED = register("spending.total.stored", "a task's total is stored; nobody was told")

CAP_REFUSAL: Final = "this task has reached its task_cost_max"

PriceFunction = Callable[[Usage], Awaitable[Price]]


class Terms(NamedTuple):
    """The limit of one source's tasks."""

    cap_micros: int | None = None
    is_strict: bool = False  # the user has set the cap, so it also stops what cannot be counted
    is_billed: bool = False  # the calls use an API key, and no subscription


@dataclass(frozen=True)
class Total:
    """What a task has cost, with all its retries, in micros of a US dollar. It never shrinks."""

    micros: int = 0
    billed_micros: int = 0  # the part that counts against the default daily limit
    limit_micros: int | None = None  # the cap, plus what was spent before the latest grant
    is_strict: bool = False  # as in `Terms`
    is_guess: bool = False  # some calls count at a price that is not their own
    is_known: bool = True  # if not, `micros` lacks some calls
    problem: str = ""  # why counts cannot be stored, until the task is started again

    @property
    def is_at_cap(self) -> bool:
        return self.limit_micros is not None and self.micros >= self.limit_micros

    @property
    def must_stop(self) -> bool:
        """Whether the proxy refuses the task's calls."""
        return self.is_at_cap or (self.is_strict and bool(self.problem))


@dataclass
class _State:
    priced_bytes: int = 0
    micros: int = 0
    call_max_micros: int = 0
    grant: str = ""
    granted_at_micros: int = 0
    is_known: bool = True
    is_guess: bool = False
    high_micros: int = 0  # the part of `micros` at the high price
    # These have the calls that may get another entry.
    running: dict[str, dict[str, Any]] = field(default_factory=dict)  # the usage so far
    running_fees: dict[str, int] = field(default_factory=dict)  # a `Usage` of 0.11 has no fee
    charged: dict[str, int] = field(default_factory=dict)


class Tally:
    """The cost of one task. `path` lacks the suffix. No method raises `OSError`."""

    def __init__(self, path: Path, price: PriceFunction, terms: Terms) -> None:
        self.name = path.name
        self.terms = terms
        self._journal = path.with_suffix(JOURNAL_SUFFIX)
        self._total_file = path.with_suffix(TOTAL_SUFFIX)
        self._price = price
        self._lock = asyncio.Lock()
        self._problem = ""
        try:
            self._state = _parse_state(self._total_file.read_bytes())
        except OSError, ValueError, TypeError:  # the journal has it all
            self._state = _State()

    @property
    def total(self) -> Total:
        state = self._state
        limit_micros = None
        if self.terms.cap_micros is not None:
            limit_micros = state.granted_at_micros + self.terms.cap_micros
        return Total(
            micros=state.micros,
            billed_micros=state.micros - state.high_micros if self.terms.is_billed else 0,
            limit_micros=limit_micros,
            is_strict=self.terms.is_strict,
            is_guess=state.is_guess,
            is_known=state.is_known or self.terms.is_strict,
            problem=self._problem,
        )

    @property
    def has_running_calls(self) -> bool:
        return bool(self._state.running)

    def build_gate(self) -> Gate:
        """Far from the cap, a call need not wait for the price of the one before it."""
        total = self.total
        if total.limit_micros is None:
            return Gate(self.name)
        if total.must_stop:
            return Gate(self.name, refusal=CAP_REFUSAL if total.is_at_cap else total.problem)
        if total.problem:  # the default cap lets nothing wait for a count that may never come
            return Gate(self.name)
        is_far = self._is_far_from(total.limit_micros)
        return Gate(
            self.name, priced_bytes=self._state.priced_bytes, unpriced_max=1 if is_far else 0
        )

    def _is_far_from(self, limit_micros: int) -> bool:
        """Whether an unpriced call and the next fit below the limit, at the highest price yet."""
        if not self._state.call_max_micros:  # nothing shows yet what a call costs
            return False
        remaining_micros = limit_micros - self._state.micros
        return 2 * self._state.call_max_micros < remaining_micros

    async def start(self, grant: str) -> None:
        """Create the files, price what a kill has left, and apply a grant that is new."""
        self._problem = ""
        await self.update()
        async with self._lock:
            if grant and grant != self._state.grant:
                self._state.grant = grant
                self._state.granted_at_micros = self._state.micros
            try:
                self._store()
                self._journal.touch(0o600)
            except OSError as error:
                self.record_problem(error.strerror)

    async def update(self) -> None:
        """Price the journal's new entries."""
        async with self._lock:
            try:
                await self._price_new_entries()
            except OSError as error:
                self.record_problem(error.strerror)

    def record_problem(self, cause: str | None) -> None:
        self._problem = f"the count of its model calls cannot be stored ({cause})"

    def record_lost_count(self, cause: str) -> None:
        """Note that a proxy could not write to the journal."""
        self.record_problem(cause)
        self._state.is_known = False
        with contextlib.suppress(OSError):
            self._store()

    async def _price_new_entries(self) -> None:
        try:
            data, is_idle = self._read_journal()
        except FileNotFoundError:
            return
        state = copy.deepcopy(self._state)  # a cancellation must not leave half of an update
        state.priced_bytes += len(data)
        for entry in parse_entries(data):
            await self._apply(state, entry)
        if is_idle:
            for call, fields in list(state.running.items()):
                usage = Usage(**fields, fee_micros=state.running_fees.get(call, 0))
                await self._apply(state, Entry(call, is_final=True, usage=usage))
            state.charged.clear()
        has_changed = self._state.micros != state.micros or self._state.is_known > state.is_known
        state.is_known &= self._state.is_known
        self._state = state
        if has_changed:
            crashpoint(PRICED)
            self._store(flush=False)  # the journal is flushed, and can replace it
            crashpoint(TOTAL_STORED)

    def _read_journal(self) -> tuple[bytes, bool]:
        """Return the new lines, and whether all calls in them are over."""
        with self._journal.open("rb") as journal:
            try:
                fcntl.flock(journal, fcntl.LOCK_EX | fcntl.LOCK_NB)
                is_idle = True
            except BlockingIOError:
                is_idle = False
            size = journal.seek(0, os.SEEK_END)
            if size < self._state.priced_bytes:  # it was deleted, and has begun anew
                self._state.priced_bytes = 0
            journal.seek(self._state.priced_bytes)
            data = journal.read()
            fcntl.flock(journal, fcntl.LOCK_UN)
            if data:  # the stored total must not cover more than survives a power loss
                os.fdatasync(journal)
        return data[: data.rfind(b"\n") + 1], is_idle

    async def _apply(self, state: _State, entry: Entry) -> None:
        state.running.pop(entry.call, None)
        state.running_fees.pop(entry.call, None)
        if entry.usage is None:
            return
        if not entry.is_final:  # an estimate can exceed the final count, and a total cannot shrink
            usage = entry.usage._replace(fee_micros=0)._asdict()
            state.running[entry.call] = {name: one for name, one in usage.items() if one}
            if entry.usage.fee_micros:
                state.running_fees[entry.call] = entry.usage.fee_micros
            return
        micros, basis = await self._price(entry.usage)
        if basis is Basis.NONE and not self.terms.is_strict:
            state.is_known = False
            return
        charged = state.charged.get(entry.call, 0)
        if micros > charged:
            state.micros += micros - charged
            state.is_guess |= basis is not Basis.KNOWN
            if basis is Basis.NONE:
                state.high_micros += micros - charged
            state.charged[entry.call] = micros
            state.call_max_micros = max(state.call_max_micros, micros)

    def _store(self, *, flush: bool = True) -> None:
        # Release 0.11 prices the whole journal again if a key is new to it, so omit the defaults.
        defaults = vars(_State())
        fields = {name: one for name, one in vars(self._state).items() if one != defaults[name]}
        data = json.dumps(fields).encode()
        if flush:
            write_durably(self._total_file, data)
        else:
            draft = self._total_file.with_suffix(f".{DRAFT}")
            draft.write_bytes(data)
            draft.replace(self._total_file)


def _parse_state(data: bytes) -> _State:
    fields = dict(json.loads(data))
    if fields.pop("unpriced_models", None) and fields.get("is_known"):  # as release 0.11 stored it
        fields["is_guess"] = True
    return _State(**fields)
