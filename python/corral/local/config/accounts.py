"""Agents on ordinary Matrix accounts: their flags and their keys in `corral.toml`."""

import argparse
import copy
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from corral.bridge.config.account_settings import USER_ID
from corral.bridge.limits import AllowList
from corral.core.errors import ConfigError, UsageError
from corral.local.config import agents
from corral.local.config.paths import locate
from corral.local.config.toml_text import Tables
from corral.local.stack import agent_host, own_agent
from corral.local.stack.bridge import A2A_NAME
from corral.local.stack.bridge import AGENT_NAME as ECHO

PASSWORD: Final = "account_password_file"  # noqa: S105
TOKEN: Final = "account_token_file"  # noqa: S105
AGENT_KEYS: Final = ("account", PASSWORD, TOKEN)
BRIDGE_KEYS: Final = ("allowed_senders", "homeserver_url")
FLAGS: Final = ("account", "password_file", "token_file", "homeserver", "allow")


def add_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group(
        "with an account on any Matrix server",
        "No Synapse runs here. Without a password or token file, the password is asked for once.",
    )
    add = group.add_argument
    add_secret = group.add_mutually_exclusive_group().add_argument
    add(
        "--account",
        type=_parse_user_id,
        metavar="USER",
        help="the agent's Matrix account, not your own",
    )
    add_secret("--password-file", type=Path, metavar="FILE", help="the account's password")
    add_secret("--token-file", type=Path, metavar="FILE", help="an access token instead")
    add(
        "--allow",
        action="append",
        type=_parse_user_id,
        metavar="USER",
        help="who may use the agent, such as @me:example.org; repeatable",
    )
    add("--take-over", action="store_true", help="take the accounts from another deployment, once")
    add("--homeserver", type=own_agent.http_url, metavar="URL", help="default: from .well-known")
    add(
        "--replace-cross-signing",
        action="append",
        nargs="?",
        type=_parse_user_id,
        metavar="USER",
        help="replace the keys that an app gave this account, once; repeatable",
    )


def _parse_user_id(text: str) -> str:
    if not (re.fullmatch(USER_ID, text) and text.isprintable()):
        raise argparse.ArgumentTypeError("expected a whole user id, such as @name:example.org")
    return text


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


def list_consents(given: argparse.Namespace, accounts: Mapping[str, str], agent: str) -> list[str]:
    """Return the accounts that `--replace-cross-signing` names.

    Alone, it means the account of `agent`, or else the first one.
    """
    if given.replace_cross_signing and not accounts:
        raise UsageError("--replace-cross-signing needs --account")
    consents = []
    for named in given.replace_cross_signing or ():
        user_id = named or given.account or accounts.get(agent) or next(iter(accounts.values()))
        if user_id not in accounts.values():
            raise UsageError(
                f"--replace-cross-signing: no agent has the account {user_id}",
                hint=f"name one of {', '.join(accounts.values())}",
            )
        consents.append(user_id)
    return consents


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


def apply_flags(
    tables: Tables,
    given: argparse.Namespace,
    named: str | None,
    remembered: Tables | None,
    *,
    amends: bool,
) -> None:
    """Give an account to the `named` agent, or else to its holder or the first agent.

    `remembered` are the tables of the last start, if the file is generated. `--account` replaces
    what they say about the account, unless it `amends` them, and the other flags amend it.
    """
    flags = {flag: value for flag in FLAGS if (value := getattr(given, flag, None))}
    existing = list_accounts(tables if remembered is None else remembered)
    if not existing and "account" not in flags:
        if flags:
            first_flag = next(iter(flags)).replace("_", "-")
            raise UsageError(f"--{first_flag} needs --account")
        return
    bridge = tables.setdefault("bridge", {})
    entries = tables.setdefault("agents", {})
    if remembered is None:
        name = named or find_holder(tables, flags.get("account")) or next(iter(entries), ECHO)
        if name != ECHO and named and _is_demo(entries.get(ECHO)):  # it takes the demo's place
            entries[name] = entries.pop(ECHO) | entries[name]
    else:
        with_account = amends or "account" not in flags
        name = _recall_agent(tables, named, remembered, with_account=with_account)
    _set_account(entries.setdefault(name, {}), bridge, flags)
    is_closed = bridge.get("allowed_senders") or entries[name].get("allowed_senders")
    if "account" in flags and not is_closed:
        raise UsageError(
            "--account needs --allow: otherwise anybody could use your agent",
            hint="add your own Matrix account, such as --allow @me:example.org",
        )


def _is_demo(table: Mapping[str, Any] | None) -> bool:
    return table is not None and not agents.runs_here(table) and "url" not in table


def _recall_agent(
    tables: Tables, named: str | None, remembered: Tables, *, with_account: bool
) -> str:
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
            server = {key: value for key, value in previous.items() if key not in AGENT_KEYS}
            entries[name] = server | entries.get(name, {})
    if with_account:
        entries[name] = entries.get(name, {}) | _select(previous, AGENT_KEYS)
        for key, value in _select(remembered["bridge"], BRIDGE_KEYS).items():
            tables["bridge"].setdefault(key, value)
    tables.pop("demo", None)
    return name


def _set_account(agent: Tables, bridge: Tables, flags: Mapping[str, Any]) -> None:
    """A password or token is never sent to the server of another account."""
    old = agent.get("account")
    new = flags.get("account", old)
    is_other_account = old is not None and old != new
    if "password_file" in flags or "token_file" in flags or is_other_account:
        agent.pop(PASSWORD, None)
        agent.pop(TOKEN, None)
    if is_other_account:
        agent.pop("replace_cross_signing", None)
    if old and _read_server_name(old) != _read_server_name(new):
        bridge.pop("homeserver_url", None)
    for flag, table, key in (
        ("account", agent, "account"),
        ("password_file", agent, PASSWORD),
        ("token_file", agent, TOKEN),
        ("allow", bridge, "allowed_senders"),
        ("homeserver", bridge, "homeserver_url"),
    ):
        if value := flags.get(flag):
            table[key] = locate(value) if isinstance(value, Path) else value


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
