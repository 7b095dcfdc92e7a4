"""The bare repositories in which Corral keeps and merges the commits that it checks.

Each home has one for each project. It holds only what the forge has sent, and merges of that. So
it is a cache: a damaged one is deleted and fetched again, and a backup leaves it out.

Its content is hostile, so git runs in a sandbox, with nothing of the agent's settings or programs.
Every ref in `refs/used` is a file, whose time says when it was last used.
"""

import asyncio
import contextlib
import os
import re
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from corral.core.crashpoints import crashpoint, register
from corral.core.ids import hex_id
from corral.runner.forge.routes import is_branch_name
from corral.runner.network.git_redirects import LOCAL_URL
from corral.runner.network.plan import Egress
from corral.runner.projects.repositories.git import CommandError, Git
from corral.runner.projects.repositories.git_settings import Setting, format_variables
from corral.runner.projects.repositories.repository import read_repository
from corral.runner.protocol.names import CHECK_REPOSITORIES
from corral.runner.protocol.plan import AcpPlan
from corral.runner.sandbox.confinement import Grant
from corral.runner.storage.directories import make_private, write_durably

FILLED = register("checks.repository.filled", "the first fetch has ended; it is not marked as done")

FETCH_TIMEOUT_S: Final = 900.0  # the first one may download the whole history
TIMEOUT_S: Final = 300.0
UNUSED_MAX_S: Final = 7 * 86_400
OUTPUT_MAX_BYTES: Final = 1024 * 1024
PAIRS_PER_CALL: Final = 30  # a check's clone waits for one call at most

_COMPLETE: Final = "complete"  # this file exists once the first fetch has ended
_ID: Final = re.compile(r"[0-9a-f]{40}|[0-9a-f]{64}")
_DAMAGE: Final = re.compile(
    r"corrupt|bad object|is empty|unable to read|not a git repository"
    r"|exists; cannot create"  # a deleted tag is in the way of a new one
)
_SETTINGS: Final = (
    Setting("core.attributesFile", os.devnull),
    Setting("core.hooksPath", os.devnull),
    Setting("core.fsync", "objects,reference"),
    Setting("maintenance.auto", "false"),
    Setting("gc.autoDetach", "false"),
    Setting("gc.packRefs", "false"),
)
_VARIABLES: Final = {
    "GIT_CONFIG_GLOBAL": os.devnull,
    "GIT_CONFIG_NOSYSTEM": "1",
    "GIT_DEFAULT_REF_FORMAT": "files",
    # With these, the same merge always has the same id.
    **{f"GIT_{role}_NAME": "Corral" for role in ("AUTHOR", "COMMITTER")},
    **{f"GIT_{role}_EMAIL": "corral@localhost" for role in ("AUTHOR", "COMMITTER")},
    **format_variables(_SETTINGS, {}),
}

# Each script starts in the repository. One sandbox for several commands saves most of the time.
_PROLOGUE: Final = 'cd "$0"; export GIT_DIR="$0"\n'
_FETCH: Final = """git -c gc.auto=0 fetch --quiet --no-recurse-submodules --no-write-fetch-head \
-- "$@"
"""
# The original lends its objects to the first fetch. The repack copies only what the forge has
# named, so the owner's unpublished work stays out.
_FILL: Final = f"""git init --quiet --bare --template= --object-format="$1"
[ -z "$2" ] || printf '%s\\n' "$2" >objects/info/alternates
shift 2
{_FETCH}
if [ -e objects/info/alternates ]; then
    git repack -adq --window=0 --no-write-bitmap-index
    rm objects/info/alternates
fi"""
_KEEP_TIP: Final = 'tip=$(git rev-parse --verify "$1"); git update-ref "refs/used/$tip" "$tip"'
# Git prints a tree also for a conflict, and none for an error, which can have the same status.
_TRY_MERGE: Final = """try_merge() {
    tree=$(git merge-tree --write-tree --no-messages --allow-unrelated-histories "$@") && return
    [ -n "$tree" ] || exit 1
    return 1
}
"""
_MERGE: Final = f"""{_TRY_MERGE}
while read -r ours theirs; do
    try_merge "$ours" "$theirs" || {{ echo conflict; continue; }}
    date=$(git log -1 --format='@%ct +0000' "$theirs")
    commit=$(GIT_AUTHOR_DATE=$date GIT_COMMITTER_DATE=$date \
        git commit-tree -p "$ours" -p "$theirs" -m "Merge $theirs" "$tree")
    git update-ref "refs/used/$commit" "$commit"
    echo "$commit $tree"
done"""
_FIND_CONFLICTS: Final = f"""{_TRY_MERGE}
while read -r ours theirs; do
    if try_merge "$ours" "$theirs"; then echo clean; else echo conflict; fi
done"""
_CLONE: Final = """format=$(git rev-parse --show-object-format)
unset GIT_DIR
cd "$1"
git init --quiet --template= --object-format="$format"
printf '%s\\n' "$0/objects" >.git/objects/info/alternates
git --git-dir="$0" for-each-ref --format='%(objectname) %(refname)' refs/tags >.git/packed-refs
[ ! -e "$0/shallow" ] || cp "$0/shallow" .git
mkdir .git/info .git/hooks
git checkout --quiet --detach "$2" --"""


class GitError(Exception):
    """Git has failed. A chat may see the message; git's own words are in `__cause__`."""


class CheckRepositories:
    """The repositories of one source's homes and projects. Nothing is created before a fetch.

    `git` must have no conversation's home, and `scope` is the agent and the source.
    """

    def __init__(self, scope: tuple[str, str], plan: AcpPlan, channels: Path, git: Git) -> None:
        self._folder = channels.joinpath(CHECK_REPOSITORIES, *scope).absolute()
        self._plan = plan
        self._git = git
        self._opened: dict[Path, CheckRepository] = {}

    def open(self, home: str, project: str) -> CheckRepository:
        """Return the repository of a project with a token."""
        route = self._plan.forges[project]
        name = hex_id("corral.checks.repository/1", home, route["url"], route["repository"])
        directory = self._folder / f"{project}-{name}"
        if directory not in self._opened:
            self._opened[directory] = CheckRepository(self._git, self._plan, project, directory)
        return self._opened[directory]

    async def remove_unused(self) -> None:
        """Delete the commits and repositories that nothing has used for a week. Never raises."""
        for directory in sorted(self._folder.glob("*")):
            if directory not in self._opened:
                project = directory.name.rpartition("-")[0]
                self._opened[directory] = CheckRepository(self._git, self._plan, project, directory)
            with contextlib.suppress(GitError):  # the next call tries again
                await self._opened[directory].remove_unused()


class CheckRepository:
    """One home's commits of one project. Commits are full ids. Methods raise `GitError`."""

    def __init__(self, git: Git, plan: AcpPlan, project: str, directory: Path) -> None:
        self.objects = directory / "objects"  # which the sandbox of a clone must be able to read
        self._git = git
        self._plan = plan
        self._project = project
        self._directory = directory
        self._used = directory / "refs/used"
        self._lock = asyncio.Lock()
        self._may_have_leftovers = True  # of a git that was killed
        self._trees: dict[str, str] = {}  # by commit

    async def fetch_commits(self, *commits: str) -> None:
        """Download those that are missing, and keep all of them for another week."""
        _check_ids(*commits)
        async with self._lock:
            missing = [commit for commit in dict.fromkeys(commits) if not self._renew(commit)]
            if missing:
                await self._fetch([f"+{commit}:refs/used/{commit}" for commit in missing])

    async def fetch_branch(self, branch: str) -> str:
        """Download a branch, and return the commit that it has on the forge now.

        Without a name, it is the default branch.
        """
        if branch and not is_branch_name(branch):
            raise GitError("the branch's name is invalid")
        name = f"branch-{hex_id('corral.checks.branch/1', branch)}"
        ref = f"refs/heads/{branch}" if branch else "HEAD"
        async with self._lock:
            await self._fetch([f"+{ref}:refs/used/{name}"])
            script = f'{_KEEP_TIP}; git log -1 --format="%H %T" "$tip"'
            output = await self._run("read the branch", script, f"refs/used/{name}")
            commit = self._note_tree(output)
            self._renew(name)
            self._renew(commit)
        return commit

    async def read_tree(self, commit: str) -> str:
        """Return the id of the tree of a fetched commit, or of a merge."""
        _check_ids(commit)
        async with self._lock:
            if commit not in self._trees:
                script = 'git log -1 --format="%H %T" "$1" --'
                self._note_tree(await self._run("read the commit", script, commit))
            return self._trees[commit]

    async def merge(self, pairs: Sequence[tuple[str, str]]) -> list[str | None]:
        """Merge each pair's second commit into its first. Return None for a conflict."""
        merges = []
        for line in await self._run_on_pairs(_MERGE, pairs):
            commit = None if line == "conflict" else self._note_tree(line)
            if commit:
                self._renew(commit)
            merges.append(commit)
        return merges

    async def find_conflicts(self, pairs: Sequence[tuple[str, str]]) -> list[bool]:
        """Return whether each pair conflicts. Unlike `merge`, this keeps nothing."""
        return [line != "clean" for line in await self._run_on_pairs(_FIND_CONFLICTS, pairs)]

    async def clone(self, commit: str, directory: Path) -> None:
        """Check a commit out into an empty directory, with its history and tags, and no remote.

        The clone borrows `objects`, so its cost is that of the commit's files.
        """
        _check_ids(commit)
        grant = Grant([directory], [self._directory])
        async with self._lock:
            self._renew(commit)
            await self._run("check the commit out", _CLONE, str(directory), commit, grant=grant)

    async def remove_unused(self) -> None:
        async with self._lock:
            self._trees.clear()
            oldest_s = time.time() - UNUSED_MAX_S
            with contextlib.suppress(OSError):
                for ref in list(self._used.iterdir()):
                    if ref.lstat().st_mtime < oldest_s:
                        ref.unlink()
            if self._is_complete() and any(self._used.glob("*")):
                await self._run("clean up", "git gc --auto --quiet --prune=now")
            else:
                await self._delete()

    def _is_complete(self) -> bool:
        return os.path.lexists(self._directory / _COMPLETE)

    def _renew(self, name: str) -> bool:
        """Note that a ref is in use, and return whether it exists."""
        try:
            os.utime(self._used / name, follow_symlinks=False)
        except OSError:
            return False
        return self._is_complete()

    def _note_tree(self, line: str) -> str:
        """Remember the tree in a line `COMMIT TREE`, and return the commit."""
        commit, _, tree = line.partition(" ")
        _check_ids(commit, tree)
        self._trees[commit] = tree
        return commit

    async def _fetch(self, refspecs: Sequence[str]) -> None:
        route = self._plan.forges[self._project]
        egress = Egress(uses_keys=False, forge=route)
        arguments = (f"{LOCAL_URL}/git/{route['repository']}.git", *refspecs)
        if self._is_complete():
            grant = Grant([self._directory], egress=egress)
            await self._run("fetch from the forge", _FETCH, *arguments, grant=grant)
            return
        try:
            await self._fill(arguments, egress, may_borrow=True)
        except GitError:  # the original may borrow objects itself, which the sandbox cannot read
            await self._fill(arguments, egress, may_borrow=False)

    async def _fill(self, arguments: Sequence[str], egress: Egress, *, may_borrow: bool) -> None:
        """Create the repository with its first fetch."""
        await self._delete()
        try:
            make_private(self._directory)
            path = self._plan.projects[self._project]["path"]
            source = await read_repository(self._git, path, self._directory)
            original = source.common_directory
            is_whole = not (source.is_shallow or source.is_partial)
            borrows = may_borrow and is_whole and not self._git.is_changeable(str(original))
            grant = Grant([self._directory], [original] if borrows else [], egress)
            options = (source.object_format, str(original / "objects") if borrows else "")
            await self._run("fetch from the forge", _FILL, *options, *arguments, grant=grant)
            crashpoint(FILLED)
            write_durably(self._directory / _COMPLETE, b"")
        except (CommandError, OSError) as error:
            raise GitError("Corral could not create its copy of the repository") from error

    async def _delete(self) -> None:
        if not os.path.lexists(self._directory):  # noqa: ASYNC240  the runner has no threads
            return
        try:
            (self._directory / _COMPLETE).unlink(missing_ok=True)
            await self._git.run("rm", "-rf", "--", str(self._directory))
        except (CommandError, OSError) as error:
            raise GitError("Corral could not delete its copy of the repository") from error

    async def _run_on_pairs(self, script: str, pairs: Sequence[tuple[str, str]]) -> list[str]:
        """Return the script's line for each pair."""
        lines: list[str] = []
        for start in range(0, len(pairs), PAIRS_PER_CALL):
            stdin = ""
            for ours, theirs in pairs[start : start + PAIRS_PER_CALL]:
                _check_ids(ours, theirs)
                stdin += f"{ours} {theirs}\n"
            async with self._lock:
                lines += (await self._run("merge", script, stdin=stdin)).split("\n")
        if len(lines) != len(pairs):
            raise GitError("git could not merge")
        return lines

    async def _run(
        self,
        purpose: str,
        script: str,
        *arguments: str,
        grant: Grant | None = None,
        stdin: str = "",
    ) -> str:
        """Run a script in a sandbox, and return its output. The caller holds the lock."""
        grant = grant or Grant([self._directory])
        command = ("/bin/sh", "-ec", _PROLOGUE + script, str(self._directory), *arguments)
        variables = {**_VARIABLES, "PATH": self._git.environment.get("PATH", os.defpath)}
        try:
            if self._may_have_leftovers:
                self._remove_leftovers()
            self._may_have_leftovers = True
            async with asyncio.timeout(FETCH_TIMEOUT_S if grant.egress else TIMEOUT_S):
                output = await self._git.read_output(
                    command, variables, grant, stdin.encode(), OUTPUT_MAX_BYTES
                )
        except TimeoutError as error:
            raise GitError(f"git took too long to {purpose}") from error
        except (CommandError, OSError) as error:
            if _DAMAGE.search(str(error)):
                with contextlib.suppress(OSError):
                    (self._directory / _COMPLETE).unlink()
            raise GitError(f"git could not {purpose}") from error
        self._may_have_leftovers = False
        return output.decode(errors="replace").strip()

    def _remove_leftovers(self) -> None:
        patterns = ("*.lock", "gc.pid", "refs/**/*.lock", "objects/info/**/*.lock")
        for pattern in (*patterns, "objects/pack/*tmp*", "objects/pack/*.keep"):
            for file in self._directory.glob(pattern):
                file.unlink()


def _check_ids(*ids: str) -> None:
    """An id comes from a forge, and becomes an argument and a file's name."""
    if not all(map(_ID.fullmatch, ids)):
        raise GitError("a commit's id is invalid")
