"""Check the base when a backlog is handed over, and ring once if it does not pass there.

Each project and home has one record, of its latest hand-over. The notice travels as the last event
of a pull request that does not exist. So the bridge posts it in the task's chat, and only once.
"""

import asyncio
import contextlib
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from corral.core import codec
from corral.core.clock import wall_ms
from corral.core.crashpoints import crashpoint, register
from corral.core.ids import hex_id
from corral.core.wire.issues import Assignment
from corral.core.wire.pulls import EventKind, PullEvent
from corral.runner.checks import texts
from corral.runner.checks.checker import Checker
from corral.runner.checks.outcomes import CheckResult, CheckState
from corral.runner.checks.queue import Rank
from corral.runner.checks.repository import GitError
from corral.runner.follow.record_store import build_late
from corral.runner.follow.records import RETENTION_MS, Address
from corral.runner.storage.directories import write_durably
from corral.runner.storage.spool import Spool
from corral.runner.tasks import report_errors

REQUESTED: Final = register("checks.base.requested", "a hand-over is recorded, and nothing runs")
SPOOLED: Final = register("checks.base.spooled", "the base's notice is queued, but not recorded")
QUIET_MS: Final = 12 * 3_600_000  # for this long, the same failure is neither run nor told again


@dataclass(frozen=True, slots=True, kw_only=True)
class _Record:
    """A hand-over, and the last notice before it. A new field needs a default."""

    project: str
    base: str  # empty for the default branch
    address: Address  # of its first task
    number: int  # that task's issue
    handed_over_s: int
    is_done: bool = False
    rung_ms: int = 0
    rung_for: str = ""  # a digest of the tree and the settings


class BaseChecks:
    """The checks of one source's bases. No task waits for them."""

    def __init__(self, directory: Path, checker: Checker, spool: Spool) -> None:
        self._directory = directory
        self._checker = checker
        self._spool = spool
        self._tasks: dict[Path, asyncio.Task[None]] = {}

    def resume(self, projects: list[str]) -> None:
        """Go on with the checks that an earlier runner has left in these projects."""
        for path in self._directory.glob("*.json"):
            record = _read_record(path)
            if record and not record.is_done and record.project in projects:
                self._start(path, record)

    def request(self, project: str, base: str, address: Address, assignment: Assignment) -> None:
        """Check the base for this task's hand-over, unless an earlier task has seen to that."""
        path = self._directory / f"{hex_id('corral.checks.base/1', project, address.home)}.json"
        record = _Record(
            project=project,
            base=base,
            address=address,
            number=assignment.number,
            handed_over_s=assignment.handed_over_s,
        )
        if earlier := _read_record(path):
            if _is_covered(record, earlier):
                return
            record = replace(record, rung_ms=earlier.rung_ms, rung_for=earlier.rung_for)
        if path not in self._tasks:
            _write_record(path, record)
            crashpoint(REQUESTED)
            self._start(path, record)

    def remove_unused(self) -> None:
        for path in self._directory.glob("*"):
            with contextlib.suppress(OSError):
                if wall_ms() - path.stat().st_mtime * 1000 > RETENTION_MS:
                    path.unlink()

    async def close(self) -> None:
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    def _start(self, path: Path, record: _Record) -> None:
        self._tasks[path] = report_errors(asyncio.create_task(self._check_base(path, record)))
        self._tasks[path].add_done_callback(lambda _: self._tasks.pop(path))

    async def _check_base(self, path: Path, record: _Record) -> None:
        checker = self._checker
        has_just_rung = wall_ms() - record.rung_ms < QUIET_MS
        tree = ""
        try:
            subject = await checker.fetch(record.project, record.address.home, branch=record.base)
        except GitError as error:
            result = CheckResult(state=CheckState.NOT_RUN, reason=str(error))
        else:
            tree = subject.tree
            is_retry = bool(record.rung_ms) and not has_just_rung
            result = await checker.check(
                subject, Rank.BASE, record.address.task if is_retry else ""
            )
        settings = await checker.digest_settings(record.project)
        failure = hex_id("corral.checks.base-failure/1", tree, *settings)
        is_told = has_just_rung and failure == record.rung_for
        if result.state is not CheckState.PASSED and not is_told:
            self._ring(record, result)
            crashpoint(SPOOLED)
            record = replace(record, rung_ms=wall_ms(), rung_for=failure)
        _write_record(path, replace(record, is_done=True))

    def _ring(self, record: _Record, result: CheckResult) -> None:
        address = record.address
        name = hex_id("corral.checks.base-event/1", address.task, str(record.handed_over_s))
        event = PullEvent(
            id=name,
            kind=EventKind.ENDED,
            pull=name,
            number=record.number,
            task=address.task,
            rings=True,
            audience=address.audience,
        )
        text = texts.format_base_notice(record.project, record.base, result)
        self._spool.add(build_late(self._spool, address, event, text))


def _is_covered(record: _Record, earlier: _Record) -> bool:
    """Whether the task is of the earlier backlog, or was handed over before the last notice."""
    if not record.handed_over_s:  # unknown
        return False
    is_before_notice = record.handed_over_s < earlier.rung_ms // 1000
    return is_before_notice or record.handed_over_s == earlier.handed_over_s


def _read_record(path: Path) -> _Record | None:
    try:
        return codec.convert_or_none(codec.parse(path.read_bytes()), _Record)
    except OSError:
        return None


def _write_record(path: Path, record: _Record) -> None:
    with contextlib.suppress(OSError):  # on a full disk, the next task asks again
        write_durably(path, codec.encode(record).encode())
