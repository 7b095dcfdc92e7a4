"""Relay between the user's terminal and the program, and serve the daemon's requests.

Bytes pass unchanged in both directions. During an injection the user's input is left in the kernel,
so no key can come between the check, the paste and Enter.
"""

import asyncio
import contextlib
import os
import signal
import termios
from collections import OrderedDict
from collections.abc import AsyncIterator, Mapping
from dataclasses import asdict
from typing import Any, Final

from corral.core.clock import mono_s
from corral.tamq.errors import InvalidRequestError
from corral.tamq.pty_host.emulator import Emulator
from corral.tamq.pty_host.heldline import HeldLine
from corral.tamq.pty_host.spawn import Size, Spawned, set_size
from corral.tamq.pty_host.streams import NOT_STARTED, Inlet, Outlet
from corral.tamq.storage.messages import Peer
from corral.tamq.terminal import hostwire, process
from corral.tamq.terminal.base import Injection, Outcome, Readiness, Ready, Wake
from corral.tamq.terminal.injector import Injector, NotWrittenError, Port, Snapshot
from corral.tamq.terminal.profiles import Profile
from corral.tamq.terminal.text import Paste

KEY_SETTLE_MS: Final = 150  # time allowed for the user's last key to be echoed
# Reasons for pausing input from one of the two terminals.
INJECTING: Final = "injecting"
FULL: Final = "full"
ENDED: Final = "ended"
OUTCOMES_MAX: Final = 64  # outcomes remembered in case the daemon is killed


class HostPort(Port):
    """The injector's port to the pseudo-terminal."""

    def __init__(self, child: Spawned, emulator: Emulator, inlet: Inlet, outlet: Outlet) -> None:
        self._child = child
        self._emulator = emulator
        self._inlet = inlet
        self._outlet = outlet
        self._lock = asyncio.Lock()
        self._held = HeldLine()
        self.last_key_s = 0.0
        self.ended = False

    @contextlib.asynccontextmanager
    async def exclusive(self) -> AsyncIterator[None]:
        async with self._lock:
            self._inlet.pause(INJECTING)
            try:
                await self._outlet.drained()
                since_key_s = mono_s() - self.last_key_s
                await asyncio.sleep(max(0.0, KEY_SETTLE_MS / 1000 - since_key_s))
                yield
            finally:
                self._inlet.resume(INJECTING)

    async def sight(self) -> Snapshot:
        if self.ended:
            return Snapshot(hindrance=Readiness(Ready.GONE, "process_gone"))
        hindrance = None
        with contextlib.suppress(OSError):
            if os.tcgetpgrp(self._child.master) != self._child.pid:  # it leads its session
                hindrance = Readiness(Ready.OTHER_PROGRAM, "other_program")
        tty = process.terminal_at(self._child.path)
        mode = None
        unread = self._outlet.pending
        held = None
        if tty is not None:
            mode = tty.mode
            unread += tty.unread
            if mode.canonical:
                held = self._held.text
        return Snapshot(
            hindrance=hindrance,
            screen=self._emulator.screen(),
            bracketed=self._emulator.bracketed,
            mode=mode,
            unread=unread,
            held=held,
        )

    async def paste(self, paste: Paste, *, bracketed: bool) -> None:
        self._write(paste.typed(bracketed=bracketed))
        await self._outlet.drained()

    async def enter(self) -> None:
        self._write(b"\r")
        await self._outlet.drained()

    def _write(self, data: bytes) -> None:
        if self.ended or self._outlet.closed:
            raise NotWrittenError("process_gone")
        self.type(data)

    def type(self, data: bytes) -> None:
        """Write input to the program. Only responses to terminal queries bypass this."""
        with contextlib.suppress(OSError, termios.error):
            self._held.typed(data, canonical=process.line_mode(self._child.master).canonical)
        self._outlet.write(data)


class Host:
    """Connects the two terminals and serves the daemon, in one event loop."""

    def __init__(
        self, child: Spawned, profile: Profile, size: Size, person: tuple[int, int], *, alone: bool
    ) -> None:
        """`person` holds the descriptors of the user's input and output.

        `alone` means that there is no terminal, so the emulator responds to the program's queries.
        """
        self._child = child
        self._alone = alone
        self._waiting: set[asyncio.Task[None]] = set()
        input_fd, output_fd = person
        self._to_program = Outlet(child.master)
        self._to_person = Outlet(output_fd)
        self._from_person = Inlet(input_fd, self._on_input)
        self._from_program = Inlet(child.master, self._on_output)
        answer = self._to_program.write if alone else None
        self._emulator = Emulator(*size, answer)
        self.port = HostPort(child, self._emulator, self._from_person, self._to_program)
        self._injector = Injector(self.port, profile)
        self._outcomes: OrderedDict[tuple[str, int], asyncio.Future[Injection]] = OrderedDict()

    def start(self) -> None:
        self._from_person.resume(NOT_STARTED)
        self._from_program.resume(NOT_STARTED)

    def resize(self, size: Size) -> None:
        self._emulator.resize(*size)
        set_size(self._child.master, size)

    async def end(self) -> None:
        """Flush the program's last output after it exits."""
        self.port.ended = True
        self._from_person.pause(ENDED)
        self._from_program.pause(ENDED)
        self._from_program.drain()
        await self._to_person.drained()
        self._to_program.close()
        self._to_person.close()

    def _on_input(self, data: bytes) -> None:
        self.port.last_key_s = mono_s()
        self.port.type(data)
        if self._to_program.full:
            self._wait_for(self._to_program, self._from_person)
        if not data and not self._alone:  # the window was closed
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._child.pid, signal.SIGHUP)

    def _on_output(self, data: bytes) -> None:
        self._to_person.write(data)
        self._emulator.feed(data)
        if self._to_person.full:
            self._wait_for(self._to_person, self._from_program)

    def _wait_for(self, full: Outlet, inlet: Inlet) -> None:
        """Pause `inlet` until `full` has drained."""

        async def resume() -> None:
            await full.drained()
            inlet.resume(FULL)

        inlet.pause(FULL)
        task = asyncio.get_running_loop().create_task(resume())
        self._waiting.add(task)
        task.add_done_callback(self._waiting.discard)

    # ---- the daemon -------------------------------------------------------------------------

    async def handle(self, fields: dict[str, Any], _peer: Peer) -> Mapping[str, object]:
        """Handle one `hostwire` request."""
        match fields.get("op"):
            case "readiness":
                wake_fields = fields.get("wake")
                wake = None if wake_fields is None else hostwire.parse_wake(wake_fields)
                return asdict(await self._readiness(wake))
            case "inject":
                injection = await self._inject(hostwire.parse_wake(fields.get("wake")))
                return asdict(injection)
            case "capture":
                return {"lines": list(self._emulator.screen().texts)}
            case "explain":
                return await self._injector.explain()
        raise InvalidRequestError("op: must be readiness, inject, capture or explain")

    async def _readiness(self, wake: Wake | None) -> Readiness:
        """An earlier attempt that is running or has succeeded decides, before the screen."""
        for before in self._earlier_outcomes(wake):
            if not before.done():
                return Readiness(Ready.BUSY, "injecting")
            if before.result().outcome is Outcome.INJECTED:
                return Readiness(Ready.READY, "written_before", pasted=True)
        return await self._injector.readiness(wake)

    async def _inject(self, wake: Wake) -> Injection:
        """Inject, and remember the outcome in case the daemon is killed before recording it."""
        for before in self._earlier_outcomes(wake):
            injection = await asyncio.shield(before)
            if injection.outcome is Outcome.INJECTED:
                return injection
        key = (wake.message_id, wake.attempt)
        running = self._outcomes.get(key)
        if running is None or running.done():
            running = asyncio.ensure_future(self._injector.inject(wake))
            self._outcomes[key] = running
            while len(self._outcomes) > OUTCOMES_MAX:
                self._outcomes.popitem(last=False)
        return await asyncio.shield(running)

    def _earlier_outcomes(self, wake: Wake | None) -> list[asyncio.Future[Injection]]:
        """Return our outcomes for this message's attempts that the daemon lists as uncertain."""
        if wake is None:
            return []
        keys = ((wake.message_id, attempt) for attempt in wake.earlier_attempts)
        return [self._outcomes[key] for key in keys if key in self._outcomes]
