"""The generated JSON files that a person has edited, which a start uses as they are."""

from pathlib import Path
from typing import Final

from corral.bridge.settings import BridgeSettings
from corral.core import files
from corral.cowboy.config import load_sources
from corral.gateway.settings import GatewaySettings
from corral.local.config.agents import check_keys
from corral.local.config.read import naming_file
from corral.local.servers import config_files

GENERATED: Final = (
    "bridge.json",
    "synapse/homeserver.json",
    "agents/gateway/gateway.json",
    "agents/config/*/sources.json",
    "gateway/gateway.json",
    "config/*/sources.json",
)
FIELDS: Final = {
    "bridge.json": BridgeSettings.model_fields,
    "gateway.json": GatewaySettings.model_fields,
}


def list_edited(directory: Path) -> list[Path]:
    generated: list[Path] = []
    for pattern in GENERATED:
        generated += directory.glob(pattern)
    return [path for path in generated if config_files.edited(path)]


def check_edited(directory: Path) -> None:
    """Raise `ConfigError` for broken JSON, an unknown top-level key, or an invalid source."""
    for path in list_edited(directory):
        config = files.read_config(path)
        if path.name == "sources.json":
            load_sources(path)
        elif fields := FIELDS.get(path.name):
            keys = [key for key in config if key.removesuffix("_file") not in fields]
            with naming_file(path):
                check_keys(keys, fields)
