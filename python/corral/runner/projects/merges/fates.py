"""Ask the remote what became of a pushed branch, and prove whether the base has its work.

This adds objects to the clone, but writes no ref and no file. So the agent can work meanwhile.
"""

import contextlib
import re
from typing import NamedTuple

from corral.runner.projects.fetching import FETCH
from corral.runner.projects.git import CommandError
from corral.runner.projects.git_settings import Setting
from corral.runner.projects.merges.clone import UsedClone
from corral.runner.projects.merges.pushes import Branches, Push
from corral.runner.projects.pushed_branches import CLONED_REFS

TRIAL_MERGES_MAX = 30
_PUSH_REMOTE = "corral-push"  # in the arguments, a URL could show a credential


class Fate(NamedTuple):
    """The end of a pushed branch. One without commits is contained in the base, but not merged."""

    push: Push
    base: str  # REMOTE/BRANCH
    base_commit: str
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
        self._fate: Fate | None = None

    async def find_fate(self, branches: Branches, push: Push, bases: list[str]) -> Fate | None:
        """Return None while the branch is open, or if none of the bases exists."""
        remote = push.name.partition("/")[0]
        push_url = await self._find_push_url(remote)
        heads = await self._list_heads(remote, push_url)
        listings = {} if push_url else {remote: heads}
        tips = {}
        for base in bases:
            remote = base.partition("/")[0]
            if remote not in listings:
                listings[remote] = await self._list_heads(remote)
            if base in listings[remote]:
                tips[base] = listings[remote][base]
        compared = (push, heads.get(push.name), tips)
        if compared != self._compared:
            self._fate = await self._compare(branches, push, tips, heads)
            self._compared = compared
        return self._fate

    async def _compare(
        self, branches: Branches, push: Push, tips: dict[str, str], heads: dict[str, str]
    ) -> Fate | None:
        versions = [push.commit]
        latest = heads.get(push.name, push.commit)
        if latest != push.commit:  # a reviewer may have added to it
            with contextlib.suppress(CommandError):
                await self._fetch(push.name)
                if await self._clone.is_reachable(push.commit, latest):
                    versions.append(latest)
        fates = []
        for base, tip in tips.items():
            if tip != branches.remote.get(base):
                await self._fetch(base)
            if await self._clone.is_reachable(push.commit, tip):
                is_contained = True
                is_merged = await self._had_commits(branches, push.commit, base, tip)
            else:
                is_merged = any([await self._has_changes(tip, commit) for commit in versions])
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

    async def _has_changes(self, tip: str, commit: str) -> bool:
        """Whether the base had all the branch's changes at some time, by a squash or a rebase."""
        clone = self._clone
        try:
            fork = await clone.run("merge-base", tip, commit)
        except CommandError:  # they share no history
            return False
        changes = await clone.list_changes(fork, commit)
        wanted = {change.path: (change.new_mode, change.new_id) for change in changes}
        if not wanted or fork == tip:
            return False
        span = f"{commit}..{tip}"
        history = await clone.run("rev-list", "--first-parent", "--parents", "--reverse", span)
        steps = "".join(f"{pair}\n" for pair in re.findall(r"(?m)^\w+ \w+", history))
        found = {}
        candidates = {tip: None}  # an ordered set
        step = ""
        for change in await clone.list_changes("--stdin", stdin=steps):
            step = change.commit or step
            if change.path in wanted:
                found[change.path] = (change.new_mode, change.new_id)
                if found == wanted:
                    return True
                if len(found) == len(wanted):
                    candidates[step] = None
        for candidate in list(candidates)[:TRIAL_MERGES_MAX]:
            if await self._adds_nothing(candidate, commit):
                return True
        return False

    async def _adds_nothing(self, base: str, commit: str) -> bool:
        """Try a merge in memory. A merge driver could drop changes, so each one must fail."""
        clone = self._clone
        keys = await clone.list_paths("config", "--list", "--name-only")
        drivers = [Setting(key, "false") for key in keys if re.fullmatch(r"merge\..+\.driver", key)]
        try:
            tree = await clone.run(
                "merge-tree", "--write-tree", base, commit, connects=True, settings=drivers
            )
        except CommandError:  # a conflict, or git is older than 2.38
            return False
        return tree == await clone.run("rev-parse", f"{base}^{{tree}}")

    async def _find_push_url(self, remote: str) -> str:
        """Return nothing if pushes go where fetches come from."""
        url = await self._clone.run("remote", "get-url", "--push", "--", remote)
        return "" if url == await self._clone.run("remote", "get-url", "--", remote) else url

    async def _list_heads(self, remote: str, url: str = "") -> dict[str, str]:
        settings = [Setting(f"remote.{_PUSH_REMOTE}.url", url)] if url else []
        address = _PUSH_REMOTE if url else remote
        listing = await self._clone.run(
            "ls-remote", "--heads", "--", address, connects=True, settings=settings
        )
        heads = re.findall(r"(?m)^(\w+)\trefs/heads/(.+)", listing)
        return {f"{remote}/{branch}": commit for commit, branch in heads}

    async def _fetch(self, name: str) -> None:
        remote, _, branch = name.partition("/")
        options = ("--no-prune", "--refmap=")
        await self._clone.run(*FETCH, *options, "--", remote, f"refs/heads/{branch}", connects=True)
