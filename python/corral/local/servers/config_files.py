"""Write generated configuration files without overwriting the user's edits.

A hidden copy beside each file holds the text that was generated last. A file that differs from its
copy has been edited.
"""

import json
import os
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

from corral.core import files
from corral.local.notes import print_note, print_warning
from corral.local.servers.redis import write_private


def edited(path: Path) -> bool:
    copy = locate_copy(path)
    if path.suffix == ".json" and files.describe_loss(path):  # an empty file is not JSON
        return False
    return path.exists() and copy.exists() and path.read_bytes() != copy.read_bytes()


def read_last(path: Path) -> dict[str, Any]:
    """Return the configuration of the last start: the file, or its copy if the file is lost."""
    for version in (path, locate_copy(path)):
        if os.access(version, os.F_OK) and not files.describe_loss(version):
            return files.read_config(version)
    return {}


def write(
    path: Path, config: Mapping[str, Any], *, overridden: Collection[str] = ()
) -> dict[str, Any]:
    """Write `config` as JSON unless the user edited the file. Return the configuration in force.

    The `overridden` keys reach the program in another file, so the user need not merge them.
    """
    text = json.dumps(config, indent=2) + "\n"
    copy = locate_copy(path)
    current = path.read_bytes() if path.exists() else text.encode()
    if current != text.encode():
        if edited(path):
            print_note(f"keeping your edited {path}; delete it to generate it again")
            if _has_new_options(copy, text, overridden):
                write_private(Path(f"{path}.proposed"), text)
                print_warning(f"the new options are NOT applied; merge them from {path}.proposed")
            return files.read_config(path)
        if not current:
            print_warning(f"{path} is empty, and is generated again, without any edits")
        elif not copy.exists():  # from an older release: it may name programs that moved
            path.replace(f"{path}.old")
            print_note(f"regenerating {path}; the previous file is kept as {path.name}.old")
    write_generated(path, text)
    return dict(config)


def _has_new_options(copy: Path, text: str, overridden: Collection[str]) -> bool:
    try:
        last = files.read_config(copy)
    except files.FileError:
        return True
    ignored = dict.fromkeys(overridden)
    return bool(last | ignored != json.loads(text) | ignored)


def write_generated(path: Path, text: str) -> None:
    write_private(path, text)
    write_private(locate_copy(path), text)


def is_generated(path: Path) -> bool:
    return locate_copy(path).exists() and not edited(path)


def hand_over(path: Path) -> None:
    """Treat the file as the user's own from now on."""
    locate_copy(path).unlink(missing_ok=True)


def locate_copy(path: Path) -> Path:
    return path.with_name(f".{path.name}.generated")
