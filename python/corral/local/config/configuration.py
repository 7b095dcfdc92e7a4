"""The result of the flags and the file, which a command checks, writes and starts."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from corral.core.text import printable
from corral.local.config import description, hand_edits, saved_lists, toml_text
from corral.local.config.description import NAMED_TABLES, TOP_KEYS, Description
from corral.local.config.read import ConfigFile
from corral.local.config.toml_text import Tables


@dataclass(frozen=True)
class Configuration:
    """What one start runs. `stored` are the tables without that start's unsaved flags."""

    directory: Path
    file: ConfigFile
    stored: Tables
    tables: Tables
    description: Description
    flag_lists: hand_edits.FlagLists = field(default_factory=dict)  # to record
    program_agent: str = ""  # the agent whose program is on the command line
    is_exposed: bool = False  # the file is in a folder that a sandbox can write
    removed: hand_edits.FlagLists = field(default_factory=dict)  # saved entries that flags replace
    flagged_agent: str = ""  # the agent that flags such as --env change
    former_operator: str | None = None  # the first allowed person, if --allow has removed anybody
    briefings: Mapping[str, list[str]] = field(default_factory=dict)  # from the checks, to record

    @property
    def text(self) -> str:
        return toml_text.format_tables(order_tables(self.tables), NAMED_TABLES)

    @property
    def variable_names(self) -> list[str]:
        """The variables that the agents take from the environment."""
        local = self.description.agents.values()
        return [name for agent in local for name in agent.variable_names]

    def describe_removed(self, *command: str, deleted: Sequence[str] = ()) -> list[str]:
        """Return the last lines of a command that has saved flags, and `deleted` variables."""
        words = [*command, "--dir", str(self.directory)]
        accounts = self.description.accounts
        if len(accounts) > 1 and self.flagged_agent in accounts:
            words += ["--account", accounts[self.flagged_agent]]
        lines = saved_lists.describe_removed(self.removed, words, deleted)
        before = self.former_operator
        operator = (self.description.bridge or {}).get("operator", "nobody")
        if before and before != operator and "operator" not in self.tables["bridge"]:
            change = f"alerts now go to {operator}; bridge.operator can name {before} again"
            lines.insert(0, printable(change))
        return lines

    def needs_work_folder(self, name: str) -> bool:
        """The default folder is created once. An empty one must not replace one that has moved."""
        folder = self.directory / description.WORK_FOLDER / name
        is_default = self.description.agents[name].directory == str(folder)
        return is_default and not os.path.lexists(locate_mark(folder))


def locate_mark(work_folder: Path) -> Path:
    """Return the file that records that the work folder was created once."""
    return work_folder.with_name(f".{work_folder.name}.created")


def order_tables(tables: Tables) -> Tables:
    return {key: tables[key] for key in TOP_KEYS if key in tables}
