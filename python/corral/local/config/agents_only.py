"""A deployment of agents and their gateway, without a bridge: its rules."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from corral.core.errors import ConfigError, UsageError
from corral.gateway.certificates import load_context
from corral.local.config import agents
from corral.local.config.edits import Patch, Target
from corral.local.config.toml_text import Tables

KEY: Final = "agents_only"
_ELSEWHERE: Final = f"with {KEY}, this belongs in the corral.toml on the bridge's machine"


def is_set(tables: Mapping[str, Any]) -> bool:
    return tables.get(KEY) is True


def patch_gateway(tables: Tables, patch: Patch) -> Tables:
    settings = patch.read(Target.GATEWAY)
    if settings and not patch.agents_only:
        raise UsageError("--listen, --tls and --no-tls need --agents-only")
    if patch.agents_only:
        tables = tables | {KEY: True}
    if settings:
        tables["gateway"] = tables.get("gateway", {}) | settings
    return tables


def check_tables(tables: Tables) -> None:
    """Refuse what only a bridge applies. An ignored `allowed_senders` would admit everybody."""
    for key in tables:
        if key not in (KEY, "agents", "gateway"):
            raise ConfigError(f"{key}: {_ELSEWHERE}")
    for name, table in tables.get("agents", {}).items():
        if foreign := table.keys() & (agents.BRIDGE_KEYS - agents.PROGRAM_KEYS):
            raise ConfigError(f"agents.{name}.{min(foreign)}: {_ELSEWHERE}")


def check_certificate(gateway: Mapping[str, Any]) -> None:
    """Raise `ConfigError` if the gateway could not start with the operator's certificate."""
    if certificate := gateway.get("tls_cert_file"):
        key = gateway.get("tls_key_file")
        load_context(Path(certificate), Path(key) if key else None)
