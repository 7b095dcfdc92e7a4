"""Say at the start which hosts an isolated agent's projects open, and which stay closed."""

import contextlib
import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from corral.core.errors import CorralError
from corral.local.stack.own_agent import OwnAgent
from corral.runner.forge.setup.remotes import describe_reads, leads_to_forge
from corral.runner.network.apis import Reach
from corral.runner.network.hosts import Host, parse_entries
from corral.runner.planning.forges import list_unserved
from corral.runner.planning.git_servers import list_servers
from corral.runner.sandbox.confinement import Sandbox


def describe_tokens(agent: OwnAgent, reach: Reach) -> Iterator[str]:
    """Say where each project's token goes, and which of its remotes the agent cannot reach."""
    allowed = _list_allowed_with_token(agent, reach)
    # The project's own check reports a problem.
    forges = {project: forge for project, forge in agent.forges.items() if not forge.problem}
    places: dict[str, list[str]] = {}
    for forge in forges.values():
        names = (forge.repository, *(forge.upstream_urls or ()))
        places.setdefault(forge.variable, []).extend(f"{forge.url}/{name}" for name in names)
    for variable, urls in places.items():
        yield f"{variable} stays outside, and goes only to {' and '.join(dict.fromkeys(urls))}."
    for project, forge in forges.items():
        upstreams = forge.upstream_urls or {}
        yield f"{project} opens no host. {describe_reads(forge.repository, upstreams)}."
        path = Path(agent.runner["projects"][project]["path"])
        with contextlib.suppress(CorralError, OSError):  # the project's own check reports it
            for remote, server in list_unserved(path, forge, _read_variables(agent)):
                if not server.is_covered(allowed):
                    yield f"Its remote {remote} is closed. To open it: --add --allow-host {server}"


def describe_openings(agent: OwnAgent, reach: Reach) -> Iterator[str]:
    """Warn of each git server that the agent reaches directly, where any account's login works."""
    listed = parse_entries(agent.allowed_hosts)
    for project, settings in agent.runner.get("projects", {}).items():
        if forge := agent.forges.get(project):
            allowed = _list_allowed_with_token(agent, reach)
            if hosts := [host for host in allowed if leads_to_forge(host, forge.url)]:
                yield (
                    f"It reaches {_join(hosts)} directly, so it can copy {project} to any account "
                    "there. The project's token needs no allowed host."
                )
            continue
        with contextlib.suppress(CorralError, OSError):
            servers = list_servers(Path(settings["path"]), _read_variables(agent))
            if hosts := [host for host in servers if host in reach.allowed and host not in listed]:
                yield _describe_remote_hosts(agent, project, hosts)


def _describe_remote_hosts(agent: OwnAgent, project: str, hosts: Sequence[Host]) -> str:
    scope = ", except in projects with a token" if agent.forges else ""
    return (
        f"{project} has no token, so its remotes open {_join(hosts)}{scope}. "
        "The agent can send data to any account there."
    )


def _list_allowed_with_token(agent: OwnAgent, reach: Reach) -> list[Host]:
    network = agent.plan_sandbox().network
    withheld = network.of_remotes if network else None
    return [host for host in reach.allowed if str(host) not in (withheld or ())]


def _read_variables(agent: OwnAgent) -> Mapping[str, str]:
    return Sandbox(agent.plan_sandbox()).adapt_for_outside(os.environ)


def _join(hosts: Sequence[Host]) -> str:
    return ", ".join(map(str, hosts))
