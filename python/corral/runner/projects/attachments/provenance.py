"""Track which files a conversation has read or made. Only those may be attached to its replies.

A file's version is its `st_ctime_ns`, which every write, rename and copy sets to the current time.
`!diff` sends more: all changes in a private directory, and those that a hand-off has passed on.
"""

import contextlib
import os
import time
from collections import deque
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from corral.runner.projects.attachments.tracked_files import TrackedFiles
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

FILES_MAX = 512
PERIODS_MAX = 128
DELETIONS_MAX = 2000
_CLOCK_REALTIME_COARSE = 5  # the clock of file timestamps; it lags by a few milliseconds


def read_tick_ns() -> int:
    """Return the version that a change would get now."""
    return time.clock_gettime_ns(_CLOCK_REALTIME_COARSE)


def build_inheritance(until_ns: int, missing: Iterable[Path]) -> dict[str, Any]:
    """Return the record of a session whose `!diff` includes all changes up to that time."""
    deleted = []
    for path in missing:
        _, version = _read_folder_version(path)
        if version <= until_ns:
            deleted.append(str(path))
    return {
        "versions": {},
        "periods": [],
        "inherited_ns": until_ns,
        "deleted": deleted[:DELETIONS_MAX],
    }


class Activity:
    """The conversations of one runner that are working now.

    All changes within one tick of the file clock get the same version. So a tick in which two
    conversations worked in one directory belongs to neither, even if they took turns.
    """

    def __init__(self) -> None:
        self._working: set[Provenance] = set()
        self._stopped_ns: dict[Provenance, int] = {}  # those that stopped within this tick

    def start(self, conversation: Provenance) -> None:
        tick_ns = self._advance_tick()
        for other in (*self._working, *self._stopped_ns):
            if other.is_neighbour(conversation):
                other.end_periods(tick_ns - 1)
        self._working.add(conversation)
        self._begin_periods(tick_ns)

    def stop(self, conversation: Provenance) -> None:
        tick_ns = self._advance_tick()
        self._working.discard(conversation)
        now_ns = time.time_ns()
        self._stopped_ns[conversation] = now_ns
        conversation.end_periods(now_ns)
        self._begin_periods(tick_ns)

    def _advance_tick(self) -> int:
        tick_ns = read_tick_ns()
        self._stopped_ns = {
            other: stop_ns for other, stop_ns in self._stopped_ns.items() if stop_ns >= tick_ns
        }
        return tick_ns

    def _begin_periods(self, tick_ns: int) -> None:
        """Let each conversation that works alone own the changes since its neighbours stopped."""
        for conversation in self._working:
            if any(conversation.is_neighbour(other) for other in self._working):
                continue
            stops_ns = [
                stop_ns
                for other, stop_ns in self._stopped_ns.items()
                if conversation.is_neighbour(other)
            ]
            start_ns = max(stops_ns) + 1 if stops_ns else tick_ns
            conversation.begin_period(start_ns)


class Provenance:
    """`root` is the conversation's real directory, which may be inside `channels`.

    `is_own` says that no other conversation works there.
    """

    def __init__(
        self,
        channel: Channel,
        root: Path,
        channels: Path,
        activity: Activity,
        *,
        is_own: bool = False,
    ) -> None:
        self._is_own = is_own
        self._channel = channel
        self.root = root
        self._activity = activity
        self._private = is_own or root.is_relative_to(channels)
        self._versions: dict[str, int] = {}  # by path, as a tool call left the file
        self._periods: deque[list[int]] = deque(maxlen=PERIODS_MAX)  # when it worked alone
        self._alone_since_ns: int | None = None
        self._working = False
        self._inherited_ns = 0  # the time of a hand-off
        self._unreadable: list[str] = []  # perhaps because the agent's own rules deny them
        # A deletion has no version, and the next change in its folder replaces the folder's.
        self.tracked: TrackedFiles | None = None
        self._deleted: set[str] = set()
        self._deleted_by_others: set[str] = set()

    def restore(self) -> None:
        """Continue from the record of an earlier process."""
        record = self._channel.read_record(records.FILES)
        if "versions" in record and "periods" in record:
            self._versions = record["versions"]
            self._periods.extend(period for period in record["periods"] if len(period) == 2)
            self._inherited_ns = record.get("inherited_ns", 0)
            self._unreadable = record.get("unreadable", [])
            self._deleted = set(record.get("deleted", ()))
            self._deleted_by_others = set(record.get("deleted_by_others", ()))

    def set_working(self, *, working: bool) -> None:
        """Report whether a prompt or background work is running."""
        if working == self._working:
            return
        self._working = working
        missing = self.tracked.list_missing(read_tick_ns()) if self.tracked else set()
        self._deleted = {path for path in self._deleted if not os.path.isfile(path)}  # noqa: PTH113
        if working:
            self._deleted_by_others = missing - self._deleted
            self._activity.start(self)
        else:
            recent = sorted(missing - self._deleted - self._deleted_by_others)[:DELETIONS_MAX]
            self._deleted.update(path for path in recent if self.has_deleted(Path(path)))
            self._activity.stop(self)

    def begin_period(self, start_ns: int) -> None:
        """Own every change from this time on, unless a period is open already."""
        if self._alone_since_ns is None:
            self._alone_since_ns = start_ns

    def end_periods(self, end_ns: int) -> None:
        """Own no change after this time. An idle conversation stores its record."""
        if self._alone_since_ns is not None:
            self._periods.append([self._alone_since_ns, end_ns])
            self._alone_since_ns = None
        for period in self._periods:
            period[1] = min(period[1], end_ns)
        if not self._working:
            self._store()

    def _store(self) -> None:
        record: records.Files = {
            "versions": self._versions,
            "periods": list(self._periods),
            "inherited_ns": self._inherited_ns,
            "unreadable": self._unreadable,
            "deleted": sorted(self._deleted)[:DELETIONS_MAX],
            "deleted_by_others": sorted(self._deleted_by_others)[:DELETIONS_MAX],
        }
        with contextlib.suppress(OSError):  # a full disk must not cost the reply
            self._channel.write_record(records.FILES, record, flush=False)

    def is_neighbour(self, other: Provenance) -> bool:
        """Whether that is another conversation, and may change the same files."""
        if other is self:
            return False
        if self._private or other._private:
            return self.root == other.root
        return self.root.is_relative_to(other.root) or other.root.is_relative_to(self.root)

    def add_files(self, paths: Iterable[str]) -> None:
        """Record the files that a tool call has read or written."""
        for path in paths:
            with contextlib.suppress(OSError, ValueError):
                real = Path(os.path.realpath(self.root / path))
                if real.is_relative_to(self.root):
                    self._versions.pop(str(real), None)
                    self._versions[str(real)] = real.stat().st_ctime_ns
        while len(self._versions) > FILES_MAX:
            oldest = next(iter(self._versions))
            del self._versions[oldest]

    def add_unreadable(self, paths: Iterable[str]) -> None:
        """Record the files that a tool call could not read, although they exist."""
        for path in paths:
            with contextlib.suppress(OSError, ValueError):
                real = Path(os.path.realpath(self.root / path))
                if real.is_file() and str(real) not in self._unreadable:
                    self._unreadable = [*self._unreadable, str(real)][-FILES_MAX:]
                    self._store()

    def is_in_diff(self, real: Path, version: int) -> bool:
        """Whether `!diff` sends this version even if the agent has not read or written it."""
        is_included = self._is_own or version <= self._inherited_ns
        return is_included and str(real) not in self._unreadable

    def has_deleted(self, real: Path) -> bool:
        """Whether a missing file is this conversation's work."""
        if self._is_own or str(real) in self._deleted:
            return True
        if str(real) in self._deleted_by_others:
            return False
        folder, version = _read_folder_version(real)
        return self.find_objection(folder, version) is None

    def find_objection(self, real: Path, version: int) -> str | None:
        """Return why this version of a file is not the conversation's own, or None if it is."""
        if self._versions.get(str(real)) == version:
            return None
        if self._alone_since_ns is not None and version >= self._alone_since_ns:
            return None
        if any(start <= version <= end for start, end in self._periods):
            return None
        if str(real) in self._versions:
            return "it has changed since the agent used it, perhaps in another conversation"
        return "the agent is not known to have read or written it in this conversation"


def _read_folder_version(missing: Path) -> tuple[Path, int]:
    """Return the nearest folder that still exists, and its version."""
    for folder in missing.parents:
        with contextlib.suppress(OSError):
            if folder.is_dir():
                return folder, folder.stat().st_ctime_ns
    return missing, time.time_ns()
