"""The result of the flags and the file, which a command checks, writes and starts."""

import os
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path

from corral.core.text import printable
from corral.local import hints
from corral.local.config import accounts, description, last_start, sandboxes, toml_text
from corral.local.config.declarations import AGENT_SETTINGS
from corral.local.config.description import NAMED_TABLES, TOP_KEYS, Description
from corral.local.config.edits import Patch
from corral.local.config.patch import Patched
from corral.local.config.paths import resolve_all
from corral.local.config.read import ConfigFile, naming_file
from corral.local.config.saved_lists import SENDERS
from corral.local.config.toml_text import Tables
from corral.runner.sandbox.programs import passes_through


@dataclass(frozen=True, kw_only=True)
class Configuration(Patched):
    """What one start runs."""

    directory: Path
    file: ConfigFile
    description: Description
    is_exposed: bool  # the file is in a folder that a sandbox can write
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
        """Return the last lines of a `command` that has saved flags, and `deleted` variables."""
        lines = list(self._describe_new_operator())
        lines += [f"no agent uses {one} any more, so its saved value is deleted" for one in deleted]
        flags = []
        for setting, entries in self.removed.items():
            key = setting.rpartition(".")[2]
            restorable = [entry for entry in entries if key != "env" or entry not in deleted]
            if restorable:
                lines.append(f"removed from {setting}: {', '.join(restorable)}")
            flag = "--allow" if setting == SENDERS else AGENT_SETTINGS[key].flag.name
            for entry in restorable:
                flags += [flag, entry]
        if flags:
            words = [*command, "--dir", str(self.directory)]
            users = self.description.accounts
            if len(users) > 1 and self.flagged_agent in users:
                words += ["--account", users[self.flagged_agent]]
            words += ["--add", *flags]
            lines.append(f"to add that again: {hints.program()} {shlex.join(words)}")
        return [printable(line) for line in lines]

    def _describe_new_operator(self) -> Iterator[str]:
        """By default, alerts go to the first allowed person."""
        if SENDERS in self.removed and "operator" not in self.tables["bridge"]:
            before = accounts.find_first_person(self.previous, self.description.default_agent)
            operator = (self.description.bridge or {}).get("operator", "nobody")
            if before and before != operator:
                yield f"alerts now go to {operator}; bridge.operator can name {before} again"

    def needs_work_folder(self, name: str) -> bool:
        """The default folder is created once. An empty one must not replace one that has moved."""
        folder = self.directory / description.WORK_FOLDER / name
        is_default = self.description.agents[name].directory == str(folder)
        return is_default and not os.path.lexists(locate_mark(folder))


def configure(patch: Patch, patched: Patched) -> Configuration:
    """Validate the patched tables and plan the sandboxes. Raises `CorralError`."""
    file = patch.file
    last_start.check_folder(patch.directory, patched.tables)
    # An error names the file only if a person wrote it and no flag has changed its tables.
    is_as_written = not file.generated and patched.stored == patched.tables
    with naming_file(file.path) if is_as_written else nullcontext():
        described = description.describe(patched.tables, patch.folder, patch.directory)
    if file.generated and described.demo and not described.accounts:
        demo = {"demo": True}
        patched = replace(patched, tables=patched.tables | demo, stored=patched.stored | demo)
    if patched.named_agent:
        described = replace(described, default_agent=patched.named_agent)
    described = sandboxes.add_plans(described, patch.directory, file.path, patch.report)
    writable = resolve_all(patch.writable) + sandboxes.list_writable(described.agents.values())
    return Configuration(
        **vars(patched),
        directory=patch.directory,
        file=file,
        description=described,
        is_exposed=not file.generated and bool(writable) and passes_through(file.path, writable),
    )


def locate_mark(work_folder: Path) -> Path:
    """Return the file that records that the work folder was created once."""
    return work_folder.with_name(f".{work_folder.name}.created")


def order_tables(tables: Tables) -> Tables:
    return {key: tables[key] for key in TOP_KEYS if key in tables}
