"""Read and write a tmux pane.

Each read or write is one tmux command list, so it is consistent. Text goes through a buffer loaded
from standard input, and tmux rechecks the pane's mode just before pasting. Enter is pasted too:
`send-keys` would be translated by pane modes and copied to synchronised panes.
"""

import asyncio
import contextlib
import os
import weakref
from collections.abc import AsyncIterator, Mapping
from typing import Final, NamedTuple

from corral.core import ids
from corral.core.system import procfs
from corral.core.system.search_path import filter_path
from corral.tamq.terminal import process
from corral.tamq.terminal.base import (
    LOOK_MAX_MS,
    Injection,
    Readiness,
    Ready,
    Terminal,
    TmuxAddress,
    Wake,
)
from corral.tamq.terminal.injector import Injector, NotWrittenError, Port, Snapshot
from corral.tamq.terminal.profiles import Profile
from corral.tamq.terminal.screen import from_rows
from corral.tamq.terminal.text import Paste

COMMAND_MAX_MS: Final = LOOK_MAX_MS - 500
OUTPUT_MAX_BYTES: Final = 4 * 1024 * 1024  # per screen capture
_FIELDS: Final = (
    "pid",
    "pane_id",
    "pane_dead",
    "pane_in_mode",
    "pane_input_off",
    "pane_pid",
    "pane_tty",
    "cursor_x",
    "cursor_y",
    "pane_width",
    "bracket_paste_flag",  # tmux 3.6 and later; empty before
    "pane_title",  # last, because it may contain the separator
)
_FORMAT: Final = "|".join(f"#{{{name}}}" for name in _FIELDS)
_REFUSED: Final = "corral-refused"
_NO_SERVER: Final = ("no server running", "error connecting", "server exited", "lost server")
_NO_PANE: Final = ("can't find pane", "can't find window", "can't find session")

# One lock per pane, shared by all terminals opened on it.
_locks: weakref.WeakValueDictionary[tuple[str, str], asyncio.Lock] = weakref.WeakValueDictionary()


class TmuxTerminal(Terminal):
    """A registered pane and its profile. Opening does no I/O and holds no resources."""

    def __init__(self, address: TmuxAddress, profile: Profile) -> None:
        self._address = address
        self._port = TmuxPort(address)
        self._injector = Injector(self._port, profile)

    @property
    def address(self) -> TmuxAddress:
        return self._address

    async def readiness(self, wake: Wake | None = None) -> Readiness:
        return await self._injector.readiness(wake)

    async def inject(self, wake: Wake) -> Injection:
        return await self._injector.inject(wake)

    async def capture(self) -> tuple[str, ...]:
        sight = await self._port.sight()
        if sight.screen is None:
            reason = sight.hindrance.reason if sight.hindrance else "no_screen"
            raise OSError(f"cannot inspect the pane {self._address.pane}: {reason}")
        return sight.screen.texts

    async def close(self) -> None:
        return None


class TmuxPort(Port):
    def __init__(self, address: TmuxAddress) -> None:
        self._address = address
        key = (address.socket, address.pane)
        self._lock = _locks.setdefault(key, asyncio.Lock())

    @contextlib.asynccontextmanager
    async def exclusive(self) -> AsyncIterator[None]:
        async with self._lock:
            yield

    async def sight(self) -> Snapshot:
        try:
            return await self._read_snapshot()
        except OSError:  # running out of descriptors does not mean that the pane is gone
            return _blocked_snapshot(Ready.UNREACHABLE, "cannot_look")

    async def _read_snapshot(self) -> Snapshot:
        if process.find(self._address.server) is None:
            return _blocked_snapshot(Ready.GONE, "server_gone")
        target = process.find(self._address.process)
        if target is None:
            return _blocked_snapshot(Ready.GONE, "process_gone")
        pane = self._address.pane
        answer = await run(
            self._address.socket,
            ("display-message", "-p", "-t", pane, _FORMAT),
            ("capture-pane", "-p", "-e", "-N", "-t", pane),
        )
        if answer is None:
            return _blocked_snapshot(Ready.UNREACHABLE, "server_silent")
        if answer.status != 0:
            return _failure_snapshot(answer, self._address)
        head, _, rows = answer.output.partition("\n")
        pane_state = dict(zip(_FIELDS, head.split("|", len(_FIELDS) - 1), strict=True))
        tty = process.terminal_at(pane_state["pane_tty"])
        hindrance = self._find_blocker(pane_state, target, None if tty is None else tty.device)
        screen = from_rows(
            rows.removesuffix("\n").split("\n"),
            column=int(pane_state["cursor_x"]),
            row=int(pane_state["cursor_y"]),
            columns=int(pane_state["pane_width"]),
            title=pane_state["pane_title"],
        )
        bracketed = {"1": True, "0": False}.get(pane_state["bracket_paste_flag"])
        if tty is None:
            return Snapshot(hindrance, screen, bracketed)
        return Snapshot(hindrance, screen, bracketed, mode=tty.mode, unread=tty.unread)

    def _find_blocker(
        self, pane: Mapping[str, str], target: procfs.Stat, device: int | None
    ) -> Readiness | None:
        """Return what forbids writing to the pane, whatever its screen shows, or None."""
        if int(pane["pid"]) != self._address.server.pid:
            return Readiness(Ready.GONE, "server_gone")
        if pane["pane_dead"] == "1":
            return Readiness(Ready.GONE, "pane_dead")
        if device != target.tty:
            return Readiness(Ready.GONE, "pane_changed")
        if pane["pane_in_mode"] != "0":
            return Readiness(Ready.COPY_MODE, "copy_mode")
        if pane["pane_input_off"] == "1":
            return Readiness(Ready.BUSY, "input_off")
        if target.foreground != target.pgid:
            return Readiness(Ready.OTHER_PROGRAM, "other_program")
        return None

    async def paste(self, paste: Paste, *, bracketed: bool) -> None:
        """Paste with `-p`, so that tmux brackets the text if the program asked for that.

        A shell then receives even a single line as text rather than as keystrokes.
        """
        await self._write(paste.text.encode(), "-p ")

    async def enter(self) -> None:
        await self._write(b"\r", "")

    async def _write(self, data: bytes, flags: str) -> None:
        try:
            target = process.find(self._address.process)
        except OSError:
            raise NotWrittenError("cannot_look") from None
        if target is None:
            raise NotWrittenError("process_gone")
        if target.foreground != target.pgid:
            raise NotWrittenError("other_program")
        pane = self._address.pane
        buffer = f"corral-{ids.new_uuid()}"
        is_writable = "#{&&:#{==:#{pane_in_mode},0},#{==:#{pane_dead},0}}"
        then_paste = f"paste-buffer {flags}-d -b {buffer} -t {pane}"
        else_refuse = f"delete-buffer -b {buffer} ; display-message -p {_REFUSED}"
        answer = await run(
            self._address.socket,
            ("load-buffer", "-b", buffer, "-"),
            ("if-shell", "-F", "-t", pane, is_writable, then_paste, else_refuse),
            data=data,
        )
        if answer is None:
            raise TimeoutError
        if answer.status != 0 or _REFUSED in answer.output:
            await run(self._address.socket, ("delete-buffer", "-b", buffer))
            raise NotWrittenError("copy_mode" if answer.status == 0 else "tmux_refused")


class CommandResult(NamedTuple):
    status: int
    output: str
    error: str


async def run(socket: str, *commands: tuple[str, ...], data: bytes = b"") -> CommandResult | None:
    """Run a command list in a new tmux client. Return `None` on timeout.

    Never starts a server (`-N`). Cancellation kills the client.
    """
    argv = ["tmux", "-N", "-u", "-S", socket]
    for number, command in enumerate(commands):
        if number > 0:
            argv.append(";")
        # tmux takes a word's final ";" for the end of the command, unless it is escaped.
        argv += [f"{word[:-1]}\\;" if word.endswith(";") else word for word in command]
    try:
        client = await asyncio.create_subprocess_exec(
            *argv,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            limit=OUTPUT_MAX_BYTES,
            env=_environment(),
        )
    except OSError as error:
        return CommandResult(127, "", f"tmux cannot be run: {error.strerror}")
    try:
        async with asyncio.timeout(COMMAND_MAX_MS / 1000):
            output, problem = await client.communicate(data)
    except TimeoutError:
        return None
    finally:
        if client.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                client.kill()
            await client.wait()
    return CommandResult(
        client.returncode or 0,
        output.decode(errors="replace"),
        problem.decode(errors="replace"),
    )


def _environment() -> dict[str, str]:
    """Return a UTF-8 environment without TMUX, which may name another server."""
    kept = {key: value for key, value in os.environ.items() if key in {"HOME", "TERM"}}
    return {"TERM": "xterm", **kept, "PATH": filter_path(), "LC_ALL": "C.UTF-8"}


def _failure_snapshot(answer: CommandResult, address: TmuxAddress) -> Snapshot:
    """Classify a failed tmux command. A session is `GONE` only if that is certain."""
    if any(text in answer.error for text in _NO_SERVER):
        if process.find(address.server) is not None:  # for example, its socket was deleted
            return _blocked_snapshot(Ready.UNREACHABLE, "server_silent")
        return _blocked_snapshot(Ready.GONE, "server_gone")
    if any(text in answer.error for text in _NO_PANE):
        return _blocked_snapshot(Ready.GONE, "pane_gone")
    return _blocked_snapshot(Ready.UNREACHABLE, "tmux_failed")


def _blocked_snapshot(state: Ready, reason: str) -> Snapshot:
    return Snapshot(hindrance=Readiness(state, reason))
