"""Apply a command's edits to the tables of a `corral.toml`. A key that no flag names stays.

The read step has put all that earlier starts left into the `Patch`. Three rules look at the
machine, because they depend on the patched agent: `sandbox_tools`, `model_keys` and `unattended`.
"""

import copy
from dataclasses import dataclass

from corral.core.errors import UsageError
from corral.local.config import (
    account_patch,
    accounts,
    agent_patch,
    agents,
    bridge_patch,
    description,
    model_keys,
    sandbox_tools,
    saved_lists,
)
from corral.local.config.edits import Patch, Target
from corral.local.config.paths import keep_spellings
from corral.local.config.read import FlagLists, naming_file
from corral.local.config.saved_lists import find_list
from corral.local.config.toml_text import Tables, pick
from corral.local.stack.agent_host import AGENT_NAME
from corral.local.stack.bridge import A2A_NAME


@dataclass(frozen=True, kw_only=True)
class Patched:
    """The tables of one start, and what its flags have changed."""

    tables: Tables
    stored: Tables  # without the flags that only --save keeps
    previous: Tables  # before the flags
    flag_lists: FlagLists  # to record
    removed: FlagLists  # the saved entries that flags replace
    kept_variables: list[str]  # a model's only keys, which flags would have removed
    flagged_agent: str  # the agent that flags such as --env change
    program_agent: str  # the agent whose program is on the command line, if any
    named_agent: str  # the agent of --a2a, or else the same


def apply_patch(patch: Patch) -> Patched:
    """Run the rules in order. Raises `ConfigError` or `UsageError`."""
    file = patch.file
    name = _choose_agent(patch)
    table = agent_patch.patch_program(_recall_agent(name, patch), name, patch)
    previous = copy.deepcopy(file.tables)
    previous.setdefault("agents", {}).setdefault(name, {}).update(copy.deepcopy(table))
    tables = _patch_agent(table, name, patch)
    stored = copy.deepcopy(tables if file.generated else file.tables)
    if patch.bridge:
        stored.setdefault("bridge", {})

    program_agent = name if patch.select(Target.PROGRAM) else ""
    named_agent = A2A_NAME if patch.select(Target.SERVER) else program_agent
    bridge_patch.patch_bridge(tables, named_agent, patch)
    _patch_gateway(tables, patch)
    keep_spellings(file.written, tables, patch.folder)
    lists = saved_lists.collect_lists(name, patch)
    record = _merge_lists(previous, tables, lists, patch)
    kept = model_keys.keep_only_keys(previous, tables, record, patch) if patch.amends else []
    removed = saved_lists.find_removed(previous, tables, lists, patch.folder)
    if file.generated:
        _remember(stored, tables, lists)
    return Patched(
        tables=tables,
        stored=stored,
        previous=previous,
        flag_lists=record,
        removed=removed if patch.amends else {},
        kept_variables=kept,
        flagged_agent=name,
        program_agent=program_agent,
        named_agent=named_agent,
    )


def _choose_agent(patch: Patch) -> str:
    """Return the name of the agent that flags such as `--preset` and `--env` change."""
    with naming_file(patch.file.path):
        local = description.read_local_agents(patch.file.written, patch.folder, patch.directory)
    account = patch.read(Target.ACCOUNT).get("account")
    holder = account_patch.find_holder(patch.file.written, account)
    if holder and holder in local:
        return holder
    if patch.select(Target.PROGRAM) or AGENT_NAME in local:
        return AGENT_NAME
    return next(iter(local), AGENT_NAME)


def _recall_agent(name: str, patch: Patch) -> Tables:
    """Return the table that the edits start from. It is empty if there is no agent."""
    table = patch.recall_agent(name)
    if not patch.file.generated:
        return table
    if not patch.select(Target.PROGRAM):
        imported: Tables = patch.imported.get("agents", {}).get(name, {})
        return copy.deepcopy(imported)
    return pick(table, agents.PROGRAM_KEYS) if patch.amends else {}


def _patch_agent(table: Tables, name: str, patch: Patch) -> Tables:
    """Return the file's tables, with the edited table of the agent `name`."""
    replaces_hosts = "allowed_hosts" in patch.read(Target.AGENT) and not patch.adds
    table = agent_patch.patch_settings(table, name, patch)
    if replaces_hosts and (patch.file.generated or not patch.amends):  # else `_merge_lists` does it
        saved_lists.keep_offered_hosts(table, name, patch)
    tables = copy.deepcopy(patch.file.written | patch.imported)
    if table:
        tables.setdefault("agents", {})[name] = table
    if patch.finds_tools:
        sandbox_tools.add_tools(tables, name, patch)
    agent_patch.warn_of_other_agents(tables, name, patch)
    return tables


def _patch_gateway(tables: Tables, patch: Patch) -> None:
    if patch.agents_only:
        tables[description.AGENTS_ONLY] = True
    if settings := patch.read(Target.GATEWAY):
        if not patch.agents_only:
            raise UsageError("--listen, --tls and --no-tls need --agents-only")
        tables.setdefault("gateway", {}).update(settings)


def _merge_lists(previous: Tables, tables: Tables, lists: FlagLists, patch: Patch) -> FlagLists:
    """Put back the `previous` entries that the flags' `lists` do not replace. Return the record."""
    is_lasting = patch.amends or patch.file.generated
    record = {}
    if patch.adds:
        record = saved_lists.keep_all_entries(previous, tables, lists, patch)
    elif is_lasting:
        record = saved_lists.keep_added_entries(tables, lists, patch)
    return record if is_lasting else {}


def _remember(stored: Tables, tables: Tables, lists: FlagLists) -> None:
    """Add to a generated file's tables what the next start keeps of this one's."""
    if description.is_agents_only(tables):
        stored[description.AGENTS_ONLY] = True
    for setting in lists.keys() - {saved_lists.SENDERS}:
        find_list(stored, setting)[:] = find_list(tables, setting)
    if accounts.list_accounts(tables):
        account_patch.remember(stored, tables)
    stored |= pick(tables, ["synapse_database"])
