"""Copy the ignored files that a project's `copy_ignored` names into a new clone."""

import asyncio
import contextlib
import os
from pathlib import Path

from corral.core.files import decode
from corral.runner.projects.regular_files import NotRegularError, read_regular_file
from corral.runner.projects.repositories.fetching import FreshClone
from corral.runner.projects.repositories.git import NO_HOOKS, CommandError, Git
from corral.runner.projects.repositories.repository import Repository, resolve
from corral.runner.replies.choices import escape
from corral.runner.replies.redaction import FILE_MAX_BYTES, list_plain_words

FILES_MAX = 100
TOTAL_MAX_MIB = 16
SEARCH_TIMEOUT_S = 20.0
_SEARCH = ("grep", "--quiet", "-I", "--fixed-strings", "--no-recurse-submodules", "-f")
_LIST = ("ls-files", "-z", "-t", "--others", "--ignored", "--exclude-standard", "--")


class _RefusedError(Exception):
    """The message says why a file is not copied."""


class IgnoredFiles:
    """The caller keeps the copies out of commits."""

    def __init__(self, git: Git, source: Repository, clone: Path) -> None:
        self.copied: dict[str, str] = {}  # each file's text, unless it is too large to redact
        self.refused: list[str] = []  # for the chat
        self._git = git
        self._source = source
        self._clone = resolve(clone)
        self._left_bytes = TOTAL_MAX_MIB * 1024 * 1024

    async def copy(self, pattern: str) -> None:
        """Raises `OSError` if the clone cannot be written."""
        names = await self._list_files(pattern)
        if not names:
            self.refused.append(f"{escape(pattern)} (no such ignored file)")
        if len(names | self.copied.keys()) > FILES_MAX:
            self.refused.append(f"{escape(pattern)} (over the limit of {FILES_MAX} files)")
            return
        for name in sorted(names - self.copied.keys()):
            try:
                self._copy_file(name)
            except _RefusedError as error:
                self.refused.append(f"{escape(name)} ({error})")

    async def read(self, pattern: str) -> dict[str, bytes]:
        """Return the content of each file that `copy` would take, and copy nothing."""
        names = await self._list_files(pattern)
        contents = {}
        if len(names) <= FILES_MAX:
            for name in sorted(names):
                with contextlib.suppress(_RefusedError, OSError):
                    contents[name], _ = self._read_file(self._source.path / name)
                    self._left_bytes -= len(contents[name])
        return contents

    async def find_committed_words(self, clone: FreshClone, commit: str) -> list[str]:
        """Return the copies' plain words that the commit has too, as far as the time allows."""
        words = {word for text in self.copied.values() for word in list_plain_words(text)}
        pattern = self._clone / ".git/corral-word"  # a secret must stay out of git's arguments
        found = []
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SEARCH_TIMEOUT_S):
                for word in sorted(words):
                    pattern.touch(0o600)
                    pattern.write_bytes(word.encode())
                    with contextlib.suppress(CommandError):  # also if there is no match
                        await clone.run(*_SEARCH, str(pattern), commit, "--")
                        found.append(word)
        pattern.unlink(missing_ok=True)
        return found

    async def _list_files(self, pattern: str) -> set[str]:
        command = ("git", "-C", str(self._source.path), *NO_HOOKS, *_LIST, f":(glob){pattern}")
        try:
            listing = await self._git.run(*command, variables=self._source.variables)
        except CommandError:
            listing = ""
        return {entry.removeprefix("? ") for entry in listing.split("\0")[:-1]}

    def _copy_file(self, name: str) -> None:
        target = self._clone / name
        is_blocked = os.path.lexists(target) or any(map(os.path.isfile, target.parents))
        if is_blocked or any(map(os.path.islink, target.parents)):
            raise _RefusedError("the clone has a file or link in its place")
        if "\n" in name or "\r" in name:
            raise _RefusedError("its name has a line break")
        try:
            content, mode = self._read_file(self._source.path / name)
        except OSError:
            raise _RefusedError("unreadable") from None
        self._left_bytes -= len(content)
        target.parent.mkdir(parents=True, exist_ok=True)
        target.touch(0o700 if mode & 0o111 else 0o600)
        target.write_bytes(content)
        self.copied[name] = ""
        if len(content) <= FILE_MAX_BYTES:
            self.copied[name] = decode(content, "replace", keep_newlines=True)

    def _read_file(self, file: Path) -> tuple[bytes, int]:
        """Whoever can write the source must not choose another file, even during the copy."""
        if any(file.is_relative_to(hidden) for hidden in self._git.list_hidden(self._source.path)):
            raise _RefusedError("the sandbox hides it")
        try:
            content, status = read_regular_file(file, self._left_bytes + 1)
        except NotRegularError:
            raise _RefusedError("a link or special file") from None
        if len(content) > self._left_bytes:
            raise _RefusedError(f"over the limit of {TOTAL_MAX_MIB} MiB")
        return content, status.st_mode
