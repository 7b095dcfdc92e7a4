"""Give the result of a project's check on a commit: the stored one, or that of a queued run."""

import asyncio
import contextlib
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from corral.core.crashpoints import crashpoint, register
from corral.core.ids import hex_id
from corral.runner.checks.outcomes import CheckResult, CheckState
from corral.runner.checks.queue import CheckQueue, Rank
from corral.runner.checks.repository import CheckRepositories, GitError
from corral.runner.checks.result_store import ResultStore, StoredRun
from corral.runner.protocol.plan import AcpPlan

if TYPE_CHECKING:
    from corral.runner.checks.runs import CheckRunner

COUNTED: Final = register("checks.result.counted", "a run is counted, and has not begun")
FOUND: Final = register("checks.result.found", "a run has ended, and its result is not stored")
STORED: Final = register("checks.result.stored", "a run's result is stored, and nobody has it")

STARTS_MAX: Final = 3
FETCH_DELAYS_S = (5.0, 30.0, 120.0, 600.0)


class Subject(NamedTuple):
    """What to check. The commit must be in the repository of this home and project."""

    project: str
    home: str
    commit: str
    tree: str


class Settings(NamedTuple):
    """Digests of what a result depends on, besides its tree and home.

    A pass holds under any `limits`, which can only make a run fail.
    """

    inputs: str
    limits: str


class Checker:
    """The checks of one source's projects. `runner` is None if no project has one."""

    def __init__(
        self,
        plan: AcpPlan,
        directory: Path,
        repositories: CheckRepositories,
        runner: CheckRunner | None,
        queue: CheckQueue,
    ) -> None:
        self.repositories = repositories
        self._plan = plan
        self._store = ResultStore(directory / "results")
        self._optional_runner = runner
        self._queue = queue

    @property
    def _runner(self) -> CheckRunner:
        if self._optional_runner is None:
            raise LookupError("no project has a check")
        return self._optional_runner

    def has_check(self, project: str) -> bool:
        settings = self._plan.projects.get(project, {})
        return self._optional_runner is not None and bool(settings.get("check"))

    async def digest_settings(self, project: str) -> Settings:
        inputs = await self._runner.digest_inputs(project)
        return Settings(inputs, self._runner.digest_limits(project))

    async def fetch(
        self, project: str, home: str, *, commit: str = "", branch: str = ""
    ) -> Subject:
        """Download the commit, or else the branch, or else the default branch.

        Raises `GitError`, but only after some minutes, so that a short outage costs no result.
        """
        repository = self.repositories.open(home, project)

        async def fetch_once() -> Subject:
            if commit:
                await repository.fetch_commits(commit)
            found = commit or await repository.fetch_branch(branch)
            return Subject(project, home, found, await repository.read_tree(found))

        for delay_s in FETCH_DELAYS_S:
            with contextlib.suppress(GitError):
                return await fetch_once()
            await asyncio.sleep(delay_s)
        return await fetch_once()

    async def peek(self, subject: Subject) -> CheckResult | None:
        """Return the stored result, if there is one that still holds."""
        settings = await self.digest_settings(subject.project)
        return _select_result(self._store.read(_derive_key(subject, settings)), settings, "")

    async def check(self, subject: Subject, rank: Rank, request: str = "") -> CheckResult:
        """Return the stored result, or else wait for a run. Cancelling this kills the run.

        `request` names a person's request. Anything but a pass is run once more for each of those,
        because it may have been a flake.
        """
        settings = await self.digest_settings(subject.project)
        stored = self._store.read(_derive_key(subject, settings))
        if result := _select_result(stored, settings, request):
            return result
        async with self._queue.acquire(rank):
            settings = await self.digest_settings(subject.project)  # the wait can take hours
            key = _derive_key(subject, settings)
            stored = self._store.read(key)
            if result := _select_result(stored, settings, request):
                return result
            run = StoredRun(limits=settings.limits, request=request or stored.request)
            if stored.limits == settings.limits:
                run = replace(run, start_count=stored.start_count)
            result = await self._run(subject, key, run)
            crashpoint(FOUND)
            kept = None if result.is_transient else result
            with contextlib.suppress(OSError):  # on a full disk, it may run again
                self._store.write(key, replace(run, result=kept, start_count=0))
            crashpoint(STORED)
        return result

    async def remove_unused(self) -> None:
        """Delete the results and commits that have outlived their use. Never raises."""
        self._store.remove_unused()
        await self.repositories.remove_unused()

    async def _run(self, subject: Subject, key: str, run: StoredRun) -> CheckResult:
        """Count the start, and run the check. It may be what has killed the runner before."""
        if run.start_count >= STARTS_MAX:
            reason = f"the runner was killed during it {STARTS_MAX} times"
            return CheckResult(state=CheckState.NOT_RUN, reason=reason)
        try:
            self._store.write(key, replace(run, start_count=run.start_count + 1))
        except OSError as error:
            reason = f"Corral could not record it ({error.strerror})"
            return CheckResult(state=CheckState.NOT_RUN, reason=reason, is_transient=True)
        crashpoint(COUNTED)
        repository = self.repositories.open(subject.home, subject.project)
        try:
            return await self._runner.run(subject.project, subject.home, repository, subject.commit)
        except asyncio.CancelledError:
            with contextlib.suppress(OSError):
                self._store.write(key, run)
            raise


def _derive_key(subject: Subject, settings: Settings) -> str:
    names = (subject.project, subject.home, subject.tree, settings.inputs)
    return hex_id("corral.checks.result/1", *names)


def _select_result(stored: StoredRun, settings: Settings, request: str) -> CheckResult | None:
    """Return the stored result, unless the check must run again."""
    if stored.result is None or stored.result.state is CheckState.PASSED:
        return stored.result
    if stored.limits != settings.limits or request not in ("", stored.request):
        return None
    return stored.result
