"""Find the bases of a fork that follow another repository, where the token can open nothing."""

import re
from collections.abc import Callable, Mapping
from typing import Final

from corral.runner.protocol.forge_route import Upstream

UPSTREAMS_MAX: Final = 100  # a route travels in a variable

Ask = Callable[..., str]  # runs git in the project


class Upstreams:
    """One project's branches. `others` has the remotes of the server's other repositories."""

    def __init__(self, ask: Ask, settings: Mapping[str, str], others: Mapping[str, str]) -> None:
        self._ask = ask
        self._settings = settings
        self._others = others

    def find_named(self, base_branch: str) -> Upstream | None:
        """Return what the project's `base_branch` follows in another repository."""
        ref = self._resolve(base_branch)
        if ref.startswith("refs/heads/"):
            return self._follow(ref.removeprefix("refs/heads/"))
        for remote, repository in self._others.items():
            prefix = f"refs/remotes/{remote}/"
            if ref.startswith(prefix):
                return Upstream(remote, ref.removeprefix(prefix), repository)
        return None

    def list_followed(self) -> dict[str, Upstream]:
        """Return what the local branches follow in other repositories, by its name there.

        If two follow the same name, the current one counts, and then the one that has this name.
        """
        tracked = {}
        for key in self._settings:
            if match := re.fullmatch(r"branch\.(.+)\.merge", key):
                tracked[match[1]] = self._read_tracked(match[1])
        current = self._ask("branch", "--show-current")
        ranked = sorted(tracked, key=lambda local: (local != current, local != tracked[local]))
        followed: dict[str, Upstream | None] = {}
        for local in ranked:
            followed.setdefault(tracked[local], self._follow(local))
        foreign = [(name, upstream) for name, upstream in followed.items() if upstream]
        return dict(foreign[:UPSTREAMS_MAX])

    def guess_base(self, remote: str) -> str:
        """Return the name of the next clone's base, without asking the token's `remote`."""
        if tracked := self._read_tracked(self._ask("branch", "--show-current")):
            return tracked
        prefix = f"refs/remotes/{remote}/"
        if default := self._ask("symbolic-ref", f"{prefix}HEAD"):
            return default.removeprefix(prefix)
        return self._read_tracked("main") or self._read_tracked("master")

    def _resolve(self, base_branch: str) -> str:
        """Return the ref that a clone starts from, or nothing."""
        names = [f"refs/heads/{base_branch}", f"refs/remotes/{base_branch}"]
        names += [f"refs/remotes/{remote}/{base_branch}" for remote in ("origin", *self._others)]
        for name in names:
            if ref := self._ask("rev-parse", "--verify", "--symbolic-full-name", name):
                return ref
        return ""

    def _follow(self, local: str) -> Upstream | None:
        remote = self._settings.get(f"branch.{local}.remote", "")
        branch = self._read_tracked(local)
        if not (branch and remote in self._others):
            return None
        return Upstream(remote, branch, self._others[remote])

    def _read_tracked(self, local: str) -> str:
        merged = self._settings.get(f"branch.{local}.merge", "")
        return merged.removeprefix("refs/heads/") if merged.startswith("refs/heads/") else ""
