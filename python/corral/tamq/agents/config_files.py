"""Merge settings into an agent's configuration files, keeping everything else in them."""

import json
import os
import re
import shutil
import tempfile
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from corral.core.errors import ConfigError
from corral.core.files import read_text

FILE_MAX_BYTES: Final = 64 * 1024 * 1024  # Claude Code keeps its history in the same file
_BY_HAND: Final = "run the command without --write and add its output by hand"
_OUR_TABLE: Final = re.compile(r"^\[mcp_servers\.corral\].*(?:\n(?!\s*\[).+)*\n?", re.MULTILINE)


@dataclass(frozen=True)
class JsonFragment:
    """Keys for a JSON file. Lists are extended, and an entry named `corral` is replaced.

    `outdated` has the items that an earlier release added to those lists. Merging removes them.
    """

    path: Path
    settings: Mapping[str, object]
    outdated: Sequence[str] = ()

    def list_outdated(self, text: str) -> list[str]:
        """Return the outdated items that the text has. Raise `ValueError` if it is invalid."""
        lists = list(_find_lists(json.loads(text.strip() or "{}"), self.settings))
        return [item for item in self.outdated if any(item in items for items in lists)]

    def merged_into(self, text: str) -> str:
        """Return the file's new text. Raise `ValueError` if the two cannot be merged."""
        before = json.loads(text.strip() or "{}")
        after = _merge(before, self.settings, "the top level", self.outdated)
        return text if after == before else json.dumps(after, indent=2) + "\n"


@dataclass(frozen=True)
class TextFragment:
    """Lines to append to a file. They replace an earlier `[mcp_servers.corral]` table.

    `outdated` maps each line that an earlier release added to its successor, which may be empty.
    """

    path: Path
    lines: Sequence[str]
    outdated: Mapping[str, str] = field(default_factory=dict)

    def list_outdated(self, text: str) -> list[str]:
        """Return the outdated lines that the text has."""
        return [line for line in self.outdated if line in map(str.strip, text.split("\n"))]

    def merged_into(self, text: str) -> str:
        """Return the file's new text. Raise `ValueError` if it would be invalid TOML."""
        text = "\n".join(self.outdated.get(line.strip(), line) for line in text.split("\n"))
        block = "\n".join(self.lines) + "\n"
        if block in text:
            return text
        merged, replaced = _OUR_TABLE.subn(lambda _: block, text)
        if not replaced:
            merged = f"{text.rstrip()}\n\n{block}" if text.strip() else block
        if self.path.suffix == ".toml":
            tomllib.loads(merged)
        return merged


Fragment = JsonFragment | TextFragment


def write(fragments: Sequence[Fragment]) -> list[Path]:
    """Merge each fragment into its file and return the paths that changed.

    All files are parsed before the first is replaced. Raises `ConfigError`.
    """
    changes: dict[Path, str] = {}
    for fragment in fragments:
        text = _changed_text(fragment)
        if text is not None:
            changes[fragment.path] = text
    for path, text in changes.items():
        try:
            _replace(path.resolve(), text)  # a dotfile manager's symlink stays a symlink
        except OSError as error:
            raise ConfigError(f"{path}: cannot write: {error.strerror}", hint=_BY_HAND) from None
    return list(changes)


def read_outdated(fragment: Fragment) -> list[str]:
    """Return the fragment's outdated rules that its file has.

    An agent gets no rule from a file that is unreadable or invalid, so that has none.
    """
    if not fragment.outdated:
        return []
    try:
        return fragment.list_outdated(_read(fragment.path))
    except ConfigError, ValueError, RecursionError:
        return []


def _read(path: Path) -> str:
    return read_text(path, max_bytes=FILE_MAX_BYTES) if os.access(path, os.F_OK) else ""


def _changed_text(fragment: Fragment) -> str | None:
    """Return the file's text with the fragment merged in, or None if that changes nothing."""
    path = fragment.path
    before = _read(path)
    try:
        after = fragment.merged_into(before)
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"{path}: cannot merge the settings: {error}", hint=_BY_HAND) from None
    return None if after == before else after


def _find_lists(theirs: Any, ours: Any) -> Iterator[list[object]]:
    """Yield the user's lists that ours extend."""
    if isinstance(ours, list) and isinstance(theirs, list):
        yield theirs
    elif isinstance(ours, dict) and isinstance(theirs, dict):
        for name, value in ours.items():
            yield from _find_lists(theirs.get(name), value)


def _merge(theirs: Any, ours: Any, key: str, outdated: Sequence[str]) -> object:
    """Merge our value for `key` into the user's. Raises `ValueError` if their types conflict."""
    if theirs is None or key == "corral":
        return ours
    if not isinstance(ours, dict | list):
        return theirs  # the user's own choice stands
    if isinstance(ours, list) and isinstance(theirs, list):
        kept = [item for item in theirs if item not in outdated]
        return kept + [our for our in ours if our not in kept]
    if isinstance(ours, dict) and isinstance(theirs, dict):
        merged = {
            name: _merge(theirs.get(name), value, name, outdated) for name, value in ours.items()
        }
        return theirs | merged
    expected = "a list" if isinstance(ours, list) else "an object"
    raise ValueError(f"{key} is not {expected}")


def _replace(path: Path, text: str) -> None:
    """Replace a file atomically, keeping its mode."""
    path.parent.mkdir(parents=True, exist_ok=True)
    descriptor, name = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with os.fdopen(descriptor, "w", encoding="utf-8") as file:
            file.write(text)
            file.flush()
            os.fsync(descriptor)
        if path.exists():
            shutil.copymode(path, name)
        Path(name).replace(path)
    finally:
        Path(name).unlink(missing_ok=True)
