"""Settings of the gateway, read from `GATEWAY_*` variables (see `corral.core.settings`)."""

from dataclasses import fields, replace
from pathlib import Path
from typing import Annotated, Final, Self

from pydantic import AfterValidator, BaseModel, ConfigDict, Field, model_validator
from pydantic_settings import SettingsConfigDict

from corral.core.chat.commands import AgentKind
from corral.core.errors import UnavailableError
from corral.core.http.limits import HttpLimits
from corral.core.redis import urls
from corral.core.redis.settings import RedisSettings
from corral.core.settings import FileMode
from corral.core.wire.a2a import TIMEOUT_MARGIN_S
from corral.gateway.addresses import SOCKET_URL, ListenAddress, parse_address
from corral.gateway.card import Profile
from corral.gateway.domain import Limits
from corral.gateway.redis_connection import SOURCE, Stream

DEFAULTS: Final = Limits()
HTTP_DEFAULTS: Final = HttpLimits()
AGENT_TIMEOUT_OF = {"task_timeout_s": "turn_timeout_s", "input_timeout_s": "approval_timeout_s"}
YEAR_S: Final = 365 * 86_400

Name = Annotated[str, Field(pattern=r"^[a-z][a-z0-9-]{0,30}$")]


def _redis_url(value: str) -> str:
    """The `ValueError` never quotes the URL, which may contain a password."""
    if urls.parse(value, "each agent has a password_file").socket == "/":
        raise ValueError("must be unix:///path/of/the.sock")
    return value


def _check_address(value: str) -> str:
    if value:
        parse_address(value)
    return value


class Skill(BaseModel):
    """A skill listed in an agent's card."""

    model_config = ConfigDict(extra="forbid", frozen=True, hide_input_in_errors=True)

    id: str = Field(min_length=1, max_length=200)
    name: str = Field(min_length=1, max_length=200)
    description: str = Field(min_length=1, max_length=2_000)
    tags: tuple[str, ...] = ()
    examples: tuple[str, ...] = ()


class AgentEntry(BaseModel):
    """One agent that is served."""

    model_config = ConfigDict(extra="forbid", frozen=True, hide_input_in_errors=True)

    password_file: Path = Field(description="The credential of `source.<agent>.<source>`.")
    source: Name = Field(default=SOURCE, description="The cowboy source that the gateway uses.")
    description: str = Field(default="", max_length=500, description="For the agent's card.")
    skills: tuple[Skill, ...] = Field(default=(), description="Skills listed in the card.")
    turn_timeout_s: float | None = Field(
        default=None, gt=0, le=YEAR_S, description="The agent's turn timeout, stated in the card."
    )
    approval_timeout_s: float | None = Field(
        default=None,
        gt=0,
        le=YEAR_S,
        description="How long its questions wait, stated in the card.",
    )
    prompt_max_bytes: int | None = Field(
        default=None, gt=0, description="The largest message that it accepts, stated in the card."
    )
    schedule_tool: bool = Field(
        default=False, description="Ask the bridge for the sender's time zone and schedules."
    )
    shared_files: bool = Field(
        default=False, description="State in the card that one conversation can read the others."
    )
    kind: AgentKind | None = Field(
        default=None,
        description="`acp`, `chat` for the built-in chat agent, or `other`. The bridge reads it "
        "in the card, for `!help` and to correct a mistyped command.",
    )
    missing_commands: tuple[Name, ...] = Field(
        default=(), description="Chat commands that `!help` leaves out, such as `project`."
    )
    follows_pulls: bool = Field(
        default=False, description="State in the card that the agent follows its pull requests."
    )
    issue_processes: int | None = Field(
        default=None,
        ge=1,
        description="State in the card that the agent takes issue tasks, and has this "
        "`processes_max`.",
    )


class GatewaySettings(RedisSettings):
    """The settings; read them with `corral.core.settings.load(GatewaySettings)`."""

    model_config = SettingsConfigDict(env_prefix="GATEWAY_")

    socket: Path = Field(description="Path of the Unix socket to listen on.")
    socket_mode: FileMode = Field(default=0o660, ge=0, le=0o777, description="Socket permissions.")
    state_dir: Path = Field(description="Directory of the task database, `gateway.db`.")
    redis_url: Annotated[str, AfterValidator(_redis_url)] = Field(
        description="`unix:///path.sock`, `redis[s]://host:port` or `redis[s]+sentinel://…/name`."
    )
    agents: dict[Name, AgentEntry] = Field(min_length=1, description="The agents, by name.")
    clients: dict[Name, Path] = Field(min_length=1, description="Token file per client name.")
    base_url: str = Field(
        default=SOCKET_URL,
        pattern=r"^https?://[!-~]+$",
        description="Public URL prefix before `/a2a/`, used in the cards.",
    )
    listen: Annotated[str, AfterValidator(_check_address)] = Field(
        default="",
        description="Also listen on this `ADDRESS:PORT`. Every request there needs a token.",
    )
    tls: bool = Field(
        default=True, description="Use TLS on `listen`. Only a private address can do without."
    )
    tls_cert_file: Path | None = Field(
        default=None, description="PEM certificate chain. Unset: a self-signed one in `state_dir`."
    )
    tls_key_file: Path | None = Field(
        default=None, description="Its PEM key. Unset: the key is in `tls_cert_file`."
    )
    metrics_dir: Path | None = Field(
        default=None, description="`gateway.prom` is written there; unset: no metrics."
    )
    body_max_bytes: int = Field(
        default=DEFAULTS.body_max_bytes,
        ge=1024,
        le=64 * 1024 * 1024,
        description="Size limit for a request, not counting attachments.",
    )
    open_tasks_max: int = Field(
        default=DEFAULTS.open_tasks_max,
        ge=1,
        le=100_000,
        description="Limit on open tasks per client and agent.",
    )
    tasks_max: int = Field(
        default=DEFAULTS.tasks_max,
        ge=1,
        le=100_000_000,
        description="Limit on stored tasks, finished ones included.",
    )
    task_timeout_s: float = Field(
        default=DEFAULTS.task_timeout_s,
        gt=0,
        le=YEAR_S,
        description="A task fails after this long without an update.",
    )
    input_timeout_s: float = Field(
        default=DEFAULTS.input_timeout_s,
        gt=0,
        le=YEAR_S,
        description="A task is canceled when its question is unanswered for this long.",
    )
    content_kept_s: float = Field(
        default=DEFAULTS.content_kept_s,
        ge=60,
        le=YEAR_S,
        description="Time to keep a task's content after the client has read the result.",
    )
    retention_s: int = Field(
        default=DEFAULTS.retention_s,
        ge=3_600,
        le=10 * YEAR_S,
        description="Time to keep a finished task and its message ids.",
    )
    attachments_max_bytes: int = Field(
        default=DEFAULTS.attachments_max_bytes,
        ge=0,
        le=DEFAULTS.attachments_max_bytes,
        description="Size limit for a message's base64-encoded attachments. 0 allows only text.",
    )
    inbox_max_bytes: int = Field(
        default=DEFAULTS.inbox_max_bytes,
        ge=1,
        le=2**40,
        description="Large messages wait on disk while an agent's unanswered ones have this size.",
    )
    stream_repeats_reply: bool = Field(
        default=False,
        description="End a stream with the whole reply, in its last chunk and its final status.",
    )
    connections_max: int = Field(
        default=HTTP_DEFAULTS.connections_max,
        ge=1,
        le=100_000,
        description="Limit on open client connections.",
    )
    header_timeout_s: float = Field(
        default=HTTP_DEFAULTS.header_timeout_s,
        gt=0,
        le=3_600,
        description="Time allowed for a request's headers.",
    )
    body_timeout_s: float = Field(
        default=HTTP_DEFAULTS.body_timeout_s,
        gt=0,
        le=3_600,
        description="Time that an upload or a download may stall.",
    )

    @model_validator(mode="after")
    def _check_tls(self) -> Self:
        if self.tls_key_file and not self.tls_cert_file:
            raise ValueError("tls_key_file: needs tls_cert_file")
        if self.tls_cert_file and not self.tls:
            raise ValueError("tls_cert_file: is set, but tls is false")
        if self.address and not self.tls and not self.address.is_private:
            raise ValueError(
                "listen: without TLS, name this machine's address on a private network, "
                "such as 10.0.0.2:8080"
            )
        return self

    @property
    def address(self) -> ListenAddress | None:
        return parse_address(self.listen) if self.listen else None

    @property
    def has_base_url(self) -> bool:
        return self.base_url != SOCKET_URL

    @property
    def database(self) -> Path:
        return self.state_dir / "gateway.db"

    def find_database(self) -> Path:
        """Return `database`. Raises `UnavailableError` before the first start. Blocks."""
        path = self.database
        if not path.exists():
            raise UnavailableError(f"{path} does not exist", hint="corral-gateway run creates it")
        return path

    @property
    def limits(self) -> Limits:
        """Unset timeouts outlast those of every agent."""
        values = self.model_dump(include={field.name for field in fields(Limits)})
        for name in AGENT_TIMEOUT_OF.keys() - self.model_fields_set:
            for entry in self.agents.values():
                needed_s = (getattr(entry, AGENT_TIMEOUT_OF[name]) or 0) + TIMEOUT_MARGIN_S
                values[name] = max(values[name], needed_s)
        return Limits(**values)

    @property
    def http_limits(self) -> HttpLimits:
        return HttpLimits(self.header_timeout_s, self.body_timeout_s, self.connections_max)

    @property
    def descriptions(self) -> dict[str, str]:
        return {agent: entry.description for agent, entry in self.agents.items()}

    @property
    def profiles(self) -> dict[str, Profile]:
        return {agent: self.profile(agent) for agent in self.agents}

    @property
    def streams(self) -> dict[str, Stream]:
        return {agent: self.stream(agent) for agent in self.agents}

    def profile(self, agent: str) -> Profile:
        """Collect the settings that appear in an agent's card."""
        entry = self.agents[agent]
        # A2A requires at least one tag.
        skills = [
            skill.model_dump() | {"tags": skill.tags or (skill.id,)} for skill in entry.skills
        ]
        profile = Profile(
            skills=skills,
            turn_timeout_s=entry.turn_timeout_s,
            shared_files=entry.shared_files,
            approval_timeout_s=entry.approval_timeout_s,
            prompt_max_bytes=entry.prompt_max_bytes,
            kind=entry.kind,
            missing_commands=entry.missing_commands,
            follows_pulls=entry.follows_pulls,
            issue_processes=entry.issue_processes,
        )
        if self.attachments_max_bytes:  # the schedule tool's context travels as an attachment
            return replace(profile, schedule_tool=entry.schedule_tool)
        return replace(profile, input_modes=("text/plain",))

    def stream(self, agent: str) -> Stream:
        """Return the location and credentials of an agent's streams."""
        entry = self.agents[agent]
        username = f"source.{agent}.{entry.source}"
        return Stream(
            agent=agent,
            server=self.endpoint_for(self.redis_url, username),
            password_file=entry.password_file,
            source=entry.source,
        )
