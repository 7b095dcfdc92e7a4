"""Choose the commit that `!diff` compares the files with."""

from typing import NamedTuple

from corral.runner.projects.repositories.working_tree import WorkingTree

_EMPTY = "an empty repository"
_START = "this conversation's start"


class DiffBase(NamedTuple):
    """An empty `commit` means no files. `branch` is the base's name, or else `description` is."""

    commit: str
    description: str
    branch: str = ""


async def choose_base(tree: WorkingTree, start: str | None, configured: str) -> DiffBase:
    """`start` is a shared directory's commit when the conversation began, if that is known.

    `configured` is the project's `base_branch`.
    """
    began = await tree.find_fork([start]) if start else ""
    branches = await tree.list_base_branches(configured)
    fork = await tree.find_fork(branches) if branches else ""
    if fork:
        has_start = tree.is_private or start == "" or bool(began)
        if has_start:
            base = await _find_pushed_base(tree, fork, began, set(branches.values()))
            if base:
                return base
        return DiffBase(fork, "its base", branches.get(fork, ""))
    if tree.is_private or start == "" or not tree.head:
        return DiffBase("", _EMPTY)
    return DiffBase(began, _START) if began else DiffBase(tree.head, "its latest commit")


async def _find_pushed_base(
    tree: WorkingTree, fork: str, began: str, branches: set[str]
) -> DiffBase | None:
    """Return the commit before the work that went straight into a base branch, if there is any.

    Work that a pull request has merged is reviewed, and a pull alone is nobody's work here.
    """
    if fork == began:
        return None
    parents = await tree.list_first_parents(fork, began)
    if not parents:
        return None
    log = await tree.read_reflog()
    is_on_base = any(tree.branch in (name, name.split("/", 1)[-1]) for name in branches)
    is_pushed = any(
        entry.is_push and entry.ref in branches and entry.commit in parents for entry in log
    )
    if not (is_on_base or is_pushed):
        return None
    made_here = {entry.commit for entry in log if entry.is_new_commit}
    if not any(entry.ref == "HEAD" for entry in log):  # the repository keeps no reflog
        made_here = set(parents)
    own = [commit for commit in parents if commit in made_here]
    if not own:
        return None
    oldest = own[-1]
    base = parents[oldest]
    if not base:
        return DiffBase("", _EMPTY)
    return DiffBase(base, _START if base == began else "the start of this conversation's work")
