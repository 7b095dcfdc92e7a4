"""Find what a comparison of the files does not show: work elsewhere, and an open rebase."""

import os
import re
from collections.abc import Callable
from pathlib import Path

from corral.core.text import join_first
from corral.runner.projects.repositories.pushed_branches import CLONED_REFS
from corral.runner.projects.repositories.repository import follow_git_file
from corral.runner.projects.repositories.working_tree import HISTORY_MAX, WorkingTree

NAMES_MAX = 3
_OPERATIONS = {
    "rebase-apply/applying": "`git am`",
    "rebase-apply": "rebase",
    "rebase-merge": "rebase",
    "MERGE_HEAD": "merge",
    "CHERRY_PICK_HEAD": "cherry-pick",
    "REVERT_HEAD": "revert",
}
_BASES = (f"--glob={CLONED_REFS}", "--remotes=*/HEAD", "--remotes=*/main", "--remotes=*/master")


async def describe_other_work(tree: WorkingTree, quote: Callable[[str], str]) -> str:
    """Return one line, or nothing. Raises `CommandError` and `OSError`."""
    sentences = []
    if operation := find_operation(tree):
        sentences.append(f"A {operation} is still open.")
    unmerged = await tree.ask("ls-files", "--unmerged", "--full-name", "-z")
    if conflicts := sorted(set(re.findall(r"\t([^\0]+)", unmerged))):
        sentences.append(f"There are conflicts in {format_names(conflicts, quote)}.")
    places = []
    if await tree.ask("for-each-ref", "refs/stash"):
        places.append("the stash")
    if branches := await _list_branches(tree):
        noun = "branch" if len(branches) == 1 else "branches"
        places.append(f"commits on the {noun} {format_names(branches, quote)}")
    if worktrees := await _list_worktrees(tree):
        noun = "worktree" if len(worktrees) == 1 else "worktrees"
        places.append(f"any work in the {noun} {format_names(worktrees, quote)}")
    if places:
        sentences.append(f"Not in this diff: {'; '.join(places)}.")
    return " ".join(sentences)


def format_names(names: list[str], quote: Callable[[str], str]) -> str:
    return join_first([quote(name) for name in names[:NAMES_MAX]], len(names))


def find_operation(tree: WorkingTree) -> str:
    directory = follow_git_file(tree.top) or tree.top / ".git"
    for marker, operation in _OPERATIONS.items():
        if os.path.lexists(directory / marker):
            return operation
    return ""


async def _list_branches(tree: WorkingTree) -> list[str]:
    """Return those with commits that neither HEAD nor a base has, the newest first."""
    options = (f"-{HISTORY_MAX}", "--ignore-missing", "--branches")
    commits = await tree.ask("rev-list", *options, "--not", "HEAD", *_BASES, "--")
    if not commits:
        return []
    unmerged = set(commits.split())
    fields = "--format=%(objectname) %(refname:lstrip=2)"
    listing = await tree.ask("for-each-ref", "--sort=-committerdate", fields, "refs/heads")
    return [name for tip, name in re.findall(r"(\w+) (.+)", listing) if tip in unmerged]


async def _list_worktrees(tree: WorkingTree) -> list[str]:
    """Return the other linked worktrees. They are not read, because the agent may not see them."""
    listing = await tree.ask("worktree", "list", "--porcelain")
    linked = re.findall(r"(?m)^worktree (.+)", listing)[1:]
    return [path.removeprefix(f"{tree.top}/") for path in linked if Path(path) != tree.top]
