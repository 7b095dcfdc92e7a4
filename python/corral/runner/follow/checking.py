"""Connect a follower to Corral's own check. It exists only if a followed project has one."""

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

from corral.core.clock import wall_ms
from corral.runner.checks.checker import Checker
from corral.runner.follow.base_checks import BaseChecks
from corral.runner.follow.poller import Poller
from corral.runner.follow.pull_checks import PullChecks
from corral.runner.follow.record_store import RecordStore
from corral.runner.storage.directories import make_private
from corral.runner.storage.spool import Spool
from corral.runner.tasks import report_errors

JOURNAL_INTERVAL_S: Final = 2.0


class Checking:
    """The checks of pull requests and bases, in the projects of these pollers."""

    def __init__(
        self,
        pollers: Mapping[str, Poller],
        store: RecordStore,
        checker: Checker,
        directory: Path,
        spool: Spool,
    ) -> None:
        self.bases = BaseChecks(directory / "bases", checker, spool)
        self._pollers = pollers
        self._store = store
        self._pulls = {
            project: PullChecks(project, Path(poller.route["checks"]), checker, self._poll_again)
            for project, poller in pollers.items()
        }

    def has_project(self, project: str) -> bool:
        return project in self._pollers

    def start(self, read_journals: Callable[[], None]) -> asyncio.Task[None]:
        """Resume the checks, and return the task that calls `read_journals` while turns run.

        Otherwise a turn's push would get no check until the turn ends, and the turn may be in
        `cowboy pr wait`.
        """
        self._store.listeners.append(self._update)
        for project, poller in self._pollers.items():
            with contextlib.suppress(OSError):  # the first result creates it too
                make_private(Path(poller.route["checks"]))
            self._update(project)
        self.bases.resume(list(self._pollers))
        return report_errors(asyncio.create_task(_keep_calling(read_journals)))

    def remove_unused(self) -> None:
        for project, checks in self._pulls.items():
            checks.remove_unused(self._pollers[project].list_records())
        self.bases.remove_unused()

    async def close(self) -> None:
        with contextlib.suppress(ValueError):  # it was never started
            self._store.listeners.remove(self._update)
        await asyncio.gather(self.bases.close(), *(one.close() for one in self._pulls.values()))

    def _update(self, project: str) -> None:
        if project in self._pulls:
            self._pulls[project].update(self._pollers[project].list_records())

    def _poll_again(self, key: str) -> None:
        """Have a pull request read soon, because its check has changed."""
        if record := self._store.records.get(key):
            with contextlib.suppress(OSError):  # a pending check is polled anyway
                self._store.save(replace(record, changed_ms=wall_ms()))
            self._pollers[record.project].poll_soon()


async def _keep_calling(read_journals: Callable[[], None]) -> None:
    while True:
        await asyncio.sleep(JOURNAL_INTERVAL_S)
        read_journals()
