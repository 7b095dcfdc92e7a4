"""Find the repositories of a conversation's directory, and the commits at which it began there."""

import asyncio
import contextlib
import os
from collections import deque
from collections.abc import Mapping
from itertools import islice
from pathlib import Path

from corral.runner.projects.repositories.git import CommandError, Git
from corral.runner.projects.repositories.repository import resolve
from corral.runner.projects.repositories.working_tree import (
    NoRepositoryError,
    RepositoryError,
    WorkingTree,
)
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

START_TIMEOUT_S = 5.0
TREES_MAX = 10  # that are read
DEPTH_MAX = 3
ENTRIES_MAX = 5000  # looking at more would block the runner
# `OSError` includes a timeout, and `ValueError` is for unexpected output.
READ_ERRORS = (RepositoryError, CommandError, OSError, ValueError)


def find_trees(git: Git, channel: Channel, root: Path, *, is_private: bool) -> list[WorkingTree]:
    """Return the repository that has `root`, or else those below it, the last used first.

    Raises `RepositoryError` and `OSError`.
    """
    with contextlib.suppress(NoRepositoryError):
        return [WorkingTree(git, root, is_private=is_private)]
    closed = {resolve(channel.directory.parent), *git.list_hidden(root)}
    if git.clones_directory:
        closed.add(resolve(git.clones_directory))
    tops = _search_below(root, closed)
    tops.sort(key=lambda top: (top / ".git").lstat().st_mtime_ns, reverse=True)
    return [WorkingTree(git, top, is_private=is_private, within=root) for top in tops]


def _search_below(root: Path, closed: set[Path]) -> list[Path]:
    tops = []
    folders = deque([root])
    entries_left = ENTRIES_MAX
    while folders and entries_left:
        with contextlib.suppress(OSError), os.scandir(folders.popleft()) as entries:
            for entry in islice(entries, entries_left):
                entries_left -= 1
                if entry.name.startswith(".") or not entry.is_dir(follow_symlinks=False):
                    continue
                folder = Path(entry)
                if folder in closed:
                    continue
                if os.path.lexists(folder / ".git"):
                    tops.append(folder)
                elif len(folder.parts) - len(root.parts) < DEPTH_MAX:
                    folders.append(folder)
    return tops


def build_start(trees: list[WorkingTree], commits: Mapping[str, str]) -> records.Start:
    """Return the record. `commits` has those that could be read, by `WorkingTree.subfolder`."""
    if trees and not trees[0].subfolder:
        return {"commit": commits[""]} if commits else {}
    return {"below": {tree.subfolder: commits.get(tree.subfolder) for tree in trees}}


def read_start(channel: Channel, tree: WorkingTree) -> str | None:
    """Return the session's first commit. It is empty if there was none, and None if unknown."""
    record = channel.read_record(records.START)
    if "below" in record:
        return record["below"].get(tree.subfolder, "")
    return None if tree.subfolder else record.get("commit")


async def record_start(git: Git, channel: Channel, root: Path) -> None:
    """Store the commits at which a session starts in a shared directory."""
    if channel.has_record(records.START):
        return
    with contextlib.suppress(*READ_ERRORS):
        trees = find_trees(git, channel, root, is_private=False)
        commits = {}
        async with asyncio.timeout(START_TIMEOUT_S):
            for tree in trees[:TREES_MAX]:
                with contextlib.suppress(CommandError):
                    commits[tree.subfolder] = await tree.read_head()
        if record := build_start(trees, commits):
            channel.create()
            channel.write_record(records.START, record, flush=False)


async def list_start_files(git: Git, channel: Channel, root: Path) -> list[str]:
    """Return the files of the commits that `record_start` has stored, if git can list them."""
    paths = []
    with contextlib.suppress(*READ_ERRORS):
        async with asyncio.timeout(START_TIMEOUT_S):
            for tree in find_trees(git, channel, root, is_private=False):
                if commit := read_start(channel, tree):
                    paths += await tree.list_files(commit)
    return paths
