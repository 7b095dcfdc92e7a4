"""A fork server that starts Corral's programs without their import time.

Imports dominate a restart, and a trial restarts services many times. The server imports them once.
A client sends a command line, an environment and three open files. It gets the pid of the forked
process, and later its exit status. The demo and the disaster tests cover cold starts.
"""

import asyncio
import atexit
import ctypes
import gc
import importlib
import json
import os
import signal
import socket
import subprocess
import sys
import uuid
from collections.abc import Mapping, Sequence
from pathlib import Path

from corral.local.servers.tether import PR_SET_PDEATHSIG, tethered
from corral.local.stack.topology import base_environment
from tests.harness import armed

LAUNCHER = "tests.harness.armed"
COWBOY_MODULES = (
    "corral.cowboy.daemon.service",
    "corral.runner.main",
    "corral.runner.runs.kinds",
    "corral.cowboy.main",
)
PROGRAMS = {
    "corral": "corral.main",
    "a2a-bridge": "corral.bridge.main",
    "corral-gateway": "corral.gateway.main",
    "cowboy": "corral.cowboy.main",
    "tamq": "corral.tamq.main",
}
_NAMES = {module: program for program, module in PROGRAMS.items()}
# Includes the modules that the commands import lazily.
ALL_MODULES = (
    *COWBOY_MODULES, *PROGRAMS.values(), "asyncpg", "aiosqlite", "redis.asyncio",
    "corral.bridge.service", "corral.bridge.ledger.operators.admin",
    "corral.cowboy.explain.collect",
    "corral.cowboy.cli.explain_output", "corral.gateway.daemon", "corral.gateway.task_queries",
    "corral.overview.chain", "corral.overview.tracing", "corral.tamq.client",
)  # fmt: skip
WRAPPER = """#!{python} -SEI
import json, os, socket, sys
with socket.socket(socket.AF_UNIX) as server:
    server.connect({address!r})
    socket.send_fds(server, [b"."], [0, 1, 2])
    request = [{program!r}, sys.argv[1:], dict(os.environ), os.getcwd()]
    server.sendall(json.dumps(request).encode() + b"\\n")
    sys.exit(int(server.makefile().readlines()[1]))
"""


class Child:
    """A forked process, with the part of `asyncio.subprocess.Process` that a supervisor needs."""

    def __init__(self, pid: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter):
        self.pid = pid
        self.returncode: int | None = None
        self._exit = asyncio.create_task(self._read_status(reader, writer))

    async def _read_status(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> int:
        try:
            self.returncode = int(await reader.readline() or -signal.SIGKILL)
            return self.returncode
        finally:
            writer.close()

    async def wait(self) -> int:
        return await asyncio.shield(self._exit)


class ForkServer:
    """The client's handle. The server and its children die with the process that made it."""

    def __init__(self, modules: Sequence[str] = COWBOY_MODULES) -> None:
        self._address = f"\0corral-fork-{uuid.uuid4()}"
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(self._address)
            listener.listen(64)
            argv = [sys.executable, "-P", "-m", __name__, str(listener.fileno()), *modules]
            self.process = subprocess.Popen(
                tethered(argv), pass_fds=[listener.fileno()], env=base_environment()
            )

    def close(self) -> None:
        self.process.kill()
        self.process.wait()

    def command(self, program: str) -> list[str]:
        """Return a command line that runs one of `PROGRAMS`, with the arguments that follow."""
        return [sys.executable, "-SEI", "-c", self._format_wrapper(program)]

    def _format_wrapper(self, program: str) -> str:
        return WRAPPER.format(python=sys.executable, program=program, address=self._address)

    def write_commands(self, folder: Path) -> Path:
        """Fill a folder for PATH with wrappers that have the commands' names."""
        folder.mkdir(parents=True)
        for program in PROGRAMS:
            (folder / program).write_text(self._format_wrapper(program), encoding="utf-8")
            (folder / program).chmod(0o700)
        return folder

    async def spawn(
        self, argv: Sequence[str], environment: Mapping[str, str], directory: Path, log: Path
    ) -> Child | None:
        """Start one of `PROGRAMS` or the armed launcher. Return None for any other program."""
        match argv[1:]:
            case ["-m", module, *arguments] | ["-P", "-m", module, *arguments] if (
                module == LAUNCHER
            ):
                program = LAUNCHER
            case ["-P", "-m", module, *arguments] if module in _NAMES:
                program = _NAMES[module]
            case _:
                return None
        connection = socket.socket(socket.AF_UNIX)
        connection.connect(self._address)
        with Path(os.devnull).open("rb") as null, log.open("ab") as output:
            socket.send_fds(connection, [b"."], [null.fileno(), output.fileno(), output.fileno()])
        reader, writer = await asyncio.open_unix_connection(sock=connection)
        request = [program, arguments, dict(environment), str(directory)]
        writer.write(json.dumps(request).encode() + b"\n")
        return Child(int(await reader.readline()), reader, writer)

    async def spawn_first(
        self, argv: Sequence[str], environment: Mapping[str, str], directory: Path, log: Path
    ) -> Child | None:
        """Like `spawn`, but leave a restart and a sandboxed runner to a real start."""
        has_run = os.access(log, os.F_OK)
        if has_run or any(word.startswith("--sandbox") for word in argv):
            return None
        return await self.spawn(argv, environment, directory, log)


_shared: dict[tuple[str, ...], ForkServer] = {}


def shared_server(modules: tuple[str, ...] = COWBOY_MODULES) -> ForkServer:
    """Return this process's server. Replace one that has died, for example with its thread."""
    if modules not in _shared or _shared[modules].process.poll() is not None:
        _shared[modules] = ForkServer(modules)
        atexit.register(_shared[modules].close)
    return _shared[modules]


def _fork_tethered() -> int:
    parent, pid = os.getpid(), os.fork()
    if pid == 0:
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        if os.getppid() != parent:
            os._exit(1)
    return pid


def _accept(listener: socket.socket) -> socket.socket:
    """Fork for each connection of our own user, and return the connection in the child."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # reap children automatically
    while True:
        connection, _ = listener.accept()
        peer = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
        if int.from_bytes(peer[4:8], sys.byteorder) == os.getuid() and _fork_tethered() == 0:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            return connection
        connection.close()


def main() -> None:
    gc.disable()
    for module in sys.argv[2:]:
        importlib.import_module(module)
    gc.freeze()  # a collection in a child would copy these pages
    gc.enable()
    with socket.socket(fileno=int(sys.argv[1])) as listener:
        connection = _accept(listener)
    with connection, connection.makefile() as lines:
        files = socket.recv_fds(connection, 1, 3)[1]
        program, argv, environment, directory = json.loads(lines.readline())
        if pid := _fork_tethered():  # this process stays to report the exit status
            try:
                connection.sendall(b"%d\n" % pid)
                connection.sendall(b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
            finally:
                os._exit(0)
    os.setsid()
    for number, file in enumerate(files):
        os.dup2(file, number)
        os.close(file)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = [program, *argv]
    if program == LAUNCHER:
        armed.main(argv)
    else:
        importlib.import_module(PROGRAMS[program]).cli()


if __name__ == "__main__":
    main()
