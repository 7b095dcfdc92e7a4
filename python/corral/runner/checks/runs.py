"""Run a project's check on one commit: a fresh clone, the environment script, and the command."""

import asyncio
import contextlib
import copy
import json
import os
import secrets
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from corral.core import logs
from corral.core.clock import mono_s
from corral.core.crashpoints import crashpoint, register
from corral.core.errors import CorralError
from corral.core.ids import hex_id
from corral.runner.checks import inputs
from corral.runner.checks.isolation import (
    Isolation,
    create_home,
    plan_isolation,
    select_variables_for_check,
)
from corral.runner.checks.outcomes import HOSTS_MAX, CheckResult, CheckState
from corral.runner.checks.output import OutputTail
from corral.runner.checks.repository import CheckRepository, GitError
from corral.runner.checks.shell import COMMAND, Shell
from corral.runner.disk.writers import Work
from corral.runner.network.plan import REFUSALS_SUFFIX, Egress
from corral.runner.network.refusals import take_refusals
from corral.runner.projects import environment_script
from corral.runner.projects.repositories.git import CommandError, Git
from corral.runner.protocol.plan import DEFAULT_ENVIRONMENT, TOKEN_VARIABLE, AcpPlan
from corral.runner.replies.markdown import format_duration
from corral.runner.replies.redaction import Secrets
from corral.runner.sandbox.confinement import Grant
from corral.runner.sandbox.temporary import remove_tree, remove_tree_gradually
from corral.runner.settings_digests import digest_sandbox
from corral.runner.storage.directories import make_private
from corral.runner.supervision.agent_process import AgentProcess
from corral.runner.supervision.launcher import Launcher
from corral.runner.supervision.processes import Process
from corral.runner.supervision.store import RecordPhase

CLONED = register("checks.run.cloned", "a check's clone exists; nothing of it has run")
STARTED = register("checks.run.started", "a check's sandbox and environment script have started")

NICENESS: Final = 10  # at 19, a busy agent would leave a check too little to end in time
REASON_MAX_CHARS: Final = 200
FILLED_DISK: Final = "it was stopped because it was filling the disk"
# Where the kernel schedules whole sessions, a process's niceness counts only within its own.
# If memory runs out, the check goes before any agent.
_GIVE_WAY: Final = f"echo {NICENESS} >/proc/self/autogroup; echo 1000 >/proc/$PPID/oom_score_adj"

_log = logs.get("cowboy.runner")


class CheckRunner:
    """Runs one source's checks, one after another, each in a new clone at the path `clone`.

    `launcher` is the owner's, and `secret_files` are those of the agent's MCP servers. `show` gets
    the output as it comes, without redaction.
    """

    def __init__(
        self, plan: AcpPlan, launcher: Launcher, git: Git, clone: Path, secret_files: Sequence[Path]
    ) -> None:
        self.on_start: Callable[[], None] = lambda: None
        self.show: Callable[[bytes], None] = lambda _: None
        self.plan = plan
        self.launcher = launcher
        self.git = git
        self.clone = clone
        self.secret_files = secret_files
        self._lock = asyncio.Lock()
        self._current: _Run | None = None
        remove_tree(clone)  # a killed runner's
        take_refusals(clone.with_suffix(REFUSALS_SUFFIX))

    async def run(
        self, project: str, home: str, repository: CheckRepository, commit: str
    ) -> CheckResult:
        """Test a commit that the repository has, with the caches of the named home's checks.

        Only a cancel raises, and also then the run's processes and its clone are gone.
        """
        async with self._lock:
            run = self._current = _Run(self, project)
            started_s = mono_s()
            try:
                self.on_start()
                state, reason = await run.decide(home, repository, commit)
                duration_s = mono_s() - started_s
            finally:
                await _finish_despite_cancel(asyncio.create_task(self._close(run)))
        _log.info("check_ended", project=project, state=state.value, duration_s=round(duration_s))
        return CheckResult(
            state=state,
            reason=run.secrets.redact_json(reason)[:REASON_MAX_CHARS],
            output=run.output.redact(run.secrets),
            refused_hosts=tuple(run.secrets.redact_json(run.refused_hosts[:HOSTS_MAX])),
            duration_s=duration_s,
            is_transient=run.has_failed_to_start,
        )

    def list_work(self) -> list[Work]:
        """Return what the disk's watch may stop."""
        return [self._current] if self._current else []

    async def digest_inputs(self, project: str) -> str:
        """Return a digest of what a result depends on, besides the tree and the home."""
        settings = self.plan.projects[project]
        files = ""  # then a run cannot copy them either
        with contextlib.suppress(CommandError, OSError):
            files = await inputs.digest_files(self.git, settings)
        return hex_id("corral.checks.inputs/1", os.fsencode(settings["check"]), files)

    def digest_limits(self, project: str) -> str:
        """Return a digest of what may cure a failure: time limit, hosts, paths and variables."""
        access = []
        if sandbox := self.launcher.sandbox:
            variables = select_variables_for_check(self.plan, sandbox)
            access = [*sorted(digest_sandbox(sandbox.plan)), json.dumps(variables, sort_keys=True)]
        timeout_s = self.plan.projects[project]["check_timeout_s"]
        return hex_id("corral.checks.limits/1", str(timeout_s), *access)

    async def _close(self, run: _Run) -> None:
        try:
            await run.close()
        finally:
            self._current = None


class _Run:
    """One run. `close` must be awaited once, after which `output` and `refused_hosts` are whole."""

    def __init__(self, runner: CheckRunner, project: str) -> None:
        plan = runner.plan
        self.output = OutputTail()
        self.refused_hosts: list[str] = []
        self.has_failed_to_start = False
        self.secrets = Secrets(plan.environment, runner.secret_files, plan.mcp_servers)
        self._runner = runner
        self._name = project
        self._project = plan.projects[project]
        self._clone = runner.clone
        self._refusals = runner.clone.with_suffix(REFUSALS_SUFFIX)
        self._home: Path | None = None
        self._process: AgentProcess | None = None
        self._has_filled_disk = False

    async def decide(
        self, home: str, repository: CheckRepository, commit: str
    ) -> tuple[CheckState, str]:
        """Return the state and the reason."""
        timeout_s = self._project["check_timeout_s"]
        runner = self._runner
        try:
            async with asyncio.timeout(timeout_s):
                isolation = plan_isolation(
                    runner.plan, runner.launcher.sandbox, runner.secret_files, self._name, home
                )
                await self._create_clone(repository, commit)
                crashpoint(CLONED)
                state, reason = await self._execute(self._launch(isolation, repository.objects))
        except TimeoutError:
            return CheckState.NOT_RUN, f"it did not finish within {format_duration(timeout_s)}"
        except (GitError, CommandError, CorralError, OSError) as error:
            _log.warning("check_not_run", why=self.secrets.redact_json(str(error)))
            state, reason = CheckState.NOT_RUN, _explain_error(error)
            is_codes_fault = isinstance(error, ConnectionError) or self._has_filled_disk
            self.has_failed_to_start = not is_codes_fault
        if self._has_filled_disk:
            return CheckState.NOT_RUN, FILLED_DISK
        return state, reason

    def list_processes(self) -> list[Process]:
        return [one for writer in self._list_writers() for one in writer.list_processes()]

    def stop(self, reason: str) -> None:
        for writer in self._list_writers():
            self._has_filled_disk = True
            writer.kill_all()

    async def close(self) -> None:
        if process := self._process:
            process.kill()
            try:
                await process.close()
            finally:
                self._runner.git.leaders.discard(process.pid)
        self.refused_hosts = [str(host) for host in take_refusals(self._refusals)]
        await remove_tree_gradually(self._clone)
        if self._has_filled_disk and self._home:  # no agent could delete what is there
            await remove_tree_gradually(self._home)

    def _list_writers(self) -> list[AgentProcess]:
        """Before the sandbox starts, the checkout can fill a disk too."""
        return [self._process] if self._process else self._runner.git.list_writers(self._clone)

    async def _create_clone(self, repository: CheckRepository, commit: str) -> None:
        git = self._runner.git
        make_private(self._clone.parent)
        self._clone.mkdir(mode=0o700)  # an earlier run's files would make this one untrue
        await repository.clone(commit, self._clone)
        route = self._runner.plan.forges.get(self._name)
        if route:
            inputs.name_origin(self._clone, route)
        await inputs.add_large_files(git, self._project, self._clone, repository.objects, route)
        self.secrets.reload()
        self.secrets.add_private_texts(
            await inputs.copy_ignored_files(git, self._project, self._clone)
        )

    def _launch(self, isolation: Isolation, objects: Path) -> AgentProcess:
        """Fork the sandbox, which waits at its barrier."""
        launcher = copy.copy(self._runner.launcher)
        launcher.sandbox = isolation.sandbox
        self._home = isolation.sandbox.plan.home
        create_home(self._home)
        token = secrets.token_hex(16)
        environment = {**DEFAULT_ENVIRONMENT, TOKEN_VARIABLE: token.encode()}
        for name, value in (isolation.variables | {"PWD": str(self._clone)}).items():
            environment[os.fsencode(name)] = os.fsencode(value)
        plan = self._runner.plan
        agent = environment_script.Agent(plan.command, plan.environment, self._clone)
        timeout_s = self._project["check_timeout_s"]
        wrapper = environment_script.build_wrapper(self._project, agent, "chat", timeout_s)
        egress = Egress(refused=self._refusals, uses_keys=False)
        script = environment_script.locate_script(self._project)
        grant = Grant([self._clone], [objects], egress, script)
        record = launcher.record(f"check-{token}", 1, token).at(RecordPhase.WENT)
        launched = launcher.launch(record, COMMAND, environment, self._clone, grant, wrapper)
        self._process = AgentProcess(launched, launcher.store, lambda: None)
        self._runner.git.leaders.add(self._process.pid)
        with contextlib.suppress(OSError):  # the runner's own niceness may be higher
            os.setpriority(os.PRIO_PROCESS, self._process.pid, NICENESS)
        return self._process

    async def _execute(self, process: AgentProcess) -> tuple[CheckState, str]:
        shell = Shell(process, self._add_output)
        has_script = environment_script.locate_script(self._project) is not None
        script = await shell.start(has_script=has_script)
        if script.problem:
            return CheckState.NOT_RUN, f"the environment script {script.problem}"
        crashpoint(STARTED)
        await shell.test(_GIVE_WAY)
        status, _ = await shell.run_check(self._project["check"])
        if status:
            return CheckState.FAILED, f"exit status {status}"
        return CheckState.PASSED, ""

    def _add_output(self, data: bytes) -> None:
        self.output.add(data)
        self._runner.show(data)


def _explain_error(error: Exception) -> str:
    """Return a reason that a chat may see. The error's own text may name the operator's paths."""
    match error:
        case GitError():
            return str(error)
        case CommandError():
            return "its clone could not get the project's files"
        case ConnectionError():
            return "its sandbox ended before the command did"
        case OSError() if error.strerror:
            return f"it could not start: {error.strerror}"
    return "its sandbox cannot start; ask the operator"


async def _finish_despite_cancel(task: asyncio.Task[None]) -> None:
    """Wait for the task, and only then raise a cancel that has come meanwhile."""
    cancel = None
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as error:
            cancel = error
    task.result()
    if cancel is not None:
        raise cancel
