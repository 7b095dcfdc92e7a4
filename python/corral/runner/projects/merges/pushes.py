"""Find the branch that a clone has pushed, and the branches that it may be merged into.

All of it comes from git's refs and reflogs, which the clones of every release have.
"""

import re
from typing import NamedTuple

from corral.runner.projects.merges.clone import UsedClone
from corral.runner.projects.repositories.pushed_branches import read_pushed_branch
from corral.runner.projects.repositories.working_tree import ReflogEntry

_FIELDS = "--format=%(refname) %(objectname) %(symref) %(upstream) %(HEAD)"
_FIRST_CHECKOUT = re.compile(r"checkout: moving from (\S+) to ")


class Push(NamedTuple):
    """A pushed branch. `name` is REMOTE/BRANCH, and `local` is its branch in the clone, if any."""

    name: str
    commit: str
    local: str


class Branches:
    """A clone's branches at one moment. Remote ones are named REMOTE/BRANCH."""

    def __init__(self, listing: str, reflog: list[ReflogEntry]) -> None:
        self.reflog = reflog
        self.current = ""
        self.local: dict[str, str] = {}
        self.remote: dict[str, str] = {}
        self._upstreams: dict[str, str] = {}
        self._targets: dict[str, str] = {}  # of each REMOTE/HEAD
        for line in filter(None, listing.split("\n")):
            ref, commit, target, upstream, mark = line.split(" ", 4)
            _, kind, name = ref.split("/", 2)
            if kind == "heads":
                self.local[name] = commit
            elif target:
                self._targets[name] = target.removeprefix("refs/remotes/")
            else:
                self.remote[name] = commit
            if upstream.startswith("refs/remotes/"):
                self._upstreams[name] = upstream.removeprefix("refs/remotes/")
            if mark == "*":
                self.current = name

    def list_bases(self, configured: str) -> list[str]:
        """Return the project's `base_branch`, or else the cloned branch and the default one."""
        if configured:
            return [self._name_remote(configured)]
        bases = []
        moves = [entry.action for entry in self.reflog if entry.ref == "HEAD"]
        if cloned := next(filter(None, map(_FIRST_CHECKOUT.match, reversed(moves))), None):
            bases.append(self._name_remote(cloned[1]))
        if default := self._targets.get("origin/HEAD"):
            bases.append(default)
        else:
            bases += ["origin/main", "origin/master"]
        return list(dict.fromkeys(bases))

    def find_push(
        self, clone: UsedClone, own: str, bases: list[str], known: Push | None
    ) -> Push | None:
        """Return the current branch's latest push, or else any branch's.

        `own` is the conversation's branch. `known` is an earlier result, whose ref may be pruned.
        """
        names = [entry.ref for entry in self.reflog if entry.is_push]
        names.append(f"origin/{own}")
        if continued := read_pushed_branch(clone.root, own):
            names.append(continued[0])
        pushes = [self._read_push(name) for name in dict.fromkeys(names) if name in self.remote]
        if known and known.local in self.local:
            pushes.append(known)
        upstream = self._upstreams.get(self.current)
        if upstream and upstream not in self.remote:
            pushes.append(Push(upstream, self.local[self.current], self.current))
        pushes = [push for push in pushes if push.name not in bases]
        return min(pushes, key=lambda push: push.local != self.current, default=None)

    def _read_push(self, name: str) -> Push:
        commit = self.remote[name]
        local = name.partition("/")[2]
        if local not in self.local:  # it was pushed under another name
            current = (self.current, f"refs/heads/{self.current}")
            was_here = any(one.commit == commit and one.ref in current for one in self.reflog)
            local = self.current if was_here else ""
        return Push(name, commit, local)

    def _name_remote(self, name: str) -> str:
        if name in self.remote:
            return name
        return self._upstreams.get(name) or self._targets.get(name) or f"origin/{name}"


async def read_branches(clone: UsedClone) -> Branches:
    """Raises `RepositoryError`, `CommandError` and `OSError`."""
    tree = clone.open_tree()
    listing = await tree.ask("for-each-ref", _FIELDS, "refs/heads", "refs/remotes")
    return Branches(listing, await tree.read_reflog() if listing else [])
