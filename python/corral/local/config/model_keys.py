"""Keep an agent's only model credential when `--env` or `--env-file` replaces its list."""

import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from corral.core.env_files import read_env_file
from corral.core.errors import CorralError
from corral.local.config import description
from corral.local.config.edits import Patch
from corral.local.config.paths import locate
from corral.local.config.read import FlagLists
from corral.local.config.saved_lists import find_list
from corral.local.config.toml_text import Tables
from corral.local.stack.location import HOMES_FOLDER
from corral.local.stack.own_agent import OwnAgent
from corral.runner.vendors.default import Vendor
from corral.runner.vendors.providers import find_key_provider, select_variables
from corral.runner.vendors.registry import find_command_vendor, find_vendor


def keep_only_keys(old: Tables, new: Tables, record: FlagLists, patch: Patch) -> list[str]:
    """Put such entries back into the `new` tables. Return the variables that they pass.

    They stay in the flags' `record`, so that a later flag with another key replaces them.
    """
    directory = patch.directory
    values = patch.saved_variables | {name: value for name, value in os.environ.items() if value}
    kept = []
    for name, agent in description.read_local_agents(new, patch.folder, directory).items():
        table = new["agents"][name]
        env_files = find_list(old, f"agents.{name}.env_files")
        before = replace(
            agent,
            env=find_list(old, f"agents.{name}.env"),
            env_files=[locate(file, patch.folder) for file in env_files],
        )
        if before == agent:
            continue
        vendor = find_command_vendor(agent.runner.get("command", ()))
        if not vendor.keyword:
            vendor = find_vendor(table.get("preset", ""))
        home = directory / HOMES_FOLDER / name if agent.sandbox else Path.home()
        lost = _list_lost(vendor, before, agent, values, home)
        kept += lost
        for key, entries in _find_holders(lost, before, agent).items():
            setting = f"agents.{name}.{key}"
            table[key] = [*entries, *table.get(key, ())]
            record[setting] = [*entries, *record.get(setting, ())]
            reason = "because its model may have no other key"
            patch.note_kept(setting, f"{', '.join(entries)}, {reason}")
    return kept


def read_env_files(*paths: str) -> dict[str, str]:
    """Leave out the unreadable files, which the agent's own check reports."""
    variables: dict[str, str] = {}
    for path in paths:
        with suppress(CorralError, OSError):
            variables |= read_env_file(Path(path))
    return variables


def _list_lost(
    vendor: Vendor, before: OwnAgent, after: OwnAgent, values: Mapping[str, str], home: Path
) -> list[str]:
    """Return the keys that nothing replaces, and the variables that send them to their server."""
    old = _collect_variables(before, values, home)
    new = _collect_variables(after, values, home)
    folder = Path(after.directory)
    keys = vendor.list_model_keys(old, folder)
    remaining = vendor.list_model_keys(new, folder)
    if after.is_chat:
        keys = select_variables("OPENAI_API_KEY", old)
        remaining = select_variables("OPENAI_API_KEY", new)
    elif not vendor.provider:  # it can use any provider, and another one's key may be for a tool
        providers = {find_key_provider(key) for key in keys}
        remaining = [key for key in remaining if find_key_provider(key) in providers]
    if remaining or not keys:
        return []
    needed = [*keys, *select_variables(vendor.server_variables, old)]
    return [name for name in needed if not new.get(name)]


def _collect_variables(agent: OwnAgent, values: Mapping[str, str], home: Path) -> dict[str, str]:
    variables = {"HOME": str(home)} | read_env_files(*agent.env_files)
    variables |= {name: values[name] for name in agent.env if name in values}
    return {**variables, **agent.runner.get("environment", {})}


def _find_holders(lost: list[str], before: OwnAgent, after: OwnAgent) -> dict[str, list[str]]:
    """Return the removed entries that passed these variables, by their list's key."""
    names = [name for name in before.env if name in lost and name not in after.env]
    from_files = set(lost).difference(names)
    removed = [path for path in before.env_files if path not in after.env_files]
    paths = [path for path in removed if from_files.intersection(read_env_files(path))]
    return {key: entries for key, entries in (("env", names), ("env_files", paths)) if entries}
