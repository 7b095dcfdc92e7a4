"""Find, read and save a deployment's `corral.toml`, and combine it with the command line.

Until a person edits the file or uses `--save`, each start generates it from what a deployment
remembers anyway: its last agent and account, and whether it has the demo agent. After that only
`--save` changes it. Flags patch its tables: a key that no flag names stays.
"""

import argparse
import copy
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Self

from corral.core import files
from corral.core.diagnosis.findings import Finding
from corral.core.errors import ConfigError, CorralError
from corral.core.text import printable
from corral.local.briefing import Briefing
from corral.local.config import (
    accounts,
    agents,
    agents_only,
    bridge_flags,
    description,
    expanded_presets,
    flags,
    forges,
    hand_edits,
    isolation,
    last_start,
    missing_keys,
    mode_warnings,
    model_keys,
    paths,
    sandbox_tools,
    sandboxes,
    saved_lists,
    toml_text,
    unattended,
)
from corral.local.config.description import NAMED_TABLES, TOP_KEYS, Description
from corral.local.config.toml_text import Tables
from corral.local.notes import print_note, print_warning
from corral.local.servers import config_files
from corral.local.servers.redis import write_private
from corral.local.stack import agent_host, own_agent
from corral.local.stack.bridge import A2A_NAME
from corral.local.stack.own_agent import OwnAgent
from corral.runner.sandbox.programs import passes_through

FILE_NAME: Final = "corral.toml"
LINK_NAME: Final = "config-path"  # names the file of the last --config
COPY_NAME: Final = "config-copy"  # of that file, which is often in an agent's folder
GONE_NAME: Final = "config-gone"  # exists once that file was missing where a sandbox can write
HEADER: Final = "# This deployment of `corral up`. Edit it and restart. Keep secrets in files.\n\n"


@dataclass(frozen=True)
class ConfigFile:
    """A file and its tables. `generated` ones have no tables of their own."""

    path: Path
    tables: Tables
    generated: bool = False
    is_copy: bool = False  # the tables are those of the last start, because the file was gone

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
        if path == directory / FILE_NAME:  # elsewhere, an agent could forge the generated copy
            if not os.access(path, os.F_OK) or config_files.is_generated(path):
                return cls(path, {}, generated=True)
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
            print_warning(f"{path} {problem}; using its settings of the last start ({hint})")
            return cls(path, cls.read(directory / COPY_NAME).tables, is_copy=True)
        raise ConfigError(f"{path}, which describes this deployment, {problem}", hint=hint)

    def recall(self) -> Tables:
        """Return the tables, and for a generated file those of the last start."""
        is_written = self.generated and config_files.is_generated(self.path)
        return files.read_toml(self.path) if is_written else self.tables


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
    flag_lists: hand_edits.FlagLists = field(default_factory=dict)  # to record
    program_agent: str = ""  # the agent whose program is on the command line
    is_exposed: bool = False  # the file is in a folder that a sandbox can write
    briefing: Briefing = field(default_factory=Briefing, compare=False)
    removed: hand_edits.FlagLists = field(default_factory=dict)  # saved entries that flags replace
    flagged_agent: str = ""  # the agent that flags such as --env change
    former_operator: str | None = None  # the first allowed person, if --allow has removed anybody

    @property
    def text(self) -> str:
        return toml_text.format_tables(_order(self.tables), NAMED_TABLES)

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

    def drop_missing_variables(self, given: argparse.Namespace) -> Self:
        """Let the program on the command line start without what only an earlier one needed."""
        name = self.program_agent
        if not name:
            return self
        agent = self.description.agents[name]
        named = flags.read_lists(given)
        unset = [
            variable for variable in _list_unset(agent) if variable not in named.get("env", ())
        ]
        saved_files = [path for path in agent.env_files if path not in named.get("env_files", ())]
        gone = [path for path in saved_files if not os.access(path, os.F_OK)]
        for key, entries, problem in (("env", unset, "is not set"), ("env_files", gone, "is gone")):
            for entry in entries:
                print_warning(
                    f"agents.{name}.{key}: {entry} {problem}, so this start runs without "
                    f"it; to remove it, edit {self.file.path}"
                )
        agent = replace(
            agent,
            env=[variable for variable in agent.env if variable not in unset],
            env_files=[path for path in agent.env_files if path not in gone],
        )
        described = replace(self.description, agents={**self.description.agents, name: agent})
        return replace(self, description=described)

    def check_agents(self, *, only_warn: bool = False, names_agent: bool = False) -> None:
        """Raise an error if an agent cannot run. A service only warns, so that the others run.

        If the command line `names_agent`, another agent's unset variable is only a warning too.
        """
        agents_only.check_certificate(self.description.gateway)
        bridge = self.description.bridge or {}
        for name, agent in self.description.agents.items():
            risks = mode_warnings.check_agent(
                name, agent.runner, bridge, is_exposed=not agent.sandbox
            )
            for risk in risks:
                print_warning(f"{risk.check}: {risk.text}", risk.hint)
            try:
                if self._needs_work_folder(name):
                    replace(agent, directory="/").check()  # `store` creates its folder later
                else:
                    agent.check()
                missing_keys.warn_of_recipient(name, agent)
                sandboxes.warn_of_hidden(name, agent)
                isolation.announce_limits(name, agent, self.directory, self.briefing)
                forges.warn_of_other_readers(name, self.description.agents)
                unattended.announce_freedom(name, agent, bridge, self.briefing)
                sandboxes.announce_sharing(name, self.description, self.directory, self.briefing)
            except (CorralError, OSError) as error:
                is_other_agent = names_agent and name != self.program_agent
                if only_warn or (is_other_agent and _list_unset(agent)):
                    print_warning(f"agent {name}: {error}")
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
                    print_warning(f"{key}: {path} does not exist, or you cannot reach it")

    def _needs_work_folder(self, name: str) -> bool:
        """The default folder is created once. An empty one must not replace one that has moved."""
        folder = self.directory / description.WORK_FOLDER / name
        is_default = self.description.agents[name].directory == str(folder)
        return is_default and not os.path.lexists(_locate_mark(folder))

    def store(self, *, save: bool) -> None:
        """Write what the next start needs. The caller holds the deployment's lock."""
        path = self.file.path
        for name, agent in self.description.agents.items():
            if self._needs_work_folder(name):
                _create_work_folder(Path(agent.directory))
        missing_keys.record_keyless(self.description.agents, self.directory)
        sandboxes.store_plans(self.description.agents, self.directory)
        if self.file.generated and (own := self.description.agents.get(agent_host.AGENT_NAME)):
            text = own_agent.format_agent(own)
            config_files.write_generated(self.directory / own_agent.FILE_NAME, text)
        if save:
            _save(self.file, self.tables, self.directory, is_exposed=self.is_exposed)
        elif self.file.generated:
            text = toml_text.format_tables(_order(self.stored), NAMED_TABLES)
            config_files.write_generated(path, HEADER + text)
        if not _is_last_file(path, self.directory):
            hand_edits.delete_record(self.directory)
        hand_edits.record_flag_lists(self.directory, self.flag_lists)
        if not save and self.stored != self.tables:
            print_note(f"these options apply to this start only; --save writes them to {path}")
        self._record_file_in_use(save=save)
        self.briefing.store(self.directory)

    def _record_file_in_use(self, *, save: bool) -> None:
        """Let the next start find this file, or a copy if it is outside the deployment."""
        path = self.file.path
        link = self.directory / LINK_NAME
        if self.file.is_copy and self.is_exposed:
            write_private(self.directory / GONE_NAME, "")
        elif not self.file.is_copy:
            (self.directory / GONE_NAME).unlink(missing_ok=True)
        if path == self.directory / FILE_NAME:
            if save or (not self.file.generated and config_files.is_generated(path)):
                config_files.hand_over(path)
            link.unlink(missing_ok=True)
            (self.directory / COPY_NAME).unlink(missing_ok=True)
        else:
            text = toml_text.format_tables(self.tables if save else self.stored, NAMED_TABLES)
            write_private(self.directory / COPY_NAME, text)
            write_private(link, f"{path}\n")


def _list_unset(agent: OwnAgent) -> list[str]:
    return [name for name in agent.env if name not in os.environ]


def _is_last_file(path: Path, directory: Path) -> bool:
    """Whether the last start used this file. If its file is gone, it has probably moved here."""
    last = find_path(directory)
    return not os.access(last, os.F_OK) or last.resolve() == path.resolve()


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
    `writable` is what existing sandboxes can write. `--sandbox-tools` must not look there.
    """
    tables = copy.deepcopy(file.tables)
    program = flags.read_program(given, command)
    name = _choose_agent(given, file, has_program=bool(program))
    table = _recall_agent(given, file, name, program, amends=amends)
    saved = copy.deepcopy(file.recall())
    saved.setdefault("agents", {}).setdefault(name, {}).update(copy.deepcopy(table))
    _patch_agent(given, file, name, table, program, amends=amends)
    if table:
        tables.setdefault("agents", {})[name] = table
    if getattr(given, "sandbox_tools", False):
        local = description.read_local_agents(tables, file.path.parent, given.dir)
        readable = local[name].sandbox_readable if name in local else ()
        sandbox_tools.add_tools(table, local.values(), [given.dir, *writable], readable)
    for other, table in tables.get("agents", {}).items():
        if getattr(given, "isolate", None) and not table.get("isolate"):
            print_warning(f"--isolate applies to {name}; the agent {other} is not isolated")
        elif getattr(given, "sandbox", None) and not agents.has_sandbox(table):
            print_warning(f"--sandbox applies to {name}; the agent {other} has no sandbox")
    lists = {f"agents.{name}.{key}": entries for key, entries in flags.read_lists(given).items()}
    if given.allow:
        lists[saved_lists.SENDERS] = list(given.allow)
    named = name if program else None
    combined = _combine(given, file, tables, named, lists, saved=saved, amends=amends)
    if amends:
        removed = saved_lists.find_removed(saved, tables, lists, file.path.parent)
        combined = replace(combined, removed=removed, flagged_agent=name)
    if saved_lists.SENDERS in combined.removed:
        first = accounts.find_first_person(saved, combined.description.default_agent)
        combined = replace(combined, former_operator=first)

    paths = (*writable, *sandboxes.list_writable(combined.description.agents.values()))
    folders = [Path(os.path.realpath(path)) for path in paths]
    is_exposed = not file.generated and bool(folders) and passes_through(file.path, folders)
    if not getattr(given, "check", False):  # which explains everything
        combined = replace(combined, briefing=Briefing.read(given.dir))
    return replace(combined, program_agent=name if program else "", is_exposed=is_exposed)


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


def _recall_agent(
    given: argparse.Namespace, file: ConfigFile, name: str, program: Tables, *, amends: bool
) -> Tables:
    """Return the agent's table with its new program. It is empty if there is no agent."""
    old = file.recall().get("agents", {}).get(name, {})
    table: Tables = copy.deepcopy(old)
    if file.generated and not program:
        table = last_start.import_agent_table(given.dir, table)
    elif file.generated:
        table = {key: table[key] for key in table if amends and key in agents.PROGRAM_KEYS}
    if program:
        saved_to = file.path if amends else None
        if getattr(given, "unattended", False):
            unattended.drop_reviewed_mode(table)
        table = flags.patch_program(table, program, name, file.path.parent, saved_to)
    if table and agents.has_sandbox(old) and (program or not agents.has_sandbox(table)):
        table |= {key: old[key] for key in own_agent.SANDBOX_KEYS if key in old}
        if given.sandbox is None and not getattr(given, "isolate", None):
            print_note("the agent keeps its sandbox; --no-sandbox ends it")
    return table


def _patch_agent(
    given: argparse.Namespace,
    file: ConfigFile,
    name: str,
    table: Tables,
    program: Tables,
    *,
    amends: bool,
) -> None:
    """Apply the other flags to the agent's table."""
    named = flags.patch_settings(table, given, merges=amends or not file.generated)
    replaces_hosts = "allowed_hosts" in named and not getattr(given, "add", False)
    if replaces_hosts and (file.generated or not amends):  # otherwise `_merge_lists` does it
        old = file.recall().get("agents", {}).get(name, {})
        _keep_saved_hosts(old, table, name, file.path, given.dir)
    # Tell the user which saved keys a new program inherits.
    named |= {*program, *own_agent.SANDBOX_KEYS, *agents.BRIDGE_KEYS}
    if table.get("working_directory") == str(Path.cwd()):
        named.add("working_directory")
    kept = [key for key in table if key not in named]
    if program and kept:
        print_note(f"agents.{name} keeps {', '.join(kept)} from {file.path}")


def _keep_saved_hosts(old: Tables, table: Tables, name: str, path: Path, directory: Path) -> None:
    """--allow-host replaces the hosts of earlier flags, but none from `corral sandbox`."""
    setting = f"agents.{name}.allowed_hosts"
    from_flags = hand_edits.read_flag_lists(directory).get(setting, [])
    named = [*from_flags, *table["allowed_hosts"]]
    if kept := [host for host in old.get("allowed_hosts", ()) if host not in named]:
        table["allowed_hosts"] += kept
        print_note(f"{setting} keeps {', '.join(kept)}; to remove an entry, edit {path}")


def _patch_matrix_tables(
    given: argparse.Namespace, file: ConfigFile, tables: Tables, agent: str | None, *, amends: bool
) -> None:
    saved = file.recall() if amends else file.tables
    old = saved.get("agents", {}).get(A2A_NAME, {})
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
    saved: Tables,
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

    record = _merge_lists(given, file, saved, tables, lists, amends=amends)
    if amends:
        model_keys.keep_only_keys(saved, tables, record, file.path, given.dir)
    if file.generated:  # which remembers its agent's lists
        for setting in lists.keys() - {saved_lists.SENDERS}:
            hand_edits.find_list(stored, setting)[:] = hand_edits.find_list(tables, setting)

    last_start.check_folder(given.dir, tables)
    has_accounts = bool(accounts.list_accounts(tables))
    if file.generated and has_accounts:
        accounts.remember(stored, tables)
    if file.generated and "synapse_database" in tables:
        stored["synapse_database"] = tables["synapse_database"]
    # An error names the file only if a person wrote it and no flag has changed its tables.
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
    return Configuration(given.dir, file, stored, tables, described, record)


def _merge_lists(
    given: argparse.Namespace,
    file: ConfigFile,
    saved: Tables,
    tables: Tables,
    lists: hand_edits.FlagLists,
    *,
    amends: bool,
) -> hand_edits.FlagLists:
    """Put back the `saved` entries that the flags' `lists` do not replace. Return the record."""
    is_lasting = amends or file.generated
    recorded = {}
    if is_lasting and _is_last_file(file.path, given.dir):
        recorded = hand_edits.read_flag_lists(given.dir)
    if getattr(given, "add", False):
        saved_lists.check_addition(saved, lists, file.path)
        record = hand_edits.keep_all_entries(saved, tables, lists, recorded, file.path.parent)
        return record if is_lasting else {}
    if not is_lasting:
        return {}
    may_ask = amends and getattr(given, "may_ask", False)
    return hand_edits.keep_added_entries(
        file.tables, tables, lists, recorded, file.path, may_ask=may_ask
    )


def configure_agent(given: argparse.Namespace, agent: OwnAgent | None) -> Configuration:
    """Like `configure`, for options that a program built without the command line."""
    tables: Tables = {}
    if agent:
        tables["agents"] = {agent_host.AGENT_NAME: agents.describe_agent(agent)}
    file = ConfigFile(given.dir / FILE_NAME, {}, generated=True)
    with_bridge = argparse.Namespace(**(vars(given) | {"bridge": True}))
    return _combine(with_bridge, file, tables, agent=None, lists={}, saved={})


def add_allowed_hosts(directory: Path, name: str, hosts: Sequence[str]) -> None:
    """Save further hosts of an isolated agent. Raises `ConfigError`."""
    file = ConfigFile.find(directory)
    tables = file.recall()
    table = tables.get("agents", {}).get(name, {})
    if not table.get("isolate"):
        raise ConfigError(f"{file.path} does not isolate {name}", hint="start it with --save")
    table["allowed_hosts"] = list(dict.fromkeys([*table.get("allowed_hosts", ()), *hosts]))
    if file.generated:
        text = toml_text.format_tables(_order(tables), NAMED_TABLES)
        config_files.write_generated(file.path, HEADER + text)
    else:
        _save(file, tables, directory, is_exposed=file.path.parent != directory)


def _create_work_folder(folder: Path) -> None:
    with suppress(FileExistsError):  # a link to a disk that is not mounted
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        _locate_mark(folder).touch(mode=0o600)


def _locate_mark(work_folder: Path) -> Path:
    """Return the file that records that the work folder was created once."""
    return work_folder.with_name(f".{work_folder.name}.created")


def _save(file: ConfigFile, tables: Tables, directory: Path, *, is_exposed: bool) -> None:
    """`is_exposed` says that a sandboxed agent can write the files beside this one."""
    path = file.path
    is_new = file.generated or not path.exists()
    old = "" if is_new else files.read_text(path)
    body = toml_text.update_text(old.removeprefix(HEADER), _order(tables), NAMED_TABLES)
    text = HEADER + body if is_new or old.startswith(HEADER) else body
    if not is_new and "\r\n" in files.read_text(path, keep_newlines=True):
        text = text.replace("\n", "\r\n")
    try:
        if any(comment not in text for comment in re.findall(r"#.*", old)):
            previous = directory / f"{FILE_NAME}.old" if is_exposed else Path(f"{path}.old")
            write_private(previous, old)
            print_note(f"some comments are kept only in {previous}")
        if is_exposed and not is_new:
            _overwrite(path, text)
        else:
            write_private(path.resolve(), text)
    except OSError as error:
        raise ConfigError(f"cannot write {path}: {error.strerror}") from None
    print_note(f"saved {path}")


def _overwrite(path: Path, text: str) -> None:
    """A running sandbox has this very file mounted read-only, and could write a replacement.

    Space is reserved first, and one write covers all the old text, so that neither a full disk nor
    a kill leaves a mixture.
    """
    data = text.encode()
    with path.open("r+b", buffering=0) as file:
        size = file.seek(0, os.SEEK_END)
        while size < len(data):
            size += file.write(b"\n" * (len(data) - size))
        file.seek(0)
        file.write(data.ljust(size, b"\n"))
        file.truncate(len(data))
        os.fsync(file)


def _order(tables: Tables) -> Tables:
    return {key: tables[key] for key in TOP_KEYS if key in tables}


@contextmanager
def _naming_file(path: Path) -> Iterator[None]:
    try:
        yield
    except ConfigError as error:
        raise ConfigError(error.message, hint=f"in {path}") from None
