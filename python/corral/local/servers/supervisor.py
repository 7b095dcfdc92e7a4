"""Start a deployment's processes, restart those that exit, and kill or pause them on request.

Each process dies with the supervisor (see `tether`), and has a log file and `pids/<name>`. The
supervisor records a timeline of `Event`s. A kill also records whether work was in flight.
"""

import asyncio
import errno
import os
import signal
import time
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from corral.core.clock import wall_ms
from corral.core.errors import UnavailableError
from corral.core.system import procfs
from corral.local.servers import wait
from corral.local.servers.tether import tethered

RESTART_FIRST_S = 0.02
RESTART_MAX_S = 0.5
QUICK_DEATH_S = 1.0
# Transient errors: a full disk, or no descriptors, processes or memory available.
PASSING_ERRORS = frozenset(
    {errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE, errno.EAGAIN, errno.ENOMEM}
)
STOP_TIMEOUT_S = 15.0
LAST_WORDS_S = 1.0


class Child(Protocol):
    """A running program, such as an `asyncio.subprocess.Process`."""

    @property
    def pid(self) -> int: ...

    @property
    def returncode(self) -> int | None: ...

    async def wait(self) -> int: ...


# Starts a command with its environment, directory and log file. Returns None to use the default.
Spawner = Callable[
    [Sequence[str], Mapping[str, str], Path, Path], Coroutine[None, None, Child | None]
]
CommandLine = Callable[[int], Sequence[str]]  # by start number, from 0


@dataclass(frozen=True)
class Event:
    """An event in the life of a process.

    `what` is started, not started (see `cause`), killed, ended (by itself), paused, resumed or
    overdue (it ignored a stop request). `code` is the exit status, negative for a signal.
    `in_flight` counts the accepted messages that had no reply yet.
    """

    at_ms: int
    process: str
    what: str
    cause: str = ""
    pid: int = 0
    code: int | None = None
    in_flight: int = 0

    @property
    def lethal(self) -> bool:
        """Whether a process was killed outright, by us or by itself at a crash point."""
        return self.what == "killed" or (self.what == "ended" and self.code == -signal.SIGKILL)


@dataclass
class Service:
    """A process to keep running: its name, command line by start, environment and readiness."""

    name: str
    command: CommandLine
    environment: Mapping[str, str]
    directory: Path
    ready: Callable[[], Awaitable[bool]] | None = None
    process: Child | None = None
    pidfd: int = -1
    keeper: asyncio.Task[None] | None = None
    starts: int = 0
    wanted: bool = False
    paused: bool = False
    killed_pids: set[int] = field(default_factory=set)
    stdin: int = asyncio.subprocess.DEVNULL

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.returncode is None


class Supervisor:
    """Keeps services running; one event loop, no threads."""

    def __init__(self, base: Path, *, in_flight: Callable[[], int] = lambda: 0) -> None:
        self.logs = base / "logs"
        self.pids = base / "pids"
        for directory in (self.logs, self.pids):
            directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        self.services: dict[str, Service] = {}
        self.timeline: list[Event] = []
        self.in_flight = in_flight
        self.spawner: Spawner | None = None
        self._recorded = asyncio.Event()

    def add(self, service: Service) -> None:
        """Register a service. `start` runs it."""
        self.services[service.name] = service

    def log_file(self, name: str) -> Path:
        return self.logs / f"{name}.log"

    def record(self, name: str, what: str, **more: object) -> None:
        if more.get("in_flight") is None:
            more["in_flight"] = self.in_flight()
        event = Event(wall_ms(), name, what, **more)  # type: ignore[arg-type]
        self.timeline.append(event)
        # Wake the current callers of `next_event`, but no later ones.
        self._recorded.set()
        self._recorded.clear()

    async def next_event(self) -> None:
        """Wait until the timeline grows."""
        await self._recorded.wait()

    # ------------------------------------------------------------ running

    async def start(self, *names: str, timeout_s: float = 30.0) -> None:
        """Start services, and wait for those that have a readiness check."""
        self.launch(*names)
        for name in names:
            await self.ready(name, timeout_s)

    def launch(self, *names: str) -> None:
        """Start the services that are not running yet, without waiting for them."""
        for name in names:
            service = self.services[name]
            if service.keeper is None or service.keeper.done():
                service.wanted = True
                service.keeper = asyncio.create_task(
                    self._keep_running(service), name=f"keep {name}"
                )

    async def ready(self, name: str, timeout_s: float = 30.0) -> None:
        """Wait until a service runs and passes its readiness check, if it has one."""
        service = self.services[name]

        async def check() -> bool:
            if service.keeper is not None and service.keeper.done():
                await service.keeper  # re-raises its failure
            return service.running and (service.ready is None or await service.ready())

        await wait.until_async(check, timeout_s, f"{name} to be ready")

    def let_end(self, name: str) -> None:
        """Do not restart the service when it exits, until `start` is called."""
        self.services[name].wanted = False

    async def ended(self, name: str, timeout_s: float) -> int:
        """Wait for a service's last process and return its exit status. Raises TimeoutError."""
        service = self.services[name]
        if service.process is None or service.keeper is None:
            raise UnavailableError(f"{name} was never started")
        async with asyncio.timeout(timeout_s):
            await service.keeper
            return await service.process.wait()

    async def failure(self) -> None:
        """Wait until a service can no longer be restarted, and raise the cause."""
        keepers = [service.keeper for service in self.services.values() if service.keeper]
        done, _ = await asyncio.wait(keepers, return_when=asyncio.FIRST_EXCEPTION)
        for keeper in done:
            await keeper

    async def _keep_running(self, service: Service) -> None:
        delay_s = RESTART_FIRST_S
        while service.wanted:
            started_s = time.monotonic()
            try:
                process = await self._spawn(service)
            except OSError as error:
                if error.errno not in PASSING_ERRORS:
                    raise
                self.record(service.name, "not started", cause=error.strerror or "")
                await wait.at(time.monotonic() + RESTART_MAX_S)
                continue
            code = await process.wait()
            self._close_pidfd(service)
            if process.pid not in service.killed_pids:
                self.record(service.name, "ended", pid=process.pid, code=code)
            quick = time.monotonic() - started_s < QUICK_DEATH_S
            delay_s = min(delay_s * 2, RESTART_MAX_S) if quick else RESTART_FIRST_S
            if service.wanted:
                await wait.at(time.monotonic() + delay_s)

    async def _spawn(self, service: Service) -> Child:
        argv = list(service.command(service.starts))
        service.starts += 1
        service.paused = False
        process: Child | None = None
        if self.spawner is not None:
            log_file = self.log_file(service.name)
            process = await self.spawner(argv, service.environment, service.directory, log_file)
        if process is None:
            process = await self._execute(argv, service)
        service.process = process
        with suppress(ProcessLookupError):
            service.pidfd = procfs.pidfd_open(process.pid)
        self._write_pid_file(service.name, process.pid)
        self.record(service.name, "started", pid=process.pid)
        if not service.wanted:  # its stop was requested while it was being started
            self._kill_quietly(service)
        return process

    def _write_pid_file(self, name: str, pid: int) -> None:
        """Write `pids/<name>`. On a full disk, remove the file rather than leave it stale."""
        pid_file = self.pids / name
        scratch = pid_file.with_suffix(".new")
        try:
            scratch.write_text(str(pid), encoding="ascii")
            scratch.replace(pid_file)
        except OSError:
            for path in (scratch, pid_file):
                with suppress(OSError):
                    path.unlink(missing_ok=True)

    async def _execute(self, argv: Sequence[str], service: Service) -> Child:
        with self.log_file(service.name).open("ab") as log:
            return await asyncio.create_subprocess_exec(
                *tethered(list(argv)),
                cwd=service.directory,
                env=dict(service.environment),
                stdin=service.stdin,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    # ------------------------------------------------------------ faults

    def kill(self, name: str, cause: str = "random", *, in_flight: int | None = None) -> bool:
        """Send SIGKILL. Return False if the service is not running or was already killed.

        `in_flight` counts this service's own work, and is recorded in place of the overall count.
        """
        service = self.services[name]
        process = service.process
        if process is None or process.returncode is not None:
            return False
        if process.pid in service.killed_pids:
            return False
        service.killed_pids.add(process.pid)
        self.record(name, "killed", pid=process.pid, cause=cause, in_flight=in_flight)
        self._send(service, signal.SIGKILL)
        return True

    def pause(self, name: str, cause: str = "random") -> bool:
        """Suspend the process with SIGSTOP."""
        return self._signal(name, signal.SIGSTOP, "paused", cause)

    def resume(self, name: str) -> bool:
        """SIGCONT after `pause`."""
        return self._signal(name, signal.SIGCONT, "resumed", "")

    def _signal(self, name: str, number: signal.Signals, what: str, cause: str) -> bool:
        """Send a signal and record it. Return False if the service is not running."""
        service = self.services[name]
        if not service.running or service.process is None:
            return False
        self._send(service, number)
        service.paused = number is signal.SIGSTOP
        self.record(name, what, pid=service.process.pid, cause=cause)
        return True

    # ------------------------------------------------------------ stopping

    async def stop(self, *names: str, timeout_s: float = STOP_TIMEOUT_S) -> None:
        """Stop services in order with SIGTERM. One that times out is killed and recorded."""
        for name in names:
            service = self.services[name]
            service.wanted = False
            if service.running and service.process is not None:
                if service.paused:
                    self.resume(name)
                self._send(service, signal.SIGTERM)
            if service.keeper is None:
                continue
            try:
                await asyncio.wait_for(asyncio.shield(service.keeper), timeout_s)
            except TimeoutError:
                self.record(name, "overdue")
                if service.process is not None:
                    service.killed_pids.add(service.process.pid)
                    self._send(service, signal.SIGUSR1)  # a test launcher dumps its stack
                await asyncio.wait({service.keeper}, timeout=LAST_WORDS_S)
                self._kill_quietly(service)
                await service.keeper

    async def abandon(self) -> None:
        """Kill all processes at once, after a failed or interrupted run."""
        for service in self.services.values():
            service.wanted = False
            self._kill_quietly(service)
        for service in self.services.values():
            if service.keeper is not None:
                with suppress(asyncio.CancelledError, OSError, UnavailableError):
                    await service.keeper

    @classmethod
    def _kill_quietly(cls, service: Service) -> None:
        """Kill without recording an event, because this is not an injected fault."""
        if service.running and service.process is not None:
            service.killed_pids.add(service.process.pid)
            cls._send(service, signal.SIGKILL)

    @staticmethod
    def _send(service: Service, number: signal.Signals) -> None:
        """Signal through a pidfd, which is safe against pid reuse and reaps nothing."""
        if service.pidfd >= 0:
            with suppress(ProcessLookupError):
                procfs.pidfd_send_signal(service.pidfd, number)

    @staticmethod
    def _close_pidfd(service: Service) -> None:
        if service.pidfd >= 0:
            os.close(service.pidfd)
            service.pidfd = -1


def left_behind(marker: str) -> dict[int, str]:
    """Map pid to command line for processes with `marker` (a private path) in their environment.

    Used to check that a run left none behind. The calling process is excluded.
    """
    commands: dict[int, str] = {}
    needle = os.fsencode(marker)
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit() or int(entry.name) == os.getpid():
            continue
        with suppress(OSError):
            if needle in (entry / "environ").read_bytes():
                command = (entry / "cmdline").read_bytes().replace(b"\0", b" ").strip()
                commands[int(entry.name)] = os.fsdecode(command)
    return commands
