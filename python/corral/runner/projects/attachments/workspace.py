"""Read the files that an agent links in its reply, if they are inside its workspace."""

import contextlib
import mimetypes
import os
import stat
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import unquote

from corral.core.wire.attachments import Attachment, AttachmentError
from corral.runner.projects.attachments.provenance import Provenance
from corral.runner.sandbox.layout import is_within

INSTRUCTIONS = (
    "Note from the chat client: the user cannot open your files. To send one, link it in your "
    "final reply, like [report.pdf](out/report.pdf), and it is attached. It must be inside your "
    "working directory, and you must have read, written or copied it in this conversation. Do not "
    "link files that you only mention."
)
# The hidden names that `!diff` sends if git tracks the file. None is a usual place for a secret.
_REVIEWED_FOLDERS = (".circleci", ".forgejo", ".gitea", ".github", ".gitlab")
_REVIEWED_FILES = (
    ".dockerignore",
    ".editorconfig",
    ".gitattributes",
    ".gitignore",
    ".gitkeep",
    ".gitlab-ci.yml",
    ".pre-commit-config.yaml",
)


class Workspace:
    """`root` has no symbolic links. It may contain others' folders, in `channels` and `clones`."""

    def __init__(
        self,
        root: Path,
        channels: Path,
        provenance: Provenance | None = None,
        clones: Path | None = None,
    ) -> None:
        self.root = root
        self._private_folders = (channels, clones or channels)
        self._provenance = provenance
        self.hidden: list[Path] = []  # by the agent's sandbox
        self.copied: list[Path] = []  # the project's ignored files, relative to the root

    def note_success(self, kind: object, paths: list[str]) -> None:
        """Note the files of a completed call. A command's locations prove nothing."""
        if self._provenance is not None and kind in ("read", "edit", "move"):
            self._provenance.add_files(paths)

    def note_failure(self, kind: object, paths: list[str]) -> None:
        if self._provenance is not None and kind == "read":
            self._provenance.add_unreadable(paths)

    def locate(self, link: str, folders: Sequence[str]) -> str | None:
        """Return the path that a link names, from the root or from one of the commands' folders.

        Among several files, it is the newest, if the conversation has used no other.
        Raises `AttachmentError` if that is unclear.
        """
        paths: dict[Path, Path] = {}  # both by the real path
        versions: dict[Path, int] = {}
        for folder in ("", *folders):
            with contextlib.suppress(OSError, ValueError):
                path = _join_link(self.root / folder, link)
                real = Path(os.path.realpath(path))
                if not self._is_outside(real):
                    versions[real] = path.stat().st_ctime_ns
                    paths.setdefault(real, path)
        if not paths:
            return None
        newest = max(versions, key=versions.__getitem__)
        used = [real for real, version in versions.items() if self._has_used(real, version)]
        if len(paths) > 1 and used != [newest] and not all(map(Path.is_dir, paths)):
            raise AttachmentError("several folders have such a file; ask for it by its full path")
        return str(paths[newest])

    def _has_used(self, real: Path, version: int) -> bool:
        return self._provenance is None or not self._provenance.find_objection(real, version)

    def read(
        self, link: str, max_bytes: int, *, for_diff: bool = False, is_tracked: bool = False
    ) -> Attachment | None:
        """Return the linked file, or None if the link names none. Raises `AttachmentError`."""
        try:
            path = _join_link(self.root, link)
            # Check before opening, so that an error does not reveal what exists outside.
            self.check_path(Path(os.path.realpath(path)), is_tracked=is_tracked)
            # O_PATH opens nothing, and the kernel then names the file that we really hold.
            handle = os.open(path, os.O_PATH | os.O_CLOEXEC)
        except PermissionError as error:
            raise AttachmentError("it is not readable") from error
        except AttachmentError:
            raise
        except OSError, ValueError:
            return None
        try:
            held = Path(f"/proc/self/fd/{handle}")
            self.check_path(held.readlink(), is_tracked=is_tracked)
            return self._read_open(held, path.name, max_bytes, for_diff=for_diff)
        except OSError as error:
            raise AttachmentError("it is not readable") from error
        finally:
            os.close(handle)

    def _read_open(
        self, handle: Path, name: str, max_bytes: int, *, for_diff: bool
    ) -> Attachment | None:
        status = handle.stat()
        if stat.S_ISDIR(status.st_mode):
            return None
        if not stat.S_ISREG(status.st_mode) or status.st_nlink > 1:
            raise AttachmentError("it is a special file or has a hard link")
        with handle.open("rb") as file:
            body = file.read(max_bytes + 1) if status.st_size <= max_bytes else None
        if body is None or len(body) > max_bytes:
            raise AttachmentError("it is too large")
        if self._provenance is not None:
            version = handle.stat().st_ctime_ns  # after the read, so that it covers these bytes
            real = handle.readlink()
            objection = self._provenance.find_objection(real, version)
            if objection and not (for_diff and self._provenance.is_in_diff(real, version)):
                raise AttachmentError(objection)
        media_type, compression = mimetypes.guess_type(name)
        if media_type is None or compression:
            media_type = "application/octet-stream"
        return Attachment("base64", body, os.fsencode(name).decode(errors="replace"), media_type)

    def check_deletion(self, real: Path) -> None:
        """Raise `AttachmentError` unless the conversation has deleted that file."""
        if self._provenance and not self._provenance.has_deleted(real):
            raise AttachmentError("the agent is not known to have deleted it in this conversation")

    def _is_outside(self, real: Path) -> bool:
        is_own = is_within(self.root.parent, self._private_folders)
        is_foreign = is_within(real, self._private_folders) and not is_own
        is_hidden = any(real.is_relative_to(hidden) for hidden in self.hidden)
        return is_foreign or is_hidden or not real.is_relative_to(self.root)

    def check_path(self, real: Path, *, is_tracked: bool = False) -> None:
        """Raise `AttachmentError` if such a file is never sent. Only `!diff` sets `is_tracked`."""
        if self._is_outside(real):
            raise AttachmentError("it is outside the agent's workspace")
        if real.relative_to(self.root) in self.copied:
            raise AttachmentError("copies of the project's ignored files are never sent")
        relative = real.relative_to(self.root)
        names = list(relative.parts)
        if is_tracked:
            names = [name for name in relative.parent.parts if name not in _REVIEWED_FOLDERS]
            if relative.name not in _REVIEWED_FILES:
                names.append(relative.name)
        # Agents' own rules protect .env, .git and logins, and a link would get around them.
        if any(name.startswith(".") for name in names):
            raise AttachmentError("hidden files are never sent")


def _join_link(folder: Path, link: str) -> Path:
    return folder / link if os.path.lexists(folder / link) else folder / unquote(link)
