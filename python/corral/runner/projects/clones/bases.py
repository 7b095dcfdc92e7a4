"""Start a new clone's branch at the remote's version of its base, unless that would drop work."""

from collections.abc import Mapping
from typing import NamedTuple

from corral.runner.projects.repositories.fetching import FetchError, FreshClone
from corral.runner.projects.repositories.pushed_branches import CLONED_REFS
from corral.runner.projects.repositories.repository import Repository
from corral.runner.replies.choices import escape

NOT_CHECKED_OUT = "its files could not be checked out"


class Start(NamedTuple):
    """`warning` says why the clone may lack work that the remote has."""

    name: str
    commit: str
    warning: str = ""


class Base:
    """`ref` is the source's. `prefixes` says where the source keeps each remote's branches."""

    def __init__(
        self, clone: FreshClone, source: Repository, ref: str, prefixes: Mapping[str, str]
    ) -> None:
        self._clone = clone
        self._source = source
        self._ref = source.refs[ref].target or ref
        self._name = self._ref.split("/", 2)[-1]
        self._commit = source.refs[ref].commit
        self._prefixes = prefixes
        self._remote, self._branch = self._find_upstream()
        self._upstream = f"{self._remote}/{self._branch}"

    async def check_out(self, branch: str) -> Start:
        """Create the branch. Raises `CommandError` and `OSError`."""
        start = await self._choose_start()
        if start.commit != self._commit:
            if await self._clone.check_out_fetched(branch, start.commit):
                if not branch.startswith(f"{self._name}/"):  # git cannot have both `a` and `a/b`
                    await self._clone.run("update-ref", self._ref, start.commit)
                return start
            start = self._keep_unfetched(NOT_CHECKED_OUT)
        await self._clone.check_out(branch, start.commit)
        return start

    def find_published(self) -> str:
        """Return the base's name on its remote, or nothing if it was never seen there."""
        return self._branch if f"refs/remotes/{self._upstream}" in self._source.refs else ""

    def _find_upstream(self) -> tuple[str, str]:
        """Return a remote of the source and its branch. Without a remote, both are empty."""
        remotes = [name for name, old in self._prefixes.items() if old == f"refs/remotes/{name}"]
        if self._ref.startswith("refs/remotes/"):
            remote = next((name for name in remotes if self._name.startswith(f"{name}/")), "")
            if not remote:
                return "", ""
            return remote, self._name.removeprefix(f"{remote}/")
        remote = self._source.get(f"branch.{self._name}.remote")
        merged = self._source.get(f"branch.{self._name}.merge")
        if remote in remotes and merged.startswith("refs/heads/"):
            return remote, merged.removeprefix("refs/heads/")
        origin = self._prefixes["origin"].removeprefix("refs/remotes/")
        return (origin, self._name) if origin in remotes else ("", "")

    async def _choose_start(self) -> Start:
        """Fetch the upstream, and start there unless the base has commits that were not pushed."""
        kept = Start(self._name, self._commit)
        if not self._remote:
            return kept
        try:
            latest = await self._clone.fetch_branch(self._remote, self._branch)
        except FetchError as error:
            return self._keep_unfetched(str(error))
        if not latest:
            return self._keep_unfetched("the branch was deleted or never pushed")
        if latest == self._commit:
            return kept
        await self._clone.run("update-ref", f"{CLONED_REFS}/fetched", latest)
        if self._remote != "origin" and self._prefixes["origin"] == self._prefixes[self._remote]:
            await self._clone.run("update-ref", f"refs/remotes/origin/{self._branch}", latest)
        published = [latest]
        if known := self._source.refs.get(f"refs/remotes/{self._upstream}"):
            published.append(known.commit)  # a forced push does not make these commits local
        local_commit = await self._clone.run("rev-list", "-1", self._commit, "--not", *published)
        if not local_commit:
            return Start(self._upstream, latest)
        count = int(await self._clone.run("rev-list", "--count", latest, "--not", self._commit))
        if not count:
            return kept
        noun = "commit" if count == 1 else "commits"
        return kept._replace(
            warning=f"The clone lacks {count} newer {noun} of {escape(self._upstream)}, "
            f"because {escape(self._name)} has local commits."
        )

    def _keep_unfetched(self, cause: str) -> Start:
        return Start(self._name, self._commit, describe_unfetched(self._upstream, cause))


def describe_unfetched(name: str, cause: str) -> str:
    return f"The clone may lack merged work, because {escape(name)} could not be fetched: {cause}."
