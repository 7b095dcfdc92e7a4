"""Per-run cgroups (delegated cgroup v2), and the counters of the unit's resource limits.

A run's cgroup is a child of the runner's own. No controller is enabled in it, so the rule that
inner cgroups hold no processes does not apply and the runner stays where it is.
"""

import contextlib
import errno
import os
import re
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

_GONE = frozenset({errno.ENOENT, errno.ENODEV})  # ENODEV: removed while the file was open
NAME_PREFIX = "corral-"
SWEEP_AGE_S = 60.0
_LIMIT_COUNTERS = {
    "memory limit": ("memory.events", "oom_kill"),
    "task limit": ("pids.events", "max"),
}
_OCTAL = re.compile(r"\\([0-7]{3})")


@dataclass(frozen=True, slots=True)
class CgroupMount:
    """Where the cgroup v2 hierarchy is mounted, and which part of it (``root``)."""

    root: str
    point: str


def parse_mounts(mountinfo: str) -> list[CgroupMount]:
    """The cgroup v2 mounts in the text of /proc/self/mountinfo (proc(5))."""
    entries = []
    for line in mountinfo.splitlines():
        left, _, right = line.partition(" - ")
        if right.split(" ")[0] == "cgroup2":
            fields = left.split(" ")
            entries.append(CgroupMount(_unescape(fields[3]), _unescape(fields[4])))
    return entries


def own_directory(self_cgroup: str, mountinfo: str) -> Path | None:
    """This process's directory, from the texts of /proc/self/cgroup and /proc/self/mountinfo.

    None when there is no cgroup v2, or when its own cgroup is outside of what is mounted.
    """
    paths = _list_v2_paths(self_cgroup)
    for mount in parse_mounts(mountinfo):
        for path in paths:
            base = mount.root.rstrip("/")
            if ".." not in path.split("/") and f"{path}/".startswith(f"{base}/"):
                return Path(mount.point + path.removeprefix(base).rstrip("/"))
    return None


def _list_v2_paths(text: str) -> list[str]:
    """In /proc/PID/cgroup, the line of cgroup v2 starts with "0::"."""
    return [line.removeprefix("0::") for line in text.splitlines() if line.startswith("0::")]


class CgroupRoot:
    """The runner's own cgroup directory, the parent of the runs' cgroups.

    Their names begin with ``prefix``, which must be unique to this deployment: a starting runner
    kills every cgroup with that prefix.
    """

    def __init__(self, directory: Path, prefix: str) -> None:
        self._directory = directory
        self._prefix = prefix

    @property
    def directory(self) -> Path:
        return self._directory

    def create(self, token: str) -> Path:
        """Create an empty cgroup. Raises `OSError`."""
        path = self._directory / f"{self._prefix}{token}"
        path.mkdir(0o755)
        return path

    def existing(self) -> list[Path]:
        return sorted(self._directory.glob(f"{self._prefix}*"))

    def sweep(self) -> None:
        """Remove empty cgroups left by any deployment, such as one whose directory was deleted.

        A new cgroup is briefly empty, so only old ones are removed.
        """
        oldest_s = time.time() - SWEEP_AGE_S
        for path in self._directory.glob(f"{NAME_PREFIX}*"):
            with contextlib.suppress(OSError):
                if path.stat().st_mtime < oldest_s and not is_populated(path):
                    try_remove(path)

    def probe(self) -> str | None:
        """Return why per-run cgroups do not work here, or None. Takes a few milliseconds."""
        try:
            path = self.create("probe")
        except FileExistsError:
            path = self._directory / f"{self._prefix}probe"
        except OSError as error:
            return f"{self._directory}: {error.strerror}"
        try:
            if not (path / "cgroup.kill").exists():
                return "the kernel has no cgroup.kill (Linux 5.14)"
            if not _can_join(path):
                return f"{path}: a process cannot be moved into it"
        finally:
            with contextlib.suppress(OSError):
                try_remove(path)
        return None


class LimitEvents:
    """The kernel's counts of OOM kills and refused forks in the runner's cgroup.

    The limits belong to the runner's unit, so the counts cover all of the agent's runs together.
    """

    def __init__(self, directory: Path | None) -> None:
        self._counters: dict[str, tuple[Path, str]] = {}
        # A subgroup without controllers has no counters; its nearest ancestor's apply.
        upwards = [directory, *directory.parents] if directory else []
        for limit, (name, key) in _LIMIT_COUNTERS.items():
            for group in upwards:
                if os.access(group / name, os.R_OK):
                    self._counters[limit] = (group / name, key)
                    break

    @classmethod
    def of_this_process(cls) -> LimitEvents:
        try:
            return cls(_find_own_directory())
        except OSError:
            return cls(None)

    def watch(self) -> Callable[[], str | None]:
        """Return a function that names a limit that was hit after this call, if any was."""
        before = self._read()

        def exceeded() -> str | None:
            for limit, count in self._read().items():
                if limit in before and count > before[limit]:
                    return limit
            return None

        return exceeded

    def _read(self) -> dict[str, int]:
        counts = {}
        for limit, (path, key) in self._counters.items():
            with contextlib.suppress(OSError, ValueError):
                words = path.read_text("ascii").split()
                counts[limit] = int(words[words.index(key) + 1])
        return counts


def _find_own_directory() -> Path | None:
    self_cgroup = Path("/proc/self/cgroup").read_text("utf-8", "surrogateescape")
    mountinfo = Path("/proc/self/mountinfo").read_text("utf-8", "surrogateescape")
    return own_directory(self_cgroup, mountinfo)


def choose_root(runs: Path) -> tuple[CgroupRoot | None, str]:
    """Return the parent cgroup for runs, or None, and the path or reason to log."""
    try:
        directory = _find_own_directory()
    except OSError as error:  # a kernel without cgroups
        return None, f"{error.filename}: {error.strerror}"
    if directory is None:
        return None, "no cgroup v2 hierarchy is mounted"
    # Device and inode identify the directory uniquely while it exists.
    place = runs.stat()
    root = CgroupRoot(directory, f"{NAME_PREFIX}{place.st_dev:x}-{place.st_ino:x}-")
    refusal = root.probe()
    if refusal is not None:
        return None, refusal
    return root, str(directory)


def join(path: bytes) -> None:
    """Moves the calling process into the cgroup. Raises `OSError`. Used between fork and exec."""
    fd = os.open(path + b"/cgroup.procs", os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.write(fd, b"0")
    finally:
        os.close(fd)


def kill(path: Path) -> None:
    """SIGKILLs every process in the cgroup, those forked meanwhile included."""
    with contextlib.suppress(FileNotFoundError):
        fd = os.open(path / "cgroup.kill", os.O_WRONLY | os.O_CLOEXEC)
        try:
            os.write(fd, b"1")
        finally:
            os.close(fd)


def list_pids(path: Path) -> list[int]:
    """Return the processes in the cgroup and its descendants."""
    pids: list[int] = []
    for directory, _, _ in os.walk(path):
        try:
            pids += map(int, Path(directory, "cgroup.procs").read_text("ascii").split())
        except OSError as error:
            if error.errno not in _GONE:
                raise
    return pids


def is_populated(path: Path) -> bool:
    """Whether the cgroup or a descendant has a live process. False if it was removed."""
    try:
        events = (path / "cgroup.events").read_text("ascii")
    except OSError as error:
        if error.errno in _GONE:
            return False
        raise
    return "populated 0" not in events.splitlines()


def names_of(pid: int) -> frozenset[str]:
    """Return the names of a process's v2 cgroup and its ancestors; empty if it has exited."""
    try:
        text = Path(f"/proc/{pid}/cgroup").read_text("utf-8", "surrogateescape")
    except FileNotFoundError, ProcessLookupError:
        return frozenset()
    names: set[str] = set()
    for path in _list_v2_paths(text):
        names.update(path.split("/"))
    return frozenset(names)


def try_remove(path: Path) -> bool:
    """Remove an empty cgroup and its descendants. Return False if one is in use."""
    try:
        for directory, _, _ in os.walk(path, topdown=False):
            os.rmdir(directory)  # noqa: PTH106
    except FileNotFoundError:
        return True
    except OSError as error:
        if error.errno == errno.EBUSY:
            return False
        raise
    return True


def _can_join(path: Path) -> bool:
    """Try it in a child, so that the runner stays in its own cgroup."""
    pid = os.fork()
    if pid == 0:
        status = 1
        with contextlib.suppress(BaseException):
            join(os.fsencode(path))
            status = 0
        os._exit(status)
    _, status = os.waitpid(pid, 0)
    return status == 0


def _unescape(text: str) -> str:
    return _OCTAL.sub(lambda match: chr(int(match[1], 8)), text)
