"""Write `corral.toml`, and the other files that the next start needs."""

import json
import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Final

from corral.core import files
from corral.core.diagnosis.findings import Finding
from corral.core.errors import ConfigError
from corral.local import hints
from corral.local.config import credentials, read, sandboxes, toml_text
from corral.local.config.configuration import Configuration, locate_mark, order_tables
from corral.local.config.description import NAMED_TABLES
from corral.local.config.homes import SET_ASIDE
from corral.local.config.read import ConfigFile
from corral.local.config.toml_text import Tables
from corral.local.servers import config_files
from corral.local.servers.redis import write_private
from corral.local.stack import agent_host, own_agent, shared_identity
from corral.local.stack.findings import Report, note
from corral.local.stack.own_agent import OwnAgent
from corral.runner.network.plan import LOGIN_SUFFIX
from corral.runner.planning.owners import Record, read_record, write_record
from corral.runner.sandbox.confinement import HomesPlan, SandboxPlan
from corral.runner.storage.directories import make_private

HEADER: Final = "# This deployment of `corral up`. Edit it and restart. Keep secrets in files.\n\n"


def store(configuration: Configuration, report: Report, *, save: bool) -> None:
    """`save` puts the flags into the file. The caller holds the deployment's lock."""
    directory = configuration.directory
    file = configuration.file
    _store_agents(configuration, report)
    if save:
        _save(file, configuration.tables, directory, report, is_exposed=configuration.is_exposed)
    elif file.generated:
        _generate(file, configuration.stored)
    _record_flag_lists(configuration)
    if not save and configuration.stored != configuration.tables:
        report(note(f"these options apply to this start only; --save writes them to {file.path}"))
    _record_file_in_use(configuration, save=save)
    if configuration.briefings != read.read_briefings(directory):
        write_private(directory / read.BRIEFINGS_NAME, json.dumps(configuration.briefings))


def _store_agents(configuration: Configuration, report: Report) -> None:
    directory = configuration.directory
    local = configuration.description.agents
    for name, agent in local.items():
        if configuration.needs_work_folder(name):
            _create_work_folder(Path(agent.directory))
    _record_keyless(local, directory)
    _store_plans(local, directory, report)
    if configuration.file.generated and (own := local.get(agent_host.AGENT_NAME)):
        config_files.write_generated(directory / own_agent.FILE_NAME, own_agent.format_agent(own))


def _create_work_folder(folder: Path) -> None:
    with suppress(FileExistsError):  # a link to a disk that is not mounted
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        locate_mark(folder).touch(mode=0o600)


def _record_keyless(agents: Mapping[str, OwnAgent], directory: Path) -> None:
    record = {}
    for name, agent in agents.items():
        if keyless := credentials.describe_keyless(agent):
            record[name] = asdict(keyless)
    if record:
        write_private(directory / credentials.RECORD_FILE, json.dumps(record))
    else:
        (directory / credentials.RECORD_FILE).unlink(missing_ok=True)


def _store_plans(agents: Mapping[str, OwnAgent], directory: Path, report: Report) -> None:
    """Create the private homes, and say what changes for an agent that had no sandbox."""
    stored = sandboxes.list_stored(directory)
    for name, agent in agents.items():
        if (plan := agent.sandbox_plan) is None:
            continue
        for folder in (plan.home.parent, plan.home):
            folder.mkdir(mode=0o700, exist_ok=True)
        if plan.homes:
            _store_homes(name, plan, plan.homes, report)
        if stored.pop(name, None) is None:
            report(_explain_change(name, plan, directory))
        write_private(plan.home.with_suffix(".json"), sandboxes.complete_plan(agent).format_json())
    # The remaining plans belong to agents that are gone or no longer have a sandbox.
    for path in stored.values():
        path.unlink()


def _explain_change(name: str, plan: SandboxPlan, directory: Path) -> Finding:
    command = hints.sandbox(directory, name)
    network = "" if plan.network else "The network stays open. "
    sessions = "" if plan.homes else "sessions, "
    advice = [] if plan.forges else [f"To let it push over SSH: {command} --ssh-key"]
    return note(
        f"{name} now runs in a sandbox, with the private home {plan.home}",
        f"Its earlier {sessions}logins and settings stay behind in {plan.user_home}, "
        "as do your git settings and SSH keys.",
        "Only Claude's deny and ask rules apply inside. "
        "--sandbox-instructions adds your instructions and skills.",
        *advice,
        f"To log in with a subscription: {command} --login",
        f"{network}What it writes in a project may later run outside the sandbox.",
    )


def _store_homes(name: str, plan: SandboxPlan, homes: HomesPlan, report: Report) -> None:
    """The record is written last, so the next start repeats this after a kill."""
    aside = homes.folder / SET_ASIDE
    record = Record(homes.owner, aside in homes.earlier, plan.user_home in homes.earlier)
    stored = read_record(homes.folder)
    make_private(homes.folder)
    if stored is None and record.was_shared:
        if not aside.exists():
            plan.home.rename(aside)
        plan.home.with_suffix(LOGIN_SUFFIX).unlink(missing_ok=True)
        for target in (plan.home, homes.common):
            shared_identity.copy_identity(plan, aside, target)
        files.sync_folder(plan.home.parent)
        finding = note(
            f"several people could write {name}'s home, so nobody inherits it; it is in {aside}",
            "The presets' conversations take their sessions along. Repeat any login.",
            f"Check {plan.workplaces[0]} for settings and hooks that others have left.",
        )
        report(finding)
    elif stored is None:
        shared_identity.copy_identity(plan, plan.home, homes.common)
    if stored != record:
        write_record(homes.folder, record)


def _record_flag_lists(configuration: Configuration) -> None:
    """The record describes one file, so another file starts without it."""
    directory = configuration.directory
    record = directory / read.FLAG_LISTS_NAME
    path = configuration.file.path
    if not read.is_last_file(path, directory):
        record.unlink(missing_ok=True)
    if lists := configuration.flag_lists:
        write_private(record, json.dumps(read.read_flag_lists(path, directory) | lists))


def _record_file_in_use(configuration: Configuration, *, save: bool) -> None:
    """Let the next start find this file, or a copy if it is outside the deployment."""
    directory = configuration.directory
    file = configuration.file
    if not file.loss:
        (directory / read.GONE_NAME).unlink(missing_ok=True)
    elif configuration.is_exposed:
        write_private(directory / read.GONE_NAME, "")
    if file.path == directory / read.FILE_NAME:
        if save or (not file.generated and config_files.is_generated(file.path)):
            config_files.hand_over(file.path)
        (directory / read.LINK_NAME).unlink(missing_ok=True)
        (directory / read.COPY_NAME).unlink(missing_ok=True)
    else:
        tables = configuration.tables if save else configuration.stored
        write_private(directory / read.COPY_NAME, toml_text.format_tables(tables, NAMED_TABLES))
        write_private(directory / read.LINK_NAME, f"{file.path}\n")


def add_allowed_hosts(directory: Path, name: str, hosts: Sequence[str], report: Report) -> None:
    """Save further hosts of an isolated agent. Raises `ConfigError`."""
    file = ConfigFile.find(directory)
    tables = file.tables
    table = tables.get("agents", {}).get(name, {})
    if not table.get("isolate"):
        raise ConfigError(f"{file.path} does not isolate {name}", hint="start it with --save")
    table["allowed_hosts"] = list(dict.fromkeys([*table.get("allowed_hosts", ()), *hosts]))
    _store_edit(file, tables, directory, report)


def save_check(directory: Path, name: str, project: str, command: str, report: Report) -> None:
    """Save the `check` of an agent's project. Raises `ConfigError`."""
    file = ConfigFile.find(directory)
    tables = file.tables
    projects = tables.get("agents", {}).get(name, {}).get("projects", {})
    if project not in projects:
        problem = f"{file.path} has no project {project} for {name}"
        raise ConfigError(problem, hint="set its check where you have set its path")
    projects[project]["check"] = command
    _store_edit(file, tables, directory, report)


def _store_edit(file: ConfigFile, tables: Tables, directory: Path, report: Report) -> None:
    if file.generated:
        _generate(file, tables)
    else:
        _save(file, tables, directory, report, is_exposed=file.path.parent != directory)


def _generate(file: ConfigFile, tables: Tables) -> None:
    text = toml_text.format_tables(order_tables(tables), NAMED_TABLES)
    config_files.write_generated(file.path, HEADER + text)


def _save(
    file: ConfigFile, tables: Tables, directory: Path, report: Report, *, is_exposed: bool
) -> None:
    """`is_exposed` says that a sandboxed agent can write the files beside this one."""
    path = file.path
    is_new = file.generated or not path.exists()
    old = "" if is_new else files.read_text(path)
    body = toml_text.update_text(old.removeprefix(HEADER), order_tables(tables), NAMED_TABLES)
    text = HEADER + body if is_new or old.startswith(HEADER) else body
    if not is_new and "\r\n" in files.read_text(path, keep_newlines=True):
        text = text.replace("\n", "\r\n")
    try:
        if any(comment not in text for comment in re.findall(r"#.*", old)):
            previous = directory / f"{read.FILE_NAME}.old" if is_exposed else Path(f"{path}.old")
            write_private(previous, old)
            report(note(f"some comments are kept only in {previous}"))
        if is_exposed and not is_new:
            _overwrite(path, text)
        else:
            write_private(path.resolve(), text)
    except OSError as error:
        raise ConfigError(f"cannot write {path}: {error.strerror}") from None
    report(note(f"saved {path}"))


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
