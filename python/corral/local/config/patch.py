"""Apply a command's edits to the tables of a `corral.toml`. A key that no flag names stays.

The rules are in `agent_patch`, `bridge_patch` and `saved_lists`. This module runs them in order,
and gives them what they need from the disk.
"""

import copy
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

from corral.local.config import (
    accounts,
    agent_patch,
    agents,
    agents_only,
    bridge_patch,
    description,
    hand_edits,
    last_start,
    model_keys,
    sandbox_tools,
    sandboxes,
    saved_lists,
)
from corral.local.config.configuration import Configuration
from corral.local.config.edits import Patch, Target
from corral.local.config.hand_edits import FlagLists, find_list
from corral.local.config.paths import resolve_all
from corral.local.config.read import ConfigFile, is_last_file, naming_file, read_flag_lists
from corral.local.config.toml_text import Tables, pick
from corral.local.stack.agent_host import AGENT_NAME
from corral.local.stack.bridge import A2A_NAME
from corral.runner.sandbox.programs import passes_through


def configure(file: ConfigFile, patch: Patch, writable: Sequence[Path] = ()) -> Configuration:
    """Apply the patch to its file. Raises `ConfigError` or `UsageError`.

    `writable` is what existing sandboxes can write. `--sandbox-tools` must not look there.
    """
    name = _choose_agent(patch)
    table = agent_patch.patch_program(_recall_agent(name, patch), name, patch)
    saved = copy.deepcopy(patch.recalled)
    saved.setdefault("agents", {}).setdefault(name, {}).update(copy.deepcopy(table))
    tables = _patch_agent(table, name, patch, writable)
    if file.generated and patch.bridge:
        tables |= last_start.import_tables(patch.directory)
    stored = copy.deepcopy(tables if file.generated else file.tables)
    if patch.bridge:
        stored.setdefault("bridge", {})

    program_agent = name if patch.select(Target.PROGRAM) else ""
    named_agent = A2A_NAME if patch.select(Target.SERVER) else program_agent
    tables = bridge_patch.patch_bridge(tables, named_agent, patch)
    tables = agents_only.patch_gateway(tables, patch)
    hand_edits.keep_spellings(file.tables, tables, file.path.parent)
    lists = saved_lists.collect_lists(name, patch)
    record = _merge_lists(saved, tables, lists, patch)
    last_start.check_folder(patch.directory, tables)
    if file.generated:
        _remember(stored, tables, lists)

    # An error names the file only if a person wrote it and no flag has changed its tables.
    with nullcontext() if file.generated or stored != tables else naming_file(file.path):
        described = description.describe(tables, file.path.parent, patch.directory)
    if file.generated and described.demo and not described.accounts:
        stored["demo"] = tables["demo"] = True
    if named_agent:
        described = replace(described, default_agent=named_agent)
    described = sandboxes.add_plans(described, patch.directory, file.path, patch.report)
    configuration = Configuration(
        patch.directory,
        file,
        stored,
        tables,
        described,
        flag_lists=record,
        program_agent=program_agent,
        is_exposed=_is_exposed(file, described, writable),
    )
    return _add_removals(configuration, saved, lists, name) if patch.amends else configuration


def _choose_agent(patch: Patch) -> str:
    """Return the name of the agent that flags such as `--preset` and `--env` change."""
    with naming_file(patch.path):
        local = description.read_local_agents(patch.written, patch.path.parent, patch.directory)
    holder = accounts.find_holder(patch.written, patch.read(Target.ACCOUNT).get("account"))
    if holder and holder in local:
        return holder
    if patch.select(Target.PROGRAM) or AGENT_NAME in local:
        return AGENT_NAME
    return next(iter(local), AGENT_NAME)


def _recall_agent(name: str, patch: Patch) -> Tables:
    """Return the table that the edits start from. It is empty if there is no agent."""
    table = patch.recall_agent(name)
    if not patch.generated:
        return table
    if not patch.select(Target.PROGRAM):
        return last_start.import_agent_table(patch.directory, table, patch.report)
    return pick(table, agents.PROGRAM_KEYS) if patch.amends else {}


def _patch_agent(table: Tables, name: str, patch: Patch, writable: Sequence[Path]) -> Tables:
    """Return the file's tables, with the edited table of the agent `name`."""
    replaces_hosts = "allowed_hosts" in patch.read(Target.AGENT) and not patch.adds
    table = agent_patch.patch_settings(table, name, patch)
    if replaces_hosts and (patch.generated or not patch.amends):  # else `_merge_lists` keeps them
        saved_lists.keep_offered_hosts(table, name, read_flag_lists(patch.directory), patch)
    tables = copy.deepcopy(patch.written)
    if table:
        tables.setdefault("agents", {})[name] = table
    if patch.finds_tools:
        local = description.read_local_agents(tables, patch.path.parent, patch.directory)
        readable = local[name].sandbox_readable if name in local else ()
        untrusted = [patch.directory, *writable]
        patch.report(sandbox_tools.add_tools(table, local.values(), untrusted, readable))
    agent_patch.warn_of_other_agents(tables, name, patch)
    return tables


def _merge_lists(saved: Tables, tables: Tables, lists: FlagLists, patch: Patch) -> FlagLists:
    """Put back the `saved` entries that the flags' `lists` do not replace. Return the record."""
    is_lasting = patch.amends or patch.generated
    recorded = {}
    if is_lasting and is_last_file(patch.path, patch.directory):
        recorded = read_flag_lists(patch.directory)
    record = {}
    if patch.adds:
        saved_lists.check_addition(saved, lists, patch.path)
        record = hand_edits.keep_all_entries(saved, tables, lists, recorded, patch.path.parent)
    elif is_lasting:
        record = hand_edits.keep_added_entries(tables, lists, recorded, patch)
    if patch.amends:
        model_keys.keep_only_keys(saved, tables, record, patch)
    return record if is_lasting else {}


def _remember(stored: Tables, tables: Tables, lists: FlagLists) -> None:
    """Add to a generated file's tables what the next start keeps of this one's."""
    if agents_only.is_set(tables):
        stored[agents_only.KEY] = True
    for setting in lists.keys() - {saved_lists.SENDERS}:
        find_list(stored, setting)[:] = find_list(tables, setting)
    if accounts.list_accounts(tables):
        accounts.remember(stored, tables)
    stored |= pick(tables, ["synapse_database"])


def _is_exposed(
    file: ConfigFile, described: description.Description, writable: Sequence[Path]
) -> bool:
    folders = resolve_all(writable) + sandboxes.list_writable(described.agents.values())
    return not file.generated and bool(folders) and passes_through(file.path, folders)


def _add_removals(
    configuration: Configuration, saved: Tables, lists: FlagLists, name: str
) -> Configuration:
    """Add the `saved` entries that the flags for the agent `name` have replaced."""
    folder = configuration.file.path.parent
    removed = saved_lists.find_removed(saved, configuration.tables, lists, folder)
    operator = None
    if saved_lists.SENDERS in removed:
        operator = accounts.find_first_person(saved, configuration.description.default_agent)
    return replace(configuration, removed=removed, flagged_agent=name, former_operator=operator)
