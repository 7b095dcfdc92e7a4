"""Agents on ordinary Matrix accounts: their keys in `corral.toml`."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from corral.bridge.limits import AllowList
from corral.core.errors import ConfigError
from corral.local.config.toml_text import Tables

PASSWORD: Final = "account_password_file"  # noqa: S105
TOKEN: Final = "account_token_file"  # noqa: S105
BRIDGE_KEYS: Final = ("allowed_senders", "homeserver_url")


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


def check_tables(tables: Tables) -> None:
    if keys := tables.keys() & {"synapse", "synapse_database"}:
        raise ConfigError(f"{keys.pop()}: no Synapse runs here when the agents have accounts")
    for name, table in tables["agents"].items():
        if "account" not in table:
            raise ConfigError(
                f"agents.{name}.account: give every agent an account, or none of them"
            )
