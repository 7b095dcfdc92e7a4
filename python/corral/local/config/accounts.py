"""Agents on ordinary Matrix accounts: their keys in `corral.toml`."""

import copy
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from corral.bridge.limits import AllowList
from corral.core.errors import ConfigError, UsageError
from corral.local.config import agents
from corral.local.config.edits import Patch, Target
from corral.local.config.toml_text import Tables, omit
from corral.local.stack import agent_host
from corral.local.stack.bridge import A2A_NAME
from corral.local.stack.bridge import AGENT_NAME as ECHO

PASSWORD: Final = "account_password_file"  # noqa: S105
TOKEN: Final = "account_token_file"  # noqa: S105
AGENT_KEYS: Final = ("account", PASSWORD, TOKEN)
BRIDGE_KEYS: Final = ("allowed_senders", "homeserver_url")
ONE_AGENT: Final = "--account is for one agent; give each its own account in corral.toml"


def list_accounts(tables: Mapping[str, Any]) -> dict[str, str]:
    """Return the accounts by agent, from a `corral.toml` or from the bridge's settings."""
    entries = tables.get("agents")
    if not isinstance(entries, Mapping):
        return {}
    return {
        name: str(entry["account"])
        for name, entry in entries.items()
        if isinstance(entry, Mapping) and "account" in entry
    }


def find_holder(tables: Tables, account: str | None) -> str | None:
    """Return the agent that has this account."""
    for name, user_id in list_accounts(tables).items():
        if user_id == account:
            return name
    return None


def locate_typed_password(directory: Path, account: str) -> Path:
    return directory / f"password-{quote(account, safe='@:', errors='replace')[:200]}"


def find_first_person(tables: Tables, agent: object) -> str | None:
    """Return the first person who may use the agent and is listed by their whole user id."""
    own = tables.get("agents", {}).get(str(agent), {})
    settings = [table.get("allowed_senders") for table in (tables.get("bridge", {}), own)]
    lists = [tuple(map(str, setting)) for setting in settings if isinstance(setting, list)]
    for patterns in lists:
        for person in patterns:
            if "*" not in person and all(AllowList(other).allows(person) for other in lists):
                return person
    return None


def patch_account(tables: Tables, named: str, patch: Patch) -> None:
    """Give an account to the `named` agent, or else to its holder or the first agent.

    In a generated file, `--account` replaces what the last start says about the account, unless the
    patch amends it. The other flags always amend it.
    """
    changes = patch.read(Target.ACCOUNT)
    if (
        not list_accounts(patch.recalled if patch.generated else tables)
        and "account" not in changes
    ):
        if edits := patch.select(Target.ACCOUNT):
            raise UsageError(f"{edits[0].flag} needs --account")
        return
    bridge = tables.setdefault("bridge", {})
    entries = tables.setdefault("agents", {})
    if patch.generated:
        if patch.select(Target.SERVER) and patch.select(Target.PROGRAM):
            raise UsageError(ONE_AGENT)
        with_account = patch.amends or "account" not in changes
        name = _recall_agent(tables, named, patch.recalled, with_account=with_account)
    else:
        name = named or find_holder(tables, changes.get("account")) or next(iter(entries), ECHO)
        if name != ECHO and named and _is_demo(entries.get(ECHO)):  # it takes the demo's place
            entries[name] = entries.pop(ECHO) | entries[name]
    _set_account(entries.setdefault(name, {}), bridge, changes)
    is_closed = bridge.get("allowed_senders") or entries[name].get("allowed_senders")
    if "account" in changes and not is_closed:
        raise UsageError(
            "--account needs --allow: otherwise anybody could use your agent",
            hint="add your own Matrix account, such as --allow @me:example.org",
        )


def _is_demo(table: Mapping[str, Any] | None) -> bool:
    return table is not None and not agents.runs_here(table) and "url" not in table


def _recall_agent(tables: Tables, named: str, remembered: Tables, *, with_account: bool) -> str:
    """Leave one agent in the tables: the named one, else the last one. Return its name."""
    entries = tables["agents"]
    last = next(iter(list_accounts(remembered)), None)
    previous = remembered["agents"][last] if last else {}
    own = agent_host.AGENT_NAME
    if named:
        name = named
    elif last == A2A_NAME:
        name = A2A_NAME
    elif own in entries:
        name = own
    else:
        name = ECHO
    if name == A2A_NAME:
        entries.pop(own, None)
        if not named:
            entries[name] = omit(previous, AGENT_KEYS) | entries.get(name, {})
    if with_account:
        entries[name] = entries.get(name, {}) | _select(previous, AGENT_KEYS)
        for key, value in _select(remembered.get("bridge", {}), BRIDGE_KEYS).items():
            tables["bridge"].setdefault(key, value)
    tables.pop("demo", None)
    return name


def _set_account(agent: Tables, bridge: Tables, changes: Tables) -> None:
    """A password or token is never sent to the server of another account."""
    old = agent.get("account")
    new = changes.get("account", old)
    is_other_account = old is not None and old != new
    if PASSWORD in changes or TOKEN in changes or is_other_account:
        agent.pop(PASSWORD, None)
        agent.pop(TOKEN, None)
    if is_other_account:
        agent.pop("replace_cross_signing", None)
    if old and _read_server_name(old) != _read_server_name(new):
        bridge.pop("homeserver_url", None)
    agent |= _select(changes, AGENT_KEYS)
    bridge |= _select(changes, BRIDGE_KEYS)


def _read_server_name(user_id: object) -> str:
    return str(user_id).partition(":")[2]


def remember(stored: Tables, tables: Tables) -> None:
    """Add to a generated file what the next start needs to use the same account and agent."""
    stored.pop("demo", None)
    stored["bridge"] = _select(tables["bridge"], BRIDGE_KEYS)
    before = stored.get("agents", {})
    stored["agents"] = {}
    for name in list_accounts(tables):
        table = copy.deepcopy(tables["agents"][name])
        table.pop("replace_cross_signing", None)
        kept = table if name == A2A_NAME else _select(table, AGENT_KEYS)
        stored["agents"][name] = before.get(name, {}) | kept


def check_tables(tables: Tables) -> None:
    if keys := tables.keys() & {"synapse", "synapse_database"}:
        raise ConfigError(f"{keys.pop()}: no Synapse runs here when the agents have accounts")
    for name, table in tables["agents"].items():
        if "account" not in table:
            raise ConfigError(
                f"agents.{name}.account: give every agent an account, or none of them"
            )


def _select(table: Mapping[str, Any], keys: tuple[str, ...]) -> Tables:
    return {key: table[key] for key in keys if key in table}
