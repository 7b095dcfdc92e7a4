"""Settings of `a2a-bridge`, read from `BRIDGE_*` variables (see `corral.core.settings`).

Names of durations end in their unit. Pass secrets (`as_token`, `hs_token`, `database`) as files.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Literal, Self
from zoneinfo import ZoneInfoNotFoundError

from pydantic import (
    Field,
    SecretStr,
    ValidationInfo,
    field_validator,
    model_validator,
)
from pydantic_settings import SettingsConfigDict

from corral.bridge import domain
from corral.bridge.budgets import ANY, Budget, Budgets, Scope, load_zone
from corral.bridge.config.account_settings import check_accounts, check_senders, fill_defaults
from corral.bridge.config.agent_settings import AgentSettings as AgentSettings  # noqa: PLC0414  re-exported
from corral.bridge.config.agent_settings import BudgetSettings as BudgetSettings  # noqa: PLC0414  re-exported
from corral.bridge.config.libpq_url import parse_url
from corral.bridge.config.schedule_settings import ScheduleName, ScheduleSettings
from corral.bridge.config.webhook_settings import HookName, HookSettings
from corral.bridge.limits import AllowList, BridgedUsers, Policy, Rate, RoomRules
from corral.core.errors import ConfigError
from corral.core.settings import ServiceSettings

NETWORKS = ("discord", "gmessages", "meta", "signal", "slack", "telegram", "whatsapp")
LOOPBACK_OF = {"0.0.0.0": "127.0.0.1", "": "127.0.0.1", "::": "::1"}  # noqa: S104  never bound


class BridgeSettings(ServiceSettings):
    """The settings of the bridge; read them with `corral.core.settings.load(BridgeSettings)`."""

    model_config = SettingsConfigDict(env_prefix="BRIDGE_")

    homeserver_url: str = Field(
        description="The base address of the homeserver's client API. With accounts it is "
        "optional, and found through `.well-known`."
    )
    server_name: str = Field(
        min_length=1,
        max_length=230,
        description="The domain part of Matrix user ids. Optional with accounts.",
    )
    appservice_id: str = Field(default="corral-bridge", pattern=r"^[A-Za-z0-9._-]{1,100}$")
    sender_localpart: str = Field(
        default="a2a-bridge", description="Localpart of the bridge's own user, which joins no room."
    )
    as_token: SecretStr = Field(
        description="Authenticates the bridge to the homeserver. Not used with accounts."
    )
    hs_token: SecretStr = Field(
        description="Authenticates the homeserver to the bridge. Not used with accounts."
    )
    listen_host: str = Field(default="127.0.0.1", description="Address to listen on.")
    listen_port: int = Field(default=29_331, ge=1, le=65_535)
    url: str | None = Field(
        default=None,
        description="The bridge's URL in the registration. Unset: `http://listen_host:listen_port`.",
    )
    database: SecretStr = Field(description="`postgresql://…` of the ledger.")
    database_pooled: bool = Field(
        default=False, description="The database is behind a transaction pooler."
    )
    takes_transactions: bool = Field(
        default=True,
        description="Whether this process may accept transactions. False: it only "
        "works on jobs, for a process that the homeserver does not reach.",
    )
    txn_conflict: Literal["reject", "epoch"] = Field(
        default="reject",
        description="If a transaction id is reused for other events: reject it (409), or admit "
        "them by event id. Use `epoch` for Synapse on SQLite, which reuses ids after a restart.",
    )
    agents: dict[str, AgentSettings] = Field(min_length=1, max_length=1_000)
    former_ghosts: tuple[str, ...] = Field(
        default=(),
        description="Localparts that agents have had. One that no agent has now stays in the "
        "registration, and tells each room that writes to it once that the agent was removed.",
    )

    concurrency: int = Field(default=16, ge=1, le=1_000, description="Jobs that run at once.")
    order: Literal["room", "conversation"] = Field(
        default="room",
        description="Requests run one at a time per `room`, or per `conversation`: an agent in a "
        "room, and its thread if contexts are per thread.",
    )
    room_queue_capacity: int = Field(
        default=32, ge=1, le=100_000, description="Open jobs per room."
    )
    global_queue_capacity: int = Field(default=256, ge=1, le=1_000_000, description="Open jobs.")
    agent_share: float = Field(
        default=1.0,
        gt=0,
        le=1,
        description="With several agents, the share of `concurrency` and `global_queue_capacity` "
        "that one may take. Below 1, a stuck agent cannot block the others.",
    )
    control_capacity_per_job: int = Field(default=2_048, ge=2, le=10_000)
    max_task_progress_posts: int = Field(default=3, ge=0, le=100)
    claim_interval_s: float = Field(default=1.0, gt=0, le=60)
    lease_s: float = Field(default=30.0, ge=3, le=3_600)
    retry_initial_s: float = Field(default=1.0, gt=0, le=3_600)
    retry_max_s: float = Field(default=30.0, gt=0, le=3_600)
    attempts_max: int = Field(
        default=5,
        ge=1,
        le=100,
        description="Consecutive failures that end a job. An offline agent counts as a failure "
        "only if you set this.",
    )
    offline_wait_s: float = Field(
        default=43_200.0,
        gt=0,
        le=604_800,
        description="How long a request [waits for an offline agent](limits.md#waiting).",
    )
    poll_attempts_max: int | None = Field(
        default=None,
        ge=1,
        le=100_000,
        description="Consecutive failed polls that end a job. Unset: `attempts_max` if you set "
        "that, otherwise 20, not counting those while the agent is offline.",
    )
    partial_output_interval_s: float = Field(
        default=2.0,
        ge=0,
        le=3_600,
        description="Minimum time between edits that show partial output. 0: no such edits.",
    )
    request_timeout_s: float = Field(default=60.0, gt=0, le=3_600, description="One HTTP call.")
    task_timeout_s: float = Field(default=600.0, gt=0, le=86_400)
    input_wait_timeout_s: float = Field(default=600.0, gt=0, le=604_800)
    reconcile_timeout_s: float = Field(default=60.0, gt=0, le=3_600)
    placeholder_after_s: float = Field(
        default=2.0, ge=0, le=600, description="A task that takes longer gets a placeholder."
    )
    shutdown_timeout_s: float = Field(default=25.0, ge=0, le=600)
    tombstone_retention_h: float = Field(default=24.0, ge=24, le=87_600)
    transaction_max_bytes: int = Field(default=16 * 1024 * 1024, ge=65_536, le=268_435_456)
    catch_up_interval_s: float = Field(
        default=15.0,
        ge=0,
        le=3_600,
        description="How often to look for events the server failed to deliver. 0: never.",
    )
    catch_up_age_max_s: float = Field(
        default=900.0, gt=0, le=domain.CATCH_UP_MAX_S, description="Catch-up ignores older events."
    )
    plain_direct_chats: bool = Field(
        default=True,
        description="Answer in direct chats with plain messages: no quote, placeholder or partial "
        "output, and one progress message after a minute.",
    )
    pin_placeholders: bool = Field(
        default=False, description="Pin the placeholders of running jobs."
    )
    cancel_power_level: int | None = Field(
        default=100,
        description="Power level that may cancel any request and pause any schedule in its room. "
        "Null: nobody may.",
    )

    message_age_max_s: float = Field(
        default=86_400.0,
        ge=0,
        description="An older request gets a notice instead of running. 0: no limit.",
    )
    attachment_max_bytes: int = Field(
        default=5 * 1024 * 1024,
        ge=0,
        le=104_857_600,
        description="Total size of a request's files.",
    )
    attachment_types: tuple[str, ...] = Field(
        default=("*",), description="Accepted media types, such as `image/*`. Empty: all."
    )
    merge_messages: bool = Field(
        default=False, description="One sender's consecutive waiting messages become one turn."
    )
    welcome: bool = Field(default=True, description="A ghost introduces itself when it joins.")

    sender_rate_per_min: float = Field(default=20.0, ge=0, description="0: no limit.")
    sender_burst: int = Field(default=10, ge=1, le=10_000)
    room_rate_per_min: float = Field(default=60.0, ge=0, description="0: no limit.")
    room_burst: int = Field(default=30, ge=1, le=10_000)
    loop_turns_max: int | None = Field(
        default=None,
        ge=0,
        description="Quick replies to an agent, in a row, after which it stops answering their "
        "sender. 0: never. Unset: 20, or 0 if `sender_rate_per_min` is 0.",
    )
    loop_gap_s: float = Field(
        default=20.0, gt=0, le=3_600, description="A reply within this time counts as quick."
    )
    operator: str | None = Field(
        default=None,
        pattern=r"^(![^\s]+|[@#][^\s:]+:\S+)$",
        description="The user, room id or alias that is told when a fault begins and ends.",
    )
    alert_after_s: float = Field(
        default=60.0, ge=1, le=3_600, description="The shortest time between two alerts."
    )
    heartbeat_url: str | None = Field(
        default=None,
        pattern=r"^https?://[^\s/]+\S*$",
        repr=False,
        description="Requested every `alert_after_s` while alerts can reach the `operator`.",
    )
    watched_disks: tuple[str, ...] = Field(
        default=("/var/lib",), description="Paths whose disks are a fault when nearly full."
    )
    time_zone: str = Field(default="UTC", description="IANA time zone of budgets and schedules.")
    agent_budget: BudgetSettings | None = Field(
        default=None, description="Daily budget of each agent."
    )
    unprompted_budget: BudgetSettings | None = Field(
        default=None, description="Daily budget of each agent for work that no person requested."
    )
    unprompted_share: float = Field(
        default=0.8,
        gt=0,
        le=1,
        description="The share of `unprompted_budget` that one owner or webhook may use, of what "
        "the others have left.",
    )
    sender_budget: BudgetSettings | None = Field(
        default=None, description="Daily budget of each user and each webhook."
    )
    sender_budgets: dict[str, BudgetSettings] = Field(
        default_factory=dict,
        description="Replaces `sender_budget` for a user id, or for `webhook:NAME`.",
    )
    allowed_senders: tuple[str, ...] = Field(
        default=(),
        description="Users who may use agents; `*` is a wildcard. Unset: users of `server_name`. "
        "Set to an empty list: everybody.",
    )
    allowed_rooms: tuple[str, ...] = Field(default=(), description="Empty: every room.")
    allowed_inviters: tuple[str, ...] = Field(
        default=(),
        description="Users who may invite agents. Unset: users of `server_name`, and those whom "
        "`allowed_senders` lists. Set to an empty list: everybody.",
    )
    declared_users: tuple[str, ...] | None = Field(
        default=None,
        description="Localparts of the users that you declare to `create-users`. If this is set, "
        "it records whom it creates, and such a user loses access when they are no longer listed.",
    )
    exclude_bridged_users: bool | None = Field(
        default=None,
        description="People on bridged networks need their own entry in `allowed_senders`; "
        "`@*:server_name` is not enough. Unset: yes.",
    )
    bridged_users: tuple[str, ...] = Field(
        default=tuple(f"@{network}_*" for network in NETWORKS),
        description="Local users who stand for people on bridged networks, in addition to those "
        "that a room's `m.bridge` state reveals.",
    )

    webhooks: dict[HookName, HookSettings] = Field(
        default_factory=dict,
        max_length=1_000,
        description="[Webhooks](webhooks.md), by name. Without one, their listener is off.",
    )
    webhook_host: str = Field(default="127.0.0.1", description="Address of the webhook listener.")
    webhook_port: int = Field(
        default=29_332, ge=1, le=65_535, description="Its port, unless systemd passes a socket."
    )

    schedules: dict[ScheduleName, ScheduleSettings] = Field(
        default_factory=dict, description="Declared [schedules](schedules.md), by name."
    )
    schedules_per_user_max: int = Field(
        default=20, ge=0, description="Schedules that one user may make in rooms. 0: none."
    )
    schedule_interval_min_s: float = Field(
        default=60.0, ge=1, description="Shortest time between runs of a schedule made in a room."
    )
    schedule_catch_up_s: float = Field(
        default=3_600.0, ge=5, description="A run that cannot start within this time is skipped."
    )
    schedule_failures_max: int = Field(
        default=5, ge=1, description="Consecutive failed runs that pause a schedule."
    )

    encryption: bool = Field(default=False, description="Read and reply in encrypted rooms.")
    encryption_key: SecretStr | None = Field(
        default=None,
        description="Random text, at least 32 characters, that encrypts the stored Matrix keys.",
    )
    encryption_key_wait_s: float = Field(
        default=30.0, gt=0, le=3_600, description="How long an encrypted event waits for its key."
    )
    encryption_device_wait_s: float = Field(
        default=600.0,
        ge=0,
        le=86_400,
        description="How long a reply waits for its asker to have a device that can read it.",
    )
    encryption_cross_signed_only: bool = Field(
        default=False,
        description="In encrypted rooms, talk only to devices that their owner has verified.",
    )
    encryption_queue_capacity: int = Field(
        default=10_000, ge=1, le=1_000_000, description="Events that may wait for decryption."
    )

    @model_validator(mode="before")
    @classmethod
    def _fill_account_defaults(cls, given: object) -> object:
        return fill_defaults(given) if isinstance(given, Mapping) else given

    @model_validator(mode="after")
    def _check_mode(self) -> Self:
        if self.has_accounts:
            check_accounts([agent.account for agent in self.agents.values()], self.server_name)
            for agent in self.agents.values():
                check_senders(agent.account or "", self.allowed_senders, agent.allowed_senders)
        elif not self.homeserver_url:
            raise ValueError("homeserver_url: must begin with http:// or https://")
        return self

    @model_validator(mode="after")
    def _has_encryption_key(self) -> Self:
        if self.encryption and len(self.encryption_key or "") < 32:
            raise ValueError(
                "encryption needs an encryption_key of at least 32 characters: save the output of "
                "`openssl rand -hex 32` in a file, and set BRIDGE_ENCRYPTION_KEY_FILE"
            )
        return self

    @field_validator("time_zone")
    @classmethod
    def _check_time_zone(cls, value: str) -> str:
        try:
            load_zone(value)
        except ZoneInfoNotFoundError, ValueError, OSError:
            raise ValueError("must be an IANA time zone, such as Europe/Berlin") from None
        return value

    @field_validator("sender_budgets")
    @classmethod
    def _check_senders(cls, value: dict[str, BudgetSettings]) -> dict[str, BudgetSettings]:
        if not all(re.fullmatch(r"(@[^:*]+|webhook):[^*]+", name) for name in value):
            raise ValueError("each key must be a whole user id or webhook:NAME, without wildcards")
        return value

    @field_validator("database")
    @classmethod
    def _check_database(cls, value: SecretStr) -> SecretStr:
        try:
            parse_url(value.get_secret_value())
        except ConfigError as error:
            problem = error.message.removeprefix("database: ")
            raise ValueError(f"{problem}; {error.hint}" if error.hint else problem) from None
        return value

    @field_validator("homeserver_url", "url")
    @classmethod
    def _check_url(cls, value: str | None, info: ValidationInfo) -> str | None:
        if value == "" and info.field_name == "homeserver_url":
            return value  # allowed with accounts
        if value is not None and not value.startswith(("http://", "https://")):
            raise ValueError("must begin with http:// or https://")
        return value.rstrip("/") if value is not None else None

    @model_validator(mode="after")
    def _check_consistency(self) -> Self:
        spare = self.control_capacity_per_job - self.max_task_progress_posts
        if spare < 2:
            raise ValueError(
                "control_capacity_per_job must be at least 2 above max_task_progress_posts: "
                "one is kept for unpin, and one for a question or a cancellation"
            )
        if self.room_queue_capacity > self.global_queue_capacity:
            raise ValueError("room_queue_capacity must not be above global_queue_capacity")
        if self.retry_initial_s > self.retry_max_s:
            raise ValueError("retry_initial_s must not be above retry_max_s")
        for name, hook in self.webhooks.items():
            if hook.agent not in self.agents:
                raise ValueError(f"webhooks.{name}.agent: must be one of {sorted(self.agents)}")
        if self.webhooks and self.webhook_port == self.listen_port:
            raise ValueError("webhook_port must differ from listen_port")
        for name, schedule in self.schedules.items():
            if schedule.agent not in self.agents:
                raise ValueError(f"schedules.{name}.agent: must be one of {sorted(self.agents)}")
        for name, agent in self.agents.items():
            others = sorted(self.agents.keys() - {name})
            if agent.issue_fallback not in (None, *others):
                raise ValueError(f"agents.{name}.issue_fallback: must be another agent: {others}")
        localparts = [self.localpart(key) for key in self.agents]
        localparts.append(self.sender_localpart)
        if len(set(localparts)) < len(localparts):
            raise ValueError("agents: each needs a localpart of its own, not sender_localpart")
        return self

    # ------------------------------------------------------------ derived values

    def localpart(self, agent: str) -> str:
        if account := self.agents[agent].account:
            return account[1:].partition(":")[0]
        return self.agents[agent].localpart or agent

    @property
    def removed_ghosts(self) -> dict[str, str]:
        """The localparts of removed agents, by key. Another agent may have taken over a key."""
        if self.has_accounts:  # a removed agent's account has no credentials any more
            return {}
        used = {self.sender_localpart, *map(self.localpart, self.agents)}
        removed = {}
        for localpart in self.former_ghosts:
            if localpart not in used:
                key = f"@{localpart}" if localpart in self.agents else localpart
                removed[key] = localpart
        return removed

    @property
    def ghosts(self) -> dict[str, str]:
        """The localpart of each ghost, by its agent's key. Removed agents come last."""
        return {key: self.localpart(key) for key in self.agents} | self.removed_ghosts

    @property
    def has_accounts(self) -> bool:
        """Whether the agents are ordinary accounts. Otherwise the bridge is an appservice."""
        return any(agent.account for agent in self.agents.values())

    def list_people(self, agent: str) -> list[str]:
        """Return those who may use the agent and are listed by their whole user id."""
        for_all = AllowList(self.allowed_senders)
        for_agent = AllowList(self.agents[agent].allowed_senders)
        patterns = dict.fromkeys(for_all.patterns + for_agent.patterns)
        named = [pattern for pattern in patterns if "*" not in pattern]
        return [user for user in named if for_all.allows(user) and for_agent.allows(user)]

    def find_only_person(self, agent: str) -> str | None:
        """Return the one person who may use the agent. Without any list, that is the operator."""
        lists = [one for one in (self.allowed_senders, self.agents[agent].allowed_senders) if one]
        people = []
        if any("*" not in "".join(patterns) for patterns in lists):
            people = self.list_people(agent)
        elif not lists and self.declared_users is not None:
            people = [f"@{localpart}:{self.server_name}" for localpart in self.declared_users]
        elif not lists and self.operator and self.operator.startswith("@"):
            people = [self.operator]
        return people[0] if len(people) == 1 else None

    @property
    def appservice_url(self) -> str:
        return self.url or f"http://{self.listen_host}:{self.listen_port}"

    @property
    def local_url(self) -> str:
        """Where a command on this host reaches the bridge."""
        host = LOOPBACK_OF.get(self.listen_host, self.listen_host)
        if ":" in host:
            host = f"[{host}]"
        return f"http://{host}:{self.listen_port}"

    @property
    def poll_attempts(self) -> int:
        """The poll failure budget."""
        if self.poll_attempts_max:
            return self.poll_attempts_max
        return self.attempts_max if "attempts_max" in self.model_fields_set else 20

    @property
    def limits(self) -> domain.Limits:
        return domain.Limits(
            room_queue_capacity=self.room_queue_capacity,
            global_queue_capacity=self.global_queue_capacity,
            control_capacity_per_job=self.control_capacity_per_job,
            progress_posts_max=self.max_task_progress_posts,
            agent_queue_capacity=self.apply_agent_share(self.global_queue_capacity),
            budgets=self.budgets,
            schedules=domain.ScheduleLimits(
                time_zone=self.time_zone,
                per_user_max=self.schedules_per_user_max,
                interval_min_s=self.schedule_interval_min_s,
                catch_up_s=self.schedule_catch_up_s,
                failures_max=self.schedule_failures_max,
                budgets=self.budgets,
            ),
        )

    @property
    def budgets(self) -> Budgets:
        configured = {(Scope.SENDER, ANY): self.sender_budget}
        for name, budget in self.sender_budgets.items():
            configured[Scope.SENDER, name] = budget
        for key, agent in self.agents.items():
            configured[Scope.AGENT, key] = agent.budget or self.agent_budget
            configured[Scope.UNPROMPTED, key] = agent.unprompted_budget or self.unprompted_budget
        budgets = {
            account: Budget(**dict(limits)) for account, limits in configured.items() if limits
        }
        daily = {key: one.daily_cost_max for key, one in self.agents.items() if one.daily_cost_max}
        return Budgets(budgets, self.time_zone, self.unprompted_share, daily_cost_max=daily)

    @property
    def loop_turns(self) -> int:
        """An operator who has turned the rate limit off expects programs to write."""
        default = 20 if self.sender_rate_per_min else 0
        return default if self.loop_turns_max is None else self.loop_turns_max

    def list_unset_limits(self, agent: str) -> frozenset[str]:
        """Return the agent's limits that the operator has left to its gateway's card."""
        own = self.agents[agent].model_dump(exclude_unset=True, exclude_none=True)
        limits = frozenset({"task_timeout_s", "input_wait_timeout_s", "answer_max_bytes"})
        return limits.difference(own, self.model_fields_set)

    def apply_agent_share(self, total: int) -> int | None:
        """Return one agent's part of a limit, or None if it may take all of it."""
        part = max(1, int(total * self.agent_share))
        return part if part < total and len(self.agents) > 1 else None

    @property
    def unset_access(self) -> list[str]:
        """The access settings that the operator has not chosen."""
        if self.has_accounts:
            return []
        names = ("allowed_senders", "allowed_inviters")
        return [name for name in names if name not in self.model_fields_set]

    def intake_policy(self, *, created_users: Iterable[str] = ()) -> Policy:
        restricted = self.unset_access  # these lists default to the users of our own server
        local = f"@*:{self.server_name}"
        agents = self.agents.items()
        senders = (local,) if "allowed_senders" in restricted else ()
        inviters = (local, *self.allowed_senders) if "allowed_inviters" in restricted else ()
        if self.has_accounts and not self.allowed_inviters:
            inviters = self.allowed_senders
        return Policy(
            sender_rate=Rate(self.sender_rate_per_min, self.sender_burst),
            room_rate=Rate(self.room_rate_per_min, self.room_burst),
            senders=AllowList(self.allowed_senders),
            rooms=AllowList(self.allowed_rooms),
            inviters=AllowList(self.allowed_inviters),
            agent_senders={
                key: AllowList(agent.allowed_senders or senders) for key, agent in agents
            },
            agent_rooms={key: AllowList(agent.allowed_rooms) for key, agent in agents},
            agent_inviters={
                key: AllowList(agent.allowed_inviters or inviters) for key, agent in agents
            },
            default_inviters=AllowList(inviters),
            bridged=None if self.exclude_bridged_users is False else self._bridged_users(),
            removed_users=self._find_removed_users(created_users),
            removed_agents=frozenset(self.removed_ghosts),
        )

    def _find_removed_users(self, created_users: Iterable[str]) -> frozenset[str]:
        if self.declared_users is None:
            return frozenset()
        declared = {f"@{localpart}:{self.server_name}" for localpart in self.declared_users}
        return frozenset(created_users) - declared

    def _bridged_users(self) -> BridgedUsers:
        listed = {}
        local = f"@*:{self.server_name}"
        # A list that the operator has set to empty allows everybody, bridged users included.
        is_open = not self.allowed_senders and "allowed_senders" not in self.unset_access
        for key, agent in self.agents.items():
            allowed = self.allowed_senders + agent.allowed_senders
            if is_open and not allowed:
                allowed = ("*",)
            patterns = tuple(pattern for pattern in allowed if pattern != local)
            if patterns:
                listed[key] = AllowList(patterns)
        names = AllowList(self.bridged_users) if self.bridged_users else None
        return BridgedUsers(self.server_name, names, listed)

    def room_rules(self) -> RoomRules:
        return RoomRules(
            message_age_max_s=self.message_age_max_s,
            attachment_max_bytes=self.attachment_max_bytes,
            attachment_types=AllowList(tuple(pattern.lower() for pattern in self.attachment_types)),
            per_thread=frozenset(
                key for key, agent in self.agents.items() if agent.context == "thread"
            ),
            welcome=self.welcome,
            plain_direct_chats=self.plain_direct_chats,
            encryption=self.encryption,
            merge_messages=self.merge_messages,
            history_messages={key: agent.history_messages for key, agent in self.agents.items()},
            prompt_max_bytes={
                key: agent.prompt_max_bytes
                for key, agent in self.agents.items()
                if agent.prompt_max_bytes
            },
            encryption_device_wait_s=self.encryption_device_wait_s,
            has_accounts=self.has_accounts,
        )
