"""Find the deleted file that a new file was made from. No I/O."""

from collections import Counter, defaultdict
from pathlib import PurePath

from corral.runner.projects.repositories.working_tree import Change

SOURCES_MAX = 16  # of a line; a more common one does not tell files apart


class Renames:
    """Each deleted file explains one new file."""

    def __init__(self) -> None:
        self._by_id: defaultdict[str, list[Change]] = defaultdict(list)
        self._by_line: defaultdict[bytes, list[Change]] = defaultdict(list)
        self._lines: dict[Change, set[bytes]] = {}

    def add_deleted(self, change: Change, text: bytes) -> None:
        """Without its text, only an identical file matches it."""
        self._by_id[change.old_id].append(change)
        self._lines[change] = set(text.splitlines())
        for line in self._lines[change]:
            self._by_line[line].append(change)

    def remove(self, change: Change) -> None:
        self._by_id[change.old_id].remove(change)
        for line in self._lines.pop(change):
            self._by_line[line].remove(change)

    def find_identical(self, path: str, blob_id: str) -> Change | None:
        """Of several, prefer one with the same name in another folder."""
        sources = self._by_id.get(blob_id, [])
        name = PurePath(path).name
        return max(sources, key=lambda source: source.path.endswith(f"/{name}"), default=None)

    def find_similar(self, text: bytes) -> Change | None:
        """Return the best match that shares at least half of both texts, as git requires."""
        lines = set(text.splitlines())
        votes: Counter[Change] = Counter()
        for line in lines:
            for source in self._by_line.get(line, [])[:SOURCES_MAX]:
                votes[source] += len(line)
        for source, _ in votes.most_common(3):
            old = self._lines[source]
            shared = _count_bytes(old & lines)
            if shared and 2 * shared >= max(_count_bytes(old), _count_bytes(lines)):
                return source
        return None


def _count_bytes(lines: set[bytes]) -> int:
    return sum(map(len, lines))
