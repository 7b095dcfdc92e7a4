"""Flags as data: the edits that one command makes to the tables of a `corral.toml`."""

import copy
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import Any

from corral.core.errors import ConfigError
from corral.local.config.read import ConfigFile, FlagLists
from corral.local.config.toml_text import Tables, omit
from corral.local.stack.findings import Report, note, warn


class Target(Enum):
    """The table that an edit changes. Only the file can tell which agent's table that is."""

    PROGRAM = auto()  # an agent's, for the keys that name its program
    AGENT = auto()  # that agent's, for its other keys
    PROJECT = auto()  # its project in `parents`, or else each one with a token
    SERVER = auto()  # that of the agent of --a2a
    ACCOUNT = auto()  # that of the agent with the account, or the bridge's
    TOP = auto()  # the keys above the first table
    JOB = auto()  # the schedule or webhook at `parents`
    BRIDGE = auto()  # the one at `parents`, as the bridge's own settings name it
    GATEWAY = auto()


@dataclass(frozen=True)
class Edit:
    """One key and its new value. `flag` is for messages."""

    target: Target
    key: str
    value: Any
    flag: str
    parents: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True)
class Patch:
    """One command's edits of one file, and all else that the rules for them depend on."""

    edits: Sequence[Edit]
    report: Report
    directory: Path  # of the deployment
    file: ConfigFile
    imported: Tables  # what earlier starts add to a generated file
    recorded: FlagLists  # the entries that earlier flags have saved in the file
    saved_variables: dict[str, str]  # the service's, if the patch amends
    writable: Sequence[Path]  # what existing sandboxes can write
    bridge: bool = False
    agents_only: bool = False
    unattended: bool = False
    finds_tools: bool = False  # --sandbox-tools
    adds: bool = False  # --add
    amends: bool = False  # the result replaces saved settings, of which none may be lost
    ask: Callable[[str], bool | None] | None = None  # a yes-or-no question, if a person is there

    @property
    def folder(self) -> Path:
        """The file's paths are relative to this."""
        return self.file.path.parent

    def select(self, target: Target) -> list[Edit]:
        return [edit for edit in self.edits if edit.target is target]

    def read(self, target: Target) -> Tables:
        """Return a copy of the new values for one table."""
        return {edit.key: copy.deepcopy(edit.value) for edit in self.select(target)}

    def recall_agent(self, name: str) -> Tables:
        table: Tables = self.file.tables.get("agents", {}).get(name, {})
        return copy.deepcopy(table)

    def note_kept(self, setting: str, entries: str) -> None:
        self.report(note(f"{setting} keeps {entries}; to remove an entry, edit {self.file.path}"))

    def leave_out(self, table: Tables, keys: Collection[str], agent: str, reason: str) -> Tables:
        """Return the table without these keys. Raises `ConfigError` if a file would lose them."""
        if keys:
            problem = f"agents.{agent}: {', '.join(keys)} {reason}"
            if self.amends:
                hint = f"{self.file.path} is unchanged; remove that there, and repeat"
                raise ConfigError(problem, hint=hint)
            self.report(warn(f"{problem}; this start leaves that out"))
        return omit(table, keys)
