"""Clone projects for conversations, and remove clones that hold no work when there are too many.

A checkout is built and removed under a temporary name, so a directory with its real name is
complete. git runs like an agent: contained, and killed by the next runner if this one dies.
"""

import asyncio
import contextlib
import os
import re
import secrets
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.cowboy.runner.acp import crashpoints
from corral.cowboy.runner.acp.errors import AgentError
from corral.cowboy.runner.acp.process import AgentProcess
from corral.cowboy.runner.directories import write_durably
from corral.cowboy.runner.plan import DEFAULT_ENVIRONMENT, TOKEN_VARIABLE, AcpPlan
from corral.cowboy.runner.protocol import RunOutcome
from corral.cowboy.runner.supervision.launcher import Launcher
from corral.cowboy.runner.supervision.store import RecordPhase

TEMPORARY_PREFIX = ".temporary-"
CLONED_REFS = "refs/corral/cloned"  # what the source had; no commit in there is the agent's work
_REPOSITORY_VARIABLES = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_OBJECT_DIRECTORY")

_log = logs.get("cowboy.runner")


class CommandError(Exception):
    """A program failed. The message is its standard error, which is for the operator."""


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
        self.leaders: set[int] = set()  # pids that only this object may reap
        self._plan, self._launcher = plan, launcher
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
        trust = self._write_trust(source)
        partial = self._new_temporary_path()
        clone = ("git", "clone", "--quiet", "--no-hardlinks", "--origin=origin", "--")
        await self._run(*clone, source, str(partial), variables=trust)
        crashpoint(crashpoints.CLONING)
        with contextlib.suppress(CommandError):  # an empty repository has nothing to fetch
            refspecs = f"+refs/*:{CLONED_REFS}/*", f"+HEAD:{CLONED_REFS}/HEAD"
            await self._git(partial, "fetch", "--quiet", "--no-tags", ".", *refspecs)
        # An earlier checkout of this conversation may have pushed its branch to the source.
        pushed = await self._git(partial, "for-each-ref", f"refs/remotes/origin/{branch}")
        start = [f"origin/{branch}"] if pushed else []
        await self._git(partial, "checkout", "--quiet", "-B", branch, *start, "--")
        if remote := await self._find_remote(source, trust):
            await self._git(partial, "remote", "set-url", "--", "origin", remote)
        with contextlib.suppress(CommandError):  # after a power cut, files must not look edited
            await self._run("sync", "-f", str(partial))
        partial.rename(checkout)
        _log.info("checkout_created", path=str(checkout))
        crashpoint(crashpoints.CLONED)

    def _write_trust(self, source: str) -> dict[str, str]:
        """Trust this one repository, whoever owns it. `git -c` would not reach git's children."""
        real = os.path.realpath(source)
        system = self._plan.environment.get("GIT_CONFIG_SYSTEM", "/etc/gitconfig")
        trusted = (
            f"directory = {_quote(path + end)}" for path in (source, real) for end in ("", "/.git")
        )
        lines = ["[include]", f"path = {_quote(system)}", "[safe]", *trusted, ""]
        file = self.directory / ".gitconfig"
        write_durably(file, os.fsencode("\n".join(lines)))
        return {"GIT_CONFIG_SYSTEM": str(file)}

    async def _find_remote(self, source: str, trust: Mapping[str, str]) -> str:
        """Return the address of the source's own `origin`, or nothing."""
        command = ("git", "-C", source, "config", "--default=", "--get", "remote.origin.url")
        url = await self._run(*command, variables=trust)
        is_path = url and not re.match("[^/]*:|~", url)
        return os.path.normpath(Path(source, url)) if is_path else url  # noqa: ASYNC240  no I/O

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
            return bool(await self._git(checkout, *status) or await self._git(checkout, *unpushed))
        except CommandError:
            return True

    async def _remove_leftovers(self) -> None:
        if leftovers := [str(path) for path in self.directory.glob(f"{TEMPORARY_PREFIX}*")]:
            with contextlib.suppress(CommandError):  # the next clone tries again
                await self._run("rm", "-rf", "--", *leftovers)

    def _new_temporary_path(self) -> Path:
        return self.directory / f"{TEMPORARY_PREFIX}{secrets.token_hex(8)}"

    async def _git(self, checkout: Path, *arguments: str) -> str:
        """`--git-dir` keeps git from using a repository further up, if this one is damaged."""
        return await self._run("git", "-C", str(checkout), "--git-dir=.git", *arguments)

    async def _run(self, *command: str, variables: Mapping[str, str] | None = None) -> str:
        """Return the program's output. Raises `CommandError` and `OSError`."""
        token = secrets.token_hex(16)
        given = {**self._plan.environment, **(variables or {}), "GIT_TERMINAL_PROMPT": "0"}
        environment = {**DEFAULT_ENVIRONMENT, TOKEN_VARIABLE: token.encode()} | {
            os.fsencode(name): os.fsencode(value)
            for name, value in given.items()
            if name not in _REPOSITORY_VARIABLES
        }
        record = self._launcher.record(f"git-{token}", 1, token).at(RecordPhase.WENT)
        launched = self._launcher.launch(record, command, environment, Path("/"))
        process = AgentProcess(launched, self._launcher.store, lambda: None)
        self.leaders.add(process.pid)
        try:
            _, reader = await process.start()
            output = await reader.read()
            await process.exited.wait()
        finally:
            closing = asyncio.create_task(process.close())
            closing.add_done_callback(lambda _: self.leaders.discard(process.pid))
            end = await asyncio.shield(closing)
        if end.exit_status != 0:
            cause = end.start_error or process.stderr_tail.decode(errors="replace")
            raise CommandError(f"{command[0]}: {cause}")
        return os.fsdecode(output).strip()


def _has_other_trees(checkout: Path) -> bool:
    """`git status` does not show all the work in linked worktrees and submodules."""
    return any(os.path.lexists(checkout / ".git" / name) for name in ("worktrees", "modules"))


def _quote(value: str) -> str:
    escaped = value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return f'"{escaped}"'
