"""Plan where each project's token goes."""

import contextlib
import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from corral.core.errors import ConfigError, CorralError
from corral.runner.forge.remotes import name_web_host, plan_forge
from corral.runner.network.hosts import HTTPS_PORT, Host, parse_url
from corral.runner.network.plan import ForgePlan
from corral.runner.planning.git_servers import ask_git, find_server, is_changeable, parse_server
from corral.runner.planning.upstreams import Upstreams
from corral.runner.prerequisites import find_project_problem
from corral.runner.projects import git_settings
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan


def add_forges(
    plan: SandboxPlan, projects: Mapping[str, Mapping[str, Any]], sandboxes: Sequence[Sandbox]
) -> SandboxPlan:
    """Add a plan for each project with a token. The agent's own check reports a problem."""
    forges = {}
    for name, project in projects.items():
        if not (variable := project.get("token_env")):
            continue
        variables = Sandbox(plan).adapt_for_outside(os.environ)
        try:
            if problem := find_project_problem(project):
                forges[name] = ForgePlan(variable=variable, problem=problem)
            elif is_changeable(Path(project["path"]), variables, sandboxes):
                problem = "an agent can write its git settings, and so choose who gets the token"
                forges[name] = ForgePlan(variable=variable, problem=problem)
            else:
                forges[name] = _read_forge(name, project, variables)
        except (CorralError, OSError) as error:
            forges[name] = ForgePlan(variable=variable, problem=str(error))
    return replace(plan, forges=forges or None)


def list_unserved(
    repository: Path, forge: ForgePlan, variables: Mapping[str, str]
) -> list[tuple[str, Host]]:
    """Return the name and the server of each remote that the token's proxy does not serve."""
    ask = partial(ask_git, variables, str(repository))
    settings = git_settings.parse_settings(ask(*git_settings.LIST_SETTINGS))
    served = {*forge.remotes, *chain(*(forge.upstream_urls or {}).values())}
    unserved = []
    for name, entries in git_settings.list_remotes(settings, repository).items():
        for url in _select_urls(entries):
            server = find_server(ask("ls-remote", "--get-url", "--", url).strip(), variables)
            if server and url not in served:
                unserved.append((name, server))
    return list(dict.fromkeys(unserved))


def _read_forge(
    project_name: str, project: Mapping[str, Any], variables: Mapping[str, str]
) -> ForgePlan:
    """Read the remote to which a clone pushes, and its upstreams."""

    def ask(*arguments: str) -> str:
        return ask_git(variables, project["path"], *arguments).strip()

    def locate(url: str) -> ForgePlan:
        if server := find_server(url, variables):
            return plan_forge(project, url, server, project_name)
        raise ConfigError("a token needs an SSH or HTTPS remote named origin")

    settings = git_settings.parse_settings(ask(*git_settings.LIST_SETTINGS))
    remotes = git_settings.list_remotes(settings, Path(project["path"]))
    name = git_settings.choose_push_remote(settings, remotes)
    push_url = ask("remote", "get-url", "--push", "--", name)
    forge = locate(push_url)
    own_urls = (push_url, forge.url)

    def list_urls(repository: str) -> list[str]:
        """Return the URLs by which a clone may know one of the server's repositories."""
        # An older clone may have another form of the URL than the original has now.
        urls = [f"{forge.url}/{repository}.git"]
        urls.append(f"git@{urlsplit(forge.url).hostname}:{repository}.git")
        for remote, entries in remotes.items():
            for url in _select_urls(entries):
                resolved = ask("ls-remote", "--get-url", "--", url)
                with contextlib.suppress(ConfigError):
                    if locate(resolved).repository.lower() != repository.lower():
                        continue
                    is_own = remote == name and repository == forge.repository
                    if is_own or _is_served(resolved, own_urls, variables):
                        urls.append(url)
        return list(dict.fromkeys(urls))

    urls = list_urls(forge.repository)
    urls += filter(parse_server, [push_url])  # over HTTP, it may have a password
    base = project.get("base_branch", "")
    remote, _, branch = base.partition("/")
    if branch and remote in (*remotes, "origin"):
        base = "" if branch == "HEAD" else branch
    forge = replace(forge, remotes=tuple(dict.fromkeys(urls)), base=base)

    others = {}
    for remote in remotes:
        url = ask("remote", "get-url", "--", remote)
        with contextlib.suppress(ConfigError):
            repository = locate(url).repository
            is_other = repository.lower() != forge.repository.lower()
            if is_other and _share_server(url, own_urls, variables):
                others[remote] = repository
    if not others:
        return forge
    upstreams = Upstreams(ask, {key: value for key, value, _ in settings}, others)
    forge = _add_upstreams(forge, upstreams, project.get("base_branch", ""), name)

    # Any further remote may be a private copy, which the token could open to all who use the agent.
    followed = [upstream.remote for upstream in (forge.upstreams or {}).values()]
    upstream_urls = {}
    for remote, repository in others.items():
        is_upstream = remote in (name, "origin", "upstream", *followed)
        if is_upstream and _is_served(ask("remote", "get-url", "--", remote), own_urls, variables):
            upstream_urls[repository] = list_urls(repository)
    return replace(forge, upstream_urls=upstream_urls or None)


def _select_urls(entries: Sequence[tuple[str, str]]) -> list[str]:
    """Return the URLs among a remote's settings."""
    return [value for key, value in entries if key in ("url", "pushurl")]


def _is_served(url: str, own_urls: Sequence[str], variables: Mapping[str, str]) -> bool:
    """Whether the token's server has this remote. An unusual web port may be another server's."""
    web = parse_url(url)
    if web and web.port not in (80, HTTPS_PORT):
        return web in map(parse_url, own_urls)
    return _share_server(url, own_urls, variables)


def _share_server(url: str, others: Sequence[str], variables: Mapping[str, str]) -> bool:
    """No pull request leads to another server, such as a mirror's."""
    servers = [find_server(one, variables) for one in (url, *others)]
    first, *rest = [name_web_host(server) if server else "" for server in servers]
    return first in rest


def _add_upstreams(
    forge: ForgePlan, upstreams: Upstreams, base_branch: str, remote: str
) -> ForgePlan:
    if not base_branch:
        found = upstreams.list_followed()
        followed = found.get(upstreams.guess_base(remote))
        return replace(forge, upstreams=found or None, followed=followed)
    if named := upstreams.find_named(base_branch):
        return replace(forge, upstreams={forge.base or named.branch: named}, followed=named)
    return forge
