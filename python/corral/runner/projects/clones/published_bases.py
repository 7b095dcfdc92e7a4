"""Start the clone of a project without a `base_branch` from a commit that its server has.

A push publishes a branch's whole history, so a commit that only the source has must not be in it.
"""

import asyncio
import re
from collections.abc import Mapping
from typing import NamedTuple

from corral.runner.projects.clones.bases import NOT_CHECKED_OUT, Start, describe_unfetched
from corral.runner.projects.clones.clone_requests import CloneRequest
from corral.runner.projects.merges.squashes import has_changes
from corral.runner.projects.repositories.fetching import (
    FETCH_TIMEOUT_S,
    FetchError,
    FreshClone,
)
from corral.runner.projects.repositories.git import CommandError
from corral.runner.projects.repositories.pushed_branches import CLONED_REFS
from corral.runner.projects.repositories.repository import Repository
from corral.runner.protocol.forge_route import find_upstream
from corral.runner.protocol.names import is_corrals_branch
from corral.runner.replies.choices import escape

_USUAL_DEFAULTS = ("main", "master")
_MIRRORING = ("refs/*:refs/*", "refs/heads/*:refs/heads/*")  # as a remote's refspec
_USUAL_REMOTES = ("origin", "upstream")  # of the repository from which a fork was made
_HOST = re.compile(r"(?:[\w+]+://)?(?:[^/@]*@)?([^/:]+)[:/]")


class Branch(NamedTuple):
    """A branch of one of the source's remotes."""

    remote: str
    name: str

    def __str__(self) -> str:
        return f"{self.remote}/{self.name}"


class Tip(NamedTuple):
    """A branch's commit on the server. With a `failure`, it is the one that was last fetched."""

    branch: Branch
    commit: str
    failure: str = ""


class PublishedBase:
    """The upstream of the source's current branch, or else the server's default branch.

    `remote` is the server's. `prefixes` says where the source keeps each remote's branches.
    A guest is not told the name of the source's branch. Methods raise `CommandError` and `OSError`.
    """

    def __init__(
        self,
        clone: FreshClone,
        source: Repository,
        request: CloneRequest,
        remote: str,
        prefixes: Mapping[str, str],
    ) -> None:
        self.reason = ""  # why the base is not the current branch's upstream
        self.advice = ""  # if the base looks merged
        self._clone = clone
        self._source = source
        self._route = request.forge
        self._own_branch = request.branch
        self._is_for_guest = request.is_for_guest
        self._remote = remote
        self._prefixes = prefixes
        current = next((name for name, ref in source.refs.items() if ref.is_current), "")
        self._current = current.removeprefix("refs/heads/")
        self._failures: dict[str, str] = {}  # by remote, which is then not asked again
        self._tips: dict[Branch, Tip | None] = {}

    async def choose(self) -> Tip | None:
        """Fetch the candidates. Return None if no commit is known to be on the server."""
        upstream = self._find_upstream(self._current)
        if upstream and upstream.name == self._own_branch:  # the owner is looking at its work
            upstream = None
        default = await self._read_default()  # first, because its listing can save a fetch
        tip = await self._read_tip(upstream) if upstream else None
        if tip and default and await self._is_merged(tip, default):
            if is_corrals_branch(tip.branch.name):
                self.reason = f"that already has the changes of {escape(str(tip.branch))}"
                tip = None
            else:  # a long-lived branch looks the same after each release
                self.advice = self._describe_merged(tip.branch, default.branch)
        elif tip is None:
            self.reason = self._explain_default(upstream)
        chosen = tip or default
        if chosen and (tip is None or self._is_for_guest):
            # The merge check reads the base's name from the reflog of the first checkout.
            self._clone.link_ref("HEAD", f"refs/heads/{chosen.branch.name}")
        return chosen

    def explain_absence(self) -> str:
        """Return why `choose` has found nothing."""
        if failure := self._failures.get(self._remote):
            return f"its server's default branch is unknown, and could not be fetched: {failure}"
        return "its server has no default branch; push one, or set base_branch"

    async def check_out(self, tip: Tip, branch: str) -> Start:
        """Create the conversation's branch."""
        known = self._find_known(tip.branch)
        if known in ("", tip.commit):
            await self._clone.check_out(branch, tip.commit)
        elif not await self._clone.check_out_fetched(branch, tip.commit):
            tip = Tip(tip.branch, known, NOT_CHECKED_OUT)
            await self._clone.check_out(branch, known)
        warning = describe_unfetched(str(tip.branch), tip.failure) if tip.failure else ""
        return Start(str(tip.branch), tip.commit, warning)

    async def describe_left_out(self, tip: Tip, head: str) -> str:
        """Count the commits of the source's `head` that the server lacks."""
        published = [tip.commit, f"--remotes={self._remote}"]
        for branch, found in self._tips.items():
            if found:  # a forced push does not make the earlier commits local
                published += [found.commit, self._find_known(branch) or found.commit]
        count = int(await self._clone.run("rev-list", "--count", head, "--not", *published, "--"))
        if not count:
            return ""
        noun = "commit" if count == 1 else "commits"
        if self._is_for_guest:
            return f"It leaves out {count} local {noun} of the original."
        if not self._current:
            return f"It leaves out {count} local {noun} of the detached HEAD."
        return (
            f"It leaves out {count} local {noun} of {escape(self._current)}. "
            "To include local commits, name their branch as the project's `base_branch`."
        )

    def _find_upstream(self, local: str) -> Branch | None:
        remote = self._source.get(f"branch.{local}.remote")
        merged = self._source.get(f"branch.{local}.merge")
        if merged.startswith("refs/heads/"):
            branch = Branch(remote, merged.removeprefix("refs/heads/"))
            if remote == self._remote or self._is_of_fork(branch):
                return branch
        namesake = Branch(self._remote, local)  # pushed without --set-upstream
        if local and (self._source.is_bare or self._find_known(namesake)):
            return namesake
        return None

    def _is_of_fork(self, branch: Branch) -> bool:
        """Another remote counts only as a fork or its upstream, since it may be a private copy."""
        if branch.remote not in self._prefixes:
            return False
        if self._route:
            upstream = find_upstream(self._route, branch.name)
            return upstream is not None and upstream.remote == branch.remote
        if branch.remote in _USUAL_REMOTES:
            return True
        host = self._find_host(branch.remote)
        return bool(host) and host == self._find_host(self._remote)

    def _find_host(self, remote: str) -> str:
        """Return nothing for a folder."""
        url = self._source.get(f"remote.{remote}.url")
        is_folder = url.startswith("file:") or not re.match("[^/]*:", url)
        match = None if is_folder else _HOST.match(url)
        return match[1].lower() if match else ""

    async def _read_default(self) -> Tip | None:
        """In a fork, the local branch of that name may follow the other repository."""
        for name in await self._list_default_names():
            upstream = self._find_upstream(name)
            follows_other = upstream and upstream.remote != self._remote
            if upstream and follows_other and (tip := await self._read_tip(upstream)):
                return tip
            if tip := await self._read_tip(Branch(self._remote, name)):
                for remote in self._list_aliases(self._remote):
                    prefix = f"refs/remotes/{remote}"
                    self._clone.link_ref(f"{prefix}/HEAD", f"{prefix}/{name}")
                return tip
        return None

    async def _list_default_names(self) -> list[str]:
        """Ask the server first: git never updates what the source knows of its default branch."""
        if self._remote not in self._failures:
            try:
                if name := await self._clone.read_default_branch(self._remote):
                    return [name]
            except FetchError as error:
                self._failures[self._remote] = str(error)
        prefix = f"refs/remotes/{self._remote}/"
        head = self._source.refs.get(f"{prefix}HEAD")
        if head and head.target.startswith(prefix):
            return [head.target.removeprefix(prefix), *_USUAL_DEFAULTS]
        return list(_USUAL_DEFAULTS)

    async def _read_tip(self, branch: Branch) -> Tip | None:
        if branch not in self._tips:
            tip = await self._fetch_tip(branch)
            await self._update_refs(branch, tip)
            self._tips[branch] = tip
        return self._tips[branch]

    async def _fetch_tip(self, branch: Branch) -> Tip | None:
        if branch.remote not in self._failures:
            try:
                commit = await self._clone.fetch_branch(branch.remote, branch.name)
            except FetchError as error:
                self._failures[branch.remote] = str(error)
            else:
                return Tip(branch, commit) if commit else None
        known = self._find_known(branch)
        return Tip(branch, known, self._failures[branch.remote]) if known else None

    async def _update_refs(self, branch: Branch, tip: Tip | None) -> None:
        """Reset the local branch too, or `git rebase main` would bring in its commits."""
        refs = [f"refs/remotes/{name}/{branch.name}" for name in self._list_aliases(branch.remote)]
        if tip is None:
            for ref in await self._list_existing(refs):
                await self._clone.run("update-ref", "-d", ref)
            return
        refs.append(f"{CLONED_REFS}/fetched/{branch}")
        if self._find_upstream(branch.name) in (branch, None):
            refs += await self._list_existing([f"refs/heads/{branch.name}"])
        updates = "".join(f"update {ref} {tip.commit}\n" for ref in refs)
        await self._clone.run("update-ref", "--stdin", stdin=updates)

    async def _list_existing(self, refs: list[str]) -> list[str]:
        listing = await self._clone.run("for-each-ref", "--format=%(refname)", *refs)
        return [ref for ref in listing.split("\n") if ref in refs]

    def _list_aliases(self, remote: str) -> list[str]:
        """A clone also knows its remote as `origin`, if the source has none of that name."""
        return [name for name, old in self._prefixes.items() if old == self._prefixes[remote]]

    def _find_known(self, branch: Branch) -> str:
        """Return the commit that the source last fetched, or nothing."""
        name = f"refs/remotes/{branch}"
        if self._source.get(f"remote.{branch.remote}.fetch").removeprefix("+") in _MIRRORING:
            name = f"refs/heads/{branch.name}"
        ref = self._source.refs.get(name)
        return ref.commit if ref else ""

    async def _is_merged(self, tip: Tip, default: Tip) -> bool:
        """Whether the default branch has all changes of another one, also by a squash."""
        if tip.branch == default.branch:
            return False
        clone = self._clone
        try:
            async with asyncio.timeout(FETCH_TIMEOUT_S):  # a partial clone downloads here
                if await clone.is_reachable(tip.commit, default.commit):
                    return True
                return await has_changes(clone, tip.commit, str(default.branch), default.commit)
        except CommandError, TimeoutError:
            clone.remove_locks()
            return False

    def _describe_merged(self, base: Branch, default: Branch) -> str:
        text = (
            f"{escape(str(base))} looks merged into {escape(str(default))}, but stays the base. "
            "To choose another, set the project's `base_branch`"
        )
        if self._route:
            return f"{text}, or have the pull request opened with `--base BRANCH`."
        return f"{text}."

    def _explain_default(self, upstream: Branch | None) -> str:
        if not self._current:
            return "the project is on no branch with commits"
        if self._is_for_guest:
            return "the original's current branch was not found on the server"
        if upstream is None:
            return f"{escape(self._current)} has no upstream on the server"
        if upstream.remote in self._failures:
            return f"{escape(str(upstream))} could not be fetched"
        return f"{escape(str(upstream))} is not on the server"
