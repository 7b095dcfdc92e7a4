"""A throwaway conversation: its clone, and a shell in the sandbox that its agent would get."""

import asyncio
import contextlib
import os
import secrets
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from corral.core.system import procfs
from corral.runner.acp.workplace import Workplace
from corral.runner.checks.shell import COMMAND, Shell
from corral.runner.homes.registry import Homes
from corral.runner.network.hosts import Host
from corral.runner.network.refusals import take_refusals
from corral.runner.projects import environment_script
from corral.runner.projects.checkouts import Checkouts
from corral.runner.projects.clones.clone_requests import CloneRequest
from corral.runner.projects.lineage import name_branch
from corral.runner.projects.projects import Location
from corral.runner.projects.repositories.git import CommandError, Git
from corral.runner.projects.repositories.repository import (
    IGNORED,
    Repository,
    list_uncommitted,
    read_repository,
)
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.protocol.plan import AcpPlan, agent_environment
from corral.runner.sandbox import temporary
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.supervision import processes
from corral.runner.supervision.agent_process import AgentProcess
from corral.runner.supervision.launcher import Launched, Launcher
from corral.runner.supervision.store import RecordStore


@dataclass(frozen=True, kw_only=True)
class Setup:
    """What to rehearse, and what the agent's runner is given.

    Nothing is written in `channels`. No sandbox may show `scratch`, whose path should be short.
    """

    agent: str
    source: str
    plan: AcpPlan
    sandbox: SandboxPlan
    channels: Path
    scratch: Path
    project: str
    command: Sequence[str]


@dataclass(frozen=True)
class Stage:
    """What the checks work with. `description` is what a chat is told of its clone."""

    setup: Setup
    workplace: Workplace
    description: str
    script: environment_script.Outcome
    shell: Shell
    git: Git

    @property
    def original(self) -> str:
        return str(self.setup.plan.projects[self.setup.project]["path"])

    def take_refusals(self) -> list[Host]:
        return take_refusals(self.workplace.channel.locate_record(records.REFUSED_HOSTS))

    async def read_original(self) -> Repository:
        """Raises `CommandError` and `OSError`."""
        return await read_repository(self.git, self.original, self.workplace.directory.parent)

    async def list_ignored(self) -> list[str]:
        """Return the original's ignored paths that the clone lacks. A folder's ends in a slash."""
        clone = self.workplace.directory
        try:
            paths = await list_uncommitted(self.git, await self.read_original())
        except CommandError:  # the description says so
            return []
        return [name for name in paths.get(IGNORED, ()) if not os.access(clone / name, os.F_OK)]


@contextlib.asynccontextmanager
async def open_stage(setup: Setup, show: Callable[[bytes], None]) -> AsyncIterator[Stage]:
    """Raises `AgentError` if the clone fails, `CorralError` and `OSError`."""
    with _create_folder(setup.scratch) as folder:
        launcher = _create_launcher(setup, folder)
        channel = Channel(folder, secrets.token_hex(16))
        checkouts = _open_checkouts(setup, folder, launcher)
        chats = _open_checkouts(
            setup, setup.channels / f"checkouts-{setup.agent}" / setup.source, launcher
        )
        clone = _match_length(folder, chats.locate(setup.project, channel.directory.name))
        location = Location(setup.project, clone, name_branch(channel))
        project = setup.plan.projects[setup.project]
        forge = setup.plan.forges.get(setup.project)
        request = CloneRequest(project, clone, location.branch, forge=forge)
        description = await checkouts.provide(request)

        workplace = Workplace(setup.plan, channel, location)
        launched = _launch_shell(setup, workplace, launcher)
        process = AgentProcess(launched, launcher.store, lambda: None)
        try:
            shell = Shell(process, show)
            script = await shell.start(has_script=workplace.script is not None)
            yield Stage(setup, workplace, description, script, shell, checkouts.git)
        finally:
            process.kill()
            await process.close()


@contextlib.contextmanager
def _create_folder(parent: Path) -> Iterator[Path]:
    """Yield a folder for this process, and remove those that killed rehearsals have left."""
    folder = parent / f"{temporary.REHEARSAL_PREFIX}{os.getpid()}"
    for other in parent.glob(f"{temporary.REHEARSAL_PREFIX}*"):
        pid = other.name.removeprefix(temporary.REHEARSAL_PREFIX)
        if other == folder or (pid.isdecimal() and procfs.read_stat(int(pid)) is None):
            temporary.remove_tree(other)
    folder.mkdir(mode=0o700)
    try:
        yield folder
    finally:
        temporary.remove_tree(folder)


def _create_launcher(setup: Setup, folder: Path) -> Launcher:
    helpers = (*setup.sandbox.helpers, setup.plan.command)  # which brings along its interpreter
    sandbox = Sandbox(replace(setup.sandbox, helpers=helpers))
    sandbox.check()
    store = RecordStore(folder / ".runs")
    store.open()
    launcher = Launcher(store, processes.boot_id(), None, sandbox=sandbox)
    if sandbox.plan.homes:
        launcher.homes = Homes(setup.agent, sandbox.plan.homes, launcher, sandbox)
    return launcher


def _open_checkouts(setup: Setup, directory: Path, launcher: Launcher) -> Checkouts:
    return Checkouts(setup.plan, directory, launcher, lambda _: True, lambda _: asyncio.sleep(0))


def _match_length(folder: Path, model: Path) -> Path:
    """Return a path in the folder that is as long as a chat's: that of a socket has a limit."""
    length = max(1, len(bytes(model)) - len(bytes(folder)) - 1)
    return folder / model.name.ljust(length, "0")[:length]


def _launch_shell(setup: Setup, workplace: Workplace, launcher: Launcher) -> Launched:
    channel = workplace.channel
    channel.create()
    plan, launcher = launcher.enter_home(setup.plan, channel)
    token = secrets.token_hex(16)
    request = PrepareRequest(
        turn="rehearsal",
        attempt=1,
        source=setup.source,
        prompt=b"",
        entry="",
        sender=None,
        channel=None,
        session=channel.session,
        resumed=False,
        traceparent=None,
    )
    environment = agent_environment(plan, setup.agent, request, token) | workplace.list_variables()
    grant = workplace.prepare_grant(launcher.sandbox)
    record = launcher.record(request.turn, 1, token)
    wrapper = workplace.build_wrapper(plan)
    return launcher.launch(record, COMMAND, environment, workplace.directory, grant, wrapper)
