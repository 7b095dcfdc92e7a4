"""A throwaway conversation: its clone, and a shell in the sandbox that its agent would get."""

import asyncio
import contextlib
import os
import secrets
import shlex
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from corral.core.system import procfs
from corral.runner.acp.tools import mcp
from corral.runner.acp.workplace import Workplace
from corral.runner.checks.outcomes import CheckResult, CheckState
from corral.runner.checks.output import OutputTail
from corral.runner.checks.repository import CheckRepository
from corral.runner.checks.runs import CheckRunner
from corral.runner.checks.shell import COMMAND, Outcome, Shell
from corral.runner.forge.setup.account import find_identity
from corral.runner.homes.registry import Homes
from corral.runner.network.hosts import Host, parse_entries
from corral.runner.network.refusals import append_refusal, take_refusals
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
from corral.runner.protocol.names import OWNER_HOME, apply_prefix
from corral.runner.protocol.plan import AcpPlan, agent_environment
from corral.runner.sandbox import temporary
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.supervision import processes
from corral.runner.supervision.agent_process import AgentProcess
from corral.runner.supervision.launcher import Launched, Launcher
from corral.runner.supervision.store import RecordStore

_REPEATING: Final = (
    b"sandbox: a hook may need what the command installs; running that in its clone\n"
)


@dataclass(frozen=True, kw_only=True)
class Setup:
    """What to rehearse, and what the agent's runner is given.

    Nothing is written in `channels`. No sandbox may show `scratch`, whose path should be short.
    Without a `command`, the project's saved check is rehearsed.
    """

    agent: str
    source: str
    plan: AcpPlan
    sandbox: SandboxPlan
    channels: Path
    scratch: Path
    project: str
    command: Sequence[str]

    @property
    def saved_check(self) -> str:
        return str(self.plan.projects[self.project]["check"])

    @property
    def check(self) -> str:
        """The shell command to rehearse."""
        return shlex.join(self.command) or self.saved_check


@dataclass
class Stage:
    """What the checks work with. `description` is what a chat is told of its clone."""

    setup: Setup
    workplace: Workplace
    description: str
    script: environment_script.Outcome
    shell: Shell
    git: Git
    check_runner: CheckRunner
    has_command_passed: bool = False
    may_prepare_hooks: bool = False  # the command has come to its end, but in a check's clone

    @property
    def original(self) -> str:
        return str(self.setup.plan.projects[self.setup.project]["path"])

    def take_refusals(self) -> list[Host]:
        return take_refusals(self._locate_refusals())

    async def run_in_clone(self) -> Outcome:
        """Run the command as the agent would."""
        self.may_prepare_hooks = False
        return await self.shell.run_check(self.setup.check)

    async def run_as_check(self, commit: str) -> tuple[CheckResult, str]:
        """Return the result, and a longer end of the output than that has."""
        setup = self.setup
        output = OutputTail()
        show = self.check_runner.show

        def keep_and_show(data: bytes) -> None:
            output.add(data)
            show(data)

        self.check_runner.show = keep_and_show
        directory = self.workplace.directory / ".git"
        repository = CheckRepository(self.git, setup.plan, setup.project, directory)
        result = await self.check_runner.run(setup.project, OWNER_HOME, repository, commit)
        self.may_prepare_hooks = result.state is not CheckState.NOT_RUN
        for host in parse_entries(result.refused_hosts):
            append_refusal(self._locate_refusals(), host)
        return result, output.decode()

    async def run_hooks(self, script: str, *arguments: str) -> Outcome:
        """Run a script with git's hooks, which may need what the command installs in the clone."""
        outcome = await self.shell.run(script, *arguments)
        if outcome.status and self.may_prepare_hooks:
            self.check_runner.show(_REPEATING)
            await self.run_in_clone()
            outcome = await self.shell.run(script, *arguments)
        return outcome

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

    def _locate_refusals(self) -> Path:
        return self.workplace.channel.locate_record(records.REFUSED_HOSTS)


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
        project = setup.plan.projects[setup.project]
        location = Location(setup.project, clone, apply_prefix(name_branch(channel), project))
        forge = setup.plan.forges.get(setup.project)
        request = CloneRequest(
            project, clone, location.branch, forge=forge, find_identity=find_identity
        )
        description = await checkouts.provide(request)

        workplace = Workplace(setup.plan, channel, location)
        launched = _launch_shell(setup, workplace, launcher)
        process = AgentProcess(launched, launcher.store, lambda: None)
        try:
            check_runner = _create_check_runner(setup, launcher, checkouts.git, clone)
            check_runner.show = show
            shell = Shell(process, show)
            script = await shell.start(has_script=workplace.script is not None)
            yield Stage(setup, workplace, description, script, shell, checkouts.git, check_runner)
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


def _create_check_runner(setup: Setup, launcher: Launcher, git: Git, beside: Path) -> CheckRunner:
    project = {**setup.plan.projects[setup.project], "check": setup.check}
    plan = replace(setup.plan, projects={**setup.plan.projects, setup.project: project})
    clone = beside.with_name("1" + beside.name[1:])  # no chat's name starts with that
    return CheckRunner(plan, launcher, git, clone, mcp.list_secret_files(plan))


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
