"""Prove that a clone's pushed work exists elsewhere, before the clone is removed.

A remote branch in the clone proves nothing, because the remote may have deleted it since.
Functions raise `RepositoryError`, `CommandError` and `OSError`.
"""

import asyncio
import contextlib
import re
from pathlib import Path

from corral.runner.projects.merges.clone import UsedClone
from corral.runner.projects.merges.pushes import Branches, read_branches
from corral.runner.projects.merges.remotes import Remote
from corral.runner.projects.merges.squashes import is_squashed
from corral.runner.projects.repositories.fetching import FETCH
from corral.runner.projects.repositories.git import CommandError
from corral.runner.projects.repositories.pushed_branches import (
    BRANCH_KEY,
    CLONED_REFS,
    FETCHED_REFS,
    read_pushed_branch,
)
from corral.runner.projects.repositories.unfinished import list_submodules

HOLDERS_MAX = 10  # of the remote branches that had a commit


async def has_copies(clone: UsedClone, base_branch: str, deadline_s: float) -> bool:
    """Whether each commit of the clone's own is on a remote now, or its changes are in the base.

    The deadline applies only if a remote must be asked.
    """
    branches = await read_branches(clone)
    search = _Search(clone, branches, branches.list_bases(base_branch))
    for commit in await _list_own_tips(clone, branches):
        async with asyncio.timeout_at(deadline_s):
            if not await search.has_copy(commit):
                return False
    for repository in list_submodules(clone.root):
        if not await _has_submodule_copies(clone, repository, deadline_s):
            return False
    return True


async def _list_own_tips(clone: UsedClone, branches: Branches) -> list[str]:
    """Return the newest commits that the original lacked, and that are not known to be merged."""
    pushed = {f"refs/remotes/{entry.ref}" for entry in branches.reflog if entry.is_push}
    local = ("--exclude=refs/remotes/*", "--exclude=refs/corral/*", "--all")
    # The original may have had the conversation's branch from an earlier clone, and lost it since.
    own = await clone.run("config", "--default=", "--get", BRANCH_KEY)
    names = [own]
    if continued := read_pushed_branch(clone.root, own):
        names.append(continued[0].partition("/")[2])
    cloned = [*(f"--exclude={CLONED_REFS}/*/{name}" for name in names), f"--glob={CLONED_REFS}"]
    listing = await clone.run("rev-list", "--parents", *local, *pushed, "--not", *cloned, "--")
    rows = [line.split() for line in listing.splitlines()]
    parents = {parent for row in rows for parent in row[1:]}
    return [row[0] for row in rows if row[0] not in parents]


async def _has_submodule_copies(clone: UsedClone, repository: Path, deadline_s: float) -> bool:
    """A submodule has no known base, so a branch of its remote must have the commits themselves."""
    inside = f"--git-dir={repository}"
    options = ("-g", "--grep-reflog=^update by push", "--format=%gD", "--ignore-missing")
    entries = await clone.run(inside, "log", "--no-show-signature", *options, "--remotes", "--")
    for name in set(re.findall(r"(?m)^(?:refs/remotes/)?(\S+)@\{", entries)):
        remote = name.partition("/")[0]
        fetched = f"{FETCHED_REFS}/heads/{remote}"
        fetch = (*FETCH, "--prune", "--refmap=", "--", remote, f"+refs/heads/*:{fetched}/*")
        async with asyncio.timeout_at(deadline_s):
            await clone.run(inside, *fetch, connects=True)
        span = (f"refs/remotes/{name}", "--not", f"--glob={fetched}", "--")
        if await clone.run(inside, "rev-list", "-1", *span):
            return False
    return True


class _Search:
    """One search of the remotes, which lists each one's branches at most once."""

    def __init__(self, clone: UsedClone, branches: Branches, bases: list[str]) -> None:
        self._clone = clone
        self._branches = branches
        self._bases = bases
        self._listings: dict[Remote, dict[str, str]] = {}

    async def has_copy(self, commit: str) -> bool:
        clone = self._clone
        options = ("--format=%(refname:lstrip=2)", f"--contains={commit}")
        listing = await clone.run("for-each-ref", *options, "refs/remotes")
        holders = [name for name in listing.split() if name in self._branches.remote]
        origin = Remote(clone, "origin")
        deleted_from = origin
        for name in holders[:HOLDERS_MAX]:
            remote = Remote(clone, name.partition("/")[0])
            deleted_from = await remote.find_push_target()
            for place in dict.fromkeys((deleted_from, remote)):
                tip = await self._fetch(place, name)
                if tip and await clone.is_reachable(commit, tip):
                    return True
        for base in self._bases:
            tip = await self._fetch(Remote(clone, base.partition("/")[0]), base)
            if tip and await clone.is_reachable(commit, tip):
                return True
            if tip and await is_squashed(clone, commit, base, tip, deleted_from):
                return True
        default = await origin.fetch_default()  # the base may have been renamed
        return bool(default) and await clone.is_reachable(commit, default)

    async def _fetch(self, remote: Remote, name: str) -> str:
        """Return the branch's present commit, or nothing if the remote does not show it."""
        if remote not in self._listings:
            self._listings[remote] = {}
            with contextlib.suppress(CommandError):  # another remote may have the commit
                self._listings[remote] = await remote.list_heads()
        tip = self._listings[remote].get(name, "")
        if tip and tip != self._branches.remote.get(name):
            await remote.fetch(name, tip)
        return tip
