"""Paths in settings, which may begin with `~`.

In `corral.toml` they are relative to the file's folder, and in a flag to the current directory.
"""

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

_SUFFIXES: Final = ("_file", "_dir", "_directory", "_path")
_KEYS: Final = ("avatar", "log_config", "watched_disks")


def locate(path: str | Path, folder: Path = Path()) -> str:
    return str((folder / os.path.expanduser(path)).absolute())  # noqa: PTH111  never raises


def resolve_all(paths: Iterable[str | Path]) -> list[Path]:
    return [Path(os.path.realpath(path)) for path in paths]


def keep_spellings(old: dict[str, Any], new: dict[str, Any], folder: Path) -> None:
    """Put back each relative path, or one with `~`, that a flag has only made absolute."""
    for key in old.keys() & new.keys():
        match old[key], new[key]:
            case dict(before), dict(after):
                keep_spellings(before, after, folder)
            case str(before), after if key != "command" and locate(before, folder) == after:
                new[key] = before


def locate_command(command: list[Any], folder: Path = Path()) -> list[Any]:
    """A program without a slash is left for the search in PATH."""
    match command:
        case [str(program), *arguments] if "/" in program:
            return [locate(program, folder), *arguments]
    return command


def locate_files(value: Any, folder: Path = Path(), keys: Sequence[str] = ()) -> Any:
    """Return a service's settings, or their part below `keys`, with every path made absolute."""
    if isinstance(value, dict):
        return {key: locate_files(item, folder, (*keys, key)) for key, item in value.items()}
    if isinstance(value, list):
        return [locate_files(item, folder, keys) for item in value]
    return locate(value, folder) if _is_path(keys, value) else value


def list_paths(service: str, settings: Mapping[str, Any], *above: str) -> Iterator[tuple[str, str]]:
    """Yield each path in a service's settings, with its key as `corral.toml` spells it."""
    for key, value in settings.items():
        items = value if isinstance(value, list) else [value]
        for item in items:
            if isinstance(item, dict):
                yield from list_paths(service, item, *above, key)
            elif _is_path((*above, key), item):
                parents = above or (service,)
                yield ".".join((*parents, key)), item


def is_path_key(key: str) -> bool:
    return key.endswith(_SUFFIXES) or key in _KEYS


def _is_path(keys: Sequence[str], value: object) -> bool:
    if not isinstance(value, str) or not value or value.startswith("mxc://") or "\0" in value:
        return False
    match keys:  # in other tables, such as a webhook's filter, a person chooses the keys
        case [key] | ["agents" | "webhooks", _, key]:
            return is_path_key(key)
    return False
