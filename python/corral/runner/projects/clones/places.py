"""Count the clones of one source, while several are being made and removed at once."""

import asyncio
import contextlib
from collections.abc import Iterator
from pathlib import Path

from corral.runner.projects.clones.clone_paths import ClonePaths


class Places:
    """The places that `checkouts_max` limits.

    A clone has one from before its first file is written until its last one is deleted. To keep
    the limit, call `reserve` after `count_taken` without an `await` between them.
    """

    def __init__(self, paths: ClonePaths) -> None:
        self.building: set[Path] = set()
        self.removing: set[Path] = set()
        self._paths = paths
        self._removal_ended = asyncio.Event()

    def count_taken(self) -> int:
        return len(self._paths.list_existing().keys() | self.building | self.removing)

    @contextlib.contextmanager
    def reserve(self, checkout: Path) -> Iterator[None]:
        """Hold the place of a clone that is being made."""
        self.building.add(checkout)
        try:
            yield
        finally:
            self.building.discard(checkout)

    @contextlib.contextmanager
    def claim(self, checkout: Path) -> Iterator[None]:
        """Become the only one who tries to remove a clone. It must not be in `removing` yet."""
        self.removing.add(checkout)
        try:
            yield
        finally:
            self.removing.discard(checkout)
            self._removal_ended.set()
            self._removal_ended = asyncio.Event()

    async def wait_for_removal(self) -> None:
        """Return when the next attempt to remove a clone has ended."""
        await self._removal_ended.wait()
