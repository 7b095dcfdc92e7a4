"""An agent's owner, who is recorded once, so that no setting hands that home to another person."""

import json
import os
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from pydantic import TypeAdapter

from corral.core import files
from corral.core.errors import ConfigError
from corral.runner.planning.mounts import Runner
from corral.runner.storage.directories import write_durably

RECORD_FILE: Final = "owner.json"


@dataclass(frozen=True)
class Record:
    """What was true when `isolate` was first turned on."""

    owner: str
    was_shared: bool
    was_unconfined: bool


def read_record(folder: Path) -> Record | None:
    path = folder / RECORD_FILE
    if not os.path.lexists(path):
        return None
    try:
        return TypeAdapter(Record).validate_json(files.read_text(path), strict=True)
    except ValueError:
        raise ConfigError(f"{path}: is damaged", hint="restore it from a backup") from None


def write_record(folder: Path, record: Record) -> None:
    write_durably(folder / RECORD_FILE, json.dumps(asdict(record)).encode())


def find_scripts(runners: Sequence[Runner], directory: Path) -> dict[str, Path]:
    """Return the files of the owner's working directory that the agent's commands name."""
    scripts = {}
    for runner in runners:
        for word in (*runner["command"], *(runner.get("transcriber") or ())):
            path = directory / word
            is_path = "." in word or "/" in word  # a plain word may be a subcommand
            if is_path and path.is_relative_to(directory) and os.path.isfile(path):  # noqa: PTH113
                scripts[word] = path
    return scripts
