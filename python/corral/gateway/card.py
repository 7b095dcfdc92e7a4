"""Build the agent card: one document that both A2A 1.0 and 0.3 clients can read. No I/O."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from corral import __version__
from corral.core.chat.commands import AgentKind
from corral.core.wire import a2a, commands, issues, waits
from corral.core.wire.pulls import PULLS_URI
from corral.core.wire.schedule_requests import CONTEXT_KEY
from corral.core.wire.steering import STEERING_URI
from corral.core.wire.work import WORK_URI
from corral.gateway.domain import DAY_S, RESPONSE_MAX_BYTES

_BEARER: Final = {"httpAuthSecurityScheme": {"scheme": "Bearer"}}
_OLD_BEARER: Final = {"type": "http", "scheme": "bearer"}


@dataclass(frozen=True, slots=True)
class Profile:
    """Optional facts about an agent. `skills` are A2A AgentSkill objects."""

    skills: Sequence[Mapping[str, Any]] = ()
    turn_timeout_s: float | None = None
    input_modes: Sequence[str] = ("text/plain", "application/json", "*/*")
    schedule_tool: bool = False
    shared_files: bool = False
    approval_timeout_s: float | None = None
    prompt_max_bytes: int | None = None
    kind: AgentKind | None = None
    missing_commands: Sequence[str] = ()
    follows_pulls: bool = False
    issue_processes: int | None = None


def build_card(
    agent: str,
    url: str,
    *,
    retention_s: int,
    description: str = "",
    profile: Profile | None = None,
    wait_timeout_s: float = DAY_S,
) -> dict[str, Any]:
    """Return the card of the agent served at `url`, which keeps message ids for `retention_s`."""
    profile = profile or Profile()
    text = description or f"the agent {agent}"
    default_skill = {"id": "talk", "name": agent, "description": text, "tags": ["text"]}
    about = "Resending a message id returns its existing task."
    extensions = [
        _build_extension(a2a.IDEMPOTENT_URI, about, {a2a.RETENTION_PARAMETER: retention_s})
    ]
    about = "ListTasks can wait for tasks that the agent has started in the client's contexts."
    extensions.append(_build_extension(a2a.LATE_OUTPUT_URI, about, {}))
    about = "A message's metadata can describe its chat: `place`, `group`, `admin`, `unprompted`."
    shared = {a2a.SHARED_FILES_PARAMETER: profile.shared_files}
    extensions.append(_build_extension(a2a.CHAT_URI, about, shared))
    about = "With `steer` in its chat, a message goes to its sender's running turn or is rejected."
    extensions.append(_build_extension(STEERING_URI, about, {}))
    if profile.kind is AgentKind.ACP or profile.approval_timeout_s:  # no other kind has that
        about = "A steering message can list or end the work that goes on outside its tasks."
        extensions.append(_build_extension(WORK_URI, about, {}))
    extensions += _describe_forges(profile)
    extensions.append(_describe_commands(profile))
    extensions += _describe_limits(profile, wait_timeout_s)
    if profile.schedule_tool:
        about = "The agent uses the sender's time zone and schedules, from a message's metadata."
        extensions.append(_build_extension(CONTEXT_KEY, about, {}))
    return {
        "name": agent,
        "description": text,
        "version": __version__,
        "supportedInterfaces": [
            {"url": url, "protocolBinding": "JSONRPC", "protocolVersion": version}
            for version in ("1.0", "0.3")
        ],
        "capabilities": {
            "streaming": True,
            "pushNotifications": False,
            "extensions": extensions,
        },
        "securitySchemes": {"bearer": {**_BEARER, **_OLD_BEARER}},
        "securityRequirements": [{"schemes": {"bearer": {"list": []}}}],
        "defaultInputModes": list(profile.input_modes),
        "defaultOutputModes": ["text/plain", "application/json", "*/*"],
        "skills": list(profile.skills) or [default_skill],
        # The rest is for 0.3 clients.
        "url": url,
        "preferredTransport": "JSONRPC",
        "protocolVersion": "0.3.0",
        "security": [{"bearer": []}],
    }


def _describe_forges(profile: Profile) -> list[dict[str, Any]]:
    extensions = []
    if profile.follows_pulls:
        about = "Late tasks report on pull requests, and a steering message can list them."
        extensions.append(_build_extension(PULLS_URI, about, {}))
    if profile.issue_processes:
        about = "A message's chat can name an issue to do, and a steering message can look some up."
        params = {issues.PROCESSES_PARAMETER: profile.issue_processes}
        extensions.append(_build_extension(issues.ISSUES_URI, about, params))
    return extensions


def _describe_commands(profile: Profile) -> dict[str, Any]:
    params: dict[str, object] = {commands.MISSING_PARAMETER: list(profile.missing_commands)}
    if profile.kind:
        params[commands.KIND_PARAMETER] = profile.kind.value
    about = "The kind of agent, which decides what chat commands it has, and those that it lacks."
    return _build_extension(commands.COMMANDS_URI, about, params)


def _describe_limits(profile: Profile, wait_timeout_s: float) -> list[dict[str, Any]]:
    about = "A task is `submitted` until its turn starts. The agent's runner times the turn."
    waiting = {waits.WAIT_TIMEOUT_PARAMETER: wait_timeout_s}
    extensions = [_build_extension(waits.WAITING_URI, about, waiting)]
    sizes = {a2a.RESPONSE_MAX_PARAMETER: RESPONSE_MAX_BYTES}
    if profile.prompt_max_bytes:
        sizes[a2a.PROMPT_MAX_PARAMETER] = profile.prompt_max_bytes
    about = "The size of response that a client should accept, and the agent's limit for a prompt."
    extensions.append(_build_extension(a2a.SIZES_URI, about, sizes))
    timeouts = {
        a2a.TURN_TIMEOUT_PARAMETER: profile.turn_timeout_s,
        a2a.APPROVAL_TIMEOUT_PARAMETER: profile.approval_timeout_s,
    }
    if known := {name: seconds for name, seconds in timeouts.items() if seconds}:
        about = "How long the agent may work on one message, and wait for an answer."
        extensions.append(_build_extension(a2a.TURN_TIMEOUT_URI, about, known))
    return extensions


def without_old_fields(document: Mapping[str, Any]) -> dict[str, Any]:
    """Drop the 0.3 fields, which a strict 1.0 parser rejects."""
    old = {"url", "preferredTransport", "protocolVersion", "security"}
    kept = {key: value for key, value in document.items() if key not in old}
    return kept | {"securitySchemes": {"bearer": _BEARER}}


def _build_extension(uri: str, description: str, params: Mapping[str, object]) -> dict[str, Any]:
    return {"uri": uri, "description": description, "required": False, "params": params}
