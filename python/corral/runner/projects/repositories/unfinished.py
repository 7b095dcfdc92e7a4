"""Find the work in a clone that exists nowhere else. Ignored files are for `kept_files`."""

import os
import re
from collections.abc import Iterator
from pathlib import Path

from corral.runner.projects.repositories.git import CommandError, Git
from corral.runner.projects.repositories.pushed_branches import CLONED_REFS, FETCHED_REFS
from corral.runner.projects.repositories.repository import resolve

_STATUS = (
    "--no-optional-locks",  # a running agent may need the index's lock
    "status",
    "--porcelain",
    "--untracked-files=normal",
    "--ignore-submodules=none",
)
UNPUSHED = (f"--exclude={FETCHED_REFS}/*", "--all", "--not", "--remotes", f"--glob={CLONED_REFS}")
_SUBMODULE_ENTRY = re.compile(r"(?:\A|\0)160000 [^\t]*\t([^\0]+)")


async def list_work(git: Git, checkout: Path) -> list[str]:
    """Name each kind of work, in no words of the agent's. Raises `CommandError` and `OSError`."""
    work = []
    if changes := await git.run_in(checkout, *_STATUS):
        work.append(_count_lines(changes, "uncommitted change"))
    if commits := await git.run_in(checkout, "rev-list", "--exclude=refs/stash", *UNPUSHED):
        work.append(_count_lines(commits, "unpushed commit"))
    if await git.run_in(checkout, "for-each-ref", "refs/stash"):
        work.append("a stash")
    if _contains(checkout, ".git/worktrees"):
        work.append("linked worktrees")
    if _contains(checkout, ".git/modules") or _contains(checkout, ".gitmodules"):
        try:
            if await _has_submodule_work(git, checkout):
                work.append("unfinished work in submodules")
        except CommandError, OSError:
            work.append("submodules that git could not inspect")
    return work


def list_submodules(root: Path) -> list[Path]:
    """Return the repositories that git keeps for the clone's submodules."""
    return list(_list_repositories(root / ".git/modules"))


async def list_submodule_trees(git: Git, checkout: Path, parent: Path) -> list[Path]:
    """Return the folders of a working tree's direct submodules, whether checked out or not.

    `parent` is the clone or a submodule in it. Raises `CommandError` and `OSError`.
    """
    index = await git.run_in(checkout, "-C", str(parent), "ls-files", "--stage", "-z")
    trees = [parent / name for name in _SUBMODULE_ENTRY.findall(index)]
    if not all(parent in tree.parents for tree in trees):
        raise CommandError("a submodule is outside its parent")
    return trees


async def _has_submodule_work(git: Git, checkout: Path) -> bool:
    """Inspect each working tree, and then each repository, which outlasts `git rm`."""
    root = resolve(checkout)
    trees = [root]
    repositories = set(list_submodules(root))
    while trees:
        parent = trees.pop()
        for tree in await list_submodule_trees(git, checkout, parent):
            if not _list_folder(tree):  # it is not checked out
                continue
            inside = ("-C", str(tree), "--work-tree=.")
            if await git.run_in(checkout, *inside, *_STATUS):
                return True
            own = Path(await git.run_in(checkout, *inside, "rev-parse", "--absolute-git-dir"))
            if not own.is_relative_to(root):
                raise CommandError("a submodule's repository is outside the clone")
            repositories.update((own, *_list_repositories(own / "modules")))
            trees.append(tree)
    for repository in repositories:
        unpushed = (f"--git-dir={repository}", "--work-tree=.", "rev-list", "-1", *UNPUSHED)
        if _contains(repository, "worktrees") or await git.run_in(checkout, *unpushed):
            return True
    return False


def _list_repositories(modules: Path) -> Iterator[Path]:
    """A submodule's name may have slashes. A file in no repository raises `OSError`."""
    folders = _list_folder(modules)
    while folders:
        folder = folders.pop()
        if _contains(folder, "HEAD"):
            yield folder
            folder /= "modules"
        folders += _list_folder(folder)


def _list_folder(folder: Path) -> list[Path]:
    if resolve(folder) != folder:
        raise CommandError("a submodule is behind a link")
    try:
        return list(folder.iterdir())
    except FileNotFoundError:
        return []


def _contains(folder: Path, name: str) -> bool:
    return os.path.lexists(folder / name)


def _count_lines(output: str, noun: str) -> str:
    count = output.count("\n") + 1
    return f"1 {noun}" if count == 1 else f"{count} {noun}s"
