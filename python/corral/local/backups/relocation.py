"""Correct the paths in a deployment that was restored into another folder."""

import json
import os
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from corral.core import files
from corral.local.backups.layout import list_homes
from corral.local.config.edited import list_edited
from corral.local.servers import config_files
from corral.local.servers.redis import write_private
from corral.runner.homes.sessions import relocate_sessions
from corral.runner.protocol.names import CLONES_FOLDER
from corral.runner.vendors.claude import LOCAL_RULES

DESCRIPTIONS: Final = ("corral.toml", ".corral.toml.generated", "agent.json")
CLONE_SETTINGS: Final = (".git/config", LOCAL_RULES)
_ENTRIES: Final = "*/channels/checkouts-*/*/*"
_CLONE_PLACES: Final = {CLONES_FOLDER: "*", "state": _ENTRIES, "agents/state": _ENTRIES}


def relocate_files(old: Path, new: Path) -> None:
    """A start generates its files again, except those that the user wrote or edited."""
    if old == new:
        return
    # Without its closing quote, the string also matches the paths below the folder.
    before = json.dumps(f"{old}/", ensure_ascii=False).removesuffix('"')
    after = json.dumps(f"{new}/", ensure_ascii=False).removesuffix('"')
    for name in DESCRIPTIONS:
        if (path := new / name).exists():
            write_private(path, files.read_text(path).replace(before, after))
    for path in list_edited(new):
        for version in (path, config_files.locate_copy(path)):
            config = _relocate(json.loads(files.read_text(version)), old, new)
            # The edited file stays different from its copy, even if the edit was only cosmetic.
            ending = "\n\n" if version == path else "\n"
            write_private(version, json.dumps(config, indent=2) + ending)


def relocate_clones(old: Path, new: Path) -> None:
    """A clone's `core.hooksPath` and deny rules can name its path, and would stop applying."""
    for folder, clones in _CLONE_PLACES.items():
        _relocate_settings(Path(os.path.realpath(old)) / folder, new.resolve() / folder, clones)


def _relocate_settings(old: Path, new: Path, clones: str) -> None:
    if old == new:
        return
    for name in CLONE_SETTINGS:
        is_json = name == LOCAL_RULES
        before = _escape_folder(old, is_json=is_json)
        after = _escape_folder(new, is_json=is_json)
        for path in new.glob(f"{clones}/{name}"):
            # The agent may have put a link there.
            if os.path.realpath(path) == str(path) and path.is_file():
                path.chmod(path.stat().st_mode | 0o600)
                path.write_bytes(path.read_bytes().replace(before, after))


def relocate_homes(old: Path, new: Path) -> list[Path]:
    """Return the private homes whose sessions could not be moved."""
    if old == new:
        return []
    failed = []
    for home in list_homes(new):
        try:
            relocate_sessions(home, old, new)
        except OSError:
            failed.append(home)
    return failed


def _escape_folder(folder: Path, *, is_json: bool) -> bytes:
    """Spell the path as it appears between quotes, in a JSON file or in git's configuration."""
    quoted = json.dumps(f"{folder}/", ensure_ascii=is_json)
    return os.fsencode(quoted[1:-1])


def _relocate(value: Any, old: Path, new: Path) -> Any:
    """Return a JSON value whose paths and Unix socket URLs name `new` in place of `old`."""
    if isinstance(value, dict):
        return {key: _relocate(item, old, new) for key, item in value.items()}
    if isinstance(value, list):
        return [_relocate(item, old, new) for item in value]
    if isinstance(value, str) and value.startswith("unix:"):
        return value.replace(quote(f"{old}/"), quote(f"{new}/"), 1)
    if isinstance(value, str) and f"{value}/".startswith(f"{old}/"):
        return f"{new}{value.removeprefix(str(old))}"
    return value
