"""Watch over a deployment that has started: restart its processes, rotate logs, serve the console.

Configuring and starting a deployment needs the services' models and clients, which take 40 MiB.
`corral up` then replaces its program by this module, which must import only the standard library.
It keeps its pid, its children and its lock.
"""

import json
import os
import sys
import time
from collections.abc import Coroutine, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final, NoReturn

from corral.core.notify import Notifier
from corral.core.system import procfs
from corral.local.servers import wait
from corral.local.servers.supervisor import Child, CommandLine, Service, Supervisor
from corral.local.stack import account_status, lifecycle, log_files
from corral.local.stack.console import ConsoleSocket
from corral.local.stack.crash_loops import run_watched

ROTATE_INTERVAL_S: Final = 60.0
_PROGRAM: Final = (
    "import sys; sys.path.append({root!r}); sys.modules['ssl'] = None; "  # asyncio can do without
    "from corral.local.stack.resident import resume; sys.exit(resume({descriptor}))"
)


@dataclass(frozen=True)
class Resident:
    """`supervisors` are in the order in which they stop. `greeting` is printed when it is ready."""

    directory: Path
    supervisors: Sequence[Supervisor]
    console: ConsoleSocket
    default_agent: str
    greeting: str

    async def run(self) -> None:
        """Announce the deployment, and run until cancelled or a process cannot be restarted."""
        lifecycle.announce(self.directory, self.default_agent)
        print(self.greeting, flush=True)
        Notifier.from_environment().ready()
        steps: list[Coroutine[Any, Any, object]] = [self.console.serve(), self._rotate()]
        address = self.directory / account_status.SOCKET_FILE
        for supervisor in self.supervisors:
            steps.append(lifecycle.print_events(supervisor))
            steps.append(supervisor.failure())
            services = supervisor.services.values()
            notified = [service.environment.get(account_status.VARIABLE) for service in services]
            if str(address) in notified:
                steps.append(account_status.print_changes(address))
        await wait.run_together(steps)

    async def _rotate(self) -> None:
        while True:
            log_files.rotate_logs(self.directory)
            await wait.at(time.monotonic() + ROTATE_INTERVAL_S)

    def replace_process(self) -> NoReturn:
        """Continue in a new program. The state has secrets, so its file has no name."""
        import tempfile

        state = {
            "directory": str(self.directory),
            "supervisors": [_describe(supervisor) for supervisor in self.supervisors],
            "console": asdict(self.console),
            "default_agent": self.default_agent,
            "greeting": self.greeting,
        }
        with tempfile.TemporaryFile("w", encoding="ascii", dir=self.directory) as file:
            os.set_inheritable(file.fileno(), True)
            json.dump(state, file)
            file.seek(0)
            program = _PROGRAM.format(root=str(Path(__file__).parents[3]), descriptor=file.fileno())
            sys.stdout.flush()
            sys.stderr.flush()
            argv = [sys.executable, "-ISc", program, "corral", "up", "--dir", str(self.directory)]
            os.execv(sys.executable, argv)


def _describe(supervisor: Supervisor) -> dict[str, Any]:
    services = [
        {
            "name": service.name,
            "argv": list(service.command(service.starts)),
            "environment": dict(service.environment),
            "directory": str(service.directory),
            "pid": service.process.pid if service.process and service.running else 0,
        }
        for service in supervisor.services.values()
        if service.wanted
    ]
    return {"base": str(supervisor.logs.parent), "services": services}


class _Inherited:
    """A child process that the previous program started."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None

    async def wait(self) -> int:
        if self.returncode is None:
            descriptor = procfs.pidfd_open(self.pid)
            try:
                await wait.until_readable(descriptor)
            finally:
                os.close(descriptor)
            _, status = os.waitpid(self.pid, 0)
            self.returncode = os.waitstatus_to_exitcode(status)
        return self.returncode


def _fix_command(argv: Sequence[str]) -> CommandLine:
    """Return a command line that is the same at every start."""
    return lambda _: argv


def _rebuild(state: Mapping[str, Any]) -> Supervisor:
    supervisor = Supervisor(Path(state["base"]))
    pids = {}
    for entry in state["services"]:
        command = _fix_command(entry["argv"])
        directory = Path(entry["directory"])
        supervisor.add(Service(entry["name"], command, entry["environment"], directory))
        pids[supervisor.log_file(entry["name"])] = entry["pid"]

    # A service's first start adopts its running process. Only the log file identifies it here.
    async def adopt(_argv: object, _environment: object, _folder: Path, log: Path) -> Child | None:
        if pid := pids.pop(log, 0):
            with suppress(ChildProcessError):  # the previous program reaped it
                os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
                return _Inherited(pid)
        return None

    supervisor.spawner = adopt
    return supervisor


def resume(descriptor: int) -> int:
    """The program that `replace_process` starts. Returns the exit status."""
    with os.fdopen(descriptor, encoding="ascii") as file:
        state = json.load(file)
    directory = Path(state["directory"])

    async def work() -> None:
        supervisors = [_rebuild(entry) for entry in state["supervisors"]]
        console = ConsoleSocket(**state["console"])
        resident = Resident(
            directory, supervisors, console, state["default_agent"], state["greeting"]
        )
        try:
            for supervisor in supervisors:
                await supervisor.start(*supervisor.services)
            await run_watched(resident.run(), *supervisors)
        finally:
            for supervisor in supervisors:
                await supervisor.stop(*reversed(supervisor.services))

    return lifecycle.run_to_exit_status(directory, lambda: lifecycle.run(work), str(directory))
