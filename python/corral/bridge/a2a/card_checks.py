"""Check an agent's card and endpoint, for `a2a-bridge card` and `doctor`. Starts no task."""

import urllib.parse
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from corral.bridge.a2a import card as cards
from corral.bridge.a2a import errors
from corral.bridge.a2a.card import AgentCard, Interface
from corral.bridge.a2a.client import Caller
from corral.bridge.a2a.errors import Fault, Kind
from corral.bridge.a2a.requests import Version
from corral.bridge.a2a.responses import BadAnswerError
from corral.bridge.a2a.target import LOOPBACK, Address, Target
from corral.core.clock import SystemClock
from corral.core.errors import ConfigError


class Severity(StrEnum):
    """An error means that messages will fail; a warning, that they may or that it is unsafe."""

    ERROR = "error"
    WARNING = "warning"
    NOTE = "note"


@dataclass(frozen=True, slots=True)
class Finding:
    """`code` is stable. The hint says what to do next."""

    code: str
    severity: Severity
    text: str
    hint: str = ""


@dataclass(frozen=True, slots=True)
class Examination:
    """The findings for one agent. `card` is None if it could not be read."""

    agent: str
    findings: tuple[Finding, ...]
    card: AgentCard | None = None
    endpoint: str = ""
    protocol: str = ""  # the observed version, or else the card's

    @property
    def healthy(self) -> bool:
        """Whether messages can be expected to arrive."""
        return not any(one.severity is Severity.ERROR for one in self.findings)


_FETCH_HINTS: Final = {
    "a2a_connect": "check that the agent is running and its address or socket is reachable",
    "a2a_connect_timeout": "check for a firewall between the bridge and the agent",
    "a2a_dns": "check the name in the agent's URL, and that this host resolves it",
    "a2a_tls": "check that the certificate matches the name and its issuer is trusted",
    "a2a_token_unreadable": "check that the token file has one line and the bridge can read it",
    "a2a_card_missing": "set the full URL of the card, ending in .json",
    "a2a_answer_too_large": "check that the URL points at an agent card",
}


def of_fetch(fault: Fault) -> Finding:
    """Explain why the card could not be fetched."""
    if fault.kind is Kind.AUTH and fault.code.startswith("a2a_http_"):
        hint = "the agent refuses the bridge's bearer token, or asks for one: see its token file"
        return Finding(
            fault.code, Severity.ERROR, "the agent rejects the bridge's credentials", hint
        )
    hint = _FETCH_HINTS.get(fault.code, "try the card's URL with curl")
    if fault.code.startswith("a2a_http_3"):
        hint = "redirects are not followed: set the URL that it leads to"
    return Finding(fault.code, Severity.ERROR, "the agent's card cannot be fetched", hint)


def of_card(target: Target, card: AgentCard) -> Iterator[Finding]:
    """Find mismatches between the card and the settings."""
    interface = card.choose(target.version)
    if interface is None:
        offered = ", ".join(f"{one.binding} {one.declared}" for one in card.interfaces)
        yield from _no_interface(target, card, offered)
    else:
        yield from _elsewhere(target, interface)
    for uri in card.required:
        yield Finding(
            "card_extension_required",
            Severity.ERROR,
            f"the agent requires the extension {uri}",
            "the bridge does not support it: ask the agent's operator",
        )
    yield from _idempotency(target, card)
    ours, theirs = target.task_timeout_s, card.turn_timeout_s
    if ours is not None and theirs is not None and ours < theirs:
        yield Finding(
            "card_timeout_mismatch",
            Severity.WARNING,
            f"the agent allows {theirs:.0f} s per turn, but the bridge cancels after {ours:.0f} s",
            f"set agents.{target.agent}.task_timeout_s to more than {theirs:.0f}",
        )


def of_target(target: Target) -> Iterator[Finding]:
    """Find unsafe settings."""
    address = Address.parse(target.url)
    host = urllib.parse.urlsplit(address.origin).hostname
    clear = address.origin.startswith("http:") and address.socket is None
    if clear and target.token_file is not None and host not in LOOPBACK:
        yield Finding(
            "token_in_the_clear",
            Severity.WARNING,
            f"the bearer token travels unencrypted to {host}",
            "use an https: URL",
        )


def of_probe(said: Version, tried: dict[Version, Fault | None]) -> Iterator[Finding]:
    """Interpret the responses to a test request in each protocol version."""
    fault = tried[said]
    if fault is None:
        return
    if fault.code not in errors.OTHER_VERSION:
        auth = fault.kind is Kind.AUTH
        hint = "see its token file" if auth else "see the agent's own log"
        text = f"a test GetTask failed ({fault.code})"
        yield Finding("agent_unhealthy", Severity.ERROR, text, hint)
        return
    if tried.get(said.other, fault) is None:
        yield Finding(
            "card_version_mismatch",
            Severity.WARNING,
            f"the card declares {said} and the agent speaks {said.other}",
            "correct the card; the bridge adapts unless the version is set",
        )
    else:
        text = f"the agent does not understand {said}, which its card declares"
        yield Finding("card_version_mismatch", Severity.ERROR, text, "check the endpoint's URL")


async def examine(target: Target) -> Examination:
    """Fetch the card and send one harmless request. Raises only on cancellation."""
    try:
        caller = Caller({target.agent: target}, SystemClock())
    except ConfigError as error:
        finding = Finding("url_invalid", Severity.ERROR, error.message, error.hint)
        return Examination(target.agent, (finding,))
    try:
        return await _examined(caller, target)
    finally:
        await caller.close()


async def _examined(caller: Caller, target: Target) -> Examination:
    body = await caller.fetch_card(target)
    if isinstance(body, Fault):
        return Examination(target.agent, (*of_target(target), of_fetch(body)))
    try:
        card = cards.parse(body)
    except BadAnswerError:
        text = "the response is not a valid agent card"
        finding = Finding("card_invalid", Severity.ERROR, text, "set the full URL of the card")
        return Examination(target.agent, (*of_target(target), finding))
    findings = [*of_target(target), *of_card(target, card)]
    endpoint = await caller.endpoint(target.agent)
    if isinstance(endpoint, Fault):
        return Examination(target.agent, tuple(findings), card)
    said = endpoint.version
    tried = {said: await caller.probe(target.agent, said)}
    fault = tried[said]
    if fault is not None and fault.code in errors.OTHER_VERSION:
        tried[said.other] = await caller.probe(target.agent, said.other)
    findings += of_probe(said, tried)
    speaks = next((version for version, wrong in tried.items() if wrong is None), said)
    return Examination(target.agent, tuple(findings), card, endpoint.address.url, speaks.value)


def _no_interface(target: Target, card: AgentCard, offered: str) -> Iterator[Finding]:
    if target.version is not None and card.choose(None) is not None:
        yield Finding(
            "card_version_unlike_setting",
            Severity.WARNING,
            f"the setting is {target.version}, the card offers {offered}",
            "leave the version to the card, unless the card is known to be wrong",
        )
        return
    yield Finding(
        "card_no_interface",
        Severity.ERROR,
        f"the card offers {offered}, and the bridge speaks JSONRPC 1.0 and 0.3",
        "ask the agent's operator for a JSON-RPC interface",
    )


def _elsewhere(target: Target, interface: Interface) -> Iterator[Finding]:
    if target.endpoint is None and Address.parse(target.url).joined(interface.url) is None:
        yield Finding(
            "card_other_server",
            Severity.ERROR,
            "the card points to another server",
            "set the agent's endpoint to that URL if it is trusted with the bearer token",
        )


def _idempotency(target: Target, card: AgentCard) -> Iterator[Finding]:
    if target.idempotent and card.idempotent_for_s is None:
        yield Finding(
            "card_not_idempotent",
            Severity.WARNING,
            "idempotent is set, and the card declares no retention: messages are sent at most once",
            "unset it, or have the agent declare the extension with its retention",
        )
    elif not target.idempotent and card.idempotent_for_s is not None:
        yield Finding(
            "card_idempotent",
            Severity.NOTE,
            "the card declares idempotency, but idempotent is not set",
            "set idempotent = true, so that the bridge can retry after a lost response",
        )
