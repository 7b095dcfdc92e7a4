"""Fork a contained process and record it, so that the next runner can kill it."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Protocol

from corral.runner.sandbox.confinement import OUTSIDE, Grant, HomesPlan, Sandbox
from corral.runner.sandbox.temporary import TemporaryFolder, remove_abandoned
from corral.runner.supervision import cgroup, spawn
from corral.runner.supervision.containment import (
    CgroupContainment,
    Containment,
    GroupContainment,
    SandboxContainment,
    Strays,
)
from corral.runner.supervision.store import RecordPhase, RecordStore, RunRecord
from corral.runner.supervision.verify_exit import Scanner

if TYPE_CHECKING:
    from corral.runner.protocol.messages import PrepareRequest
    from corral.runner.protocol.plan import AcpPlan, ExecPlan
    from corral.runner.storage.directories import Channel


class Launched(NamedTuple):
    child: spawn.Child
    containment: Containment
    record: RunRecord


class HomeLookup(Protocol):
    """What conversations need of `homes.registry.Homes`, which most runners never load."""

    plan: HomesPlan

    def has_home(self, channel: Channel) -> bool: ...

    def enter[P: ExecPlan | AcpPlan](
        self, plan: P, channel: Channel | None
    ) -> tuple[P, Launcher]: ...

    def locate_directory(self, channel: Channel) -> Path | None: ...

    def is_personal(self, channel: Channel) -> bool: ...

    def has_moved(self, channel: Channel, request: PrepareRequest) -> bool: ...

    def remove_own(self, channel: Channel) -> None: ...


class Launcher:
    """Starts the processes of exec runs and of ACP agents, by default in `directory`.

    With a `sandbox`, each runs inside it, and sees only the further paths of its `grant`.
    """

    def __init__(
        self,
        store: RecordStore,
        boot: str,
        root: cgroup.CgroupRoot | None,
        directory: Path | None = None,
        sandbox: Sandbox | None = None,
    ) -> None:
        self.store = store
        self.sandbox = sandbox
        self.network = sandbox.plan.network if sandbox else None
        self.directory = directory
        self.homes: HomeLookup | None = None
        self.limits = cgroup.LimitEvents.of_this_process()
        self._nofile_soft, self.nofile_hard = spawn.raise_nofile_limit()
        self._boot = boot
        self._root = root
        self._scanner = Scanner(os.getpid())
        self._strays = Strays()
        if sandbox is not None:
            remove_abandoned(sandbox.temporary_root)

    def enter_home[P: ExecPlan | AcpPlan](
        self, plan: P, channel: Channel | None
    ) -> tuple[P, Launcher]:
        """Return the plan and the launcher for a conversation's processes, or for nobody's."""
        return self.homes.enter(plan, channel) if self.homes else (plan, self)

    def record(self, turn: str, attempt: int, token: str) -> RunRecord:
        """Return an unsaved record that has no process yet."""
        return RunRecord(
            turn=turn,
            attempt=attempt,
            pid=0,
            start_ticks=0,
            pgid=0,
            token=token,
            cgroup=None,
            boot=self._boot,
            phase=RecordPhase.PREPARED,
        )

    def launch(
        self,
        record: RunRecord,
        command: Sequence[str],
        environment: Mapping[bytes, bytes],
        cwd: Path | None = None,
        grant: Grant | None = None,
        wrapper: Sequence[str] = (),
    ) -> Launched:
        """Fork a child that waits at its barrier. Raises `OSError` and leaves nothing behind.

        `wrapper` goes before the command, inside any sandbox.
        """
        cwd = cwd or self.directory
        if self.sandbox is None or grant is OUTSIDE:
            return self._fork(record, [*wrapper, *command], environment, cwd)
        command, environment = self.sandbox.enclose(
            command, environment, cwd or Path("/"), grant or Grant(), wrapper
        )
        folder = TemporaryFolder(self.sandbox.temporary_root)
        try:
            launched = self._fork(record, folder.mount(command), environment, cwd)
        except OSError:
            folder.remove()
            raise
        return launched._replace(containment=SandboxContainment(launched.containment, folder))

    def _fork(
        self,
        record: RunRecord,
        command: Sequence[str],
        environment: Mapping[bytes, bytes],
        cwd: Path | None,
    ) -> Launched:
        path = None if self._root is None else self._root.create(record.token)
        child: spawn.Child | None = None
        try:
            child = spawn.spawn(command, environment, path, self._nofile_soft, cwd)
            record = record._replace(
                pid=child.pid,
                start_ticks=child.start_ticks,
                pgid=child.pid,
                cgroup=None if path is None else str(path),
            )
            self.store.save(record)
        except OSError:
            if child is not None:
                spawn.abandon(child)
            if path is not None:
                cgroup.try_remove(path)
            raise
        if path is not None:
            return Launched(child, CgroupContainment(child.pid, path, self._strays), record)
        group = GroupContainment(child.pid, child.start_ticks, record.token, self._scanner)
        return Launched(child, group, record)
