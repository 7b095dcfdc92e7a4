"""Apply the flags of `corral up` to the tables of a `corral.toml`."""

import argparse
import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from corral.local.config import accounts, agents
from corral.local.config.description import BRIDGE_DEFAULTS, NAMED_TABLES, REMOVABLE
from corral.local.config.toml_text import Tables
from corral.local.stack.bridge import A2A_NAME
from corral.local.stack.own_agent import OwnAgent


def set_agent(tables: Tables, name: str, agent: OwnAgent, previous: OwnAgent | None) -> None:
    """Describe an agent. An unchanged key keeps its spelling, such as a relative path."""
    table = tables.setdefault("agents", {}).setdefault(name, {})
    old, new = agents.describe_agent(previous) if previous else {}, agents.describe_agent(agent)
    program_keys = {"preset", "command", "model_url", "model", "kind"}
    if any(old.get(key) != new.get(key) for key in program_keys):
        old = {}
        for key in table.keys() & {*agents.PROGRAM_KEYS, "url"}:
            del table[key]
    for key in old.keys() - new.keys():
        table.pop(key, None)
    table |= {key: value for key, value in new.items() if old.get(key) != value}


def apply_bridge_flags(tables: Tables, given: argparse.Namespace, agent: str | None) -> None:
    """`agent` gets the schedules and webhooks; None leaves them to the file's first agent."""
    tables.setdefault("bridge", {})
    if given.synapse_database:
        tables["synapse_database"] = given.synapse_database
    if given.a2a:
        old = tables.setdefault("agents", {}).get(A2A_NAME, {})
        account = {key: old[key] for key in accounts.AGENT_KEYS if key in old}
        tables["agents"][A2A_NAME] = account | read_a2a_flags(given)
    target = {"agent": agent} if agent else {}
    for name, schedule in getattr(given, "schedule", ()):
        tables.setdefault("schedules", {}).setdefault(name, {}).update(schedule | target)
    for name, _, prompt in (pair.partition("=") for pair in getattr(given, "webhook", ())):
        tables.setdefault("webhooks", {}).setdefault(name, {}).update({"prompt": prompt} | target)
    declared = {key: set(tables.get(key, ())) for key in NAMED_TABLES}
    for name, _, value in (pair.partition("=") for pair in getattr(given, "bridge_setting", ())):
        path = name.split(".")
        _set_nested(tables if path[0] in NAMED_TABLES else tables["bridge"], path, value)
    # One that only --bridge-setting declares has the bridge's own default: nobody approves.
    for key, person in (("schedules", "owner"), ("webhooks", "approver")):
        members = tables.get(key)
        for name, table in members.items() if isinstance(members, dict) else ():
            if name not in declared[key] and isinstance(table, dict):
                table.setdefault(person, False)


def read_a2a_flags(given: argparse.Namespace) -> dict[str, Any]:
    table: dict[str, Any] = {"url": given.a2a, "display_name": A2A_NAME.capitalize()}
    if given.a2a_token_file:
        table["token_file"] = str(given.a2a_token_file.absolute())
    for name, _, value in (setting.partition("=") for setting in given.a2a_setting):
        table[name] = value.split() if name == "oauth_scopes" else _locate(name, value)
    return table


def _set_nested(table: Tables, path: Sequence[str], text: str) -> None:
    *parents, key = path
    for parent in parents:
        if not isinstance(table.get(parent), dict):
            table[parent] = {}
        table = table[parent]
    try:
        value = json.loads(text)
    except ValueError:
        value = _locate(key, text)
    if isinstance(value, dict) and isinstance(default := BRIDGE_DEFAULTS.get(".".join(path)), dict):
        value = dict.fromkeys(default) | value  # it replaces the whole default
    table.pop(key, None)
    table |= _replace_nulls({key: value})


def _replace_nulls(table: Tables) -> Tables:
    replaced: Tables = {}
    for key, value in table.items():
        if value is not None:
            replaced[key] = _replace_nulls(value) if isinstance(value, dict) else value
        elif key in REMOVABLE:
            replaced[key] = False
    return replaced


def _locate(key: str, text: str) -> str:
    return str(Path(text).absolute()) if key.endswith("_file") else text
