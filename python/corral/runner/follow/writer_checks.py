"""Tell the doctor of each project whose writers are unknown, before a label or review is lost."""

import asyncio
from typing import Final

from corral.core.diagnosis.findings import Finding, fault
from corral.runner.follow.poller import CHILD_TIMEOUT_S
from corral.runner.forge.child_calls import ChildFailure, call_child
from corral.runner.forge.setup import writer_access
from corral.runner.projects.repositories.git import Git
from corral.runner.protocol.plan import AcpPlan
from corral.runner.tasks import report_errors

INTERVAL_S: Final = 3600.0
RETRY_INTERVAL_S: Final = 300.0  # until the writers are known


class WriterChecks:
    """The loops that ask each project's forge whether it names writers."""

    def __init__(self, plan: AcpPlan, git: Git) -> None:
        self._plan = plan
        self._git = git
        self._unknown: set[str] = set()

    def start(self) -> list[asyncio.Task[None]]:
        """Start the loops. GitHub needs none, because it tells every token that may push."""
        projects = [name for name, route in self._plan.forges.items() if route["kind"] != "github"]
        loops = map(self._keep_checking, projects)
        return [report_errors(asyncio.create_task(loop)) for loop in loops]

    def list_faults(self) -> list[Finding]:
        hint = f"{writer_access.REMEDY}; Corral asks again every five minutes"
        faults = []
        for project in sorted(self._unknown):
            text = writer_access.describe_unknown_writers(self._plan.forges[project])
            faults.append(fault(f"writers of {project}", "forge_writers_unknown", text, hint))
        return faults

    async def _keep_checking(self, project: str) -> None:
        while True:
            is_known = await self.check(project)
            await asyncio.sleep(INTERVAL_S if is_known else RETRY_INTERVAL_S)

    async def check(self, project: str) -> bool:
        """Ask once, and return whether the writers are known. An outage changes no finding."""
        route = self._plan.forges[project]
        if not route["token"]:  # the runner's own check reports that
            return False
        module = writer_access.CHECK_MODULE
        is_known = await call_child(self._git, module, route, bool, CHILD_TIMEOUT_S)
        if isinstance(is_known, ChildFailure):  # also if it prints null, after the forge has failed
            return False
        if is_known:
            self._unknown.discard(project)
        else:
            self._unknown.add(project)
        return is_known
