"""Find and read a deployment's `corral.toml`, and the records that a start keeps beside it.

Until a person edits the file or uses `--save`, each start generates it from what a deployment
remembers anyway: its last agent and account, and whether it has the demo agent. `last_start` reads
that. Afterwards only `--save` changes the file.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from corral.core import files
from corral.core.errors import ConfigError, CorralError
from corral.local.config import description
from corral.local.config.toml_text import Tables
from corral.local.servers import config_files

FILE_NAME: Final = "corral.toml"
LINK_NAME: Final = "config-path"  # names the file of the last --config
COPY_NAME: Final = "config-copy"  # of that file, which is often in an agent's folder
GONE_NAME: Final = "config-gone"  # exists once that file was missing where a sandbox can write
FLAG_LISTS_NAME: Final = "flag-lists.json"
BRIEFINGS_NAME: Final = "briefing.json"
FlagLists = dict[str, list[str]]  # the values of repeatable flags, by their setting's dotted key


@dataclass(frozen=True)
class ConfigFile:
    """A file and its tables. Those of a `generated` file are the last start's."""

    path: Path
    tables: Tables
    generated: bool = False
    loss: str = ""  # why the tables are a copy from the last start, if they are

    @property
    def written(self) -> Tables:
        """The tables that a person has written or saved."""
        return {} if self.generated else self.tables

    @classmethod
    def read(cls, path: Path, *, may_be_missing: bool = False) -> Self:
        if may_be_missing and not os.access(path, os.F_OK):
            return cls(path, {})
        tables = files.read_toml(path)
        with naming_file(path):
            description.check_shape(tables)
        return cls(path, tables)

    @classmethod
    def find(cls, directory: Path, *, may_use_copy: bool = False) -> Self:
        """Return the file that the deployment used last."""
        path = find_path(directory)
        if path == directory / FILE_NAME:  # elsewhere, an agent could forge the generated copy
            if not os.access(path, os.F_OK):
                return cls(path, {}, generated=True)
            if config_files.is_generated(path):
                return cls(path, files.read_toml(path), generated=True)
            return cls.read(path)
        if not os.access(path, os.F_OK):
            problem = "is gone"
            hint = f"name its new place with --config, or delete {directory / LINK_NAME}"
        elif _may_be_planted(path, directory):
            problem = "was gone, and a sandboxed agent could have written the new one"
            hint = "check the file, and name it with --config"
        else:
            return cls.read(path)
        if may_use_copy and (directory / COPY_NAME).exists():
            loss = f"{path} {problem}; using its settings of the last start ({hint})"
            return cls(path, cls.read(directory / COPY_NAME).tables, loss=loss)
        raise ConfigError(f"{path}, which describes this deployment, {problem}", hint=hint)


def find_path(directory: Path) -> Path:
    link = directory / LINK_NAME
    if os.access(link, os.F_OK):
        return Path(os.fsdecode(link.read_bytes()).removesuffix("\n"))
    return directory / FILE_NAME


def _may_be_planted(path: Path, directory: Path) -> bool:
    """A sandbox can make a file read-only only if it exists."""
    if not os.access(directory / GONE_NAME, os.F_OK):
        return False
    with suppress(ConfigError):
        return not path.is_file() or files.read_toml(path) != files.read_toml(directory / COPY_NAME)
    return True


def is_last_file(path: Path, directory: Path) -> bool:
    """Whether the last start used this file. If its file is gone, it has probably moved here."""
    last = find_path(directory)
    return not os.access(last, os.F_OK) or last.resolve() == path.resolve()


def read_flag_lists(path: Path, directory: Path) -> FlagLists:
    """Return the entries that flags have saved in this file, and those of unknown origin."""
    record = directory / FLAG_LISTS_NAME
    if os.access(record, os.F_OK) and is_last_file(path, directory):
        return {} if files.describe_loss(record) else files.read_config(record)
    return {}


def read_briefings(directory: Path) -> Tables:
    """Return the details that the last start explained, by their titles."""
    with suppress(CorralError):
        return files.read_config(directory / BRIEFINGS_NAME)
    return {}


@contextmanager
def naming_file(path: Path) -> Iterator[None]:
    try:
        yield
    except ConfigError as error:
        raise ConfigError(error.message, hint=f"in {path}") from None
