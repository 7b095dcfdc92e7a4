"""Find an agent's API keys, where each may be sent, and the hosts that follow from that."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from urllib.parse import urlsplit

from corral.core.errors import ConfigError
from corral.runner.network.hosts import Host, parse_entries, parse_url
from corral.runner.network.plan import LOGIN_SUFFIX, NetworkPlan
from corral.runner.vendors.providers import PROVIDERS, Endpoint, read_header_list
from corral.runner.vendors.registry import VENDORS, find_command_vendor
from corral.runner.vendors.system_prompt import is_chat_agent


@dataclass(frozen=True)
class Reach:
    """`closed` hosts are refused whatever allows them. No chat can grant the `reserved` ones."""

    keyed: list[Endpoint]
    allowed: list[Host]
    closed: list[Host]
    reserved: list[Host]
    askable: list[Host] | None = None

    def is_open(self, host: Host) -> bool:
        return host.is_covered(self.allowed) and not host.is_listed(self.closed)

    def can_grant(self, host: Host) -> bool:
        if self.askable is not None and not host.is_covered(self.askable):
            return False
        names = {other.name for other in (*self.closed, *self.reserved)}
        return host.is_domain and host.name not in names


def find_reach(
    plan: NetworkPlan,
    command: Sequence[str],
    variables: Mapping[str, str],
    *,
    logs_in: bool = False,
) -> Reach:
    """Raises `ConfigError`."""
    keyed = []
    allowed = parse_entries(plan.hosts)
    closed = parse_entries(plan.closed)
    for endpoint in list_endpoints(command, variables, closed):
        host = locate_host(endpoint)
        if variables.get(endpoint.variable, "").strip():
            keyed.append(endpoint)
            closed.append(host)
        else:
            allowed.append(host)
    for provider in PROVIDERS.values():
        if provider.list_keys(variables):  # its host would accept anybody's key
            closed.append(locate_host(Endpoint(provider.url)))

    reserved = []
    if own := PROVIDERS.get(plan.provider):
        reserved = parse_entries(own.login_hosts)
        has_login = plan.uses_login and os.path.lexists(plan.records.with_suffix(LOGIN_SUFFIX))
        has_key = any(host in closed for host in reserved)
        if logs_in:
            closed = [host for host in closed if host not in reserved]
        if logs_in or (has_login and not has_key):
            allowed += reserved
    allowed = [host for host in dict.fromkeys(allowed) if not host.is_listed(closed)]
    askable = None if plan.askable is None else parse_entries(plan.askable)
    return Reach(keyed, allowed, closed, reserved, askable)


def list_endpoints(
    command: Sequence[str], variables: Mapping[str, str], closed: Sequence[Host] = ()
) -> list[Endpoint]:
    """A key that the operator has given its own server never goes to the provider's.

    The agent's other commands, such as git, learn from its `closed` hosts which keys it hides.
    """
    endpoints = _list_chat_endpoints(command, variables)
    for vendor in VENDORS:
        endpoints += vendor.list_endpoints(variables)
    taken = {endpoint.variable for endpoint in endpoints}
    for vendor in VENDORS:
        for endpoint in vendor.list_builtin_endpoints(variables):
            is_used = vendor is find_command_vendor(command) or locate_host(endpoint) in closed
            if is_used and endpoint.variable not in taken:
                endpoints.append(endpoint)
    for provider_name, provider in PROVIDERS.items():
        url = provider.locate(variables)
        extra_headers = read_header_list(provider_name, variables)
        has_own_url = bool(variables.get(provider.url_variable, "").strip())
        keys = provider.list_keys(variables)
        for name in keys:
            if has_own_url or name not in taken:
                endpoints.append(Endpoint(url, name, provider.headers[name], extra_headers))
        if has_own_url and not keys:
            endpoints.append(Endpoint(url))
    return list(dict.fromkeys(endpoints))


def _list_chat_endpoints(command: Sequence[str], variables: Mapping[str, str]) -> list[Endpoint]:
    if not is_chat_agent(command, variables.get("PATH")):
        return []
    urls = [url for option, url in pairwise(command) if option == "--url"]
    urls += [word.removeprefix("--url=") for word in command if word.startswith("--url=")]
    endpoints = []
    for parts in map(urlsplit, urls):
        # Ollama describes its models beside /v1.
        root = parts.path.rstrip("/").removesuffix("/chat/completions").removesuffix("/v1")
        endpoints.append(Endpoint(parts._replace(path=root).geturl(), "OPENAI_API_KEY"))
    return endpoints


def locate_host(endpoint: Endpoint) -> Host:
    """Raises `ConfigError`, without the URL, which may hold a secret."""
    host = parse_url(endpoint.url)
    if host is None or "@" in urlsplit(endpoint.url).netloc:
        problem = f"the base URL for {endpoint.variable or 'a model'} is invalid"
        hint = "write it as https://HOST[:PORT][/PATH], without a password"
        raise ConfigError(f"isolate: {problem}", hint=hint)
    return host
