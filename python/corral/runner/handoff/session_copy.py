"""`session_copy.py FROM HOME FOLDER NAME…`: copy a session's files from FROM to HOME/FOLDER.

It runs inside the agent's sandbox, with only the standard library. It follows no link below HOME,
and replaces each file atomically.
"""

import contextlib
import os
import shutil
import sys
from pathlib import Path


def open_folder(home: Path, below: Path) -> int:
    """Create the folder, and return its descriptor."""
    folder = os.open(home, os.O_DIRECTORY)
    for name in below.parts:
        with contextlib.suppress(FileExistsError):
            os.mkdir(name, 0o700, dir_fd=folder)
        inner = os.open(name, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=folder)
        os.fsync(folder)
        os.close(folder)
        folder = inner
    return folder


def copy_file(source: Path, folder: int) -> None:
    draft = f".{source.name}.new"
    with contextlib.suppress(FileNotFoundError):
        os.unlink(draft, dir_fd=folder)
    created = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folder)
    with source.open("rb") as reader, os.fdopen(created, "wb") as writer:
        shutil.copyfileobj(reader, writer)
        writer.flush()
        os.fsync(created)
    os.rename(draft, source.name, src_dir_fd=folder, dst_dir_fd=folder)
    os.fsync(folder)


def copy_tree(source: Path, home: Path, target: Path) -> None:
    if source.is_symlink():
        return
    if source.is_dir():
        for entry in source.iterdir():
            copy_tree(entry, home, target / entry.name)
    elif source.is_file():
        folder = open_folder(home, target.parent)
        copy_file(source, folder)
        os.close(folder)


def main() -> None:
    origin, home, folder, *names = map(Path, sys.argv[1:])
    try:
        for name in names:
            copy_tree(origin / name, home, folder / name)
    except OSError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
