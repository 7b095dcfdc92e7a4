"""Parse A2A 1.0 and 0.3 agent cards. No I/O.

A card of 1.0 lists `supportedInterfaces`, each with a binding, a version and a URL. One of 0.3 has
`url`, `preferredTransport` and `additionalInterfaces`, and a `protocolVersion` of its own. Some
servers publish both in one document.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from corral.bridge.a2a import responses
from corral.bridge.a2a.requests import Version
from corral.bridge.a2a.responses import BadAnswerError

# Declares that the agent deduplicates messages by id. Its parameter gives the retention period
# (docs/reference/bridge-a2a.md).
IDEMPOTENT_URI: Final = "urn:corral:a2a:idempotent-message:1"
RETENTION_PARAMETER: Final = "retentionSeconds"
RETENTION_MAX_S: Final = 10 * 365 * 86_400
# Declares how long the agent may work on one message.
TURN_TIMEOUT_URI: Final = "urn:corral:a2a:turn-timeout:1"

WELL_KNOWN_PATHS: Final = ("/.well-known/agent-card.json", "/.well-known/agent.json")
BINDING: Final = "JSONRPC"

_VERSION: Final = re.compile(r"v?(\d{1,3})(?:\.(\d{1,3}))?(?:\.\d{1,6})?\Z")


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
class AgentCard:
    """The card fields that the bridge uses. `required` lists mandatory extension URIs."""

    name: str
    interfaces: tuple[Interface, ...]
    idempotent_for_s: float | None = None
    required: tuple[str, ...] = ()
    streaming: bool = False
    turn_timeout_s: float | None = None
    alphabetical: bool = field(default=False, compare=False)  # the order of the document's keys

    def choose(self, version: Version | None) -> Interface | None:
        """The best usable interface, 1.0 before 0.3; with `version`, only one of that version."""
        wanted = (version,) if version else (Version.V1_0, Version.V0_3)
        for one in wanted:
            for interface in self.interfaces:
                if interface.usable and interface.version is one:
                    return interface
        return None


def paths(path: str) -> tuple[str, ...]:
    """The card's candidate paths below the configured path, in order."""
    if path.partition("?")[0].endswith(".json"):
        return (path,)
    below = path.partition("?")[0].rstrip("/")
    return tuple(f"{below}{known}" for known in WELL_KNOWN_PATHS)


def parse(body: bytes) -> AgentCard:
    """Parse a card, skipping malformed parts. Raises `BadAnswerError` if it is not a card."""
    card = responses.document(body)
    if not isinstance(card, dict) or not isinstance(card.get("name"), str):
        raise BadAnswerError("a2a_card_invalid")
    interfaces = tuple(_interfaces(card))
    if not interfaces:
        raise BadAnswerError("a2a_card_invalid")
    extensions = list(_extensions(card))
    capabilities = card.get("capabilities")
    return AgentCard(
        name=responses.clean(card["name"])[: responses.NAME_MAX_CHARS],
        interfaces=interfaces,
        idempotent_for_s=_seconds(extensions, IDEMPOTENT_URI, RETENTION_PARAMETER),
        streaming=isinstance(capabilities, dict) and capabilities.get("streaming") is True,
        turn_timeout_s=_seconds(extensions, TURN_TIMEOUT_URI, "turnTimeoutSeconds"),
        alphabetical=_is_alphabetical(card),
        required=tuple(
            one["uri"]
            for one in extensions
            if one.get("required") is True and one["uri"] != IDEMPOTENT_URI
        ),
    )


def version_of(declared: str) -> Version | None:
    """Map a declared version to a wire format: 1.x to 1.0, and 0.2 to 0.3 (same methods)."""
    found = _VERSION.match(declared)
    if found is None:
        return None
    major, minor = int(found[1]), int(found[2] or 0)
    if major == 1:
        return Version.V1_0
    return Version.V0_3 if major == 0 and minor in {2, 3} else None


def _is_alphabetical(card: dict[str, Any]) -> bool:
    """Judged by required keys only, because a proxy may append others."""
    keys = [key for key in card if key in {"capabilities", "description", "name", "skills"}]
    return keys == sorted(keys)


def _interfaces(card: dict[str, Any]) -> Iterator[Interface]:
    for one in _dicts(card.get("supportedInterfaces")):
        url, binding = one.get("url"), one.get("protocolBinding")
        declared, tenant = one.get("protocolVersion"), one.get("tenant", "")
        if isinstance(url, str) and isinstance(binding, str):
            declared = declared if isinstance(declared, str) else "1.0"
            tenant = tenant if isinstance(tenant, str) else ""
            yield Interface(url, binding.upper(), declared, version_of(declared), tenant)
    if not isinstance(card.get("url"), str):
        return
    declared = card.get("protocolVersion")
    declared = declared if isinstance(declared, str) else "0.3"
    preferred = card.get("preferredTransport", BINDING)
    found = [(card["url"], preferred)]
    found += [
        (one.get("url"), one.get("transport")) for one in _dicts(card.get("additionalInterfaces"))
    ]
    for url, binding in found:
        if isinstance(url, str) and isinstance(binding, str):
            yield Interface(url, binding.upper(), declared, version_of(declared))


def _extensions(card: dict[str, Any]) -> Iterator[dict[str, Any]]:
    capabilities = card.get("capabilities")
    if isinstance(capabilities, dict):
        for one in _dicts(capabilities.get("extensions")):
            if isinstance(one.get("uri"), str):
                yield one


def _seconds(extensions: list[dict[str, Any]], uri: str, parameter: str) -> float | None:
    """The duration that an extension declares, or None if it is absent or out of range."""
    for one in extensions:
        params = one.get("params")
        if one["uri"] == uri and isinstance(params, dict):
            kept = params.get(parameter)
            if isinstance(kept, int | float) and not isinstance(kept, bool):
                return float(kept) if 0 < kept <= RETENTION_MAX_S else None
    return None


def _dicts(value: object) -> Iterator[dict[str, Any]]:
    if isinstance(value, list):
        yield from (one for one in value if isinstance(one, dict))
