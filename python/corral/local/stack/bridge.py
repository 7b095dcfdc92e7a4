"""Run PostgreSQL, Synapse, an agent and the bridge in one directory, under a supervisor.

With `gateway`, a second agent runs behind the gateway, Redis and cowboy. All servers listen on
loopback or Unix sockets. Accounts, rooms and jobs persist across restarts.
"""

import asyncio
import contextlib
import json
import os
import secrets
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Self
from urllib.parse import quote

import asyncpg

from corral.bridge.appservice import registration
from corral.bridge.settings import BridgeSettings
from corral.core import files
from corral.core.errors import ConfigError, StorageError
from corral.core.http import proxies
from corral.core.settings import load
from corral.local import hints
from corral.local.servers import config_files, synapse, wait
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.servers.postgres import PostgresServer, choose_postgres
from corral.local.servers.redis import write_private
from corral.local.servers.supervisor import Service, Supervisor
from corral.local.servers.synapse import Synapse
from corral.local.stack import account_status, agent_host
from corral.local.stack.agent_host import GatewaySide
from corral.local.stack.gateway import responds
from corral.local.stack.operator_env import write_exports
from corral.local.stack.own_agent import OwnAgent
from corral.programs import NETWORK_FILE

if TYPE_CHECKING:  # it loads aiohttp, which a restart avoids
    from corral.local.servers.matrix_client import Person

POSTGRES: Final = "postgres"
SYNAPSE: Final = "synapse"
AGENT: Final = "agent"
BRIDGE: Final = "bridge"
PROCESSES: Final = (POSTGRES, SYNAPSE, AGENT, BRIDGE)
AGENT_NAME: Final = "echo"
A2A_NAME: Final = "agent"
SERVER_NAME: Final = "corral.test"
PERSON: Final = "you"
START_TIMEOUT_S: Final = 180.0
# For local trials and tests: generous rate limits, and a short lease so that jobs resume five
# seconds after a database kill.
TRIAL_SETTINGS: Final = {
    "sender_rate_per_min": 600,
    "sender_burst": 100,
    "room_rate_per_min": 0,
    "lease_s": 5,
    "catch_up_interval_s": 1,
}
POSTGRES_SETTINGS: Final = {
    # The bridge opens up to 30 connections, and Synapse 5. Each slot takes shared memory.
    "max_connections": "80",
    "shared_buffers": "8MB",
    # Statistics change with every query. This keeps them out of the mapped files in pg_dynshmem.
    "min_dynamic_shared_memory": "4MB",
    # This server has no standby, for which it would write a WAL page every 15 s.
    "wal_level": "minimal",
    "max_wal_senders": "0",
}
FACTS_FILE: Final = "facts.json"
_SECRET_FACTS: Final = ("as_token", "hs_token", "password")
_PORT_FACTS: Final = ("synapse_port", "agent_port", "bridge_port")
# What PostgreSQL answers to a connection if a database has lost its files.
_DAMAGED: Final = (
    asyncpg.InvalidCatalogNameError,
    asyncpg.InternalServerError,
    asyncpg.InvalidParameterValueError,
    asyncpg.ObjectNotInPrerequisiteStateError,
    asyncpg.UndefinedFileError,
)
KEPT: Final = ("PATH", "HOME", "TMPDIR", "LANG", "LC_ALL")


@dataclass(frozen=True)
class Options:
    """The stack's options.

    `synapse_database` is `sqlite` or `postgres`. `settings` are added to the bridge's
    configuration. `agents` are externally run agents for the bridge; None starts a local echo
    agent. `gateway` adds another agent behind a gateway. Without `has_synapse`, `settings` give
    each agent an account on another homeserver.
    """

    directory: Path
    synapse_database: str = "sqlite"
    settings: Mapping[str, Any] = field(default_factory=dict)
    agents: Mapping[str, Mapping[str, Any]] | None = None
    environment: Mapping[str, str] = field(default_factory=dict)
    gateway: bool = False
    own: OwnAgent | None = None  # runs behind the gateway
    a2a: Mapping[str, Any] = field(default_factory=dict)  # the settings of an external A2A agent
    own_agents: Mapping[str, OwnAgent] = field(default_factory=dict)  # more behind the gateway
    gateway_settings: Mapping[str, Any] = field(default_factory=dict)
    synapse_settings: Mapping[str, Any] = field(default_factory=dict)
    default_agent: str = ""
    has_synapse: bool = True

    def choose_default_agent(self) -> str:
        if self.default_agent:
            return self.default_agent
        if self.a2a:
            return A2A_NAME
        return agent_host.AGENT_NAME if self.own else AGENT_NAME


class BridgeStack:
    """A context manager for the stack. `start` starts the named processes, by default all."""

    def __init__(self, options: Options) -> None:
        self.options = options
        runs = {AGENT: options.agents is None, SYNAPSE: options.has_synapse}
        self.processes = tuple(process for process in PROCESSES if runs.get(process, True))
        self.base = options.directory
        # PostgreSQL may run as another user, who must reach its directory. Secrets have mode 0600.
        self.base.mkdir(parents=True, exist_ok=True, mode=0o711)
        self.facts = self._load_facts()
        self.postgres = PostgresServer(
            self.base / "pg", choose_postgres(self.base / "pg"), settings=POSTGRES_SETTINGS
        )
        self.known_databases: Sequence[str] = ()  # a start must not create these again
        self.config_file = self.base / "bridge.json"
        self.key_file = self.base / "encryption_key"
        self.effects = self.base / "agent-starts.log"
        self.side: GatewaySide | None = None
        if options.gateway:
            self.side = GatewaySide(
                self.base / "agents",
                options.own,
                options.own_agents,
                options.gateway_settings,
                top=self.base,
            )
        self._write_config()
        self.settings = self._load_settings()
        self.supervisor = Supervisor(self.base)
        self._add_services()

    @cached_property
    def homeserver(self) -> Synapse:
        return Synapse(self.base / SYNAPSE, self._synapse_options())

    # ------------------------------------------------------------ files

    def _load_facts(self) -> dict[str, Any]:
        """Return the ports, tokens and the password of `you`, generated once per directory."""
        path = self.base / FACTS_FILE
        if path.exists():
            return _read_facts(path)
        facts: dict[str, Any] = {name: secrets.token_urlsafe(24) for name in _SECRET_FACTS}
        facts |= {name: free_port() for name in _PORT_FACTS}
        write_private(path, json.dumps(facts, indent=1))
        return facts

    def _check_key_file(self) -> None:
        """A new key could not read the Matrix keys in the ledger."""
        loss = files.describe_loss(self.key_file)
        if loss and config_files.read_last(self.config_file).get("encryption"):
            raise ConfigError(
                f"the encryption key {self.key_file} {loss}",
                hint="restore it from a backup; or write the output of `openssl rand -hex 32` to "
                "it, start again and run `a2a-bridge reset-encryption --yes`",
            )

    def _build_config(self) -> dict[str, Any]:
        """Return the content of `bridge.json`: the stack's defaults, and `settings` over them."""
        echo = {
            "url": f"http://{LOOPBACK}:{self.facts['agent_port']}/",
            "display_name": "Echo",
        }
        agents = dict({AGENT_NAME: echo} if self.options.agents is None else self.options.agents)
        if self.side is not None:
            agents |= self.side.front.agent_entries()
        if self.options.a2a:
            agents[A2A_NAME] = self.options.a2a
        txn_conflict = "epoch" if self.options.synapse_database == "sqlite" else "reject"
        config = {
            "homeserver_url": f"http://{LOOPBACK}:{self.facts['synapse_port']}",
            "server_name": SERVER_NAME,
            "listen_port": self.facts["bridge_port"],
            "txn_conflict": txn_conflict,
            "agents": agents,
            **TRIAL_SETTINGS,
        }
        if not self.options.has_synapse:  # the usual rate limits apply, and accounts have names
            agents = {name: _remove_name(entry) for name, entry in agents.items()}
            config = {key: config[key] for key in ("listen_port", "lease_s")} | {"agents": agents}
        config |= self.options.settings
        if isinstance(changes := self.options.settings.get("agents"), Mapping):
            config["agents"] = _amend_agents(agents, changes)
        if isinstance(config.get("webhooks"), Mapping):
            config = {"webhook_port": self._webhook_port()} | config
            config["webhooks"] = self._add_secrets(config["webhooks"])
        return config

    def _write_config(self) -> None:
        self._check_key_file()
        config = self._build_config()
        if config.get("encryption") and not self.key_file.exists():
            write_private(self.key_file, secrets.token_hex(32))
        config_files.write(self.config_file, config)
        for name in ("as_token", "hs_token"):
            write_private(self.base / name, self.facts[name])
        write_private(self.base / "database", self.postgres.dsn("bridge"))
        exported = self.environment()
        if self.side is not None:
            exported |= self.side.variables()
        write_exports(self.base / "env", exported)
        write_private(self.base / NETWORK_FILE, json.dumps(proxies.collect_variables()))

    def _webhook_port(self) -> int:
        """Senders keep the URL, so the port is kept too."""
        if "webhook_port" not in self.facts:
            self.facts["webhook_port"] = free_port()
            write_private(self.base / FACTS_FILE, json.dumps(self.facts, indent=1))
        return int(self.facts["webhook_port"])

    def _add_secrets(self, hooks: Mapping[str, Any]) -> dict[str, Any]:
        """Hooks without a secret share a generated one, which is valid for every scheme."""
        file = self.base / "webhook_secret"
        if files.describe_loss(file):
            write_private(file, f"whsec_{secrets.token_hex(24)}")
        return {
            name: {"secret_file": str(file), **hook} if isinstance(hook, Mapping) else hook
            for name, hook in hooks.items()
        }

    def webhook_url(self, name: str) -> str:
        return f"http://{LOOPBACK}:{self.settings.webhook_port}/hooks/{name}"

    def environment(self) -> dict[str, str]:
        """Return the environment for `a2a-bridge` with this stack's settings."""
        key = {"BRIDGE_ENCRYPTION_KEY_FILE": str(self.key_file)} if self.key_file.exists() else {}
        return key | {
            "BRIDGE_CONFIG": str(self.config_file),
            "BRIDGE_AS_TOKEN_FILE": str(self.base / "as_token"),
            "BRIDGE_HS_TOKEN_FILE": str(self.base / "hs_token"),
            "BRIDGE_DATABASE_FILE": str(self.base / "database"),
        }

    def _load_settings(self) -> BridgeSettings:
        given = files.read_config(self.config_file)
        secret = {name: self.facts[name] for name in ("as_token", "hs_token")}
        if self.key_file.exists():
            secret["encryption_key"] = files.read_secret(self.key_file)
        return load(BridgeSettings, **given, **secret, database=self.postgres.dsn("bridge"))

    def _synapse_options(self) -> synapse.Options:
        database = None
        if self.options.synapse_database == "postgres":
            arguments = {"host": str(self.postgres.socket_dir), "user": "corral"}
            database = {
                "name": "psycopg2",
                "allow_unsafe_locale": True,
                "args": {**arguments, "dbname": SYNAPSE, "cp_min": 1, "cp_max": 5},
            }
        return synapse.Options(
            server_name=SERVER_NAME,
            port=self.facts["synapse_port"],
            database=database,
            registrations=[registration.build_document(registration.from_settings(self.settings))],
            overrides=self.options.synapse_settings,
        )

    # ------------------------------------------------------------ processes

    def _add_services(self) -> None:
        module = [sys.executable, "-P", "-m"]
        agent = [*module, "corral.local.agents.a2a_echo", str(self.facts["agent_port"])]
        commands: dict[str, Callable[[int], Sequence[str]]] = {
            POSTGRES: lambda _: self.postgres.argv(),
            SYNAPSE: lambda _: self.homeserver.argv(),
            AGENT: lambda _: [*agent, str(self.effects)],
            BRIDGE: lambda _: [*module, "corral.bridge.main", "run"],
        }
        ours = {name: os.environ[name] for name in KEPT if name in os.environ}
        ours["PYTHONPATH"] = os.pathsep.join(path for path in sys.path if path)
        network = proxies.collect_variables()
        environments = {
            POSTGRES: ours,
            AGENT: ours,
            BRIDGE: ours | network | self.environment() | dict(self.options.environment),
        }
        if self.side is not None:  # the bridge alerts on the daemons' faults
            for variable in ("COWBOY_CONFIG_DIR", "COWBOY_RUNTIME_DIR"):
                environments[BRIDGE][variable] = self.side.variables()[variable]
        if self.options.has_synapse:
            self.homeserver.write()
            environments[SYNAPSE] = self.homeserver.environment()
        else:
            status_socket = self.base / account_status.SOCKET_FILE
            environments[BRIDGE][account_status.VARIABLE] = str(status_socket)
        readiness_paths = {
            SYNAPSE: "_matrix/client/versions",
            AGENT: ".well-known/agent-card.json",
            BRIDGE: "readyz",
        }
        for name in self.processes:
            ready: Callable[[], Awaitable[bool]] = self._postgres_ready
            if name in readiness_paths:
                ready = partial(responds, f"{self.url(name)}/{readiness_paths[name]}")
            self.supervisor.add(Service(name, commands[name], environments[name], self.base, ready))

    def list_remote_agents(self) -> list[str]:
        """Return the agents whose servers this stack does not start."""
        ours = [*self.side.front.agents] if self.side else []
        if AGENT in self.processes:
            ours.append(AGENT_NAME)
        return [name for name in self.settings.agents if name not in ours]

    def port(self, name: str) -> int:
        return self.settings.listen_port if name == BRIDGE else int(self.facts[f"{name}_port"])

    def url(self, name: str) -> str:
        return f"http://{self._address(name)}"

    def _address(self, name: str) -> str:
        host = self.settings.listen_host if name == BRIDGE else LOOPBACK
        if ":" in host:  # IPv6
            host = f"[{host}]"
        return f"{host}:{self.port(name)}"

    async def start(self, *names: str) -> None:
        """Start processes in order, each once the previous is ready. The gateway side is first."""
        if self.side is not None and not names:
            await self.side.start(START_TIMEOUT_S)
        for name in names or self.processes:
            if name == POSTGRES:
                await asyncio.to_thread(self.postgres.prepare)
            await self.supervisor.start(name, timeout_s=START_TIMEOUT_S)
            if name == POSTGRES:
                await create_databases(self.postgres, has_synapse=self.options.has_synapse)

    async def _postgres_ready(self) -> bool:
        try:
            for database in ("postgres", *self.known_databases):
                connection = await asyncpg.connect(self.postgres.dsn(database))
                await connection.close()  # raises too, if the server has just died
        except _DAMAGED as error:
            cause = error.detail or error.message  # its hint may suggest `initdb`
            raise StorageError(
                f"{self.postgres.data} is damaged: {cause}", hint=hints.explain_restore(self.base)
            ) from None
        except OSError, asyncpg.PostgresError:
            return False
        return True

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.supervisor.stop(*reversed(self.processes))
        await self.supervisor.abandon()
        if self.side is not None:
            await self.side.stop()

    # ------------------------------------------------------------ people

    @property
    def ghost(self) -> str:
        """The first agent's ghost."""
        return self.ghosts[0]

    @property
    def ghosts(self) -> list[str]:
        return [ghost_of(self.settings.localpart(agent)) for agent in self.settings.agents]

    async def person(self, localpart: str = PERSON) -> Person:
        """Log in with the directory's password, registering if needed.

        Enter the result to use it.
        """
        from corral.local.servers.matrix_client import MatrixError, Person

        person = Person(self.homeserver.url, localpart)
        secret_file = self.base / SYNAPSE / synapse.SHARED_SECRET_FILE
        secret = await asyncio.to_thread(files.read_secret, secret_file)
        async with person:
            try:
                await person.register_with_secret(secret, self.facts["password"])
            except MatrixError as error:
                if error.errcode != "M_USER_IN_USE":
                    raise
                await person.login(self.facts["password"])
        return person

    async def room(self, person: Person) -> str:
        """Return the person's room with the ghosts, creating it on first use.

        Wait for the ghosts to join, because the bridge does not receive earlier messages.
        """
        from corral.local.servers.matrix_client import MatrixError

        alias = room_alias(person.localpart)
        try:
            entry = await person.call("GET", f"/directory/room/{quote(alias)}")
            room_id = str(entry["room_id"])
            members = await person.members(room_id)
            for ghost in self.ghosts:
                if ghost not in members:  # an agent that is new to this directory
                    await person.invite(room_id, ghost)
        except MatrixError as error:
            if error.status != 404:
                raise
            name = alias.removeprefix("#").partition(":")[0]
            room_id = await person.create_room("Try the bridge", self.ghosts, room_alias_name=name)
        await self.joined(person, room_id)
        return room_id

    async def joined(self, person: Person, room_id: str, *ghosts: str) -> None:
        """Waits until the ghosts (all, when none is named) are in the room."""
        wanted = ghosts or self.ghosts
        await wait.until_async(
            lambda: person.joined(room_id, wanted),
            START_TIMEOUT_S,
            f"{' and '.join(wanted)} to join",
        )


def _read_facts(path: Path) -> dict[str, Any]:
    try:
        facts = files.read_config(path)
    except files.FileError as error:
        problem = files.describe_loss(path) or f"is damaged: {error.problem}"
    else:
        lacking = [name for name in (*_SECRET_FACTS, *_PORT_FACTS) if not facts.get(name)]
        if not lacking:
            return facts
        problem = f"lacks {', '.join(lacking)}"
    raise StorageError(f"{path} {problem}", hint=hints.explain_restore(path.parent))


def _amend_agents(agents: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    amended = dict(agents)
    for name, change in changes.items():
        if isinstance(change, Mapping):
            amended[name] = {**agents.get(name, {}), **change}
        else:
            amended[name] = change
    return amended


def _remove_name(agent: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in agent.items() if key != "display_name"}


async def create_databases(postgres: PostgresServer, *, has_synapse: bool = True) -> None:
    connection = await asyncpg.connect(postgres.dsn())
    try:
        names = ["bridge", SYNAPSE] if has_synapse else ["bridge"]
        for name in names:
            # Synapse requires the C collation.
            with contextlib.suppress(asyncpg.DuplicateDatabaseError):
                await connection.execute(
                    f"CREATE DATABASE {name} ENCODING 'UTF8' LC_COLLATE 'C' LC_CTYPE 'C' "
                    "TEMPLATE template0"
                )
    finally:
        await connection.close()


def room_alias(localpart: str) -> str:
    """Return the alias of a person's room with the ghosts."""
    return f"#{AGENT_NAME}-{localpart}:{SERVER_NAME}"


def ghost_of(agent: str) -> str:
    """Return the Matrix user id of an agent's ghost."""
    return f"@{agent}:{SERVER_NAME}"
