"""Plan the closed network of an agent with `isolate`, and say what it can still reach and read."""

import contextlib
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from corral.core.diagnosis.findings import Finding
from corral.core.errors import CorralError
from corral.core.http import proxies
from corral.local import hints
from corral.local.config import forges, key_copies, project_hosts
from corral.local.stack.findings import Report, brief, warn
from corral.local.stack.own_agent import INHERITED, OwnAgent
from corral.runner.acp.tools import mcp
from corral.runner.forge.setup import tokens
from corral.runner.forge.setup.remotes import FORK_HINT, describe_fork
from corral.runner.network import apis, placeholders, relays
from corral.runner.network.hosts import HTTPS_PORT, Host, parse_entries
from corral.runner.network.plan import NetworkPlan
from corral.runner.planning import git_servers
from corral.runner.planning.forges import add_forges
from corral.runner.planning.networks import close_network
from corral.runner.replies.redaction import LOGIN_FILES, Secrets
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from corral.runner.sandbox.system_files import SSH_KEY
from corral.runner.vendors.providers import HEADER_LISTS, PLACEHOLDER, PROVIDERS
from corral.runner.vendors.registry import VENDORS


def add_network(
    name: str, agent: OwnAgent, plans: Sequence[SandboxPlan], report: Report
) -> OwnAgent:
    """`plans` are those of all sandboxes in the deployment."""
    sandboxes = [Sandbox(other) for other in plans]
    plan = add_forges(agent.plan_sandbox(), agent.runner.get("projects", {}), sandboxes)
    servers = _list_git_servers(name, replace(agent, sandbox_plan=plan), sandboxes, report)
    given = NetworkPlan(
        records=plan.home,
        hosts=tuple(agent.allowed_hosts),
        may_ask=agent.ask_for_hosts and agent.runner.get("permissions") != "deny",
    )
    plan = close_network(plan, given, [agent.runner], agent.collect_variables(), servers)
    return replace(agent, sandbox_plan=plan)


def _list_git_servers(
    name: str, agent: OwnAgent, sandboxes: Sequence[Sandbox], report: Report
) -> list[Host]:
    """Return the servers of the projects without a token. A token's proxy opens no host."""
    variables = Sandbox(agent.plan_sandbox()).adapt_for_outside(os.environ)
    listed = parse_entries(agent.allowed_hosts)
    trusted = []
    for project, settings in agent.runner.get("projects", {}).items():
        if project in agent.forges:
            continue
        path = Path(settings["path"])
        with contextlib.suppress(CorralError, OSError):  # the project's own check reports it
            servers = git_servers.list_servers(path, variables)
            if not git_servers.is_changeable(path, variables, sandboxes):
                trusted += servers
            elif missing := [str(server) for server in servers if server not in listed]:
                risk = f"an agent can change the remotes of {project}"
                result = f"{name} does not get {', '.join(missing)} from them"
                report(warn(f"{risk}, so {result}; if that is right, use --add --allow-host"))
    return trusted


def explain_limits(name: str, agent: OwnAgent, directory: Path) -> Iterator[Finding]:
    """Say what an isolated agent can reach and read. Raises `ConfigError`."""
    plan = agent.sandbox_plan
    if plan is None or plan.network is None:
        return
    variables = tokens.remove_tokens(agent.forges, agent.collect_variables())
    reach = apis.find_reach(plan.network, agent.runner["command"], variables)
    lines = [f"Allowed hosts: {', '.join(map(str, reach.allowed)) or 'none'}."]
    if agent.runner["kind"] == "acp" and plan.network.may_ask:
        lines[0] += " It can ask in the chat for others."
    for endpoint in reach.keyed:
        host = apis.locate_host(endpoint)
        lines.append(f"{endpoint.variable} stays outside, and goes only to {host}.")
        for header, _, _ in placeholders.find_header_secrets([endpoint], variables):
            lines.append(f"So does the header {header.name} from {header.variable}.")
    for vendor in VENDORS:
        if vendor.keyword in plan.vendors:
            lines += vendor.describe_proxy_losses(variables)
    lines += project_hosts.describe_tokens(agent, reach)
    closed = [host for host in parse_entries(plan.network.hosts) if host.is_listed(reach.closed)]
    lines += [f"{host} stays closed, because it would accept any other key." for host in closed]
    lines += _describe_relays(reach)
    warnings = [
        f"In {project}, {describe_fork(forge.repository, forge.followed)} ({FORK_HINT})."
        for project, forge in agent.forges.items()
        if forge.followed
    ]
    warnings += project_hosts.describe_openings(agent, reach)
    warnings += _describe_follow_ups(agent)
    known = (*reach.allowed, *reach.closed)
    if reach.reserved and not reach.keyed and not any(host in known for host in reach.reserved):
        command = f"{hints.sandbox(directory, name)} --login"
        warnings.append(f"It has no key. To let it reach its vendor with a login: {command}")
    warnings += _describe_exposure(agent, reach, variables)
    yield brief(f"{name} is isolated", lines, warnings)


def _describe_follow_ups(agent: OwnAgent) -> Iterator[str]:
    for project, forge in agent.forges.items():
        if agent.runner["projects"][project].get("follow") == "fix":
            yield (
                f"It fixes its pull requests by itself, so everybody who may write "
                f"{forge.repository} can steer it and spend money, whatever --allow says."
            )
        if label := agent.runner["projects"][project].get("issue_label"):
            yield (
                f"It does the issues with the label {label}, so everybody who may write "
                f"{forge.repository} can give it work and spend money, whatever --allow says. "
                "unprompted_budget limits that."
            )


def _describe_relays(reach: apis.Reach) -> Iterator[str]:
    for host in reach.allowed:
        if host.port != HTTPS_PORT and not relays.can_relay(host):
            yield f"Only tools that use the proxy reach {host}. For others, allow an exact name."


def _describe_exposure(
    agent: OwnAgent, reach: apis.Reach, variables: Mapping[str, str]
) -> Iterator[str]:
    keys = {endpoint.variable: variables[endpoint.variable].strip() for endpoint in reach.keyed}
    search = key_copies.search_copies(agent.plan_sandbox(), keys)
    unfinished = list(search.unfinished)
    if readable := [*_list_readable_secrets(agent, reach, variables), *search.copies]:
        yield f"It can still read: {'; '.join(readable)}."
    if agent.forges:
        search = forges.search_tokens(agent)
        unfinished += search.unfinished
        if ways := [*forges.list_other_ways(agent, variables), *search.copies]:
            yield (
                "Where it reaches the server, it may push to any branch with: "
                f"{'; '.join(ways)}. Remove or revoke what it no longer needs."
            )
    if unfinished:
        yield f"Corral did not search all of its files for copies of {', '.join(unfinished)}."


def _list_readable_secrets(
    agent: OwnAgent, reach: apis.Reach, variables: Mapping[str, str]
) -> Iterator[str]:
    plan = agent.plan_sandbox()
    inside = {**variables, "HOME": str(plan.home)}
    for login in LOGIN_FILES:
        if os.path.lexists(path := login.locate_folder(inside) / login.name):
            yield f"the login in {path}"
    if os.path.lexists(plan.home / SSH_KEY):
        yield "its SSH key"

    harmless = {*INHERITED, *proxies.VARIABLES, *(one.url_variable for one in PROVIDERS.values())}
    for name, value in agent.runner.get("environment", {}).items():
        if not Secrets({name: value}).longest_bytes:
            harmless.add(name)
    header_lists = {variable for variable, _ in HEADER_LISTS.values()}
    for name, value in placeholders.hide_keys(reach.keyed, variables).items():
        if re.fullmatch(rf"{PLACEHOLDER}-\w+", value):
            harmless.add(name)
    for endpoint in reach.keyed:
        harmless |= header_lists & {header.variable for header in endpoint.extra_headers}
    if others := sorted(variables.keys() - harmless):
        yield ", ".join(others)
    for name, server in agent.runner.get("mcp_servers", {}).items():
        if mcp.list_server_secrets(server) or Secrets({}, settings=server).longest_bytes:
            yield f"the secrets of the MCP server {name}"
