"""Questions about a clone's commits, whether git runs in the agent's sandbox or outside it."""

import re
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import NamedTuple

from corral.runner.projects.repositories.git_settings import Setting

_RAW_DIFF = ("-r", "--raw", "-z", "--no-abbrev", "--no-renames", "--ignore-submodules=none")
_RAW_ENTRY = re.compile(r"(?:(\w+)\0)?:(\d+) (\d+) \w+ (\w+) \w\0([^\0]+)\0")


class FileChange(NamedTuple):
    """One entry of a raw diff. In a list of commits, each one's first entry has the `commit`."""

    commit: str
    old_mode: str
    new_mode: str
    new_id: str
    path: str


class History(ABC):
    """The commits of a clone. Methods raise `CommandError` and `OSError`."""

    @abstractmethod
    async def run(
        self,
        *arguments: str,
        connects: bool = False,
        stdin: str = "",
        settings: Sequence[Setting] = (),
    ) -> str:
        """Return git's output. In a sandbox, only a command that `connects` has a network."""

    async def find_commits(self, *refs: str) -> list[str]:
        """Return the distinct commits of the refs that exist."""
        options = ("--no-walk=unsorted", "--ignore-missing")
        return (await self.run("rev-list", *options, *refs, "--")).split()

    async def is_reachable(self, commit: str, *tips: str) -> bool:
        """Whether the commit is in the history of any of the tips that exist."""
        return not await self.run(
            "rev-list", "-1", commit, "--ignore-missing", "--not", *tips, "--"
        )

    async def list_changes(self, *arguments: str, stdin: str = "") -> list[FileChange]:
        listing = await self.run("diff-tree", *_RAW_DIFF, *arguments, "--", stdin=stdin)
        return [FileChange(*fields) for fields in _RAW_ENTRY.findall(listing)]

    async def list_paths(self, command: str, *arguments: str) -> set[str]:
        listing = await self.run(command, "-z", *arguments, "--")
        return set(listing.split("\0")[:-1])
