"""Ask the remote what became of a pushed branch, and prove whether the base has its work."""

import contextlib
from typing import NamedTuple

from corral.runner.projects.merges.clone import UsedClone
from corral.runner.projects.merges.pushes import Branches, Push
from corral.runner.projects.merges.remotes import Remote
from corral.runner.projects.merges.squashes import is_squashed
from corral.runner.projects.repositories.git import CommandError
from corral.runner.projects.repositories.pushed_branches import CLONED_REFS


class Fate(NamedTuple):
    """The end of a pushed branch. One without commits is contained in the base, but not merged."""

    push: Push
    base: str  # REMOTE/BRANCH
    base_commit: str  # empty if the remote has no base
    is_contained: bool
    is_merged: bool
    heads: dict[str, str]  # the commit of each REMOTE/BRANCH where the branch was pushed

    @property
    def is_deleted(self) -> bool:
        return self.push.name not in self.heads


class FateFinder:
    """The remote's view of one clone's pushes. Methods raise `CommandError` and `OSError`."""

    def __init__(self, clone: UsedClone) -> None:
        self._clone = clone
        self._compared: object = None  # the commits that `_fate` is about
        self._watched: dict[Remote, dict[str, str]] = {}  # those of them that a remote had
        self._fate: Fate | None = None

    async def find_fate(self, branches: Branches, push: Push, bases: list[str]) -> Fate | None:
        """Return None while the branch is open."""
        target = await Remote(self._clone, push.name.partition("/")[0]).find_push_target()
        heads = await target.list_heads()
        listings = {target: heads}
        watched: dict[Remote, dict[str, str]] = {}
        if push.name in heads:
            watched[target] = {push.name: heads[push.name]}
        tips = {}
        for base in bases:
            remote = Remote(self._clone, base.partition("/")[0])
            if remote not in listings:
                listings[remote] = await remote.list_heads()
            if base in listings[remote]:
                tips[base] = listings[remote][base]
                watched.setdefault(remote, {})[base] = tips[base]
        compared = (push, heads.get(push.name), tips)
        if compared != self._compared:
            fate = await self._compare(branches, push, tips, target, heads)
            if not tips and push.name not in heads:
                fate = Fate(push, bases[0], "", is_contained=False, is_merged=False, heads=heads)
            self._fate = fate
            self._compared = compared
        self._watched = watched
        return self._fate

    async def is_unchanged(self) -> bool:
        """Whether the last result holds for the same push. This lists no other branches."""
        for remote, heads in self._watched.items():
            if not await remote.is_unchanged(heads):
                return False
        return True

    async def _compare(
        self,
        branches: Branches,
        push: Push,
        tips: dict[str, str],
        target: Remote,
        heads: dict[str, str],
    ) -> Fate | None:
        clone = self._clone
        latest = heads.get(push.name)
        if latest and latest != push.commit:  # a reviewer may have added to it
            with contextlib.suppress(CommandError):
                await target.fetch(push.name, latest)
        fates = []
        for base, tip in tips.items():
            if tip != branches.remote.get(base):
                await Remote(clone, base.partition("/")[0]).fetch(base, tip)
            if await clone.is_reachable(push.commit, tip):
                is_contained = True
                is_merged = await self._had_commits(branches, push.commit, base, tip)
            else:
                deleted_from = None if latest else target
                is_merged = await is_squashed(clone, push.commit, base, tip, deleted_from)
                is_contained = is_merged
            fates.append(Fate(push, base, tip, is_contained, is_merged, heads))
            if is_contained:
                break
        ended = [fate for fate in fates if fate.is_merged or fate.is_deleted]
        return max(ended, key=lambda fate: fate.is_contained, default=None)

    async def _had_commits(self, branches: Branches, commit: str, base: str, tip: str) -> bool:
        """Whether a commit in the base's history came from the branch, and not the reverse."""
        if any(entry.is_new_commit and entry.commit == commit for entry in branches.reflog):
            return True
        cloned = f"{CLONED_REFS}/heads/{base.partition('/')[2]}"
        if not await self._clone.is_reachable(commit, f"refs/remotes/{base}", cloned):
            return True
        line = await self._clone.run("rev-list", "--first-parent", tip, "--not", f"{commit}^@")
        return commit not in line.split()
