"""Apply `--account` and its options to the tables of a `corral.toml`."""

import copy
from collections.abc import Mapping
from typing import Any, Final

from corral.core.errors import UsageError
from corral.local.config import agents
from corral.local.config.accounts import BRIDGE_KEYS, PASSWORD, TOKEN, list_accounts
from corral.local.config.edits import Patch, Target
from corral.local.config.toml_text import Tables, omit
from corral.local.stack.agent_host import AGENT_NAME
from corral.local.stack.bridge import A2A_NAME
from corral.local.stack.bridge import AGENT_NAME as ECHO

AGENT_KEYS: Final = ("account", PASSWORD, TOKEN)
ONE_AGENT: Final = "--account is for one agent; give each its own account in corral.toml"


def find_holder(tables: Tables, account: str | None) -> str | None:
    """Return the agent that has this account."""
    for name, user_id in list_accounts(tables).items():
        if user_id == account:
            return name
    return None


def patch_account(tables: Tables, named: str, patch: Patch) -> None:
    """Give an account to the `named` agent, or else to its holder or the first agent.

    In a generated file, `--account` replaces what the last start says about the account, unless the
    patch amends it. The other flags always amend it.
    """
    changes = patch.read(Target.ACCOUNT)
    known = list_accounts(patch.file.tables if patch.file.generated else tables)
    if not known and "account" not in changes:
        if edits := patch.select(Target.ACCOUNT):
            raise UsageError(f"{edits[0].flag} needs --account")
        return
    bridge = tables.setdefault("bridge", {})
    entries = tables.setdefault("agents", {})
    if patch.file.generated:
        if patch.select(Target.SERVER) and patch.select(Target.PROGRAM):
            raise UsageError(ONE_AGENT)
        with_account = patch.amends or "account" not in changes
        name = _recall_agent(tables, named, patch.file.tables, with_account=with_account)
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
    if named:
        name = named
    elif last == A2A_NAME:
        name = A2A_NAME
    elif AGENT_NAME in entries:
        name = AGENT_NAME
    else:
        name = ECHO
    if name == A2A_NAME:
        entries.pop(AGENT_NAME, None)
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


def _select(table: Mapping[str, Any], keys: tuple[str, ...]) -> Tables:
    """Unlike `pick`, this gives the order of `keys`, which the file then has."""
    return {key: table[key] for key in keys if key in table}
