"""Turn lists of paths into bubblewrap's arguments. No I/O: the paths contain no symbolic links.

The sandbox starts empty. Of two nested paths, the inner one decides.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from pathlib import Path
from typing import Final

TEMPORARY: Final = "/tmp"  # noqa: S108  each sandbox has its own
# RAM disks for Corral's own short commands. `temporary` puts an agent's on disk.
TEMPORARY_PATHS: Final = (TEMPORARY, f"/var{TEMPORARY}", "/dev/shm")  # noqa: S108
_ISOLATION: Final = (
    "--unshare-user", "--unshare-pid", "--unshare-ipc", "--new-session", "--die-with-parent",
    "--cap-drop", "ALL", "--proc", "/proc", "--dev", "/dev",
)  # fmt: skip


class Access(Enum):
    READ = auto()
    WRITE = auto()
    HIDDEN_FOLDER = auto()
    HIDDEN_FILE = auto()


VISIBLE: Final = (Access.READ, Access.WRITE)


@dataclass
class Layout:
    """`links` maps symbolic links to their targets. A `fixed` path cannot be moved or replaced.

    `overlays` maps a path to the file or folder that is mounted there instead, read-only.
    `empty` are folders that exist only in the sandbox.
    """

    mounts: dict[Path, Access] = field(default_factory=dict)
    links: dict[Path, Path] = field(default_factory=dict)
    fixed: list[Path] = field(default_factory=list)
    overlays: dict[Path, Path] = field(default_factory=dict)
    empty: list[Path] = field(default_factory=list)
    is_offline: bool = False  # it has only a loopback of its own

    def find_access(self, path: Path) -> Access | None:
        for enclosing in (path, *path.parents):
            if enclosing in self.mounts:
                return self.mounts[enclosing]
        return None


def is_within(path: Path, folders: Iterable[Path]) -> bool:
    return any(path.parts[: len(folder.parts)] == folder.parts for folder in folders)


def build_arguments(layout: Layout, directory: Path) -> list[str]:
    words = list(_ISOLATION)
    for temporary in TEMPORARY_PATHS:
        words += ["--tmpfs", temporary]
    ram_disks = ["/dev", "/"]
    if layout.is_offline:
        words.append("--unshare-net")
    for path, access in sorted(_add_fixed_folders(layout).items()):
        around = layout.find_access(path.parent)
        if access is Access.WRITE:
            words += ["--bind", str(path), str(path)]
        elif access is Access.READ and around is not Access.READ:
            words += ["--ro-bind", str(path), str(path)]
        elif access is Access.HIDDEN_FOLDER and around in VISIBLE:
            words += ["--tmpfs", str(path)]
            ram_disks.append(str(path))
        elif access is Access.HIDDEN_FILE and around in VISIBLE:
            words += ["--ro-bind", "/dev/null", str(path)]
    for path, source in layout.overlays.items():
        words += ["--ro-bind", str(source), str(path)]
    for path in layout.empty:
        if layout.find_access(path) not in VISIBLE:
            words += ["--dir", str(path)]
    for link, target in layout.links.items():
        if layout.find_access(link) not in VISIBLE:
            words += ["--symlink", str(target), str(link)]
    # Otherwise a write to an absent path would seem to succeed, use memory, and be lost.
    for ram_disk in ram_disks:
        words += ["--remount-ro", ram_disk]
    return [*words, "--chdir", str(directory), "--"]


def _add_fixed_folders(layout: Layout) -> Mapping[Path, Access]:
    """If the agent could rename the folder around a secret, its next process would see the secret.

    A mount point cannot be renamed, so each such folder is mounted on itself.
    """
    paths: set[Path] = set()
    for path in (*layout.mounts, *layout.fixed):
        paths.add(path)
        paths.update(path.parents)
    writable = [path for path in paths if layout.find_access(path) is Access.WRITE]
    return dict.fromkeys(writable, Access.WRITE) | layout.mounts
