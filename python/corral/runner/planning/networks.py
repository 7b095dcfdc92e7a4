"""Plan the closed network of an isolated agent."""

import contextlib
import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from corral.core.errors import CorralError
from corral.core.http import proxies
from corral.runner.network import apis
from corral.runner.network.hosts import Host, parse_entries, parse_url
from corral.runner.network.plan import NetworkPlan
from corral.runner.network.spec import UNPRIVILEGED_PORT_MIN
from corral.runner.planning.mounts import Runner, list_servers
from corral.runner.sandbox.confinement import SandboxPlan
from corral.runner.vendors.registry import find_command_vendor


def close_network(
    plan: SandboxPlan,
    given: NetworkPlan,
    runners: Sequence[Runner],
    inherited: Mapping[str, str],
    git_servers: Sequence[Host] = (),
) -> SandboxPlan:
    """Add the operator's `given` network, with what follows from the runners and their keys.

    `git_servers` are those of the projects without a token.
    """
    listed = parse_entries(given.hosts)
    remote = [parse_url(server.get("url") or "") for server in list_servers(runners)]
    for_all = [*listed, *filter(None, remote)]
    hosts = [*for_all, *git_servers]
    of_remotes = tuple(str(host) for host in dict.fromkeys(git_servers) if host not in for_all)
    # git and MCP clients use the proxy, and a relay may take the port from the agent's servers.
    derived = [host for host in hosts if host not in listed and not host.is_localhost]
    proxy_only = [host for host in derived if host.port >= UNPRIVILEGED_PORT_MIN]
    providers = [find_command_vendor(runner["command"]).provider for runner in runners]
    closed: list[Host] = []
    authorities: list[Path] = []
    for runner in runners:
        variables = {**inherited, **runner.get("environment", {})}
        with contextlib.suppress(CorralError):  # the agent's own check reports it
            closed += apis.find_reach(given, runner["command"], variables).closed
        named = ":".join(variables.get(variable, "") for variable in proxies.PATH_VARIABLES)
        authorities += [Path(path) for path in named.split(":") if path.startswith("/")]
    network = replace(
        given,
        hosts=tuple(map(str, dict.fromkeys(hosts))),
        closed=tuple(map(str, dict.fromkeys(closed))),
        provider=next(filter(None, providers), ""),
        proxy_only=tuple(map(str, proxy_only)),
        of_remotes=of_remotes if of_remotes and plan.forges else None,
    )
    # The proxy trusts these authorities, and so must the tools behind a proxy that inspects TLS.
    bundles = [path for path in authorities if os.path.isfile(path)]  # noqa: PTH113  never raises
    return replace(
        plan,
        network=network,
        readable=(*plan.readable, *bundles),
        frozen=(*plan.frozen, *authorities),
    )
