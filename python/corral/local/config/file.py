"""Find, read and save a deployment's `corral.toml`, and combine it with the command line.

Until a person edits the file or uses `--save`, each start generates it from what a deployment
remembers anyway: its last agent and account, and whether it has the demo agent. After that only
`--save` changes it. Flags patch its tables: a key that no flag names stays.
"""

import argparse
import copy
import os
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Self

from corral.core import files
from corral.core.diagnosis.findings import Finding
from corral.core.errors import ConfigError, CorralError
from corral.local.config import (
    accounts,
    agents,
    agents_only,
    bridge_flags,
    description,
    expanded_presets,
    flags,
    hand_edits,
    last_start,
    paths,
    sandbox_tools,
    sandboxes,
    toml_text,
)
from corral.local.config.description import NAMED_TABLES, TOP_KEYS, Description
from corral.local.config.toml_text import Tables
from corral.local.servers import config_files
from corral.local.servers.redis import write_private
from corral.local.stack import agent_host, own_agent
from corral.local.stack.bridge import A2A_NAME
from corral.local.stack.own_agent import OwnAgent

FILE_NAME: Final = "corral.toml"
LINK_NAME: Final = "config-path"  # names the file of the last --config
COPY_NAME: Final = "config-copy"  # of that file, which is often in an agent's folder
HEADER: Final = "# This deployment of `corral up`. Edit it and restart. Keep secrets in files.\n\n"


@dataclass(frozen=True)
class ConfigFile:
    """A file and its tables. `generated` ones have no tables of their own."""

    path: Path
    tables: Tables
    generated: bool = False

    @classmethod
    def read(cls, path: Path, *, may_be_missing: bool = False) -> Self:
        if may_be_missing and not os.access(path, os.F_OK):
            return cls(path, {})
        tables = files.read_toml(path)
        with _naming_file(path):
            description.check_shape(tables)
        return cls(path, tables)

    @classmethod
    def find(cls, directory: Path, *, may_use_copy: bool = False) -> Self:
        """Return the file that the deployment used last."""
        path = find_path(directory)
        if path.parent != directory and not os.access(path, os.F_OK):
            if may_use_copy and (directory / COPY_NAME).exists():
                _note(f"warning: {path} is gone; using its settings of the last start")
                return cls(path, cls.read(directory / COPY_NAME).tables)
            raise ConfigError(
                f"{path}, which describes this deployment, is gone",
                hint=f"name its new place with --config, or delete {directory / LINK_NAME}",
            )
        if not os.access(path, os.F_OK) or config_files.is_generated(path):
            return cls(path, {}, generated=True)
        return cls.read(path)

    def recall(self) -> Tables:
        """Return the tables, and for a generated file those of the last start."""
        is_written = self.generated and config_files.is_generated(self.path)
        return files.read_toml(self.path) if is_written else self.tables


def find_path(directory: Path) -> Path:
    link = directory / LINK_NAME
    if os.access(link, os.F_OK):
        return Path(os.fsdecode(link.read_bytes()).removesuffix("\n"))
    return directory / FILE_NAME


def check_presets(directory: Path) -> list[Finding]:
    """Warn of each expanded preset. A start and `--check` report a file that cannot be read."""
    try:
        file = ConfigFile.find(directory)
        return list(expanded_presets.check_agents(file.recall(), file.path))
    except (CorralError, OSError):
        return []


@dataclass(frozen=True)
class Configuration:
    """What one start runs. `stored` are the tables without that start's unsaved flags."""

    directory: Path
    file: ConfigFile
    stored: Tables
    tables: Tables
    description: Description
    flag_lists: hand_edits.FlagLists = field(default_factory=dict)

    @property
    def text(self) -> str:
        return toml_text.format_tables(_order(self.tables), NAMED_TABLES)

    @property
    def variable_names(self) -> list[str]:
        """The variables that the agents take from the environment."""
        return [name for agent in self.description.agents.values() for name in agent.env]

    def check_agents(self, *, only_warn: bool = False) -> None:
        """Raise an error if an agent cannot run. A service only warns, so that the others run."""
        agents_only.check_certificate(self.description.gateway)
        for name, agent in self.description.agents.items():
            try:
                (replace(agent, directory="/") if self._needs_work_folder(name) else agent).check()
                sandboxes.warn_of_hidden(name, agent)
            except (CorralError, OSError) as error:
                if only_warn:
                    _note(f"warning: agent {name}: {error}")
                    continue
                if isinstance(error, CorralError):
                    error.message = f"agents.{name}: {error.message}"
                raise

    def warn_of_missing_paths(self) -> None:
        """The start goes on, because a disk may be mounted later."""
        users = self.description.accounts.values()
        created = [self.directory]
        created += [accounts.locate_typed_password(self.directory, user) for user in users]
        for service in description.SERVICE_TABLES:
            for key, path in paths.list_paths(service, getattr(self.description, service) or {}):
                if Path(path) not in created and not os.access(path, os.F_OK):
                    _note(f"warning: {key}: {path} does not exist, or you cannot reach it")

    def _needs_work_folder(self, name: str) -> bool:
        """The default folder is created once. An empty one must not replace one that has moved."""
        folder = self.directory / description.WORK_FOLDER / name
        is_default = self.description.agents[name].directory == str(folder)
        return is_default and not os.path.lexists(_locate_mark(folder))

    def store(self, *, save: bool) -> None:
        """Write what the next start needs. The caller holds the deployment's lock."""
        path, link = self.file.path, self.directory / LINK_NAME
        for name, agent in self.description.agents.items():
            if self._needs_work_folder(name):
                _create_work_folder(Path(agent.directory))
        sandboxes.store_plans(self.description.agents, self.directory)
        if self.file.generated and (own := self.description.agents.get(agent_host.AGENT_NAME)):
            text = own_agent.format_agent(own)
            config_files.write_generated(self.directory / own_agent.FILE_NAME, text)
        if save:
            _save(path, self.tables)
        elif self.file.generated:
            text = toml_text.format_tables(_order(self.stored), NAMED_TABLES)
            config_files.write_generated(path, HEADER + text)
        if save or self.file.generated:
            hand_edits.record_flag_lists(self.directory, self.flag_lists)
        if not save and self.stored != self.tables:
            _note(f"these options apply to this start only; --save writes them to {path}")
        if path == self.directory / FILE_NAME:
            link.unlink(missing_ok=True)
            (self.directory / COPY_NAME).unlink(missing_ok=True)
        else:
            text = toml_text.format_tables(self.tables if save else self.stored, NAMED_TABLES)
            write_private(self.directory / COPY_NAME, text)
            write_private(link, f"{path}\n")


def configure(
    given: argparse.Namespace,
    command: Sequence[str],
    file: ConfigFile,
    *,
    amends: bool = False,
    writable: Sequence[Path] = (),
) -> Configuration:
    """Apply the command line to the file. Raises `ConfigError` or `UsageError`.

    `amends` says that the result takes the place of saved settings, of which none may be lost.
    `writable` is what existing sandboxes can write, where `--sandbox-tools` must not look.
    """
    tables = copy.deepcopy(file.tables)
    program = flags.read_program(given, command)
    name = _choose_agent(given, file, has_program=bool(program))
    if table := _patch_agent(given, file, name, program, amends=amends):
        tables.setdefault("agents", {})[name] = table
    if getattr(given, "sandbox_tools", False):
        local = description.read_local_agents(tables, file.path.parent, given.dir)
        sandbox_tools.add_tools(table, local.values(), [given.dir, *writable])
    if getattr(given, "sandbox", None):
        for other, table in tables["agents"].items():
            if not table.get("sandbox"):
                _note(f"warning: --sandbox applies to {name}; the agent {other} has no sandbox")
    lists = {f"agents.{name}.{key}": entries for key, entries in flags.read_lists(given).items()}
    if given.allow:
        lists["bridge.allowed_senders"] = given.allow
    return _combine(given, file, tables, name if program else None, lists, amends=amends)


def _choose_agent(given: argparse.Namespace, file: ConfigFile, *, has_program: bool) -> str:
    """Return the name of the agent that flags such as `--preset` and `--env` change."""
    with _naming_file(file.path):
        local = description.read_local_agents(file.tables, file.path.parent, given.dir)
    holder = accounts.find_holder(file.tables, given.account)
    if holder and holder in local:
        return holder
    if has_program or agent_host.AGENT_NAME in local:
        return agent_host.AGENT_NAME
    return next(iter(local), agent_host.AGENT_NAME)


def _patch_agent(
    given: argparse.Namespace, file: ConfigFile, name: str, program: Tables, *, amends: bool
) -> Tables:
    """Return the agent's table with the flags applied. It is empty if there is no agent."""
    old = file.recall().get("agents", {}).get(name, {})
    table: Tables = copy.deepcopy(old)
    if file.generated and not program:
        table = last_start.import_agent_table(given.dir, table)
    elif file.generated:
        table = {key: table[key] for key in table if amends and key in agents.PROGRAM_KEYS}
    if program:
        saved_to = file.path if amends else None
        table = flags.patch_program(table, program, name, file.path.parent, saved_to)
    if table and old.get("sandbox") and (program or not table.get("sandbox")):
        table |= {key: old[key] for key in own_agent.SANDBOX_KEYS if key in old}
        if given.sandbox is None:
            _note("the agent keeps its sandbox; --no-sandbox ends it")
    named = flags.patch_settings(table, given, merges=amends or not file.generated)
    named |= {*program, *own_agent.SANDBOX_KEYS, *agents.BRIDGE_KEYS}
    if table.get("working_directory") == str(Path.cwd()):
        named.add("working_directory")
    if program and (kept := [key for key in table if key not in named]):
        _note(f"agents.{name} keeps {', '.join(kept)} from {file.path}")
    return table


def _patch_matrix_tables(
    given: argparse.Namespace, file: ConfigFile, tables: Tables, agent: str | None, *, amends: bool
) -> None:
    old = (file.recall() if amends else file.tables).get("agents", {}).get(A2A_NAME, {})
    if given.a2a:
        table = tables.setdefault("agents", {}).setdefault(A2A_NAME, copy.deepcopy(old))
        bridge_flags.patch_a2a_agent(table, given, file.path if amends else None)
    if given.bridge:
        bridge_flags.apply_bridge_flags(tables, given, agent)
    remembered = file.recall() if file.generated else None
    accounts.apply_flags(tables, given, agent, remembered, amends=amends)
    if given.a2a and not old and not accounts.list_accounts(tables):  # an account has its own name
        tables["agents"][A2A_NAME].setdefault("display_name", A2A_NAME.capitalize())


def _combine(
    given: argparse.Namespace,
    file: ConfigFile,
    tables: Tables,
    agent: str | None,
    lists: hand_edits.FlagLists,
    *,
    amends: bool = False,
) -> Configuration:
    """`tables` already have the user's own agent. `agent` is its name, if the flags named it."""
    if file.generated and given.bridge:
        tables |= last_start.import_tables(given.dir)
    stored = copy.deepcopy(tables if file.generated else file.tables)
    agent = A2A_NAME if given.a2a else agent
    if given.bridge:
        stored.setdefault("bridge", {})
    _patch_matrix_tables(given, file, tables, agent, amends=amends)
    agents_only.apply_flags(tables, given)
    if file.generated and agents_only.is_set(tables):
        stored[agents_only.KEY] = True
    hand_edits.keep_spellings(file.tables, tables, file.path.parent)
    if amends:
        recorded = hand_edits.read_flag_lists(given.dir)
        hand_edits.keep_added_entries(file.tables, tables, lists, recorded, file.path)
    last_start.check_folder(given.dir, tables)
    has_accounts = bool(accounts.list_accounts(tables))
    if file.generated and has_accounts:
        accounts.remember(stored, tables)
    if file.generated and "synapse_database" in tables:
        stored["synapse_database"] = tables["synapse_database"]
    if file.generated or stored != tables:
        described = description.describe(tables, file.path.parent, given.dir)
    else:
        with _naming_file(file.path):
            described = description.describe(tables, file.path.parent, given.dir)
    if file.generated and described.demo and not has_accounts:
        stored["demo"] = tables["demo"] = True
    if agent:
        described = replace(described, default_agent=agent)
    described = sandboxes.add_plans(described, given.dir, file.path)
    return Configuration(given.dir, file, stored, tables, described, lists)


def configure_agent(given: argparse.Namespace, agent: OwnAgent | None) -> Configuration:
    """Like `configure`, for options that a program built without the command line."""
    tables: Tables = {}
    if agent:
        tables["agents"] = {agent_host.AGENT_NAME: agents.describe_agent(agent)}
    file = ConfigFile(given.dir / FILE_NAME, {}, generated=True)
    return _combine(argparse.Namespace(**vars(given) | {"bridge": True}), file, tables, None, {})


def _create_work_folder(folder: Path) -> None:
    with suppress(FileExistsError):  # a link to a disk that is not mounted
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        _locate_mark(folder).touch(mode=0o600)


def _locate_mark(work_folder: Path) -> Path:
    return work_folder.with_name(f".{work_folder.name}.created")


def _save(path: Path, tables: Tables) -> None:
    is_new = not path.exists() or config_files.is_generated(path)
    old = "" if is_new else files.read_text(path)
    body = toml_text.update_text(old.removeprefix(HEADER), _order(tables), NAMED_TABLES)
    text = HEADER + body if is_new or old.startswith(HEADER) else body
    if not is_new and "\r\n" in files.read_text(path, keep_newlines=True):
        text = text.replace("\n", "\r\n")
    try:
        if any(comment not in text for comment in re.findall(r"#.*", old)):
            write_private(Path(f"{path}.old"), old)
            _note(f"some comments are kept only in {path}.old")
        write_private(path.resolve(), text)
    except OSError as error:
        raise ConfigError(f"cannot write {path}: {error.strerror}") from None
    config_files.hand_over(path)
    _note(f"saved {path}")


def _order(tables: Tables) -> Tables:
    return {key: tables[key] for key in TOP_KEYS if key in tables}


@contextmanager
def _naming_file(path: Path) -> Iterator[None]:
    try:
        yield
    except ConfigError as error:
        raise ConfigError(error.message, hint=f"in {path}") from None


def _note(message: str) -> None:
    print(f"up: {message}", file=sys.stderr, flush=True)
