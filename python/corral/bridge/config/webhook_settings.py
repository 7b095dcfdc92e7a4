"""The settings of one webhook."""

from pathlib import Path
from typing import Annotated, Any, Final, Literal, Self

from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    StringConstraints,
    field_validator,
    model_validator,
)

from corral.bridge.chat.projects import ProjectName

Scheme = Literal["standard", "github", "gitea", "bearer", "basic"]
BODY_MAX_BYTES: Final = 4 * 1024 * 1024
HookName = Annotated[str, StringConstraints(pattern=r"^[A-Za-z0-9][A-Za-z0-9_-]{0,63}$")]
FieldValue = bool | int | str


class HookSettings(BaseModel):
    """One webhook: who may call it, what the agent is asked, and where the reply goes."""

    model_config = ConfigDict(extra="forbid", frozen=True, hide_input_in_errors=True)

    agent: str = Field(description="The agent's key in `agents`.")
    room: str = Field(
        pattern=r"^(!\S{1,254}|[#@][^\s:]+:\S+)$",
        description="Id or alias of a room that the agent has joined, or a user id for their "
        "direct chat.",
    )
    prompt: str = Field(
        pattern=r"\S",
        max_length=32_768,
        description="What the agent is asked; the payload follows.",
    )
    auth: Scheme = Field(description="How the sender proves that it knows the secret.")
    secret_file: Path = Field(
        description="File with the secret, token or password, at least 16 characters."
    )
    events: tuple[str, ...] = Field(
        default=(), description="Event types that run; `*` is a wildcard. Empty: all but `ping`."
    )
    match: dict[str, FieldValue | tuple[FieldValue, ...]] = Field(
        default_factory=dict,
        examples=[{"workflow_run.conclusion": "failure"}],
        description="Paths in the JSON payload, each with the value that it must have, or a list "
        "of such values.",
    )
    approver: str | None = Field(
        default=None,
        pattern=r"^@[^\s:]+:\S+$",
        description="The user who answers the agent's questions. Unset: they are denied.",
    )
    isolated: bool = Field(
        default=True,
        description="Each delivery gets a new conversation. False: it joins the room's.",
    )
    project: ProjectName | None = Field(
        default=None, description="The agent's project, in which each delivery runs."
    )
    quiet: bool = Field(default=False, description="Post nothing if there is nothing to report.")
    body_max_bytes: int = Field(
        default=BODY_MAX_BYTES,
        ge=1,
        le=BODY_MAX_BYTES,
        description="Largest payload.",
    )
    rate_per_min: float = Field(default=30.0, ge=0, description="Accepted deliveries. 0: no limit.")
    burst: int = Field(default=30, ge=1, le=100_000, description="Deliveries accepted at once.")
    deduplicate_s: float | None = Field(
        default=None,
        ge=0,
        le=365 * 86_400,
        description="How long the same body is a redelivery, unless its id can be "
        "trusted. Unset: 30 days with `github` and `gitea`, otherwise 5 minutes.",
    )

    @model_validator(mode="after")
    def _check_project(self) -> Self:
        if self.project and not self.isolated:
            raise ValueError("project needs isolated, or it would move the room's conversation")
        return self

    @field_validator("match", mode="before")
    @classmethod
    def _flatten_match(cls, value: Any) -> Any:
        """TOML and `--bridge-setting` turn an unquoted path into nested tables."""
        if not isinstance(value, dict):
            return value
        flat: dict[str, Any] = {}
        for key, wanted in value.items():
            if wanted in ([], {}):
                raise ValueError("each path needs a value")
            if isinstance(wanted, dict):
                for path, nested in cls._flatten_match(wanted).items():
                    flat[f"{key}.{path}"] = nested
            else:
                flat[key] = wanted
        return flat
