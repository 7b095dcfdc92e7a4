"""Choose which of a clone's ignored files are kept: the smallest, outside dependency folders."""

import asyncio
import os
import stat
from collections.abc import Collection
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path, PurePath
from typing import Final

from corral.runner.projects.repositories.git import Git
from corral.runner.projects.repositories.repository import resolve
from corral.runner.projects.repositories.unfinished import list_submodule_trees

CLONE_MAX_BYTES = 64 * 1024 * 1024
FILES_MAX = 20_000
ENTRIES_MAX = 200_000  # files and folders that are looked at
NOT_REGULAR: Final = "a link or special file"
UNREADABLE: Final = "unreadable"
DEPENDENCIES: Final = "dependencies or a cache"
_DEPENDENCY_FOLDERS: Final = frozenset((
    "node_modules", "bower_components", ".pnpm-store", ".yarn", ".npm", ".turbo", ".parcel-cache",
    ".next", ".nuxt", ".svelte-kit", ".venv", "venv", "site-packages", "__pypackages__", ".eggs",
    "__pycache__", ".mypy_cache", ".pytest_cache", ".ruff_cache", ".hypothesis", ".tox", ".nox",
    ".bundle", "Pods", ".gradle", ".m2", ".terraform", ".dart_tool", ".stack-work",
    ".zig-cache", ".direnv", ".devenv", ".ccache", ".cache",
))  # fmt: skip
# As in Cargo's `target`, any venv, and a vendored crate.
_DEPENDENCY_MARKS: Final = ("CACHEDIR.TAG", "pyvenv.cfg", ".cargo-checksum.json")
_VENDOR_MARKS: Final = ("modules.txt", "autoload.php")  # Go's and Composer's
# A clone with untracked files is never removed, so all that git does not track is ignored. The tag
# before each name protects a leading space.
_LIST_UNTRACKED: Final = ("ls-files", "-z", "-t", "--others", "--directory")


@dataclass
class Selection:
    """The files to keep, smallest first. `left_out` has the reason for each other path."""

    files: list[str] = field(default_factory=list)
    left_out: dict[str, str] = field(default_factory=dict)


async def select_files(git: Git, checkout: Path, copies: Collection[str]) -> Selection:
    """Choose among a clone's ignored files. `copies` are those that `copy_ignored` put there.

    Raises `CommandError` and `OSError`.
    """
    root = resolve(checkout.parent) / checkout.name
    search = _Search(root, copies)
    await search.walk(await _list_ignored(git, checkout, root))

    selection = Selection()
    total_bytes = 0
    for size, name in sorted(search.files):
        total_bytes += size
        if total_bytes > CLONE_MAX_BYTES:
            selection.left_out[name] = describe_size_limit()
        elif len(selection.files) >= FILES_MAX:
            selection.left_out[name] = f"over the limit of {FILES_MAX} files"
        else:
            selection.files.append(name)
    # The note shows only the first few, so what can be installed again comes last.
    selection.left_out |= search.left_out | dict.fromkeys(search.dependencies, DEPENDENCIES)
    return selection


def describe_size_limit() -> str:
    return f"over the limit of {CLONE_MAX_BYTES >> 20} MiB"


async def _list_ignored(git: Git, checkout: Path, root: Path) -> list[str]:
    """Return the topmost ignored paths of a clone and of its submodules that are checked out."""
    names: list[str] = []
    trees = [root]
    while trees:
        tree = trees.pop()
        listing = await git.run_in(checkout, "-C", str(tree), "--work-tree=.", *_LIST_UNTRACKED)
        folder = tree.relative_to(root)
        names += [str(folder / entry.removeprefix("? ")) for entry in listing.split("\0")[:-1]]
        if os.path.lexists(tree / ".gitmodules"):  # noqa: ASYNC240  the runner has no threads
            trees += filter(_is_checked_out, await list_submodule_trees(git, checkout, tree))
    return names


def _is_checked_out(submodule: Path) -> bool:
    return resolve(submodule) == submodule and os.path.lexists(submodule / ".git")


class _Search:
    """A walk through a clone's ignored paths. `root` has no links, and names are relative to it."""

    def __init__(self, root: Path, copies: Collection[str]) -> None:
        self.files: list[tuple[int, str]] = []  # each regular file's size and name
        self.left_out: dict[str, str] = {}
        self.dependencies: list[str] = []
        self._root = root
        self._copies = copies

    async def walk(self, names: list[str]) -> None:
        """Visit these paths and all below them, the shallowest first."""
        for count, name in enumerate(names):  # the list grows
            if count % 100 == 0:
                await asyncio.sleep(0)  # the runner has no threads
            try:
                children = self._visit(name)
            except OSError:
                self.left_out[name] = UNREADABLE
                continue
            if children and len(names) + len(children) > ENTRIES_MAX:
                self.left_out[f"{name}/"] = "too many files"
            else:
                names.extend(f"{name}/{child}" for child in children)

    def _visit(self, name: str) -> list[str]:
        """Sort one path into its list. For a folder to search, return the names in it."""
        path = self._root / name
        if name in self._copies:
            return []
        if not path.is_relative_to(self._root) or resolve(path) != path:
            self.left_out[name] = NOT_REGULAR
            return []
        status = path.lstat()
        is_folder = stat.S_ISDIR(status.st_mode)
        shown = f"{name}/" if is_folder else name
        if ".git" in PurePath(name).parts:  # with only its smallest files, it would be damaged
            self.left_out[shown] = "a repository"
        elif self._has_dependencies(shown.split("/")[:-1]):
            self.dependencies.append(shown)
        elif stat.S_ISREG(status.st_mode):
            self.files.append((status.st_size, name))
        elif not is_folder:
            self.left_out[name] = NOT_REGULAR
        elif any(os.path.lexists(path / mark) for mark in _DEPENDENCY_MARKS):
            self.dependencies.append(shown)
        else:
            return sorted(child.name for child in path.iterdir())
        return []

    def _has_dependencies(self, folders: list[str]) -> bool:
        """Whether one of these nested folders is a package manager's or a cache.

        `vendor` is an ordinary word too, so that name alone is not enough.
        """
        if not _DEPENDENCY_FOLDERS.isdisjoint(folders) or ("vendor", "bundle") in pairwise(folders):
            return True
        return any(
            os.path.lexists(self._root.joinpath(*folders[:depth], mark))
            for depth, folder in enumerate(folders, start=1)
            if folder == "vendor"
            for mark in _VENDOR_MARKS
        )
