"""The settings of one of the bridge's agents, and of a budget."""

import math
from pathlib import Path
from typing import Literal, Self

from pydantic import BaseModel, ConfigDict, Field, field_validator, model_validator

from corral.bridge.config.account_settings import USER_ID


class BudgetSettings(BaseModel):
    """Limits for one day. A limit that is unset does not apply, and 0 allows nothing."""

    model_config = ConfigDict(
        extra="forbid", frozen=True, hide_input_in_errors=True, allow_inf_nan=False
    )

    runs: int | None = Field(default=None, ge=0, description="Jobs that reach the agent.")
    run_time_s: float | None = Field(
        default=None, ge=0, description="Time that the agent works, without waiting for answers."
    )
    cost: float | None = Field(
        default=None, ge=0, description="Counted cost in USD, or else what the agent reports."
    )

    @field_validator("*", mode="before")
    @classmethod
    def _unset_false(cls, value: object) -> object:
        """As in `daily_cost_max`, `false` is no limit. It would otherwise be read as 0."""
        return None if value is False else value


class AgentSettings(BaseModel):
    """One agent: its ghost in Matrix and its A2A address."""

    model_config = ConfigDict(extra="forbid", frozen=True, hide_input_in_errors=True)

    url: str = Field(
        description="`http://…`, `https://…` or `unix:/socket:/path`: the agent card if it ends in "
        "`.json`, otherwise the base URL for card discovery."
    )
    localpart: str | None = Field(
        default=None, description="Localpart of the ghost's user id. Unset: the agent's key."
    )
    account: str | None = Field(
        default=None,
        pattern=USER_ID,
        max_length=255,
        examples=["@bot:example.org"],
        description="User id of an [ordinary Matrix account](accounts.md) that the agent uses "
        "instead of a ghost. Either every agent has one, or none.",
    )
    account_password_file: Path | None = Field(
        default=None, description="File with the account's password."
    )
    account_token_file: Path | None = Field(
        default=None, description="File with an access token, in place of the password."
    )
    account_rate_per_min: float = Field(
        default=12.0, ge=0, description="Events that the homeserver allows the account. 0: any."
    )
    replace_cross_signing: bool = Field(
        default=False,
        description="Replace cross-signing keys that another client gave the account, once.",
    )
    display_name: str | None = Field(default=None, description="The ghost's display name.")
    protocol: Literal["1.0", "0.3"] | None = Field(
        default=None, description="A2A version. Unset: taken from the card."
    )
    endpoint: str | None = Field(
        default=None, description="Replaces the address that the card names."
    )
    token_file: Path | None = Field(default=None, description="File with the agent's bearer token.")
    allowed_senders: tuple[str, ...] = Field(
        default=(),
        description="Users who may use this agent. Empty: no further restriction. Each user of a "
        "coding agent can have it read the others' conversations.",
    )
    reconcile: bool = Field(
        default=False, description="After a lost call, look for the task in the agent's list."
    )
    idempotent: bool = Field(
        default=False,
        description="Retry a possibly sent message, if the card also declares idempotency.",
    )
    automatic_retries: bool = Field(
        default=True, description="Honour the `auto_continue` of an agent behind Corral's gateway."
    )
    request_timeout_s: float | None = Field(default=None, gt=0, le=3_600)
    task_timeout_s: float | None = Field(default=None, gt=0, le=2_592_000)
    input_wait_timeout_s: float | None = Field(default=None, gt=0, le=604_800)
    subscribe: bool | None = Field(
        default=None,
        description="Subscribe to tasks if the card offers streaming. Unset: only with A2A 1.0.",
    )
    answer_max_bytes: int = Field(
        default=8 * 1024 * 1024,
        ge=1_024,
        le=268_435_456,
        description="Largest response from the agent. Files count in base64. Unless you set "
        "it, a gateway's card can raise it.",
    )
    allowed_rooms: tuple[str, ...] = Field(
        default=(), description="Rooms in which this agent works. Empty: no further restriction."
    )
    allowed_inviters: tuple[str, ...] = Field(
        default=(), description="Users who may invite this agent. Empty: no further restriction."
    )
    avatar: str | None = Field(
        default=None, description="Path of an image file, or an `mxc://` URI."
    )
    description: str | None = Field(default=None, max_length=500, description="Shown by `!agents`.")
    context: Literal["room", "thread"] = Field(
        default="room", description="Keep one conversation per room, or one per thread."
    )
    history_messages: int = Field(
        default=0,
        ge=0,
        le=100,
        description="Add this many recent messages to each prompt, of those the asker may read.",
    )
    prompt_max_bytes: int | None = Field(
        default=None,
        ge=1,
        description="Largest prompt that the agent accepts. Quotes, history and merged messages "
        "are cut to fit; the asker's text never is.",
    )
    text_pieces: Literal["auto", "join", "separate", "last"] = Field(
        default="auto", description="How several artifacts or messages become one reply."
    )
    api_key_file: Path | None = Field(default=None, description="File with the agent's API key.")
    api_key_header: str | None = Field(
        default=None,
        pattern=r"^[A-Za-z0-9_-]{1,100}$",
        description="Header that carries the API key. Unset: taken from the card.",
    )
    oauth_client_id: str | None = Field(
        default=None, min_length=1, description="Client id for OAuth2 client credentials."
    )
    oauth_client_secret_file: Path | None = Field(
        default=None, description="File with the OAuth2 client secret."
    )
    oauth_token_url: str | None = Field(
        default=None, description="OAuth2 token endpoint. Unset: taken from the card."
    )
    oauth_scopes: tuple[str, ...] | None = Field(
        default=None, description="OAuth2 scopes. Unset: those that the card requires."
    )
    budget: BudgetSettings | None = Field(
        default=None, description="Replaces `agent_budget` for this agent."
    )
    daily_cost_max: float | Literal[False] | None = Field(
        default=None,
        description="Daily limit in USD on the calls that Corral counts on an API key. Unset: 100 "
        "in `corral up` and on NixOS, unless the agent's budget has a `cost`. `false`: none.",
    )
    unprompted_budget: BudgetSettings | None = Field(
        default=None, description="Replaces the bridge's `unprompted_budget` for this agent."
    )
    issue_fallback: str | None = Field(
        default=None,
        examples=["cody"],
        description="The agent that [takes over waiting issue tasks](issues.md#fallback) while "
        "this one's provider is unavailable.",
    )

    @field_validator("daily_cost_max", mode="before")
    @classmethod
    def _check_daily_cost(cls, value: object) -> object:
        """Give one error instead of one for each alternative, and never take 0 for `false`."""
        is_amount = isinstance(value, int | float) and value is not True and 0 < value < math.inf
        if not (is_amount or value is False or value is None):
            raise ValueError("takes an amount above 0, or false for no limit")
        return value

    @model_validator(mode="after")
    def _check_credentials(self) -> Self:
        required = (self.oauth_client_id, self.oauth_client_secret_file)
        uses_oauth = any(required) or self.oauth_token_url or self.oauth_scopes
        if uses_oauth and not all(required):
            raise ValueError("OAuth2 needs both oauth_client_id and oauth_client_secret_file")
        if self.oauth_client_id and self.token_file:
            raise ValueError("set either token_file or oauth_client_id, not both")
        if self.api_key_header and not self.api_key_file:
            raise ValueError("api_key_header needs api_key_file")
        secrets = [path for path in (self.account_password_file, self.account_token_file) if path]
        expected = 1 if self.account else 0
        if len(secrets) != expected:
            raise ValueError("an account needs either account_password_file or account_token_file")
        return self
