"""Ask a clone's remotes about their branches, which are named REMOTE/BRANCH.

This adds objects to the clone, and refs below `FETCHED_REFS`. So the agent can work meanwhile.
"""

import contextlib
import re
from collections.abc import Mapping
from typing import NamedTuple

from corral.runner.projects.merges.clone import UsedClone
from corral.runner.projects.repositories.fetching import FETCH
from corral.runner.projects.repositories.git import CommandError
from corral.runner.projects.repositories.git_settings import Setting
from corral.runner.projects.repositories.history import History
from corral.runner.projects.repositories.pushed_branches import FETCHED_REFS

REQUESTS_MAX = 10  # the newest pull requests that are searched for a branch

_ADDRESS = "corral-push"  # in the arguments, a URL could show a credential
_FETCH = (*FETCH, "--no-prune", "--refmap=", "--no-write-commit-graph")
# A repository with the clone's objects and settings, whose only refs are the commits given.
_VIEW = ".git/corral-poll"
_REMOVE_VIEW = f"rm -rf {_VIEW}"
_CREATE_VIEW = f"""{_REMOVE_VIEW}; mkdir -p {_VIEW}/refs; cd {_VIEW}
ln -s ../config ../objects ../shallow .; echo ref: refs/heads/none >HEAD
for commit; do echo "$commit" >"refs/$commit"; done"""


class Remote(NamedTuple):
    """One remote of a clone. With a `url`, it is where pushes go, and not where fetches go.

    Methods raise `CommandError` and `OSError`.
    """

    clone: UsedClone
    name: str
    url: str = ""

    async def find_push_target(self) -> Remote:
        url = await self.clone.run("remote", "get-url", "--push", "--", self.name)
        if url == await self.clone.run("remote", "get-url", "--", self.name):
            return self
        return self._replace(url=url)

    async def list_heads(self) -> dict[str, str]:
        """Return each branch's commit. The server sends all of them, whatever the pattern."""
        listing = await self._connect(("ls-remote", "--heads"))
        heads = re.findall(r"(?m)^(\w+)\trefs/heads/(.+)", listing)
        return {f"{self.name}/{branch}": commit for commit, branch in heads}

    async def fetch(self, name: str, commit: str) -> None:
        """Download a listed branch. The ref tells the next fetch what it need not download."""
        if await self.clone.find_commits(f"{FETCHED_REFS}/heads/{name}") != [commit]:
            await self._connect(_FETCH, _locate_branch(name))
            await keep_fetched(self.clone, f"heads/{name}", commit)

    async def fetch_default(self) -> str:
        """Download the default branch, whatever its name is by now, and return its commit."""
        listing = await self._connect(("ls-remote", "--symref"), "HEAD")
        if not (match := re.match(r"ref: refs/heads/(.+)\tHEAD\n(\w+)", listing)):
            return ""
        await self.fetch(f"{self.name}/{match[1]}", match[2])
        return match[2]

    async def fetch_requests(self) -> None:
        """Download the last commits of the newest pull requests. They outlast their branches."""
        patterns = ("refs/pull/*/head", "refs/merge-requests/*/head")
        listing = await self._connect(("ls-remote",), *patterns)
        requests = re.findall(r"(?m)^(\w+)\t(refs/[\w-]+/(\d+)/head)$", listing)
        requests.sort(key=lambda request: int(request[2]), reverse=True)
        newest = {ref: commit for commit, ref, _ in requests[:REQUESTS_MAX]}
        if newest:
            await self._connect(_FETCH, *newest)
        for ref, commit in newest.items():
            await keep_fetched(self.clone, ref.removeprefix("refs/"), commit)

    async def is_unchanged(self, heads: Mapping[str, str]) -> bool:
        """Whether these fetched branches still have these commits, at a constant cost.

        Only a fetch asks a server for single refs. In the clone itself, it would read every ref.
        """
        fetch = (f"--git-dir={_VIEW}", *_FETCH, "--write-fetch-head")
        try:
            await self.clone.run_script(_CREATE_VIEW, *heads.values())
            await self._connect(fetch, *map(_locate_branch, heads))
            fetched = await self.clone.run_script(f"cat {_VIEW}/FETCH_HEAD; {_REMOVE_VIEW}")
        except CommandError:  # such as for a deleted branch
            await self.clone.run_script(_REMOVE_VIEW)
            return False
        return re.findall(r"(?m)^\w+", fetched) == list(heads.values())

    async def _connect(self, command: tuple[str, ...], *refs: str) -> str:
        settings = [Setting(f"remote.{_ADDRESS}.url", self.url)] if self.url else []
        address = _ADDRESS if self.url else self.name
        arguments = (*command, "--", address, *refs)
        return await self.clone.run(*arguments, connects=True, settings=settings)


async def keep_fetched(clone: History, name: str, commit: str) -> None:
    """Write a ref that only saves work, so a lock that a killed git has left must stop nothing."""
    with contextlib.suppress(CommandError):
        await clone.run("update-ref", f"{FETCHED_REFS}/{name}", commit)


def _locate_branch(name: str) -> str:
    return f"refs/heads/{name.partition('/')[2]}"
