"""The stores in a deployment's folder, described as a host for `corral.backup`."""

import os
import pwd
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from pydantic import BaseModel

from corral import programs
from corral.backup.homes import Home
from corral.backup.paths import APPEND_ONLY, COWBOY, GATEWAY, REDIS, Host, Place
from corral.backup.synapse import Synapse
from corral.local.config.homes import SET_ASIDE
from corral.local.config.last_start import find_synapse_database, list_last_accounts
from corral.local.servers.postgres import PostgresServer, choose_postgres
from corral.local.stack import location

LAYOUT_FILE: Final = "layout.json"
FILES: Final = "files.tar"
REPLACED: Final = "replaced-"  # begins the name of a folder with the state before a restore


class Layout(BaseModel):
    """What ran in a deployment. A backup has it as `layout.json`."""

    directory: Path
    agents: list[str]
    postgres_major: int | None  # None without the bridge
    synapse_database: str
    has_accounts: bool = False  # then it has no Synapse
    agents_only: bool = False  # then it has a gateway without a bridge

    @classmethod
    def read(cls, directory: Path) -> Self:
        variables = programs.environment([directory], {})
        config = variables.get("COWBOY_CONFIG_DIR")
        sources = Path(config).glob("*/sources.json") if config else ()
        has_bridge = "BRIDGE_CONFIG" in variables
        return cls(
            directory=directory,
            agents=sorted(file.parent.name for file in sources),
            postgres_major=choose_postgres(directory / "pg").major if has_bridge else None,
            synapse_database=find_synapse_database(directory),
            has_accounts=bool(list_last_accounts(directory)),
            agents_only="GATEWAY_CONFIG" in variables and not has_bridge,
        )


@dataclass(frozen=True, kw_only=True)
class LocalHost(Host):
    """All of it belongs to the current user, and no systemd unit needs to be stopped."""

    layout: Layout

    @classmethod
    def of(cls, layout: Layout) -> Self:
        return cls(bridge_user=pwd.getpwuid(os.geteuid()).pw_name, layout=layout)

    @property
    def has_bridge(self) -> bool:
        return self.layout.postgres_major is not None

    @property
    def has_redis(self) -> bool:
        return bool(self.agents)

    @property
    def agents(self) -> list[str]:
        return self.layout.agents

    @property
    def agent_folder(self) -> Path:
        return self.layout.directory / "agents" if self.has_bridge else self.layout.directory

    @property
    def postgres(self) -> PostgresServer:
        folder = self.layout.directory / "pg"
        return PostgresServer(folder, choose_postgres(folder))

    @property
    def ledger(self) -> str:
        return self.postgres.dsn("bridge")

    @property
    def synapse(self) -> Synapse | None:
        if not self.has_bridge or self.layout.has_accounts:
            return None
        folder = self.layout.directory / "synapse"
        uses_postgres = self.layout.synapse_database == "postgres"
        return Synapse(
            user=self.bridge_user,
            unit="",
            database=self.postgres.dsn("synapse") if uses_postgres else str(folder / "synapse.db"),
            signing_key=folder / "signing.key",
            media=folder / "media",
        )

    @property
    def homes(self) -> list[Home]:
        """None: the archive of the deployment's folder has them."""
        return []

    def places(self) -> dict[str, Place]:
        side = self.agent_folder
        places = []
        if self.agents and (self.has_bridge or self.layout.agents_only):
            places.append(Place(GATEWAY, side / "gateway", "gateway.db"))
        if self.agents:
            places.append(Place(REDIS, side / "redis" / APPEND_ONLY, above=side / "redis"))
        places += [Place(COWBOY + name, side / "state" / name, "ledger.db") for name in self.agents]
        return {place.name: place for place in places}

    def variables(self) -> dict[str, str]:
        return programs.build_variables([self.layout.directory], os.environ.get("PATH", os.defpath))

    def search_path(self, inherited: str) -> str:
        """Put first the tools of the deployment's own version of PostgreSQL."""
        if not self.has_bridge:
            return inherited
        return os.pathsep.join([str(self.postgres.binaries.folder), inherited])


def list_homes(directory: Path) -> list[Path]:
    """Return the homes of a deployment's sandboxes. Not all of them need exist."""
    homes = []
    for folder in (directory / location.HOMES_FOLDER).glob("*/"):
        if folder.suffix == location.PEOPLE_SUFFIX:
            homes += [home for home in folder.glob("*/home") if home.parent.name != SET_ASIDE]
            homes.append(folder / SET_ASIDE)
        else:
            homes.append(folder)
    return homes
