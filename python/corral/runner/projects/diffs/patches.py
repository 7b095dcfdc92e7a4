"""Build a patch for `git apply` from the changed files that a conversation may send.

Git does not write the patch, so it has only the bytes that the rules for sending files have passed.
"""

import asyncio
import os
import re
from collections.abc import Sequence
from typing import NamedTuple

from corral.core.wire.attachments import Attachment, AttachmentError
from corral.runner.projects.attachments.workspace import Workspace
from corral.runner.projects.diffs.renames import Renames
from corral.runner.projects.repositories.repository import resolve
from corral.runner.projects.repositories.working_tree import ABSENT, Change, WorkingTree
from corral.runner.replies.diffs import compare_lines
from corral.runner.replies.redaction import WITHHELD, Secrets

FILES_MAX = 2000
LINES_MAX = 200_000  # of a file; comparing more would block the runner
_FILE_MODES = {"100644", "100755", ABSENT, ""}
_NO_FILE = "it is a link or a repository"
_TOO_LARGE = "it is too large"
# In this form, git deletes a file without being given its content.
_NO_CONTENT = "GIT binary patch\nliteral 0\nHcmV?d00001\n\n"


class Part(NamedTuple):
    """One file's part of a patch. `hunks` are in Latin-1, and a deletion has none."""

    change: Change
    text: bytes
    hunks: Sequence[str]
    added: int
    removed: int
    size_bytes: int  # of the change
    old_path: str = ""  # of a renamed file


class Patch:
    """By path, `parts` has the files that are sent, and `withheld` the reasons for the others."""

    def __init__(
        self, tree: WorkingTree, workspace: Workspace, secrets: Secrets, max_bytes: int
    ) -> None:
        self.parts: dict[str, Part] = {}
        self.withheld: dict[str, str] = {}
        self._tree = tree
        self._workspace = workspace
        self._secrets = secrets
        self._max_bytes = max_bytes
        self._room_bytes = max_bytes
        self._blobs: dict[str, bytes] = {}
        self._renames = Renames()
        self._withheld_lines: set[bytes] = set()  # of deleted files

    async def build(self, changes: Sequence[Change]) -> bytes:
        """Raises `CommandError` and `OSError`."""
        # Deletions come first, since they explain new files. Untracked files come last.
        ordered = sorted(
            changes, key=lambda change: (change.new_mode != ABSENT, not change.new_mode)
        )
        for change in ordered[FILES_MAX:]:
            self.withheld[change.path] = f"more than {FILES_MAX} files have changed"
        del ordered[FILES_MAX:]
        # A large file must not take the room of many small ones.
        ordered.sort(key=lambda change: (change.new_mode != ABSENT, self._tree.read_size(change)))
        ids = [change.old_id for change in ordered if change.old_mode.startswith("100")]
        self._blobs = await self._tree.read_blobs(ids, self._max_bytes)
        for change in ordered:
            await asyncio.sleep(0)
            try:
                await self._add_change(change)
            except AttachmentError as error:
                self.withheld[change.path] = str(error)
                if change.new_mode == ABSENT:
                    self._withheld_lines.update(self._blobs.get(change.old_id, b"").splitlines())
        return self.join_parts()

    def join_parts(self) -> bytes:
        return b"".join(self.parts[path].text for path in sorted(self.parts))

    async def _add_change(self, change: Change) -> None:
        path = self._tree.top / change.path
        is_tracked = bool(change.new_mode)
        self._workspace.check_path(path, is_tracked=is_tracked)
        self._check_secrets(os.fsencode(change.path))
        if not {change.old_mode, change.new_mode} <= _FILE_MODES or resolve(path) != path:
            raise AttachmentError(_NO_FILE)
        self._check_secrets(self._blobs.get(change.old_id, b""))
        if change.new_mode == ABSENT:
            self._workspace.check_deletion(path)
            self._add_deletion(change)
            return
        file = self._workspace.read(
            str(path), self._max_bytes, for_diff=True, is_tracked=is_tracked
        )
        if file is None:
            raise AttachmentError(_NO_FILE if change.path.endswith("/") else "it is gone")
        self._check_secrets(file.body)
        await self._add_content(change, file.body)

    def _add_deletion(self, change: Change) -> None:
        old = self._blobs.get(change.old_id, b"")
        is_text = b"\0" not in old and old.count(b"\n") <= LINES_MAX
        index = f"index {change.old_id}..{'0' * len(change.old_id)}"
        text = _format_part(change, f"deleted file mode {change.old_mode}\n{index}\n{_NO_CONTENT}")
        removed = len(_split_lines(old)) if is_text else 0
        self._add_part(Part(change, text, hunks=(), added=0, removed=removed, size_bytes=len(old)))
        self._renames.add_deleted(change, old if is_text else b"")

    async def _add_content(self, change: Change, new: bytes) -> None:
        source = None
        is_moved = False
        if change.old_mode == ABSENT:
            source = self._renames.find_identical(change.path, self._tree.compute_id(new))
            is_moved = source is not None
            if source is None and new.count(b"\n") <= LINES_MAX:
                source = self._renames.find_similar(new)
        old = source or change
        hunks = [] if is_moved else await self._compare(old, change.path, new)
        new_mode = change.new_mode
        if not new_mode:
            new_mode = "100755" if os.access(self._tree.top / change.path, os.X_OK) else "100644"
        body = _format_modes(old.old_mode, new_mode)
        if source:
            body += f"rename from {_quote(source.path)}\nrename to {_quote(change.path)}\n"
        if hunks:
            before = "/dev/null" if old.old_mode == ABSENT else _quote(f"a/{old.path}")
            body += "\n".join([f"--- {before}", f"+++ {_quote(f'b/{change.path}')}", *hunks, ""])
        old_path = source.path if source else ""
        text = _format_part(change, body, old_path) if body else b""
        edits = [line for line in hunks if line[0] in "+-"]
        added = len([line for line in edits if line[0] == "+"])
        size_bytes = sum(map(len, edits))
        removed = len(edits) - added
        self._add_part(Part(change, text, hunks, added, removed, size_bytes, old_path))
        if source:
            del self.parts[source.path]
            self._renames.remove(source)

    async def _compare(self, source: Change, path: str, new: bytes) -> list[str]:
        """Return the hunks. Raises `AttachmentError` with the reason if they are not sent."""
        old = b"" if source.old_mode == ABSENT else self._blobs.get(source.old_id)
        if old is None or max(old.count(b"\n"), new.count(b"\n")) > LINES_MAX:
            raise AttachmentError(_TOO_LARGE)
        if b"\0" in old or b"\0" in new:
            raise AttachmentError("it is binary")
        if b"\r\n" not in old:
            new = await self._tree.convert_line_ends(path, new)
        gained = set(new.splitlines()) - set(old.splitlines())
        gained_bytes = sum(len(line) for line in gained)
        withheld_bytes = sum(len(line) for line in gained & self._withheld_lines)
        if withheld_bytes > gained_bytes / 2:
            raise AttachmentError("its content was moved from a file that is not sent")
        return compare_lines(_split_lines(old), _split_lines(new))

    def _add_part(self, part: Part) -> None:
        if len(part.text) > self._room_bytes:
            raise AttachmentError("the patch would be too large")
        self._room_bytes -= len(part.text)
        self.parts[part.change.path] = part

    def _check_secrets(self, content: bytes) -> None:
        if self._secrets.is_in_file(Attachment("base64", content)):
            raise AttachmentError(WITHHELD)


def _format_part(change: Change, body: str, old_path: str = "") -> bytes:
    before = _quote(f"a/{old_path or change.path}")
    return f"diff --git {before} {_quote(f'b/{change.path}')}\n{body}".encode("latin-1")


def _format_modes(old: str, new: str) -> str:
    if old == ABSENT:
        return f"new file mode {new}\n"
    return "" if old == new else f"old mode {old}\nnew mode {new}\n"


def _split_lines(content: bytes) -> list[str]:
    """Latin-1 keeps every byte."""
    *lines, rest = content.decode("latin-1").split("\n")
    return [*lines, f"{rest}\n\\ No newline at end of file"] if rest else lines


def _quote(path: str) -> str:
    raw = os.fsencode(path).decode("latin-1")
    escaped = re.sub(r'[^ -~]|["\\]', lambda match: f"\\{ord(match[0]):03o}", raw)
    return raw if escaped == raw and " " not in raw else f'"{escaped}"'
