"""Run the project's check on the latest commit of each followed pull request.

The result goes into a file of `forge.records.pull_checks`, from which the next poll takes it like
one of the forge's checks. A failure is written only once the base's result is known too, so that
no turn starts for a failure that the base shares.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from corral.core.crashpoints import crashpoint, register
from corral.runner.checks import outcomes, texts
from corral.runner.checks.checker import Checker
from corral.runner.checks.outcomes import CheckResult
from corral.runner.checks.queue import Rank
from corral.runner.checks.repository import GitError
from corral.runner.follow.records import PullRecord
from corral.runner.forge.facts import CheckState
from corral.runner.forge.records import pull_checks
from corral.runner.forge.records.pull_checks import PullCheck
from corral.runner.tasks import report_errors

WRITTEN: Final = register("checks.pull.written", "a pull request has its result, and no poll has")
WRITE_RETRY_S: Final = 60.0


class _Job(NamedTuple):
    """The check of one pull request's commit. It is kept after its task has ended."""

    commit: str
    home: str
    task: asyncio.Task[None]


class PullChecks:
    """The checks of one project's pull requests. `on_change` gets the key of a changed one."""

    def __init__(
        self, project: str, folder: Path, checker: Checker, on_change: Callable[[str], None]
    ) -> None:
        self._project = project
        self._folder = folder
        self._checker = checker
        self._on_change = on_change
        self._jobs: dict[int, _Job] = {}
        self._tasks: set[asyncio.Task[None]] = set()  # with the cancelled ones that clean up

    def update(self, records: Iterable[PullRecord]) -> None:
        """Check each new commit of these pull requests, and cancel all other checks."""
        wanted = {
            record.number: record
            for record in records
            if record.snapshot and record.snapshot.status.is_open
        }
        for number, job in list(self._jobs.items()):
            record = wanted.get(number)
            if record is None or (_read_head(record), record.address.home) != job[:2]:
                self._jobs.pop(number).task.cancel()
        for number, record in sorted(wanted.items()):
            if number not in self._jobs:
                task = report_errors(asyncio.create_task(self._check_pull(record)))
                self._jobs[number] = _Job(_read_head(record), record.address.home, task)
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)

    def remove_unused(self, records: Iterable[PullRecord]) -> None:
        """Delete the files of all but these pull requests."""
        kept = {pull_checks.locate_file(self._folder, record.number) for record in records}
        for path in set(self._folder.glob("*")) - kept:
            with contextlib.suppress(OSError):
                path.unlink()

    async def close(self) -> None:
        for job in self._jobs.values():
            job.task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    async def _check_pull(self, record: PullRecord) -> None:
        """Give the pull request's commit a result, unless it has one that still holds."""
        settings = await self._checker.digest_settings(self._project)
        pending = PullCheck(
            commit=_read_head(record),
            home=record.address.home,
            inputs=settings.inputs,
            limits=settings.limits,
        )
        stored = pull_checks.read_file(self._folder, record.number)
        if stored and _still_holds(stored, pending):
            if record.snapshot and pull_checks.NAME in record.snapshot.status.running:
                self._on_change(record.key)
            return
        await self._write(record, pending)
        if record.snapshot and pull_checks.NAME not in record.snapshot.status.running:
            self._on_change(record.key)
        try:
            check = await self._run(record, pending)
        except GitError as error:
            state = outcomes.CheckState.NOT_RUN
            result = CheckResult(state=state, reason=str(error), is_transient=True)
            check = _apply_result(pending, result)
        await self._write(record, check)
        crashpoint(WRITTEN)
        self._on_change(record.key)

    async def _run(self, record: PullRecord, pending: PullCheck) -> PullCheck:
        """Return the check with its result. Raises `GitError`."""
        subject = await self._checker.fetch(self._project, pending.home, commit=pending.commit)
        request = pending.commit if _is_from_person(record) else ""
        check = _apply_result(pending, await self._checker.check(subject, Rank.PULL, request))
        if check.state is CheckState.FAILED and (base := await self._find_failing_base(record)):
            return replace(check, fails_on_base=True, remark=texts.describe_base_failure(base))
        return check

    async def _find_failing_base(self, record: PullRecord) -> str:
        """Return the base's latest commit if the check fails there, or else ""."""
        pull = record.snapshot.status.pull if record.snapshot else None
        if pull is None:
            return ""
        try:
            base = await self._checker.fetch(self._project, record.address.home, branch=pull.base)
        except GitError:
            return ""
        result = await self._checker.check(base, Rank.BASE)
        return base.commit if result.state is outcomes.CheckState.FAILED else ""

    async def _write(self, record: PullRecord, check: PullCheck) -> None:
        """Write the pull request's file, and on a full disk wait until that succeeds."""
        while True:
            with contextlib.suppress(OSError):
                pull_checks.write_file(self._folder, record.number, check)
                return
            await asyncio.sleep(WRITE_RETRY_S)


def _read_head(record: PullRecord) -> str:
    return record.snapshot.status.commit if record.snapshot else ""


def _is_from_person(record: PullRecord) -> bool:
    """Whether a person or their request has pushed the latest commit, and no follow-up turn."""
    if record.snapshot and not record.snapshot.status.is_ours:
        return True
    return record.address.is_from_person and not record.turn_count


def _still_holds(stored: PullCheck, pending: PullCheck) -> bool:
    """Whether a file has the result that the pending check would get."""
    if stored.state is CheckState.RUNNING:
        return False
    if (stored.commit, stored.home, stored.inputs) != (
        pending.commit,
        pending.home,
        pending.inputs,
    ):
        return False
    return stored.state is CheckState.PASSED or stored.limits == pending.limits


def _apply_result(pending: PullCheck, result: CheckResult) -> PullCheck:
    """Return the check with this result, in the terms of a forge's checks."""
    if result.state is outcomes.CheckState.PASSED:
        return replace(pending, state=CheckState.PASSED)
    if result.is_transient:  # without digests, any restart tries again
        pending = replace(pending, inputs="", limits="")
    check = replace(pending, reason=texts.list_causes(result), output=result.output)
    if result.state is outcomes.CheckState.FAILED:
        return replace(check, state=CheckState.FAILED)
    return replace(check, state=CheckState.CANCELLED, remark=texts.describe_not_run(result))
