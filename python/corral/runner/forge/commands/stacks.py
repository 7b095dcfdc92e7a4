"""Find out where the work of a merged pull request has arrived.

A *stacked* pull request has the branch of another one, its *parent*, as its base. If the parent is
merged first and its branch stays, the stacked one is merged into a branch that leads nowhere.
"""

from typing import Final, NamedTuple

from corral.runner.forge.api.base import Forge
from corral.runner.forge.facts import Pull

DEPTH_MAX: Final = 5


class MergePath(NamedTuple):
    """The branches that a merge has reached, starting with the pull request's base.

    `lacking` is the branch that the work was meant for, if no open pull request takes it there.
    """

    reached: tuple[str, ...]
    lacking: str = ""


async def is_main_branch(forge: Forge, branch: str) -> bool:
    """Whether the branch is the repository's default, or the base that the project has set."""
    if branch == forge.route["base"] and not forge.route.get("is_base_derived"):
        return True
    return bool(branch == (await forge.read_repository())["default_branch"])


async def trace_merge(forge: Forge, pull: Pull) -> MergePath:
    """Follow a merged pull request through its parents. Raises `ForgeError`."""
    reached = [pull.base]
    lacking = ""
    for _ in range(DEPTH_MAX):
        if await is_main_branch(forge, pull.base):
            break
        parent = await forge.find_pull(pull.base)
        if parent is None or parent.state == "open":
            break
        if not lacking and await _was_merged_after(forge, parent, pull):
            reached.append(parent.base)
        else:
            lacking = parent.base
        pull = parent
    return MergePath(tuple(reached), "" if lacking in reached else lacking)


async def _was_merged_after(forge: Forge, parent: Pull, child: Pull) -> bool:
    """Whether the parent's merge has taken the child's work along."""
    if parent.state != "merged":
        return False
    if parent.merged and child.merged and parent.merged != child.merged:
        return parent.merged > child.merged
    # Both were merged in one second, or a time is missing. A later merge has moved the branch.
    return await forge.read_branch(child.base) in (None, parent.head)
