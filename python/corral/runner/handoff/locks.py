"""Which conversations a terminal holds. `corral resume` locks a file, so its death frees it."""

import contextlib
import fcntl
import os
from pathlib import Path


class TerminalLocks:
    """A file is empty while its terminal waits, and then names the conversation's directory."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def list_held(self) -> dict[str, Path | None]:
        """Return the directory by conversation, or None if the terminal is not open yet."""
        held: dict[str, Path | None] = {}
        for path in self.folder.glob("*"):
            with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
                try:
                    fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                except BlockingIOError:  # a terminal holds the lock
                    directory = os.fsdecode(file.read())
                    held[path.name] = Path(directory) if directory else None
        return held

    def is_held_by(self, session: str, inode: object) -> bool:
        return session in self.list_held() and (self.folder / session).stat().st_ino == inode

    def is_in_use(self, directory: Path) -> bool:
        return directory in self.list_held().values()

    def mark_open(self, session: str, directory: Path) -> None:
        (self.folder / session).write_bytes(bytes(directory))

    def revoke(self, session: str) -> None:
        """Leave the terminal with a lock that nobody looks at."""
        (self.folder / session).unlink(missing_ok=True)
