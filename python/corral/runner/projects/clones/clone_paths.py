"""Where the clones of one source are. Their paths are short, so that Unix sockets fit inside.

Each clone has an entry `PROJECT-UUID` in the source's folder: a relative link into the folder of
clones, which agents can share. An entry of release 0.8 or earlier is the clone itself.
"""

import base64
import contextlib
import glob
import os
import re
from collections.abc import Container
from pathlib import Path
from typing import Final

from corral.core.ids import digest
from corral.runner.projects.clones.manifests import remove_manifest
from corral.runner.protocol.names import CHECK_CLONE_PREFIX, CLONES_FOLDER
from corral.runner.protocol.plan import AcpPlan
from corral.runner.storage.directories import make_private

_NAME_BYTES: Final = 5
_NAME_CHARS: Final = 8
_SHORT_NAME: Final = re.compile(r"[a-z2-7]{8}")


def locate_clones(plan: AcpPlan, channels: Path) -> Path:
    return plan.clones_directory or channels / CLONES_FOLDER


def locate_check_clone(plan: AcpPlan, channels: Path, agent: str, source: str) -> Path:
    """Return where a source's checks run: a path as short as a chat's, and fixed for caches."""
    hashed = digest("corral.runner.check-clone/1", agent, source)
    name = CHECK_CLONE_PREFIX + base64.b32encode(hashed).decode().lower()
    return locate_clones(plan, channels) / name[:_NAME_CHARS]


def parse_project(entry: Path) -> str:
    return re.sub(r"-[0-9a-f-]{36}\Z", "", entry.name)


class ClonePaths:
    """The entries in `channels/checkouts-AGENT/SOURCE`. Methods that write raise `OSError`."""

    def __init__(self, plan: AcpPlan, entries: Path) -> None:
        self._entries = entries
        self._clones = locate_clones(plan, entries.parent.parent)

    def locate_entry(self, project: str, ident: str) -> Path:
        """`ident` is a UUID."""
        return self._entries / f"{project}-{ident}"

    def locate(self, entry: Path) -> Path:
        """Return where the entry's clone is, or would be made."""
        if os.path.lexists(entry):
            return self._follow(entry)
        hashed = digest("corral.runner.clone/1", *map(os.fsencode, entry.parts[-3:]))
        short = self._clones / base64.b32encode(hashed[:_NAME_BYTES]).decode().lower()
        is_taken = os.path.lexists(short)
        if is_taken or _find_device(short) != _find_device(entry):
            return entry
        return short

    def list_existing(self) -> dict[Path, Path]:
        """Return each clone with its entry."""
        entries = {self._follow(entry): entry for entry in self._list_entries()}
        return {clone: entry for clone, entry in entries.items() if os.path.lexists(clone)}

    def link(self, entry: Path, clone: Path) -> None:
        """Call this before the clone gets its name, so that none is ever without an entry."""
        if entry == clone:
            return
        make_private(self._clones)
        target = os.path.relpath(os.path.realpath(clone), os.path.realpath(self._entries))
        entry.unlink(missing_ok=True)
        entry.symlink_to(target)

    def remove_dangling(self, spared: Container[Path] = ()) -> None:
        """Remove the entries and manifests of clones that are gone, except those of `spared`."""
        for entry in self._list_entries():
            if self._follow(entry) not in spared:
                self.remove_if_dangling(entry)

    def remove_if_dangling(self, entry: Path) -> None:
        clone = self._follow(entry)
        if _is_gone(clone) and _is_gone(entry):
            remove_manifest(clone)
            remove_manifest(entry)
            entry.unlink(missing_ok=True)

    def _list_entries(self) -> list[Path]:
        # Unlike `Path.glob`, this raises no error, which would stop the runner.
        names = glob.glob("*", root_dir=self._entries)  # noqa: PTH207
        return [self._entries / name for name in sorted(names)]

    def _follow(self, entry: Path) -> Path:
        """Only the target's name counts, so a link cannot make Corral remove another folder."""
        with contextlib.suppress(OSError):
            target = entry.readlink()
            if not target.is_absolute() and _SHORT_NAME.fullmatch(target.name):
                return self._clones / target.name
        return entry


def _is_gone(path: Path) -> bool:
    try:
        path.stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def _find_device(path: Path) -> int | None:
    for folder in path.parents:
        with contextlib.suppress(OSError):
            return folder.stat().st_dev
    return None
