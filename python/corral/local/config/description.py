"""Read and validate the tables of a `corral.toml`. Nothing is written or started."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from corral.bridge.a2a.address import Address
from corral.bridge.settings import BridgeSettings
from corral.core.errors import ConfigError
from corral.core.settings import load
from corral.core.times.recurrence import find_local_zone
from corral.gateway.settings import GatewaySettings
from corral.local.config import accounts, agents, spending
from corral.local.config.paths import locate_files
from corral.local.config.toml_text import Tables, omit, pick
from corral.local.stack import agent_host
from corral.local.stack.bridge import AGENT_NAME as ECHO
from corral.local.stack.bridge import PERSON, SERVER_NAME, room_alias
from corral.local.stack.own_agent import OwnAgent
from corral.runner.protocol.names import is_name

AGENTS_ONLY: Final = "agents_only"  # agents and their gateway, without a bridge
NAMED_TABLES: Final = ("agents", "schedules", "webhooks")
SERVICE_TABLES: Final = ("bridge", "gateway", "synapse")
TOP_KEYS: Final = (AGENTS_ONLY, "demo", "synapse_database", *SERVICE_TABLES, *NAMED_TABLES)
SYNAPSE_DATABASES: Final = ("sqlite", "postgres")
USER: Final = f"@{PERSON}:{SERVER_NAME}"
WORK_FOLDER: Final = "work"
CATCH_UP_INTERVAL_S: Final = 15  # the stack's default suits tests, which kill Synapse

BRIDGE_DEFAULTS: Final[Mapping[str, Any]] = {
    "merge_messages": True,
    "order": "conversation",
    "agent_share": 0.75,
    "encryption": True,
    "operator": USER,
    "unprompted_budget": spending.DEFAULT_BUDGETS["unprompted_budget"],
}
# A schedule or webhook also defaults to the first agent and the trial room.
SCHEDULE_DEFAULTS: Final[Mapping[str, Any]] = {"owner": USER}
HOOK_DEFAULTS: Final[Mapping[str, Any]] = {"auth": "bearer", "approver": USER, "burst": 64}
HOOK_ROOM_CAPACITY: Final = 128  # webhooks get half of it
# TOML has no null, so `false` removes these defaults.
REMOVABLE: Final = (
    "unprompted_budget",
    "runs",
    "run_time_s",
    "cost",
    "owner",
    "approver",
    "operator",
)
# Settings that connect the services to each other. Another value would keep them from starting.
MANAGED: Final[Mapping[str, tuple[str, ...]]] = {
    "bridge": (
        "server_name",
        "homeserver_url",
        "as_token",
        "hs_token",
        "database",
        "encryption_key",
        "takes_transactions",
        *NAMED_TABLES,
    ),
    "gateway": ("socket", "state_dir", "redis_url", "agents", "clients"),
    "synapse": (
        "server_name",
        "listeners",
        "database",
        "app_service_config_files",
        "signing_key_path",
        "media_store_path",
        "registration_shared_secret",
        "daemonize",
    ),
}
_ELSEWHERE: Final = f"with {AGENTS_ONLY}, this belongs in the corral.toml on the bridge's machine"
_GENERATED: Final = "generated at the first start of the deployment"


@dataclass(frozen=True)
class Description:
    """A deployment. `bridge` has the bridge's settings, or is None without Matrix."""

    agents: Mapping[str, OwnAgent]  # those that run here
    default_agent: str
    demo: bool = False
    bridge: Mapping[str, Any] | None = None
    gateway: Mapping[str, Any] = field(default_factory=dict)
    synapse: Mapping[str, Any] = field(default_factory=dict)
    synapse_database: str | None = None
    agents_only: bool = False  # a gateway runs, although no bridge does

    @property
    def remote_agents(self) -> list[str]:
        entries = (self.bridge or {}).get("agents", {})
        return [name for name, entry in entries.items() if "url" in entry]

    @property
    def accounts(self) -> dict[str, str]:
        """The agents' ordinary Matrix accounts. With them, no Synapse runs."""
        return accounts.list_accounts(self.bridge or {})

    def list_allowed(self, agent: str) -> list[set[str]]:
        """Return the allow lists that a user of the agent must pass."""
        bridge = self.bridge or {}
        tables = (bridge, bridge.get("agents", {}).get(agent, {}))
        return [set(table["allowed_senders"]) for table in tables if table.get("allowed_senders")]

    @property
    def demo_agents(self) -> list[str]:
        if not self.demo:
            return []
        names = [ECHO] if self.agents or self.accounts else [ECHO, agent_host.AGENT_NAME]
        taken = [*self.agents, *self.remote_agents]
        return [name for name in names if name not in taken]


def is_agents_only(tables: Mapping[str, Any]) -> bool:
    return tables.get(AGENTS_ONLY) is True


def needs_bridge(tables: Mapping[str, Any]) -> bool:
    if is_agents_only(tables):
        return False
    if tables.keys() & {*SERVICE_TABLES, "schedules", "webhooks", "synapse_database"}:
        return True
    return any(table.keys() & {"url", "account"} for table in tables.get("agents", {}).values())


def check_shape(tables: Tables) -> None:
    """Check the top-level keys, and that tables are tables."""
    agents.check_keys(tables, TOP_KEYS)
    for key in (*SERVICE_TABLES, *NAMED_TABLES):
        if not isinstance(tables.get(key, {}), dict):
            header = f"[{key}.NAME]" if key in NAMED_TABLES else f"[{key}]"
            raise ConfigError(f"{key}: must be a table, written {header}")
    for key in NAMED_TABLES:
        for name, table in tables.get(key, {}).items():
            if not isinstance(table, dict):
                raise ConfigError(f"{key}.{name}: must be in a table, written [{key}.NAME]")
    for key in ("demo", AGENTS_ONLY):
        if not isinstance(tables.get(key, False), bool):
            raise ConfigError(f"{key}: must be true or false")
    for key in SERVICE_TABLES:
        if AGENTS_ONLY in tables.get(key, {}):
            raise ConfigError(f"{key}.{AGENTS_ONLY}: must be above the first table")
    if is_agents_only(tables):
        _check_agents_only(tables)
    if tables.get("synapse_database", "sqlite") not in SYNAPSE_DATABASES:
        raise ConfigError(f"synapse_database: must be one of {', '.join(SYNAPSE_DATABASES)}")


def _check_agents_only(tables: Tables) -> None:
    """Refuse what only a bridge applies. An ignored `allowed_senders` would admit everybody."""
    for key in tables:
        if key not in (AGENTS_ONLY, "agents", "gateway"):
            raise ConfigError(f"{key}: {_ELSEWHERE}")
    for name, table in tables.get("agents", {}).items():
        if foreign := table.keys() & (agents.BRIDGE_KEYS - agents.PROGRAM_KEYS):
            raise ConfigError(f"agents.{name}.{min(foreign)}: {_ELSEWHERE}")


def describe(tables: Tables, folder: Path, directory: Path) -> Description:
    """`folder` holds the file, and `directory` the deployment. Raises `ConfigError`."""
    check_shape(tables)
    declared = tables.get("agents", {})
    local = read_local_agents(tables, folder, directory)
    names = [name for name, table in declared.items() if name in local or "url" in table]
    _refuse_managed_settings(tables)
    gateway = locate_files(tables.get("gateway", {}), folder)
    if not needs_bridge(tables):
        _check_agents_exist(declared, names)
        if has_gateway := is_agents_only(tables):
            _validate_gateway(gateway)
        first = next(iter(names), agent_host.AGENT_NAME)
        return Description(local, first, gateway=gateway, agents_only=has_gateway)
    if has_accounts := bool(accounts.list_accounts(tables)):
        accounts.check_tables(tables)
    default_agent = next(iter(names), ECHO)
    has_demo = tables.get("demo", False) or not names or (has_accounts and ECHO in declared)
    bridge = {"catch_up_interval_s": CATCH_UP_INTERVAL_S, "watched_disks": [str(directory)]}
    bridge |= locate_files(_read_bridge_settings(tables, default_agent), folder)
    description = Description(
        local,
        default_agent,
        demo=has_demo,
        bridge=bridge,
        gateway=gateway,
        synapse=locate_files(tables.get("synapse", {}), folder),
        synapse_database=tables.get("synapse_database"),
    )
    _check_agents_exist(declared, [*names, *description.demo_agents])
    _name_typed_passwords(description, directory)
    _validate_services(description)
    _check_issue_owners(description)
    return description


def _check_issue_owners(description: Description) -> None:
    """Refuse an `issue_label` whose tasks would run for nobody."""
    for name, agent in description.agents.items():
        lists = description.list_allowed(name)
        closed = [senders for senders in lists if "*" not in "".join(senders)]
        has_default = not lists or (closed and len(set.intersection(*closed)) == 1)
        for project, settings in agent.runner.get("projects", {}).items():
            key = f"agents.{name}.projects.{project}.issue_owner"
            owner = settings.get("issue_owner")
            if settings.get("issue_label") and not (owner or has_default):
                problem = "must be set, because several people may use the agent"
                raise ConfigError(f"{key}: {problem}", hint="or add --issue-owner USER")
            if owner and any(owner not in senders for senders in closed):
                raise ConfigError(f"{key}: {owner} may not use the agent")


def read_local_agents(tables: Tables, folder: Path, directory: Path) -> dict[str, OwnAgent]:
    local = {}
    for name, table in tables.get("agents", {}).items():
        with _errors_below(f"agents.{name}"):
            agents.check_keys(table, agents.PROGRAM_KEYS | agents.BRIDGE_KEYS)
        if table.get("localpart", name) == PERSON:
            raise ConfigError(f"agents.{name}: {PERSON} is the name of your own account")
        if not agents.runs_here(table):
            continue
        if not is_name(name):
            raise ConfigError(f"agents.{name}: a name is a letter and up to 30 of a-z, 0-9 and -")
        if "url" in table:
            raise ConfigError(f"agents.{name}.url: an agent has either a url or a program")
        # The deployment's own folder has its secrets, so it is no place for an agent to work.
        default = directory / WORK_FOLDER / name if folder == directory else folder
        with _errors_below(f"agents.{name}"):
            local[name] = agents.read_agent(table, folder, default)
    return local


def _check_agents_exist(declared: Mapping[str, Any], names: list[str]) -> None:
    for name, table in declared.items():
        stray: set[str] = set()  # settings of a program that the table does not name
        if not agents.runs_here(table):
            stray = table.keys() & agents.PROGRAM_KEYS
        if stray and "url" in table:
            raise ConfigError(f"agents.{name}.{min(stray)}: does not apply to an agent with a url")
        if stray or name not in names:
            raise ConfigError(f"agents.{name}: needs command, preset, model_url or url")


def _name_typed_passwords(description: Description, directory: Path) -> None:
    """Give each account without a password or token file the file for a typed password."""
    for name, account in description.accounts.items():
        entry = (description.bridge or {})["agents"][name]
        if accounts.TOKEN not in entry:
            typed = accounts.locate_typed_password(directory, account)
            entry.setdefault(accounts.PASSWORD, str(typed))


def _refuse_managed_settings(tables: Tables) -> None:
    free = accounts.BRIDGE_KEYS if accounts.list_accounts(tables) else ()
    for service, keys in MANAGED.items():
        for key, value in tables.get(service, {}).items():
            if service == "bridge" and key in NAMED_TABLES:
                raise ConfigError(f"bridge.{key}: write [{key}.NAME] instead")
            is_unchanged = key == "server_name" and value == SERVER_NAME
            if key in keys and key not in free and not is_unchanged:
                raise ConfigError(
                    f"{service}.{key}: `corral up` sets this itself; for another value, "
                    "use NixOS or run the services yourself"
                )


def _read_bridge_settings(tables: Tables, default_agent: str) -> dict[str, Any]:
    defaults = {**BRIDGE_DEFAULTS, "time_zone": find_local_zone()}
    defaults = _address_defaults(defaults, tables, default_agent)
    settings = _apply_defaults(defaults, tables.get("bridge", {}))
    total = settings.get("global_queue_capacity", HOOK_ROOM_CAPACITY)
    if tables.get("webhooks") and isinstance(total, int):
        settings.setdefault("room_queue_capacity", min(HOOK_ROOM_CAPACITY, total))
    place = {"agent": default_agent, "room": room_alias(PERSON)}
    for key, own_defaults in (("schedules", SCHEDULE_DEFAULTS), ("webhooks", HOOK_DEFAULTS)):
        for name, table in tables.get(key, {}).items():
            agent = table.get("agent", default_agent)
            defaults = _address_defaults({**place, **own_defaults}, tables, agent)
            settings.setdefault(key, {})[name] = _apply_defaults(defaults, table)
    for name, table in tables.get("agents", {}).items():
        given = pick(table, agents.BRIDGE_KEYS)
        is_isolated = table.get("isolate") is True
        if entry := spending.add_daily_limit(given, settings, is_isolated=is_isolated):
            settings.setdefault("agents", {})[name] = entry
    return settings


def _address_defaults(defaults: dict[str, Any], tables: Tables, agent: object) -> dict[str, Any]:
    """With accounts, the first allowed person and their chat replace `you` and the trial room."""
    if not accounts.list_accounts(tables):
        return defaults
    personal = [key for key, value in defaults.items() if value in (USER, room_alias(PERSON))]
    others = omit(defaults, personal)
    person = accounts.find_first_person(tables, agent)
    if not person:
        return others
    return others | dict.fromkeys(personal, person)


def _apply_defaults(defaults: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Merge `given` over the defaults, at every level. `false` removes a `REMOVABLE` key."""
    settings = dict(defaults)
    for key, value in given.items():
        if value is False and key in REMOVABLE:
            settings.pop(key, None)
        elif isinstance(value, dict):
            inner = defaults.get(key)
            settings[key] = _apply_defaults(inner if isinstance(inner, dict) else {}, value)
        else:
            settings[key] = value
    return settings


def _validate_services(description: Description) -> None:
    """Validate with the services' own models, and placeholders for what is generated."""
    bridge = dict(description.bridge or {})
    entries = {
        name: {"url": "http://localhost"} | bridge.get("agents", {}).get(name, {})
        for name in (*description.agents, *description.remote_agents, *description.demo_agents)
    }
    hooks = {
        name: {"secret_file": _GENERATED} | hook
        for name, hook in bridge.get("webhooks", {}).items()
    }
    bridge |= dict.fromkeys(("as_token", "hs_token", "encryption_key"), _GENERATED)
    if not description.accounts:
        bridge |= {"homeserver_url": "http://localhost", "server_name": SERVER_NAME}
    bridge |= {"database": "postgresql:///bridge", "agents": entries, "webhooks": hooks}
    if bridge.get("sender_localpart") == PERSON:
        raise ConfigError(f"bridge.sender_localpart: {PERSON} is the name of your own account")
    with _errors_below("bridge"):
        agents.check_keys(bridge, BridgeSettings.model_fields)
        load(BridgeSettings, **bridge)
    for name, entry in entries.items():
        try:
            Address.parse(entry["url"])
        except ConfigError as error:
            raise ConfigError(f"agents.{name}.url: {error}") from None
    _validate_gateway(description.gateway)


def _validate_gateway(settings: Mapping[str, Any]) -> None:
    gateway = {"socket": "/socket", "state_dir": "/", "redis_url": "unix:///socket"}
    parties = {"agents": {"agent": {"password_file": "/"}}, "clients": {"client": "/"}}
    with _errors_below("gateway"):
        agents.check_keys(settings, GatewaySettings.model_fields)
        load(GatewaySettings, **gateway, **parties, **settings)


@contextmanager
def _errors_below(table: str) -> Iterator[None]:
    """Put the table's name before the key that begins an error's message."""
    try:
        yield
    except ConfigError as error:
        message = error.message.removeprefix("settings: ").replace("Value error, ", "")
        if table == "bridge" and message.startswith(NAMED_TABLES):
            raise ConfigError(message) from None
        raise ConfigError(f"{table}.{message}") from None
