"""The files that Corral writes for a sandbox: beside its home, where no agent can write."""

import contextlib
import hashlib
import os
from pathlib import Path


class Copies:
    """Methods return the file to mount, write only what has changed, and raise `OSError`."""

    def __init__(self, home: Path) -> None:
        self._folder = Path(f"{os.path.realpath(home)}.mounts")

    def store(self, content: bytes) -> Path:
        """Write a file that never changes."""
        path = self._folder / hashlib.sha256(content).hexdigest()
        if read_if_possible(path) != content:
            import tempfile  # here, because most runners find their files written

            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            descriptor, temporary = tempfile.mkstemp(dir=self._folder)
            try:
                with os.fdopen(descriptor, "wb") as file:
                    file.write(content)
                Path(temporary).replace(path)
            finally:
                Path(temporary).unlink(missing_ok=True)
        return path

    def update(self, name: str, content: bytes) -> Path:
        """Write a file in place, so that running sandboxes see the change."""
        path = self._folder / name
        if read_if_possible(path) != content:
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
                file.write(content)
                file.truncate()
        return path


def read_if_possible(path: Path) -> bytes | None:
    with contextlib.suppress(OSError):
        return path.read_bytes()
    return None
