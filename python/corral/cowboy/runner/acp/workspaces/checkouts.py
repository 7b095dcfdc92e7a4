"""Clone projects for conversations, and remove clones that hold no work when there are too many.

A checkout is built and removed under a temporary name, so a directory with its real name is
complete.
"""

import asyncio
import contextlib
import os
import secrets
from collections.abc import Awaitable, Callable
from pathlib import Path

from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.cowboy.runner.acp import crashpoints
from corral.cowboy.runner.acp.errors import AgentError
from corral.cowboy.runner.acp.workspaces.cloning import CLONED_REFS, create_clone
from corral.cowboy.runner.acp.workspaces.git import CommandError, Git
from corral.cowboy.runner.plan import AcpPlan
from corral.cowboy.runner.protocol import RunOutcome
from corral.cowboy.runner.supervision.launcher import Launcher

TEMPORARY_PREFIX = ".temporary-"

_log = logs.get("cowboy.runner")


class Checkouts:
    """The checkouts of one source.

    `is_busy` says whether a conversation is working in a checkout, or waits for an answer there.
    `vacate` stops its idle agent.
    """

    def __init__(
        self,
        plan: AcpPlan,
        directory: Path,
        launcher: Launcher,
        is_busy: Callable[[Path], bool],
        vacate: Callable[[Path], Awaitable[None]],
    ) -> None:
        self.directory = directory
        self._plan = plan
        self._git = Git(plan, launcher)
        self.leaders = self._git.leaders
        self._is_busy, self._vacate = is_busy, vacate
        self._lock = asyncio.Lock()
        self._used: set[Path] = set()  # since the current search for room began

    async def provide(self, checkout: Path, source: str, branch: str) -> bool:
        """Clone unless the checkout exists, and return whether it is new. Raises `AgentError`."""
        if self._mark_used(checkout):
            return False
        async with self._lock:
            try:
                await self._remove_leftovers()
                await self._make_room()
                await self._clone(source, checkout, branch)
            except CommandError as error:
                await self._remove_leftovers()
                detail = "the project could not be cloned; ask the operator, who can see the cause"
                raise AgentError(RunOutcome.START_FAILED, detail, str(error)) from error
        return True

    def _mark_used(self, checkout: Path) -> bool:
        """Return whether the checkout exists. The least recently used one is removed first."""
        self._used.add(checkout)
        try:
            os.utime(checkout)
        except FileNotFoundError:
            return False
        return True

    async def _clone(self, source: str, checkout: Path, branch: str) -> None:
        partial = self._new_temporary_path()
        await create_clone(self._git, {"path": source}, partial, branch)
        with contextlib.suppress(CommandError):  # after a power cut, files must not look edited
            await self._git.run("sync", "-f", str(partial))
        partial.rename(checkout)
        _log.info("checkout_created", path=str(checkout))
        crashpoint(crashpoints.CLONED)

    async def _make_room(self) -> None:
        checkouts = sorted(self.directory.glob("[!.]*"), key=lambda path: path.lstat().st_mtime_ns)
        excess = len(checkouts) + 1 - self._plan.checkouts_max
        for checkout in checkouts:
            if excess > 0 and await self._remove_if_unused(checkout):
                excess -= 1
        if excess > 0:
            detail = (
                "all checkouts are in use or have uncommitted or unpushed work; "
                "finish some in other conversations, or ask the operator to raise checkouts_max"
            )
            raise AgentError(RunOutcome.START_FAILED, detail, f"checkouts: {self.directory}")

    async def _remove_if_unused(self, checkout: Path) -> bool:
        if self._is_busy(checkout) or await self._has_work(checkout) or self._is_busy(checkout):
            return False
        self._used.discard(checkout)
        await self._vacate(checkout)
        # A turn may have run there since the first look.
        if await self._has_work(checkout) or checkout in self._used or self._is_busy(checkout):
            return False
        checkout.rename(self._new_temporary_path())  # noqa: ASYNC240  atomic with the check
        _log.info("checkout_removed", path=str(checkout))
        await self._remove_leftovers()
        return True

    async def _has_work(self, checkout: Path) -> bool:
        """Whether anything in it exists nowhere else, apart from ignored files. In doubt, yes."""
        if _has_other_trees(checkout):
            return True
        status = ("status", "--porcelain", "--untracked-files=normal")
        unpushed = ("rev-list", "-1", "--all", "--not", "--remotes", f"--glob={CLONED_REFS}")
        try:
            return bool(
                await self._git.run_in(checkout, *status)
                or await self._git.run_in(checkout, *unpushed)
            )
        except CommandError:
            return True

    async def _remove_leftovers(self) -> None:
        if leftovers := [str(path) for path in self.directory.glob(f"{TEMPORARY_PREFIX}*")]:
            with contextlib.suppress(CommandError):  # the next clone tries again
                await self._git.run("rm", "-rf", "--", *leftovers)

    def _new_temporary_path(self) -> Path:
        return self.directory / f"{TEMPORARY_PREFIX}{secrets.token_hex(8)}"


def _has_other_trees(checkout: Path) -> bool:
    """`git status` does not show all the work in linked worktrees and submodules."""
    return any(os.path.lexists(checkout / ".git" / name) for name in ("worktrees", "modules"))
