"""Apply edits to the bridge's tables of a `corral.toml`, and to an agent with a URL."""

import copy
from typing import Final

from corral.local.config import account_patch, accounts, agents
from corral.local.config.description import BRIDGE_DEFAULTS, NAMED_TABLES, REMOVABLE
from corral.local.config.edits import Edit, Patch, Target
from corral.local.config.toml_text import Tables, omit
from corral.local.stack.bridge import A2A_NAME

# The beginnings of the keys that are unsafe with another server.
_SERVER_PREFIXES: Final = ("token_", "api_key_", "oauth_", "idempotent", "endpoint")


def patch_bridge(tables: Tables, agent: str, patch: Patch) -> None:
    """The named `agent` gets the account and new jobs."""
    saved = patch.file.tables if patch.amends else patch.file.written
    old = saved.get("agents", {}).get(A2A_NAME, {})
    if has_server := bool(patch.select(Target.SERVER)):
        entries = tables.setdefault("agents", {})
        entries[A2A_NAME] = _patch_server(entries.get(A2A_NAME, copy.deepcopy(old)), patch)
    if patch.bridge:
        _patch_settings(tables, agent, patch)
    account_patch.patch_account(tables, agent, patch)
    if has_server and not old and not accounts.list_accounts(tables):  # an account has its own name
        tables["agents"][A2A_NAME].setdefault("display_name", A2A_NAME.capitalize())


def _patch_server(table: Tables, patch: Patch) -> Tables:
    """Apply `--a2a` and its options. One server's credentials are never sent to another."""
    changes = patch.read(Target.SERVER)
    table = omit(table, agents.PROGRAM_NAMING_KEYS)
    invalid = [key for key in table if key in agents.PROGRAM_KEYS]
    if "url" in table and _read_origin(table["url"]) != _read_origin(changes["url"]):
        invalid += [key for key in table if key.startswith(_SERVER_PREFIXES) and key not in changes]
    return patch.leave_out(table, invalid, A2A_NAME, "cannot be kept for the new server") | changes


def _read_origin(url: object) -> list[str]:
    """Return the parts of a URL before its path."""
    return str(url).lower().split("/")[:3]


def _patch_settings(tables: Tables, agent: str, patch: Patch) -> None:
    tables.setdefault("bridge", {})
    tables |= patch.read(Target.TOP)
    for edit in patch.select(Target.JOB):
        kind, name = edit.parents
        new = {"agent": agent} if agent else {}  # without one, it gets the file's first agent
        tables.setdefault(kind, {}).setdefault(name, new)[edit.key] = edit.value
    declared = {key: set(tables.get(key, ())) for key in NAMED_TABLES}
    for edit in patch.select(Target.BRIDGE):
        _set_nested(tables, edit)
    # One that only --bridge-setting declares has the bridge's own default: nobody approves.
    for key, person in (("schedules", "owner"), ("webhooks", "approver")):
        members = tables.get(key)
        if not isinstance(members, dict):
            continue
        for name, table in members.items():
            if name not in declared[key] and isinstance(table, dict):
                table.setdefault(person, False)


def _set_nested(tables: Tables, edit: Edit) -> None:
    path = (*edit.parents, edit.key)
    table = tables if path[0] in NAMED_TABLES else tables["bridge"]
    for parent in edit.parents:
        if not isinstance(table.get(parent), dict):
            table[parent] = {}
        table = table[parent]
    value = edit.value
    default = BRIDGE_DEFAULTS.get(".".join(path))
    if isinstance(value, dict) and isinstance(default, dict):
        value = dict.fromkeys(default) | value  # it replaces the whole default
    table.pop(edit.key, None)
    table |= _replace_nulls({edit.key: value})


def _replace_nulls(table: Tables) -> Tables:
    """TOML has no null. Write `false` where that removes a default, and drop the other nulls."""
    replaced: Tables = {}
    for key, value in table.items():
        if value is not None:
            replaced[key] = _replace_nulls(value) if isinstance(value, dict) else value
        elif key in REMOVABLE:
            replaced[key] = False
    return replaced
