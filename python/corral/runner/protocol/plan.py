"""Per-source plans (command, environment, limits) and the environment of a run. No I/O."""

import os
import uuid
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from corral.core.ids import digest
from corral.core.wire.attachments import FIELD_MAX_BYTES
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.protocol.messages import PrepareRequest

DEFAULT_ENVIRONMENT: Mapping[bytes, bytes] = {
    b"PATH": b"/usr/local/bin:/usr/bin:/bin",
    b"LANG": b"C.UTF-8",
}
TOKEN_VARIABLE = b"CORRAL_RUN_TOKEN"

PriceTable = Mapping[str, Mapping[str, float | None]]  # each model's `cost_settings.ModelPrice`


class MetadataError(ValueError):
    """A value contains a NUL byte. The message names the variable, never the value."""


@dataclass(frozen=True, slots=True)
class OutputRules:
    """How standard output becomes a reply. ``envelope`` means ``output = "json"``."""

    envelope: bool
    reply_max_bytes: int
    attachments_max_bytes: int = FIELD_MAX_BYTES

    @property
    def read_max_bytes(self) -> int:
        """The largest output that can still yield a reply within the limit.

        JSON may write each byte of the text as a six-byte escape, and adds the envelope's own keys.
        """
        if not self.envelope:
            return self.reply_max_bytes
        return self.reply_max_bytes * 6 + 1024 + self.attachments_max_bytes


@dataclass(frozen=True, slots=True)
class VoicePlan:
    """How audio is handled. ``command`` is the transcriber; an empty one leaves it to the agent."""

    command: tuple[str, ...] | None = None
    variables: tuple[str, ...] = ()
    timeout_s: float = 180
    audio_max_s: int = 600


@dataclass(frozen=True, slots=True)
class ExecPlan:
    command: tuple[str, ...]
    environment: Mapping[str, str]
    turn_timeout_s: float
    output: OutputRules
    redact_secrets: bool = False
    voice: VoicePlan = VoicePlan()
    task_cost_max: float | None = None  # in USD; None for the default, and false for no cap
    prices: PriceTable = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class EchoPlan:
    output: OutputRules


@dataclass(frozen=True, slots=True)
class TamqPlan:
    """A live session that serves ``repo``, woken through the TAMQ at ``socket``.

    ``watch_s`` is the interval for polling the wake's state.
    """

    repo: str
    socket: str
    turn_timeout_s: float
    watch_s: float = 2.0


@dataclass(frozen=True, slots=True)
class AcpPlan:
    """An ACP agent. The fields are described in `config.AcpRunner`."""

    command: tuple[str, ...]
    environment: Mapping[str, str]
    turn_timeout_s: float
    output: OutputRules
    permissions: str
    approval_timeout_s: float
    processes_max: int
    idle_timeout_s: float
    mode: str | None
    working_directory: str | None
    progress: bool
    allow_always: bool = False
    modes: tuple[str, ...] = ()
    linked_files: str = "send"
    mcp_servers: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    late_output: bool = False
    late_per_hour_max: int = 60
    background_timeout_s: float = 14_400
    background_max: int = 2
    schedule_tool: bool = False
    projects: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    default_project: str | None = None
    checkouts_max: int = 20
    shared_memory: bool | None = None
    voice: VoicePlan = VoicePlan()
    auto_continue: bool = False
    task_cost_max: float | None = None  # in USD; None for the default, and false for no cap
    prices: PriceTable = field(default_factory=dict)
    clones_directory: Path | None = None  # by default, a folder beside the channels
    forges: Mapping[str, ForgeRoute] = field(default_factory=dict, repr=False)  # by project


Plan = ExecPlan | TamqPlan | EchoPlan | AcpPlan


def build_search_path(plan: ExecPlan | AcpPlan, directory: str | Path | None) -> str:
    """Return the agent's PATH, with its relative entries resolved against `directory`."""
    path = plan.environment.get("PATH") or DEFAULT_ENVIRONMENT[b"PATH"].decode()
    return ":".join(str(Path(directory or "", entry)) for entry in path.split(":"))


def session_uuid(session: str) -> str:
    """Derive a dashed version-4 UUID from a session id, for programs that accept nothing else."""
    derived = digest("cowboy/session-uuid/1", _encode_text("CORRAL_SESSION_ID", session))
    return str(uuid.UUID(bytes=derived[:16], version=4))


def run_environment(
    plan: ExecPlan, agent: str, request: PrepareRequest, token: str
) -> dict[bytes, bytes]:
    """Return an exec run's environment, except for its directories. Raises `MetadataError`."""
    chat = request.origin
    of_turn = {
        b"CORRAL_TURN_ID": request.turn.encode(),
        b"CORRAL_TURN_TIMEOUT_S": f"{plan.turn_timeout_s:g}".encode(),
        b"CORRAL_REPLY_MAX_BYTES": str(plan.output.reply_max_bytes).encode(),
        b"CORRAL_TIME_ZONE": chat.time_zone.encode() or None,
        b"CORRAL_ENTRY_ID": _encode_text("CORRAL_ENTRY_ID", request.entry),
        b"CORRAL_SENDER": request.sender,
        b"CORRAL_GROUP": b"1" if chat.group else None,
        b"CORRAL_RETRY": b"1" if chat.retry else None,
        b"CORRAL_RESUMED": b"1" if request.resumed else b"0",
        b"TRACEPARENT": request.traceparent,
    }
    return agent_environment(plan, agent, request, token) | _check_variables(of_turn)


def agent_environment(
    plan: ExecPlan | AcpPlan, agent: str, request: PrepareRequest, token: str
) -> dict[bytes, bytes]:
    """Return the variables that hold for every turn of a channel. Raises `MetadataError`."""
    configured = {os.fsencode(key): os.fsencode(value) for key, value in plan.environment.items()}
    own = {
        b"CORRAL_AGENT": agent.encode(),
        b"CORRAL_SOURCE": request.source.encode(),
        b"CORRAL_CHANNEL": request.channel,
        b"CORRAL_SESSION_ID": _encode_text("CORRAL_SESSION_ID", request.session),
        b"CORRAL_SESSION_UUID": session_uuid(request.session).encode(),
        TOKEN_VARIABLE: token.encode(),
    }
    return _check_variables({**DEFAULT_ENVIRONMENT, **configured, **own})


def _check_variables(variables: Mapping[bytes, bytes | None]) -> dict[bytes, bytes]:
    environment = {key: value for key, value in variables.items() if value is not None}
    for key, value in environment.items():
        if b"\0" in value:
            raise MetadataError(f"{key.decode()} contains a NUL byte")
    return environment


def _encode_text(name: str, value: str) -> bytes:
    try:
        return value.encode()
    except UnicodeEncodeError as error:
        raise MetadataError(f"{name} is not text") from error
