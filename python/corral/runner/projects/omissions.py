"""Name the work that no patch of a clone's files can have, and that its deletion would lose."""

import os
from collections.abc import Callable
from pathlib import Path

from corral.runner.projects.clones.manifests import read_manifest
from corral.runner.projects.kept_files.selection import DEPENDENCIES, select_files
from corral.runner.projects.repositories.git import Git
from corral.runner.projects.repositories.other_work import describe_other_work, format_names
from corral.runner.projects.repositories.unfinished import UNPUSHED, list_work
from corral.runner.projects.repositories.working_tree import WorkingTree

Quote = Callable[[str], str]
_NO_SUBMODULES = "--ignore-submodules=dirty"  # git would use their own settings


async def list_unseen_files(git: Git, checkout: Path, tree: WorkingTree, quote: Quote) -> list[str]:
    """Name the files whose changes git does not show. Raises `CommandError` and `OSError`.

    Dependency and cache folders are no work, and neither are the copies of `copy_ignored`.
    """
    selection = await select_files(git, checkout, read_manifest(checkout).copied)
    others = [name for name, reason in selection.left_out.items() if reason != DEPENDENCIES]
    untracked = await tree.ask("ls-files", "-z", "--others", "--exclude-standard")
    ignored = {*selection.files, *others}.difference(untracked.split("\0"))
    unwatched = []
    for entry in (await tree.ask("ls-files", "-z", "-v")).split("\0")[:-1]:
        tag, name = entry.split(" ", 1)
        is_marked = tag.islower() or tag == "S"  # as assume-unchanged or skip-worktree
        if is_marked and os.path.lexists(checkout / name):  # noqa: ASYNC240  no threads
            unwatched.append(name)
    omissions = []
    if ignored:
        omissions.append(f"the ignored {format_names(sorted(ignored), quote)}")
    if unwatched:
        omissions.append(f"any edits to {format_names(unwatched, quote)}, which git does not watch")
    return omissions


async def list_other_work(
    git: Git, checkout: Path, tree: WorkingTree, base: str, quote: Quote
) -> list[str]:
    """Name what a comparison with `base` lacks. Raises `CommandError` and `OSError`."""
    omissions = []
    if await describe_other_work(tree, quote):
        omissions.append("the stash, branches, worktrees or open operation that are named above")
    unpushed = await tree.ask("rev-list", "--exclude=refs/stash", *UNPUSHED)
    compared = await tree.ask("rev-list", "--ignore-missing", "HEAD", "--not", *base.split(), "--")
    if commits := sorted(set(unpushed.split()) - set(compared.split())):
        short_ids = [commit[:7] for commit in commits]
        omissions.append(f"the unpushed commits {format_names(short_ids, quote)}")
    status = await tree.ask("status", "--porcelain", "-z", "-uno", "--no-renames", _NO_SUBMODULES)
    if staged := [entry[3:] for entry in status.split("\0")[:-1] if " " not in entry[:2]]:
        omissions.append(f"the staged version of {format_names(staged, quote)}")
    omissions += [work for work in await list_work(git, checkout) if "submodules" in work]
    return omissions
