"""Check an agent's card and endpoint, for `a2a-bridge card` and `doctor`. Starts no task."""

import urllib.parse
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final

from corral.bridge.a2a import card as cards
from corral.bridge.a2a import errors
from corral.bridge.a2a.card import AgentCard
from corral.bridge.a2a.client import RpcClient
from corral.bridge.a2a.errors import Fault, Kind
from corral.bridge.a2a.requests import Version
from corral.bridge.a2a.responses import BadResponseError
from corral.bridge.a2a.target import LOOPBACK, Address, Target
from corral.core.clock import SystemClock
from corral.core.diagnosis import findings
from corral.core.errors import ConfigError

_error = partial(findings.fault, "card")  # messages will fail
_warning = partial(findings.warning, "card")  # they may fail, or the set-up is unsafe


@dataclass(frozen=True, slots=True)
class Examination:
    """The findings for one agent. `card` is None if it could not be read."""

    agent: str
    findings: tuple[findings.Finding, ...]
    card: AgentCard | None = None
    endpoint: str = ""
    protocol: str = ""  # the observed version, or else the card's

    @property
    def healthy(self) -> bool:
        """Whether messages can be expected to arrive."""
        return findings.is_healthy(self.findings)


_CREDENTIALS_HINT: Final = (
    "check the agent's token_file, api_key_file or oauth_client_id; if the card itself needs "
    "credentials, also set api_key_header or oauth_token_url"
)
_FETCH_HINTS: Final = {
    "a2a_connect": "check that the agent is running and its address or socket is reachable",
    "a2a_connect_timeout": "check for a firewall between the bridge and the agent",
    "a2a_dns": "check the name in the agent's URL, and that this host resolves it",
    "a2a_tls": "check that the certificate matches the name and its issuer is trusted, or that "
    "the URL ends in the #sha256= that the agent's machine prints",
    "a2a_token_unreadable": "check that the token file has one line and the bridge can read it",
    "a2a_api_key_undeclared": "the card names no header for an API key: set api_key_header",
    "a2a_oauth_undeclared": "the card names no safe token URL: set oauth_token_url",
    "a2a_oauth_refused": "check oauth_client_id, the client secret and oauth_scopes",
    "a2a_oauth_unavailable": "check that the token URL is reachable and issues bearer tokens",
    "a2a_card_missing": "set the full URL of the card, ending in .json",
    "a2a_answer_too_large": "check that the URL points at an agent card",
}


def explain_fetch_fault(fault: Fault) -> findings.Finding:
    """Explain why the card could not be fetched."""
    if fault.kind is Kind.AUTH and fault.code.startswith("a2a_http_"):
        return _error(fault.code, "the agent rejects the bridge's credentials", _CREDENTIALS_HINT)
    hint = _FETCH_HINTS.get(fault.code, "try the card's URL with curl")
    if fault.code.startswith("a2a_http_3"):
        hint = "redirects are not followed: set the URL that it leads to"
    return _error(fault.code, "the agent's card cannot be fetched", hint)


def check_card(target: Target, card: AgentCard) -> Iterator[findings.Finding]:
    """Find mismatches between the card and the settings."""
    interface = card.choose_interface(target.version)
    offered = ", ".join(f"{entry.binding} {entry.declared}" for entry in card.interfaces)
    if interface is None and card.choose_interface(None) is not None:
        text = f"the setting is {target.version}, the card offers {offered}"
        hint = "leave the version to the card, unless the card is known to be wrong"
        yield _warning("card_version_unlike_setting", text, hint)
    elif interface is None:
        text = f"the card offers {offered}, and the bridge speaks JSONRPC 1.0 and 0.3"
        hint = "ask the agent's operator for a JSON-RPC interface"
        yield _error("card_no_interface", text, hint)
    elif target.endpoint is None and Address.parse(target.url).resolve_link(interface.url) is None:
        text = "the card points to another server"
        hint = "set the agent's endpoint to that URL if it is trusted with the bearer token"
        yield _error("card_other_server", text, hint)
    if card.is_outdated_gateway:
        text = "the agent's gateway runs a release before 0.11, and gets no new requests"
        yield _error("gateway_outdated", text, "upgrade Corral on the agent's machine")
    for uri in card.required:
        text = f"the agent requires the extension {uri}"
        hint = "the bridge does not support it: ask the agent's operator"
        yield _error("card_extension_required", text, hint)
    yield from _check_idempotency(target, card)
    for unit, setting, allowed_s in (
        ("turn", "task_timeout_s", card.turn_timeout_s),
        ("question", "input_wait_timeout_s", card.approval_timeout_s),
    ):
        # A gateway's card replaces a limit that the operator has not set.
        if card.wait_timeout_s and setting in target.unset:
            continue
        ours_s = getattr(target, setting)
        if ours_s is not None and allowed_s is not None and ours_s < allowed_s:
            text = f"the agent allows {allowed_s:.0f} s per {unit}, "
            text += f"but the bridge cancels after {ours_s:.0f} s"
            hint = f"set agents.{target.agent}.{setting} to more than {allowed_s:.0f}"
            yield _warning("card_timeout_mismatch", text, hint)


def check_target(target: Target) -> Iterator[findings.Finding]:
    """Find unsafe settings."""
    address = Address.parse(target.url)
    host = urllib.parse.urlsplit(address.origin).hostname
    is_unencrypted = address.origin.startswith("http:") and address.socket is None
    has_credentials = target.token_file or target.api_key_file or target.oauth
    if is_unencrypted and has_credentials and host not in LOOPBACK:
        text = f"the credentials travel unencrypted to {host}"
        hint = "use an https: URL"
        yield _warning("token_in_the_clear", text, hint)


def check_probe(said: Version, tried: dict[Version, Fault | None]) -> Iterator[findings.Finding]:
    """Interpret the responses to a test request in each protocol version."""
    fault = tried[said]
    if fault is None:
        return
    if fault.code not in errors.OTHER_VERSION:
        auth = fault.kind is Kind.AUTH
        hint = _FETCH_HINTS.get(fault.code, _CREDENTIALS_HINT if auth else "see the agent's log")
        text = f"a test GetTask failed ({fault.code})"
        yield _error("agent_unhealthy", text, hint)
        return
    # None means that the other version was tried, and worked.
    if tried.get(said.other, fault) is None:
        text = f"the card declares {said} and the agent speaks {said.other}"
        hint = "correct the card; the bridge adapts unless the version is set"
        yield _warning("card_version_mismatch", text, hint)
    else:
        text = f"the agent does not understand {said}, which its card declares"
        yield _error("card_version_mismatch", text, "check the endpoint's URL")


async def check_agent(target: Target) -> Examination:
    """Fetch the card and send one harmless request. Raises only on cancellation."""
    try:
        caller = RpcClient({target.agent: target}, SystemClock())
    except ConfigError as error:
        finding = _error("url_invalid", error.message, error.hint)
        return Examination(target.agent, (finding,))
    try:
        return await _check_card_and_endpoint(caller, target)
    finally:
        await caller.close()


async def _check_card_and_endpoint(caller: RpcClient, target: Target) -> Examination:
    body = await caller.fetch_card(target)
    if isinstance(body, Fault):
        return Examination(target.agent, (*check_target(target), explain_fetch_fault(body)))
    try:
        card = cards.parse(body)
    except BadResponseError:
        text = "the response is not a valid agent card"
        finding = _error("card_invalid", text, "set the full URL of the card")
        return Examination(target.agent, (*check_target(target), finding))

    problems = [*check_target(target), *check_card(target, card)]
    endpoint = await caller.endpoint(target.agent)
    if isinstance(endpoint, Fault):
        return Examination(target.agent, tuple(problems), card)
    declared = endpoint.version
    faults = {declared: await caller.probe(target.agent, declared)}
    fault = faults[declared]
    if fault is not None and fault.code in errors.OTHER_VERSION:
        faults[declared.other] = await caller.probe(target.agent, declared.other)
    problems += check_probe(declared, faults)
    spoken = next((version for version, error in faults.items() if error is None), declared)
    return Examination(target.agent, tuple(problems), card, endpoint.address.url, spoken.value)


def _check_idempotency(target: Target, card: AgentCard) -> Iterator[findings.Finding]:
    if target.idempotent and card.idempotent_for_s is None:
        text = "idempotent is set, but the card declares no retention: messages are not resent"
        hint = "unset it, or have the agent declare the extension with its retention"
        yield _warning("card_not_idempotent", text, hint)
    elif not target.idempotent and card.idempotent_for_s is not None:
        text = "the card declares idempotency, but idempotent is not set"
        hint = "set idempotent = true, so that the bridge can retry after a lost response"
        yield findings.Finding("card", findings.Level.OK, "card_idempotent", text, hint)
