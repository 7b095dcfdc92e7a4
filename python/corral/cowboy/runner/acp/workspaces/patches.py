"""Build a patch for `git apply` from the changed files that a conversation may send.

Git does not write the patch, so it has only the bytes that the rules for sending files have passed.
"""

import asyncio
import os
import re
from collections.abc import Sequence

from corral.cowboy.attachments import Attachment, AttachmentError
from corral.cowboy.redaction import WITHHELD, Secrets
from corral.cowboy.runner.acp.tools.diffs import compare_lines
from corral.cowboy.runner.acp.workspaces.repository import resolve
from corral.cowboy.runner.acp.workspaces.working_tree import ABSENT, Change, WorkingTree
from corral.cowboy.runner.acp.workspaces.workspace import Workspace

FILES_MAX = 2000
LINES_MAX = 200_000  # of a file; comparing more would block the runner
_FILE_MODES = {"100644", "100755", ABSENT, ""}
_NO_FILE = "it is a link or a repository"
_TOO_LARGE = "it is too large"
# In this form, git deletes a file without being given its content.
_EMPTY_CONTENT = "GIT binary patch\nliteral 0\nHcmV?d00001\n\n"


class Patch:
    """By path, `withheld` has the reasons for files that are left out, and `notes` the others."""

    def __init__(
        self, tree: WorkingTree, workspace: Workspace, secrets: Secrets, max_bytes: int
    ) -> None:
        self.withheld: dict[str, str] = {}
        self.notes: dict[str, str] = {}
        self._tree = tree
        self._workspace = workspace
        self._secrets = secrets
        self._max_bytes = max_bytes
        self._room_bytes = max_bytes
        self._parts: dict[str, bytes] = {}
        self._blobs: dict[str, bytes] = {}
        self._deleted: dict[str, Change] = {}  # by id; a new file may be one of these
        self._withheld_lines: set[bytes] = set()  # of deleted files

    async def build(self, changes: Sequence[Change]) -> bytes:
        """Raises `CommandError` and `OSError`."""
        # Deletions come first, since they explain new files. Untracked files come last.
        ordered = sorted(changes, key=lambda one: (one.new_mode != ABSENT, not one.new_mode))
        for change in ordered[FILES_MAX:]:
            self.withheld[change.path] = f"more than {FILES_MAX} files have changed"
        del ordered[FILES_MAX:]
        ids = [one.old_id for one in ordered if one.old_mode.startswith("100")]
        self._blobs = await self._tree.read_blobs(ids, self._max_bytes)
        for change in ordered:
            await asyncio.sleep(0)
            try:
                await self._add_change(change)
            except AttachmentError as error:
                self.withheld[change.path] = str(error)
                if change.new_mode == ABSENT:
                    self._withheld_lines.update(self._blobs.get(change.old_id, b"").splitlines())
        return b"".join(self._parts[path] for path in sorted(self._parts))

    async def _add_change(self, change: Change) -> None:
        path = self._tree.top / change.path
        self._workspace.check_path(path)
        self._check_secrets(os.fsencode(change.path))
        if not {change.old_mode, change.new_mode} <= _FILE_MODES or resolve(path) != path:
            raise AttachmentError(_NO_FILE)
        self._check_secrets(self._blobs.get(change.old_id, b""))
        if change.new_mode == ABSENT:
            self._workspace.check_deletion(path)
            index = f"index {change.old_id}..{'0' * len(change.old_id)}"
            self._add_part(
                change, f"deleted file mode {change.old_mode}\n{index}\n{_EMPTY_CONTENT}"
            )
            self._deleted[change.old_id] = change
            return
        file = self._workspace.read(str(path), self._max_bytes)
        if file is None:
            raise AttachmentError(_NO_FILE if change.path.endswith("/") else "it is gone")
        self._check_secrets(file.body)
        if not change.new_mode:
            is_program = os.access(path, os.X_OK)
            change = change._replace(new_mode="100755" if is_program else "100644")
        await self._add_content(change, file.body)

    async def _add_content(self, change: Change, new: bytes) -> None:
        is_new = change.old_mode == ABSENT
        if is_new and (source := self._deleted.get(self._tree.compute_id(new))):
            self._add_rename(source, change)
            return
        old = b"" if is_new else self._blobs.get(change.old_id)
        if old is None or max(old.count(b"\n"), new.count(b"\n")) > LINES_MAX:
            raise AttachmentError(_TOO_LARGE)
        if 0 in old or 0 in new:
            raise AttachmentError("it is binary")
        if b"\r\n" not in old:
            new = await self._tree.convert_line_ends(change.path, new)
        gained = {*new.splitlines()} - {*old.splitlines()}
        if 2 * sum(map(len, gained & self._withheld_lines)) > sum(map(len, gained)):
            raise AttachmentError("its content was moved from a file that is not sent")
        text = _format_modes(change.old_mode, change.new_mode)
        if hunks := compare_lines(_split_lines(old), _split_lines(new)):
            before = "/dev/null" if is_new else _quote(f"a/{change.path}")
            text += "\n".join([f"--- {before}", f"+++ {_quote(f'b/{change.path}')}", *hunks, ""])
        if text:
            self._add_part(change, text)
        signs = [line[0] for line in hunks]
        self.notes[change.path] = f"+{signs.count('+')} -{signs.count('-')}"

    def _add_rename(self, source: Change, change: Change) -> None:
        text = _format_modes(source.old_mode, change.new_mode)
        text += f"rename from {_quote(source.path)}\nrename to {_quote(change.path)}\n"
        self._add_part(change, text, source.path)
        del self._parts[source.path], self._deleted[source.old_id]
        self.notes[source.path] = self.notes[change.path] = "renamed"

    def _add_part(self, change: Change, text: str, old_path: str = "") -> None:
        before = _quote(f"a/{old_path or change.path}")
        part = f"diff --git {before} {_quote(f'b/{change.path}')}\n{text}".encode("latin-1")
        if len(part) > self._room_bytes:
            raise AttachmentError("the patch would be too large")
        self._room_bytes -= len(part)
        self._parts[change.path] = part

    def _check_secrets(self, content: bytes) -> None:
        if self._secrets.is_in_file(Attachment("base64", content)):
            raise AttachmentError(WITHHELD)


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
