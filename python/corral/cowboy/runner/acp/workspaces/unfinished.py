"""Find the work in a clone that exists nowhere else. Ignored files do not count."""

import os
from pathlib import Path

from corral.cowboy.runner.acp.workspaces.git import Git
from corral.cowboy.runner.acp.workspaces.pushed_branches import CLONED_REFS

# Without the index's lock, which a running agent may need.
_STATUS = ("--no-optional-locks", "status", "--porcelain", "--untracked-files=normal")
_UNPUSHED = ("--exclude=refs/stash", "--all", "--not", "--remotes", f"--glob={CLONED_REFS}")
# `git status` does not show all the work in these.
_OTHER_TREES = {"worktrees": "linked worktrees", "modules": "submodules"}


async def list_work(git: Git, checkout: Path) -> list[str]:
    """Name each kind of work, in no words of the agent's. Raises `CommandError` and `OSError`."""
    found = []
    if changes := await git.run_in(checkout, *_STATUS):
        found.append(_count_lines(changes, "uncommitted change"))
    if commits := await git.run_in(checkout, "rev-list", *_UNPUSHED):
        found.append(_count_lines(commits, "unpushed commit"))
    if await git.run_in(checkout, "for-each-ref", "refs/stash"):
        found.append("a stash")
    return found + _list_other_trees(checkout)


def _list_other_trees(checkout: Path) -> list[str]:
    return [
        kind for name, kind in _OTHER_TREES.items() if os.path.lexists(checkout / ".git" / name)
    ]


def _count_lines(output: str, noun: str) -> str:
    count = output.count("\n") + 1
    return f"1 {noun}" if count == 1 else f"{count} {noun}s"
