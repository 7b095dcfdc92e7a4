"""Parse A2A 1.0 and 0.3 agent cards. No I/O.

A card of 1.0 lists `supportedInterfaces`, each with a binding, a version and a URL. One of 0.3 has
`url`, `preferredTransport` and `additionalInterfaces`, and a `protocolVersion` of its own. Some
servers publish both in one document.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any, Final

from corral.bridge.a2a import responses
from corral.bridge.a2a.address import WELL_KNOWN_PATHS as WELL_KNOWN_PATHS  # noqa: PLC0414  re-exported
from corral.bridge.a2a.requests import Version
from corral.bridge.a2a.responses import BadResponseError, iter_objects
from corral.bridge.matrix.fields import as_dict, as_list
from corral.core.chat.commands import AgentKind
from corral.core.text import storable
from corral.core.wire import a2a, commands, issues, waits
from corral.core.wire.pulls import PULLS_URI
from corral.core.wire.schedule_requests import CONTEXT_KEY
from corral.core.wire.steering import STEERING_URI
from corral.core.wire.values import NUMBER_MAX, read_number
from corral.core.wire.work import WORK_URI

RETENTION_MAX_S: Final = 10 * 365 * 86_400
SIZE_MAX_BYTES: Final = 64 * 1024 * 1024  # a card cannot raise a limit further
BINDING: Final = "JSONRPC"

HEADER_NAME: Final = r"^[A-Za-z0-9_-]{1,100}$"
_VERSION: Final = re.compile(r"v?(\d{1,3})(?:\.(\d{1,3}))?(?:\.\d{1,6})?\Z")
# Any agent has a `version`. In a card with these extensions, it is a release of Corral's gateway.
_GATEWAY_URIS: Final = frozenset({a2a.IDEMPOTENT_URI, a2a.LATE_OUTPUT_URI})
_OUTDATED_RELEASES: Final = tuple(f"0.{minor}.0" for minor in range(3, 11))


@dataclass(frozen=True, slots=True)
class Interface:
    """One endpoint in a card. `version` is None if the bridge does not support it."""

    url: str
    binding: str
    declared: str  # the version string in the card
    version: Version | None
    tenant: str = ""

    @property
    def usable(self) -> bool:
        return self.binding == BINDING and self.version is not None


@dataclass(frozen=True, slots=True)
class Security:
    """The authentication that a card declares, as far as the bridge supports it."""

    api_key_header: str | None = None
    token_url: str | None = None  # of the OAuth2 client credentials flow
    scopes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class AgentCard:
    """The card fields that the bridge uses. `required` lists mandatory extension URIs."""

    name: str
    interfaces: tuple[Interface, ...]
    idempotent_for_s: float | None = None
    required: tuple[str, ...] = ()
    streaming: bool = False
    turn_timeout_s: float | None = None
    security: Security = Security()
    late_output: bool = False
    schedule_context: bool = False
    chat: bool = False  # it reads a description of each message's chat
    shared_files: bool = False  # one of its conversations can read the others
    approval_timeout_s: float | None = None
    wait_timeout_s: float | None = None  # set if it reports waits, and its runner times turns
    prompt_max_bytes: int | None = None
    response_max_bytes: int | None = None
    steering: bool = False
    has_background_work: bool = False
    agent_kind: AgentKind | None = None
    missing_commands: tuple[str, ...] = ()
    follows_pulls: bool = False
    issue_processes: int = 0
    is_outdated_gateway: bool = False  # Corral's own, of a release before 0.11

    def choose_interface(self, version: Version | None) -> Interface | None:
        """The best usable interface, 1.0 before 0.3; with `version`, only one of that version."""
        wanted = (version,) if version else (Version.V1_0, Version.V0_3)
        usable = [entry for entry in self.interfaces if entry.usable and entry.version in wanted]
        for entry in usable:
            if entry.version is Version.V1_0:
                return entry
        return usable[0] if usable else None


def candidate_paths(path: str) -> tuple[str, ...]:
    """The card's candidate paths below the configured path, in order."""
    if path.partition("?")[0].endswith(".json"):
        return (path,)
    below = path.partition("?")[0].rstrip("/")
    return tuple(f"{below}{known}" for known in WELL_KNOWN_PATHS)


def parse(body: bytes) -> AgentCard:
    """Parse a card, skipping malformed parts. Raises `BadResponseError` if it is not a card."""
    card = responses.parse_body(body)
    if not isinstance(card, dict) or not isinstance(card.get("name"), str):
        raise BadResponseError("a2a_card_invalid")
    interfaces = tuple(_parse_interfaces(card))
    if not interfaces:
        raise BadResponseError("a2a_card_invalid")
    capabilities = as_dict(card, "capabilities")
    declared = iter_objects(capabilities.get("extensions"))
    extensions = [extension for extension in declared if isinstance(extension.get("uri"), str)]
    chats = [extension for extension in extensions if extension["uri"] == a2a.CHAT_URI]
    described = [extension for extension in extensions if extension["uri"] == commands.COMMANDS_URI]
    uris = {extension["uri"] for extension in extensions}
    about_commands = as_dict(described[0], "params") if described else {}
    kind = about_commands.get(commands.KIND_PARAMETER)
    missing = as_list(about_commands.get(commands.MISSING_PARAMETER))
    return AgentCard(
        name=storable(card["name"])[: responses.NAME_MAX_CHARS],
        interfaces=interfaces,
        idempotent_for_s=_read_seconds(extensions, a2a.IDEMPOTENT_URI, a2a.RETENTION_PARAMETER),
        streaming=capabilities.get("streaming") is True,
        turn_timeout_s=_read_seconds(extensions, a2a.TURN_TIMEOUT_URI, a2a.TURN_TIMEOUT_PARAMETER),
        approval_timeout_s=_read_seconds(
            extensions, a2a.TURN_TIMEOUT_URI, a2a.APPROVAL_TIMEOUT_PARAMETER
        ),
        wait_timeout_s=_read_seconds(extensions, waits.WAITING_URI, waits.WAIT_TIMEOUT_PARAMETER),
        prompt_max_bytes=_read_bytes(extensions, a2a.PROMPT_MAX_PARAMETER),
        response_max_bytes=_read_bytes(extensions, a2a.RESPONSE_MAX_PARAMETER),
        security=_parse_security(card),
        late_output=a2a.LATE_OUTPUT_URI in uris,
        schedule_context=CONTEXT_KEY in uris,
        chat=bool(chats),
        steering=STEERING_URI in uris,
        has_background_work=WORK_URI in uris,
        follows_pulls=PULLS_URI in uris,
        issue_processes=_read_processes(extensions),
        is_outdated_gateway=uris >= _GATEWAY_URIS and card.get("version") in _OUTDATED_RELEASES,
        agent_kind=next((known for known in AgentKind if known == kind), None),
        missing_commands=tuple(name for name in missing if isinstance(name, str)),
        shared_files=any(as_dict(chat, "params").get(a2a.SHARED_FILES_PARAMETER) for chat in chats),
        required=tuple(
            extension["uri"]
            for extension in extensions
            if extension.get("required") is True and extension["uri"] != a2a.IDEMPOTENT_URI
        ),
    )


def _read_processes(extensions: list[dict[str, Any]]) -> int:
    """Return the `processes_max` of an agent that takes issue tasks, or else 0."""
    for extension in extensions:
        if extension["uri"] == issues.ISSUES_URI:
            stated = as_dict(extension, "params").get(issues.PROCESSES_PARAMETER)
            return read_number(stated, NUMBER_MAX) or 1
    return 0


def parse_version(declared: str) -> Version | None:
    """Map a declared version to a wire format: 1.x to 1.0, and 0.2 to 0.3 (same methods)."""
    match = _VERSION.match(declared)
    if match is None:
        return None
    major = int(match[1])
    minor = int(match[2] or 0)
    if major == 1:
        return Version.V1_0
    return Version.V0_3 if major == 0 and minor in {2, 3} else None


def _parse_interfaces(card: dict[str, Any]) -> Iterator[Interface]:
    """Yield the interfaces in the form of 1.0, and then those in the form of 0.3."""
    for entry in iter_objects(card.get("supportedInterfaces")):
        url = entry.get("url")
        binding = entry.get("protocolBinding")
        declared = entry.get("protocolVersion")
        tenant = entry.get("tenant", "")
        if isinstance(url, str) and isinstance(binding, str):
            declared = declared if isinstance(declared, str) else "1.0"
            tenant = tenant if isinstance(tenant, str) else ""
            yield Interface(url, binding.upper(), declared, parse_version(declared), tenant)
    if not isinstance(card.get("url"), str):
        return
    declared = card.get("protocolVersion")
    declared = declared if isinstance(declared, str) else "0.3"
    preferred = card.get("preferredTransport", BINDING)
    endpoints = [(card["url"], preferred)]
    endpoints += [
        (entry.get("url"), entry.get("transport"))
        for entry in iter_objects(card.get("additionalInterfaces"))
    ]
    for url, binding in endpoints:
        if isinstance(url, str) and isinstance(binding, str):
            yield Interface(url, binding.upper(), declared, parse_version(declared))


def _parse_security(card: dict[str, Any]) -> Security:
    """Take the first supported scheme of each kind, preferring those that the card requires."""
    scopes: dict[str, object] = {}
    for requirement in iter_objects(card.get("securityRequirements")):
        schemes = as_dict(requirement, "schemes")
        scopes |= {name: as_dict(schemes, name).get("list", []) for name in schemes}
    for requirement in iter_objects(card.get("security")):  # 0.3
        scopes |= requirement
    security = Security()
    declared = as_dict(card, "securitySchemes")
    for name in sorted(declared, key=lambda name: name not in scopes):
        scheme = as_dict(declared, name)
        key = as_dict(scheme, "apiKeySecurityScheme") or scheme
        oauth = as_dict(scheme, "oauth2SecurityScheme") or scheme
        header = key.get("name")
        url = as_dict(oauth, "flows", "clientCredentials").get("tokenUrl")
        in_header = str(key.get("location", key.get("in"))).lower() == "header"
        if in_header and isinstance(header, str) and re.fullmatch(HEADER_NAME, header):
            security = replace(security, api_key_header=security.api_key_header or header)
        elif isinstance(url, str) and security.token_url is None:
            wanted = [storable(text) for text in as_list(scopes.get(name)) if isinstance(text, str)]
            security = replace(security, token_url=url, scopes=tuple(wanted))
    return security


def _read_bytes(extensions: list[dict[str, Any]], parameter: str) -> int | None:
    """The size that the card declares, up to `SIZE_MAX_BYTES`. None if absent or below 1."""
    for extension in extensions:
        value = as_dict(extension, "params").get(parameter)
        if extension["uri"] == a2a.SIZES_URI and type(value) in {int, float} and value:
            return int(min(value, SIZE_MAX_BYTES)) if value >= 1 else None
    return None


def _read_seconds(extensions: list[dict[str, Any]], uri: str, parameter: str) -> float | None:
    """The duration that an extension declares, or None if it is absent or out of range."""
    for extension in extensions:
        params = extension.get("params")
        if extension["uri"] == uri and isinstance(params, dict):
            value = params.get(parameter)
            if isinstance(value, int | float) and not isinstance(value, bool):
                return float(value) if 0 < value <= RETENTION_MAX_S else None
    return None
