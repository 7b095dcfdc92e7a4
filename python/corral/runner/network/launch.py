"""Build the command and the variables that start a sandbox below its proxy."""

import itertools
import json
import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from corral.core.http import proxies
from corral.runner.network import apis, placeholders
from corral.runner.network.hosts import LOCAL_NAMES, Host
from corral.runner.network.plan import (
    NODE_PRELOAD,
    PROXY_PORT,
    REFUSALS_SUFFIX,
    Egress,
    NetworkPlan,
)
from corral.runner.network.relays import can_relay, plan_relays
from corral.runner.network.spec import SPEC_VARIABLE, UNPRIVILEGED_PORT_MIN, Relay, Route, Spec
from corral.runner.python_command import build_python_command
from corral.runner.vendors.providers import PROVIDERS, Endpoint
from corral.runner.vendors.registry import VENDORS

_FORGE_PROXY: Final = "corral.runner.forge.proxy_main"
_LISTENERS: Final = Path(__file__).with_name("listeners.py")
_PROXY_VARIABLE: Final = re.compile(r"((yarn_)?https?|all|no)_proxy", re.IGNORECASE)


def isolate_command(
    plan: NetworkPlan,
    prefix: Sequence[str],
    command: Sequence[str],
    variables: Mapping[str, str],
    egress: Egress | None,
) -> tuple[list[str], dict[str, str]]:
    """`prefix` starts bubblewrap. Raises `ConfigError`."""
    own = plan.narrow_for_token() if egress and egress.forge else plan
    reach = apis.find_reach(own, command, variables, logs_in=bool(egress and egress.logs_in))
    inside = {
        name: value
        for name, value in placeholders.hide_keys(reach.keyed, variables).items()
        if not _PROXY_VARIABLE.fullmatch(name)  # the operator's may have a password
    }
    if egress is None:
        return [*prefix, *command], inside

    keyed = reach.keyed if egress.uses_keys else []
    relays = plan_relays(plan, reach.allowed)
    routes = _plan_routes(keyed, variables, taken={host.port for host in relays})
    if egress.uses_keys:
        for vendor in VENDORS:
            inside |= vendor.spell_out_defaults(inside, keyed)
    command = _direct_to_routes(routes, command, inside)
    inside |= _describe_proxy(inside)
    if egress.uses_keys:
        for vendor in VENDORS:
            command += vendor.adapt_to_isolation(command, inside)

    logs = [plan.records.with_suffix(REFUSALS_SUFFIX), egress.refused]
    spec = Spec(
        port=PROXY_PORT,
        relays=[Relay(address=relays[host], port=host.port, name=host.name) for host in relays],
        routes=routes,
        allowed=[str(host) for host in reach.allowed],
        closed=[str(host) for host in reach.closed],
        granted=str(egress.granted) if egress.granted and plan.may_ask else "",
        logs=[str(path) for path in logs if path],
        api_errors=str(egress.api_errors or ""),
        variables={name: variables[name] for name in proxies.VARIABLES if name in variables},
    )
    if egress.meter:
        spec["meter"] = egress.meter
    if egress.forge:
        from corral.runner.network.git_redirects import direct_git

        spec["forge"] = egress.forge
        inside |= direct_git(egress.forge, inside)
    proxy = build_python_command(_FORGE_PROXY if egress.forge else f"{__package__}.proxy_main")
    listeners = [sys.executable, "-IS", str(_LISTENERS)]
    return [*proxy, *prefix, *listeners, *command], inside | {SPEC_VARIABLE: json.dumps(spec)}


def can_keep_port(host: Host) -> bool:
    """Whether this server is sure to get the same port on the sandbox's loopback."""
    return host.is_localhost and host.port >= UNPRIVILEGED_PORT_MIN and can_relay(host)


def _plan_routes(
    keyed: Sequence[Endpoint], variables: Mapping[str, str], taken: set[int]
) -> list[Route]:
    hosts = [apis.locate_host(endpoint) for endpoint in keyed]
    ports = {host: host.port for host in hosts if can_keep_port(host)}
    taken = taken | set(ports.values())
    free = (port for port in itertools.count(PROXY_PORT + 1) if port not in taken)
    secrets = placeholders.list_secrets(keyed, variables)
    routes = []
    for endpoint, host in zip(keyed, hosts, strict=True):
        if host not in ports:
            ports[host] = next(free)
        url = urlsplit(endpoint.url)
        route = Route(
            port=ports[host],
            origin=f"{url.scheme}://{url.netloc}",
            path=url.path.rstrip("/"),
            header=endpoint.header,
            key=variables[endpoint.variable].strip(),
            placeholder=placeholders.name_placeholder(endpoint.variable),
            extra_headers=[(header.name, header.value) for header in endpoint.extra_headers],
            secrets=secrets,
        )
        routes.append(route)
    return routes


def _direct_to_routes(
    routes: Sequence[Route], command: Sequence[str], inside: dict[str, str]
) -> list[str]:
    """Replace each base URL in the variables, and return the command with the same change."""

    def redirect(text: str) -> str:
        for route in routes:
            pattern = f"(?i:{re.escape(route['origin'])})(?={re.escape(route['path'])}(?![\\w.:-]))"
            text = re.sub(pattern, f"http://127.0.0.1:{route['port']}", text)
        return text

    for provider in PROVIDERS.values():
        url = provider.locate(inside)
        if redirect(url) != url:
            inside[provider.url_variable] = url
    inside.update({name: redirect(value) for name, value in inside.items()})
    return [redirect(word) for word in command]


def _describe_proxy(inside: Mapping[str, str]) -> dict[str, str]:
    url = f"http://127.0.0.1:{PROXY_PORT}"
    own = ",".join(LOCAL_NAMES)
    variables = {"HTTP_PROXY": url, "HTTPS_PROXY": url, "NO_PROXY": own}
    variables |= {name.lower(): value for name, value in variables.items()}
    # Yarn 2 and later ignore those. YARN_HTTP_PROXY would cut them off from the sandbox's servers.
    variables["YARN_HTTPS_PROXY"] = url
    variables["NODE_OPTIONS"] = f"--require {NODE_PRELOAD} {inside.get('NODE_OPTIONS', '')}".strip()
    java = [inside.get("JAVA_TOOL_OPTIONS", "")]
    for scheme in ("http", "https"):
        java += [f"-D{scheme}.proxyHost=127.0.0.1", f"-D{scheme}.proxyPort={PROXY_PORT}"]
    java.append("-Daether.connector.http.useSystemProperties=true")  # for Maven 3.9
    return variables | {"NODE_USE_ENV_PROXY": "1", "JAVA_TOOL_OPTIONS": " ".join(java).strip()}
