"""The proxy's side of counting: admit each model call, and write what it uses to the journal.

A call has an entry before it is sent, more while its response grows, and a final one before the
agent gets the response's last event. So a kill at any moment leaves at least an estimate.
"""

import asyncio
import contextlib
import fcntl
import json
import os
import time
from typing import Final

from corral.core.crashpoints import crashpoint, register
from corral.runner.network.counting.files import (
    BELL_SUFFIX,
    GATE_SUFFIX,
    JOURNAL_SUFFIX,
    Entry,
    Gate,
    encode_entry,
    parse_entries,
)
from corral.runner.network.counting.requests import ModelRequest
from corral.runner.network.counting.responses import ResponseReader
from corral.runner.network.counting.usage import Usage
from corral.runner.network.spec import MeterSpec

CALL_OPENED = register("network.call.opened", "a model call has an entry; it was not sent")
CALL_STREAMING = register("network.call.streaming", "a part of a response is counted")
CALL_COUNTED = register("network.call.counted", "a response is counted; nobody has seen its end")

PRICE_WAIT_S: Final = 60.0
PRICE_POLL_S: Final = 0.005
REFUSAL_DELAY_S: Final = 2.0  # the runner's cancel is the cleaner stop, so it should arrive first
STEP_MIN_BYTES: Final = 1024  # between two entries of a response, which otherwise grows by half
STEP_MAX_BYTES: Final = 256 * 1024
NO_RUNNER: Final = "Corral's runner is not counting this task's cost"


class CallRefusedError(Exception):
    """A cap forbids the call. The text says why."""


class Counter:
    """Counts the calls of one proxy."""

    def __init__(self, spec: MeterSpec) -> None:
        self.is_strict = spec["is_strict"]
        self.running: set[str] = set()  # the calls that have no final entry yet
        self._folder = spec["path"].rpartition("/")[0]
        self._gate = spec["path"] + GATE_SUFFIX
        self._bell = spec["path"] + BELL_SUFFIX

    async def open_call(self, request: ModelRequest, api_url: str) -> Call | None:
        """Return the call unless there is nothing to count. Under a cap, this may wait or raise."""
        if self.is_strict and (obstacle := request.find_obstacle()):
            raise CallRefusedError(
                f"task_cost_max is set, and this call cannot be counted: {obstacle}"
            )
        try:
            gate = await self._wait_at_gate()
            if gate is None or request.is_read_only:
                return None
            return self._start(gate.task, request, api_url)
        except CallRefusedError:
            await asyncio.sleep(REFUSAL_DELAY_S)
            raise

    def ring(self, line: str | None = "") -> bool:
        """Wake the runner, unless `line` is None. Return whether it is alive."""
        try:
            bell = os.open(self._bell, os.O_WRONLY | os.O_NONBLOCK)
        except OSError:
            return False
        if line is not None:
            with contextlib.suppress(OSError):  # a full bell wakes it too
                os.write(bell, f"{line}\n".encode())
        os.close(bell)
        return True

    def report_failure(self, task: str, error: OSError) -> None:
        self.ring(f"{task} {error.strerror}")

    def locate_journal(self, task: str) -> str:
        return f"{self._folder}/{task}{JOURNAL_SUFFIX}"

    def _start(self, task: str, request: ModelRequest, api_url: str) -> Call | None:
        try:
            return Call(self, task, request, api_url)
        except OSError as error:
            self.report_failure(task, error)
            if self.is_strict:
                reason = f"the count of this call cannot be stored ({error.strerror})"
                raise CallRefusedError(reason) from None
            return None

    async def _wait_at_gate(self) -> Gate | None:
        """Wait until the runner has priced enough calls to know that the cap allows another.

        If the runner does not answer, only the user's own cap refuses the call.
        """
        deadline_s = time.monotonic() + PRICE_WAIT_S
        while gate := self._read_gate():
            if gate.refusal:
                raise CallRefusedError(gate.refusal)
            if gate.unpriced_max is None:
                return gate
            if not self.ring(None) or time.monotonic() >= deadline_s:
                break
            if self._count_unpriced(gate) <= gate.unpriced_max:
                return gate
            self.ring()
            await asyncio.sleep(PRICE_POLL_S)
        if self.is_strict:
            raise CallRefusedError(NO_RUNNER)
        return gate

    def _read_gate(self) -> Gate | None:
        try:
            return Gate(*json.loads(_read_from(self._gate, 0)))
        except OSError, ValueError, TypeError:
            return None

    def _count_unpriced(self, gate: Gate) -> int:
        try:
            entries = parse_entries(_read_from(self.locate_journal(gate.task), gate.priced_bytes))
        except OSError:  # the call's own entry fails too, and that is reported
            return 0
        return len({entry.call for entry in entries} - self.running)


class Call:
    """One model call. It must be closed. Only its creation raises `OSError`."""

    def __init__(self, counter: Counter, task: str, request: ModelRequest, api_url: str) -> None:
        self._id = os.urandom(8).hex()
        self._counter = counter
        self._task = task
        self._request = request
        self._api_url = api_url
        self._reader = ResponseReader()
        self._next_entry_bytes = 0
        self._final: list[Entry] = []
        self._is_free = False
        self._is_paid = request.is_paid
        self._guess = request.estimate_usage()._replace(api_url=api_url)
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT
        self._journal = os.open(counter.locate_journal(task), flags, 0o600)
        try:
            fcntl.flock(self._journal, fcntl.LOCK_SH)
            if self._is_paid:
                self._append(Entry(self._id, is_final=False, usage=self._guess))
        except OSError:
            os.close(self._journal)
            raise
        counter.running.add(self._id)
        crashpoint(CALL_OPENED)

    def observe(self, chunk: bytes) -> None:
        """Call before the agent gets the chunk."""
        is_final = self._reader.feed(chunk)
        if chunk.endswith(b"[DONE]\n\n"):  # a gateway's usage may come without a finish reason
            self.finish()
        elif is_final:
            self._store_final()

    def record_progress(self) -> None:
        """Call after the agent has got a chunk, so that the first token does not wait."""
        reader = self._reader
        if reader.size_bytes > self._next_entry_bytes:
            step = min(max(reader.size_bytes // 2, STEP_MIN_BYTES), STEP_MAX_BYTES)
            self._next_entry_bytes = reader.size_bytes + step
            usage = self._sum_up()
            if not self._final and usage is not None:
                self._store(Entry(self._id, is_final=False, usage=usage))
                crashpoint(CALL_STREAMING)

    def finish(self) -> None:
        """Call at the end of a whole response, before the agent learns of that end."""
        self._reader.finish()
        self._store_final()

    def fail(self) -> None:
        """Note that the server has refused the call, or has not answered."""
        self._is_free = not self._reader.size_bytes

    def close(self) -> None:
        try:
            self._store_final()
        finally:
            os.close(self._journal)

    def _store_final(self) -> None:
        """Later events can still raise the count. The runner charges only the difference."""
        usage = self._sum_up()
        if usage is not None and not (self._reader.report.usage.model or self._reader.first_model):
            usage = usage._replace(model=self._request.read_model())
        entries = [Entry(self._id, is_final=True, usage=usage)]
        if usage is not None:
            entries[:0] = self._list_other_attempts(usage)
        self._counter.running.discard(self._id)
        if entries != self._final and (self._is_paid or usage is not None):
            self._final = entries
            self._store(*entries)
            crashpoint(CALL_COUNTED)
            self._counter.ring()

    def _list_other_attempts(self, answer: Usage) -> list[Entry]:
        """Each has an entry of its own, because its model and context length set its price."""
        entries = []
        for number, attempt in enumerate(self._reader.report.other_attempts):
            model = attempt.model or self._request.read_model() or answer.model
            is_same_model = not attempt.model or attempt.model == answer.model
            usage = attempt._replace(
                model=model,
                api_url=self._api_url,
                service_tier=answer.service_tier,
                speed=answer.speed if is_same_model else "",
                stated_micros=None if answer.stated_micros is None else 0,  # the answer's has it
            )
            entries.append(Entry(f"{self._id}.{number}", is_final=True, usage=usage))
        return entries

    def _sum_up(self) -> Usage | None:
        """Return what was reported, completed by estimates. None means that the call is free."""
        reader = self._reader
        output_tokens = reader.estimate_output_tokens()
        usage = reader.report.usage
        is_reported = usage.has_tokens or usage.stated_micros is not None
        if not is_reported and (self._is_free or reader.has_failed or not self._is_paid):
            return None
        if not is_reported and self._guess.fee_micros:
            return self._guess
        model = usage.model or reader.first_model or self._guess.model
        usage = usage._replace(model=model, api_url=self._api_url)
        if not usage.input_tokens and self._guess.input_tokens:
            usage = usage._replace(input_tokens=self._guess.input_tokens, is_estimate=True)
        if not reader.report.is_final:
            output_tokens = max(output_tokens, usage.output_tokens)
            usage = usage._replace(output_tokens=output_tokens, is_estimate=True)
            usage = usage._replace(stated_micros=None)  # it covers only a part
        return usage

    def _store(self, *entries: Entry) -> None:
        try:
            self._append(*entries)
        except OSError as error:
            self._counter.report_failure(self._task, error)

    def _append(self, *entries: Entry) -> None:
        """A write survives any kill. The runner flushes it to disk, so that no token waits."""
        lines = b"".join(map(encode_entry, entries))
        if os.write(self._journal, lines) < len(lines):
            os.write(self._journal, lines)  # this raises the cause


def _read_from(path: str, offset: int) -> bytes:
    """Every call waits for this, and `pathlib` takes several times as long."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return os.pread(descriptor, max(0, os.fstat(descriptor).st_size - offset), offset)
    finally:
        os.close(descriptor)
