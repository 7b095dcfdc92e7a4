"""Move a clone to its new base, or undo half a move. No commit or file is discarded.

Functions raise `RepositoryError`, `CommandError` and `OSError`.
"""

import asyncio
import contextlib
import itertools
import os
import re
from pathlib import Path
from typing import NamedTuple

from corral.runner.projects.merges.clone import UsedClone
from corral.runner.projects.merges.fates import Fate
from corral.runner.projects.merges.pushes import Branches
from corral.runner.projects.repositories.fetching import FETCH, FETCH_TIMEOUT_S
from corral.runner.projects.repositories.git import CommandError
from corral.runner.projects.repositories.history import FileChange
from corral.runner.projects.repositories.other_work import find_operation
from corral.runner.projects.repositories.pushed_branches import (
    BRANCH_KEY,
    CLONED_REFS,
    FETCHED_REFS,
)
from corral.runner.projects.repositories.repository import resolve
from corral.runner.projects.repositories.unfinished import list_work
from corral.runner.projects.repositories.working_tree import ABSENT
from corral.runner.replies.choices import format_name

_SUBMODULE = "160000"  # as a mode


class Move(NamedTuple):
    """A change from the commit `old` to `new`. `pushed` and `base` are REMOTE/BRANCH."""

    old: str
    new: str
    branch: str
    pushed: str
    base: str
    event: str  # the sentence that says what became of the pushed branch


async def update_refs(clone: UsedClone, fate: Fate) -> None:
    """Make merged commits count as finished, and those that the remote has lost as unpushed."""
    push = fate.push
    if fate.base_commit:
        await clone.run("update-ref", f"refs/remotes/{fate.base}", fate.base_commit)
    if fate.is_contained:
        await _keep_commit(clone, push.commit)
    elif fate.is_deleted and await clone.is_reachable(push.commit, "--branches"):
        await clone.run("update-ref", "-d", f"refs/remotes/{push.name}")


async def find_obstacle(clone: UsedClone, branches: Branches, fate: Fate) -> str:
    """Return what in the clone forbids the move, or nothing."""
    if not fate.base_commit:
        return f"{format_name(fate.base)} no longer exists, and no merge can be verified"
    if not fate.is_contained:
        return f"{format_name(fate.base)} may lack some of its work"
    if not branches.current or branches.current != fate.push.local:
        return "it is no longer on that branch"
    if operation := find_operation(clone.open_tree()):
        return f"a {operation} is still open"
    if work := await list_work(clone.git, clone.root):
        return f"it has {', '.join(work)}"
    if not await clone.is_reachable("HEAD", fate.push.commit, fate.base_commit):
        return "it has later commits"
    return _find_collision(clone.root, await clone.list_changes("HEAD", fate.base_commit))


def choose_branch(branches: Branches, fate: Fate, own: str) -> str:
    """Return a name that the remote does not have, so that the next push needs no force."""
    taken = {name.partition("/")[2] for name in fate.heads}
    if branches.current == own and own not in taken:
        return own
    taken.update(branches.local)
    stem, number = re.findall(r"\A(.*?)(?:-(\d+))?\Z", own)[0]
    names = (f"{stem}-{later}" for later in itertools.count(int(number or 1) + 1))
    return next(name for name in names if name not in taken)


async def check_out(clone: UsedClone, move: Move) -> None:
    """Git writes the files first, and HEAD last. Partial clones and Git LFS download here."""
    options = ("--quiet", "--no-overwrite-ignore", "--no-recurse-submodules", "--no-track")
    async with asyncio.timeout(FETCH_TIMEOUT_S):
        await clone.run("checkout", *options, "-B", move.branch, move.new, "--", connects=True)


async def has_files(clone: UsedClone, commit: str, other: str) -> bool:
    """Whether each file that differs between two commits is as the first one has it.

    Git switches the branch even if it could not write or remove some files.
    """
    changes = await clone.list_changes(other, commit)
    options = ("--porcelain", "--no-renames", "--untracked-files=no", "--ignore-submodules=all")
    changed = {entry[3:] for entry in await clone.list_paths("status", *options)}
    for change in changes:
        if change.new_mode == ABSENT:
            if _is_file(clone.root / change.path):
                return False
        elif change.path in changed and not await _has_same_bytes(clone, change):
            return False
    return True


async def switch_back(clone: UsedClone, move: Move, branch: str) -> None:
    """Return HEAD to the branch that it was on. The files stay as they are."""
    if branch == move.branch:
        await clone.run("update-ref", "HEAD", move.old, move.new)
    else:
        await clone.run("symbolic-ref", "HEAD", f"refs/heads/{branch}")
        await clone.run("update-ref", "-d", f"refs/heads/{move.branch}", move.new)


async def finish_move(clone: UsedClone, move: Move) -> None:
    """Prepare the new branch for `git push`, `!diff` and the clone's removal. It is idempotent."""
    await _keep_commit(clone, move.new)
    await clone.run("update-ref", "-d", f"refs/remotes/{move.pushed}")
    with contextlib.suppress(CommandError):  # the base's own ref has what they saved
        deletions = await clone.run("for-each-ref", "--format=delete %(refname)", FETCHED_REFS)
        await clone.run("update-ref", "--stdin", stdin=f"{deletions}\n".lstrip())
    with contextlib.suppress(CommandError):  # it has none
        await clone.run("branch", "--unset-upstream", move.branch)
    settings = {
        BRANCH_KEY: move.branch,
        f"branch.{move.branch}.pushRemote": move.pushed.partition("/")[0],
        "push.default": "current",
        "push.autoSetupRemote": "true",
    }
    for key, value in settings.items():
        await clone.run("config", "--replace-all", "--", key, value)
    with contextlib.suppress(CommandError):  # the local base branch has commits of its own
        await clone.run(*FETCH, ".", f"{move.new}:refs/heads/{move.base.partition('/')[2]}")
    with contextlib.suppress(CommandError):  # after a power cut, files must not look edited
        await clone.git.run("sync", "-f", str(clone.root.parent))


async def undo_move(clone: UsedClone, move: Move) -> None:
    """Restore the files that a checkout has written or removed. Anybody else's edits stay."""
    changes = {change.path: change for change in await clone.list_changes(move.old, move.new)}
    present = {path for path in changes if _is_file(clone.root / path)}
    staging = ("update-index", "--add", "--replace", "-z", "--stdin")
    await clone.run(*staging, stdin="\0".join(present))
    comparison = ("diff-index", "--cached", "--name-only")
    touched = await clone.list_paths(*comparison, move.old)
    unexpected = present & touched & await clone.list_paths(*comparison, move.new)
    edited = {path for path in unexpected if not await _is_cut_short(clone, changes[path])}
    touched |= await clone.list_paths("diff-files", "--name-only", "--diff-filter=D")
    written = touched.intersection(changes) - edited
    added = {path for path in written if changes[path].old_mode == ABSENT}
    await clone.restore_paths(move.old, edited, "--staged")
    for paths in (added, written - added):  # a file may have replaced a folder
        await clone.restore_paths(move.old, paths, "--staged", "--worktree")


async def _has_same_bytes(clone: UsedClone, change: FileChange) -> bool:
    """A file that was committed with the wrong line ends always looks changed."""
    try:
        return await clone.run("hash-object", "--no-filters", "--", change.path) == change.new_id
    except CommandError:  # it is missing
        return False


async def _is_cut_short(clone: UsedClone, change: FileChange) -> bool:
    """Whether the staged file is only the beginning of its new version."""
    if change.new_mode in (ABSENT, _SUBMODULE):
        return False
    whole = await clone.run("cat-file", "blob", change.new_id)
    return whole.startswith(await clone.run("cat-file", "blob", f":0:{change.path}"))


async def _keep_commit(clone: UsedClone, commit: str) -> None:
    await clone.run("update-ref", f"{CLONED_REFS}/merged-{commit}", commit)


def _find_collision(root: Path, changes: list[FileChange]) -> str:
    if os.path.lexists(root / ".git/index.lock"):
        return "another git has locked it"
    for change in changes:
        path = root / change.path
        if change.old_mode == ABSENT and _is_file(path):
            return f"that would overwrite the ignored file {format_name(change.path)}"
        if change.old_mode == _SUBMODULE and os.path.lexists(path / ".git"):
            return f"that would change the submodule {format_name(change.path)}"
    return ""


def _is_file(path: Path) -> bool:
    """A link counts as a file, and nothing behind one does."""
    return resolve(path.parent) == path.parent and (path.is_symlink() or path.is_file())
