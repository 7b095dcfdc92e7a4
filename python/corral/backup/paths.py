"""The state folders and units of a host that uses the NixOS modules."""

import json
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from corral import programs
from corral.backup.homes import Home
from corral.backup.synapse import Synapse

BRIDGE: Final = "bridge"
BRIDGE_TOKENS: Final = "bridge-tokens"
BRIDGE_SECRETS: Final = ("as-token", "hs-token", "encryption-key")
GATEWAY: Final = "gateway"
GATEWAY_TOKENS: Final = "gateway-tokens"
DEPLOYMENT: Final = "deployment"  # only in the backup of a `corral up`
REDIS: Final = "redis"
SECRETS: Final = "secrets"
COWBOY: Final = "cowboy-"
TAMQ: Final = "tamq-"
APPEND_ONLY: Final = "appendonlydir"


@dataclass(frozen=True)
class Place:
    """A folder that a backup stores under `name`.

    `database` is copied by the service's own backup command. `names` are copied directly, if they
    exist. `above` is a parent folder that also belongs to the service.
    """

    name: str
    folder: Path
    database: str = ""
    names: tuple[str, ...] = ()
    above: Path | None = None

    @property
    def folders(self) -> list[Path]:
        """The service's folders, parent first."""
        return [self.folder] if self.above is None else [self.above, self.folder]


@dataclass(frozen=True)
class Host:
    """A host as configured in `etc`. `lib` is the root of systemd's state directories."""

    etc: Path = Path("/etc")
    lib: Path = Path("/var/lib")
    bridge_user: str = "a2a-bridge"

    @property
    def has_bridge(self) -> bool:
        return (self.etc / "a2a-bridge/settings.json").is_file()

    @property
    def has_gateway(self) -> bool:
        return (self.etc / "a2a-gateway/settings.json").is_file()

    @property
    def has_redis(self) -> bool:
        return bool(self.agents) and not (self.etc / "cowboy/external-redis").exists()

    def variables(self) -> dict[str, str]:
        """The environment of the services' programs. TAMQ gets the host's settings, not ours."""
        shell = {key: text for key, text in os.environ.items() if not key.startswith("TAMQ_")}
        variables = shell | programs.of_host(self.etc)
        variables.pop("TAMQ_SOCKET", None)
        return variables

    def search_path(self, inherited: str) -> str:
        """A PATH that finds the services' programs and pg_dump, even from a bare systemd unit."""
        listed = self.etc / "corral/path"
        folders = listed.read_text(encoding="utf-8").splitlines() if listed.is_file() else []
        return os.pathsep.join(folder for folder in (*folders, inherited) if folder)

    @property
    def agents(self) -> list[str]:
        return sorted(file.parent.name for file in (self.etc / "cowboy").glob("*/sources.json"))

    @property
    def tamq_users(self) -> list[str]:
        return sorted(file.parent.name for file in (self.etc / "tamq").glob("*/settings.json"))

    @property
    def ledger(self) -> str:
        """The URL of the bridge's ledger; empty if it is given as a secret."""
        return str(_read_settings(self.etc / "a2a-bridge/settings.json").get("database", ""))

    @property
    def synapse(self) -> Synapse | None:
        """The local Synapse, if backups include it."""
        settings = _read_settings(self.etc / "corral/synapse.json")
        return Synapse.model_validate(settings) if settings else None

    @property
    def homes(self) -> list[Home]:
        """The agents' homes, if backups include them."""
        settings = _read_settings(self.etc / "corral/homes.json")
        return [Home.model_validate(home) for home in settings.get("homes", ())]

    @property
    def secrets(self) -> list[Path]:
        """The secrets that the host generated. Files supplied by the operator are left out."""
        table = self.etc / "cowboy/secrets.list"
        if not table.is_file():
            return []
        rows = [line.split() for line in table.read_text(encoding="utf-8").splitlines()]
        return [Path(row[1]) for row in rows if len(row) == 3 and row[2] == "made"]

    def places(self) -> dict[str, Place]:
        """The folders by name, in backup order. The bridge's ledger is handled separately."""
        return {place.name: place for place in self._list_places()}

    def _list_places(self) -> Iterator[Place]:
        if self.has_bridge:
            yield Place(BRIDGE_TOKENS, self.lib / "a2a-bridge", names=BRIDGE_SECRETS)
        if self.has_gateway:
            settings = _read_settings(self.etc / "a2a-gateway/settings.json")
            yield Place(GATEWAY, Path(settings["state_dir"]), "gateway.db")
            clients = tuple(sorted(settings["clients"]))
            yield Place(GATEWAY_TOKENS, self.lib / "a2a-gateway-tokens", names=clients)
        if self.has_redis:
            above = self.lib / "redis-cowboy"
            yield Place(REDIS, above / APPEND_ONLY, above=above)
        for agent in self.agents:
            settings = _read_settings(self.etc / "cowboy" / agent / "settings.json")
            yield Place(f"{COWBOY}{agent}", Path(settings["state_dir"]) / agent, "ledger.db")
        for user in self.tamq_users:
            settings = _read_settings(self.etc / "tamq" / user / "settings.json")
            yield Place(f"{TAMQ}{user}", Path(settings["state_dir"]), "queue.db")
        if self.secrets:
            names = tuple(secret.name for secret in self.secrets)
            yield Place(SECRETS, self.secrets[0].parent, names=names)

    def secret_units(self) -> list[str]:
        """Units that generate missing secrets and distribute them."""
        units = []
        if self.agents:
            units.append("cowboy-secrets")
        if self.has_gateway:
            units.append("a2a-gateway-tokens")
        if self.has_bridge:
            units.append("a2a-bridge-registration")
        return units

    def services(self) -> list[str]:
        """Units that must be stopped during a restore."""
        units = []
        if self.agents:
            units.append("cowboy-rotate.path")
        if self.has_redis:
            units.append("redis-cowboy")
        for agent in self.agents:
            units += [f"cowboy-runner-{agent}", f"cowboy-{agent}"]
        units += [f"tamq-{user}" for user in self.tamq_users]
        if self.has_gateway:
            units.append("a2a-gateway")
        if self.has_bridge:
            if "webhooks" in _read_settings(self.etc / "a2a-bridge/settings.json"):
                units.append("a2a-bridge.socket")  # a delivery would start the bridge
            units.append("a2a-bridge")
        return units


def _read_settings(file: Path) -> dict[str, Any]:
    if not file.is_file():
        return {}
    settings: dict[str, Any] = json.loads(file.read_text(encoding="utf-8"))
    return settings
