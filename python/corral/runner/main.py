"""`cowboy runner AGENT`: the process that starts an agent's runs and outlives the daemon.

It forks, so it must have one thread and no executor. It listens only after the previous runner's
processes are gone. On SIGTERM it kills its runs, waits briefly for the daemon to commit held
results, and exits.
"""

import asyncio
import contextlib
import gc
import os
import signal
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from corral.core import logs
from corral.core.diagnosis.findings import Finding
from corral.core.ids import new_uuid
from corral.core.notify import Notifier
from corral.core.system import sockets
from corral.core.system.allocator import trim_heap
from corral.core.text import storable
from corral.runner.active_runs import RunTable
from corral.runner.environment import Inheritance
from corral.runner.prerequisites import (
    find_forks,
    find_missing,
    find_outdated,
    list_uncounted,
    refuse_exposed_tokens,
    refuse_uncounted_caps,
)
from corral.runner.projects.rights import find_restrictions
from corral.runner.protocol import messages as protocol
from corral.runner.protocol import restart_lock
from corral.runner.protocol.messages import Welcome
from corral.runner.protocol.plan import AcpPlan, Plan
from corral.runner.protocol.report import FAULTS_MAX, Report, write_report
from corral.runner.server import RunnerServer, lock
from corral.runner.settings_digests import digest_project, digest_sandbox
from corral.runner.starter import Starter
from corral.runner.supervision import cgroup as cgroups
from corral.runner.supervision import processes
from corral.runner.supervision.cgroup import CgroupRoot
from corral.runner.supervision.recovery import recover
from corral.runner.supervision.store import RecordStore

EXIT_OK = 0
EXIT_INTERNAL = 70
# How long a stopping runner waits for the daemon to commit held results.
STOP_LINGER_S = 2.0
REAP_PAUSE_S = 0.05
REPORT_INTERVAL_S = 5.0

_log = logs.get("cowboy.runner")


@dataclass(frozen=True, slots=True)
class RunnerOptions:
    """``socket`` is ``runner.sock``, and ``runs`` is the record directory beside it.

    ``daemon_uid`` is set if the daemon runs as another user. The socket is then world-writable and
    access depends on the peer's uid: the daemon and root are allowed, but not the runner's own uid,
    which its runs share. ``use_cgroups=False`` disables cgroups even where they are available.
    """

    agent: str
    plans: Mapping[str, Plan]
    socket: Path
    runs: Path
    daemon_uid: int | None = None
    use_cgroups: bool = True
    channels: Path | None = None  # the setting `channels_dir`
    inheritance: Inheritance = field(default_factory=Inheritance)
    handoff_source: str = ""
    desk_socket: Path | None = None  # for `corral handoff` and `corral resume`


def main(options: RunnerOptions) -> int:
    """Run until SIGTERM or SIGINT and return the exit status. Raises `CorralError` at startup."""
    _open_standard_streams()
    refuse_exposed_tokens(options.plans.values(), options.inheritance)
    refuse_uncounted_caps(options.plans.values(), options.inheritance)
    sockets.check_path(options.socket, "runtime_dir")
    store = RecordStore(options.runs)
    store.open()
    lock_fd = lock(options.socket.with_name("runner.lock"))
    try:
        processes.adopt_orphans()
        return asyncio.run(_Runner(options, store).serve())
    finally:
        os.close(lock_fd)


class _Runner:
    def __init__(self, options: RunnerOptions, store: RecordStore) -> None:
        self._options = options
        self._store = store
        self._notifier = Notifier.from_environment()
        self._stop = asyncio.Event()
        self._changed = asyncio.Event()
        self._failed = False
        self._reaping = False
        self._reported: Report | None = None
        self._list_disk_faults: Callable[[], list[Finding]] = list
        self._list_forge_faults: Callable[[], list[Finding]] = list
        self._list_script_warnings: Callable[[], list[Finding]] = list
        self._list_price_warnings: Callable[[], list[Finding]] = list

    async def serve(self) -> int:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(self._on_error)
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop.set)
        boot = processes.boot_id()
        cgroup_root = self._choose_cgroup()
        never_went = await recover(self._store, boot, cgroup_root)
        options = self._options
        self._report_prerequisites(loop)
        starter = Starter(
            options.agent,
            options.plans,
            self._store,
            boot,
            cgroup_root,
            options.channels,
            options.inheritance,
        )
        self._list_disk_faults = starter.list_disk_faults
        self._list_forge_faults = starter.list_forge_faults
        self._list_script_warnings = starter.list_script_warnings
        self._list_price_warnings = starter.list_price_warnings
        server = self._create_server(boot)
        runs = RunTable(starter, self._store, never_went, server.send, self._changed.set)
        loop.add_signal_handler(signal.SIGCHLD, self._reap_soon, runs)
        gc.freeze()  # so that a forked child copies fewer pages
        trim_heap()  # the imports have left free pages
        await self._open_desk(starter)
        await server.start(runs.handle)
        starter.send_late_output(server.send)
        self._notifier.ready(f"serves {self._options.agent}")
        for obstacle in list_uncounted(self._options.plans.values(), self._options.inheritance):
            _log.info("default_cost_limits_off", why=obstacle)
        _log.info("runner_ready", agent=self._options.agent, runner=server.welcome.runner)
        self._ping_watchdog(loop)
        await self._stop.wait()
        if not self._failed:
            if restart_lock.is_restarting(options.socket.parent):
                starter.expect_restart()
            if restart_lock.is_switching(options.socket.parent):
                starter.expect_switch()
            if runs.unfinished:
                starter.check_for_reboot()
            await self._shut_down(runs, server)
            await starter.close()
        return EXIT_INTERNAL if self._failed else EXIT_OK

    async def _open_desk(self, starter: Starter) -> None:
        path = self._options.desk_socket
        if path and (handlers := starter.open_desk(self._options.handoff_source)):
            from corral.core.control_socket import ControlServer

            listener, _ = sockets.listen(path, "runtime_dir", mode=0o600)
            await ControlServer(path, handlers).accept(listener)

    def _choose_cgroup(self) -> CgroupRoot | None:
        if not self._options.use_cgroups:
            root = None
            why = "switched off"
        else:
            root, why = cgroups.choose_root(self._options.runs)
        _log.info("runs_contained", by="group" if root is None else "cgroup", why=why)
        return root

    def _create_server(self, boot: str) -> RunnerServer:
        served, mode = socket_access(self._options.daemon_uid, os.getuid())
        listener, _ = sockets.listen(self._options.socket, "runtime_dir", mode=mode)
        return RunnerServer(
            listener,
            self._options.agent,
            Welcome(protocol.PROTOCOL_VERSION, new_uuid(), boot),
            served,
            self._changed.set,
        )

    async def _shut_down(self, runs: RunTable, server: RunnerServer) -> None:
        self._notifier.stopping()
        _log.info("runner_stopping", runs=runs.unfinished, results_held=runs.held)
        server.stop_accepting()
        runs.stop()
        await self._wait_until(lambda: runs.unfinished == 0)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(STOP_LINGER_S):
                await self._wait_until(lambda: runs.held == 0 or not server.connected)
        server.close()
        with contextlib.suppress(FileNotFoundError):
            self._options.socket.unlink()

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        while not (condition() or self._failed):
            self._changed.clear()
            await self._changed.wait()

    def _on_error(self, loop: asyncio.AbstractEventLoop, context: dict[str, object]) -> None:
        """Exit at once on an unexpected error.

        The next runner verifies that all runs have exited.
        """
        error = context.get("exception")
        exception = error if isinstance(error, BaseException) else None
        if isinstance(error, OSError) and "socket" in context:
            _log.warning("accept_failed", error=error.strerror)  # asyncio retries
            return
        _log.error("runner_failed", why=context.get("message"), exc_info=exception)
        self._failed = True
        self._stop.set()
        self._changed.set()

    def _reap_soon(self, runs: RunTable) -> None:
        """Schedule one pass for all the children that exit within `REAP_PAUSE_S`."""
        if not self._reaping:
            self._reaping = True
            asyncio.get_running_loop().call_later(REAP_PAUSE_S, self._reap, runs)

    def _reap(self, runs: RunTable) -> None:
        """Reap adopted orphans. A run reaps its own leader after verifying its exit."""
        self._reaping = False
        leaders = runs.leaders
        for pid in processes.children():
            if pid not in leaders:
                with contextlib.suppress(ChildProcessError):
                    os.waitpid(pid, os.WNOHANG)

    def _report_prerequisites(self, loop: asyncio.AbstractEventLoop) -> None:
        loop.call_later(REPORT_INTERVAL_S, self._report_prerequisites, loop)
        options = self._options
        faults = find_missing(options.plans.values(), options.inheritance)[:FAULTS_MAX]
        search_path = storable(options.inheritance.variables.get("PATH", ""))
        outdated = find_outdated(options.plans.values(), options.inheritance)
        restrictions = find_restrictions(options.plans.values())
        forks = find_forks(options.inheritance)
        scripts = self._list_script_warnings()
        prices = self._list_price_warnings()
        warnings = [*outdated, *restrictions, *forks, *scripts, *prices][:FAULTS_MAX]
        all_faults = [*faults, *self._list_disk_faults(), *self._list_forge_faults()]
        report = Report(search_path, all_faults, warnings, self._digest_settings())
        if report == self._reported:
            return
        with contextlib.suppress(OSError):  # on a full disk, the next check tries again
            write_report(options.socket, report)
            self._reported = report
            for fault in faults:
                _log.warning("prerequisite_missing", why=fault.text)
            for finding in outdated:
                _log.warning("prerequisite_outdated", why=finding.text)

    def _digest_settings(self) -> list[str] | None:
        sandbox = self._options.inheritance.sandbox
        if sandbox is None:
            return None
        digests = digest_sandbox(sandbox.plan)
        for plan in self._options.plans.values():
            if isinstance(plan, AcpPlan):
                for name in plan.projects:
                    digests |= digest_project(plan, name)
        return list(digests)

    def _ping_watchdog(self, loop: asyncio.AbstractEventLoop) -> None:
        interval_s = self._notifier.watchdog_interval_s
        if interval_s is not None:
            self._notifier.watchdog()
            loop.call_later(interval_s, self._ping_watchdog, loop)


def socket_access(daemon_uid: int | None, own_uid: int) -> tuple[frozenset[int], int]:
    """Return the allowed uids and the socket mode that lets them connect."""
    if daemon_uid is None or daemon_uid == own_uid:
        return frozenset({own_uid, 0}), 0o600
    return frozenset({daemon_uid, 0}), 0o666


def _open_standard_streams() -> None:
    """Open any closed standard stream, so that no pipe gets its descriptor number."""
    while True:
        fd = os.open(os.devnull, os.O_RDWR)
        if fd > 2:
            os.close(fd)
            return
