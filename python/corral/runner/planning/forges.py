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
from corral.runner.forge.setup.remotes import name_web_host, plan_forge
from corral.runner.network.hosts import HTTPS_PORT, Host, parse_url
from corral.runner.network.plan import ForgePlan
from corral.runner.planning.git_servers import ask_git, find_server, is_changeable, parse_server
from corral.runner.planning.upstreams import Upstreams
from corral.runner.prerequisites import find_project_problem
from corral.runner.projects.repositories import git_settings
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


class _Original:
    """The remotes of a project's original repository. Methods raise `CorralError`."""

    def __init__(self, name: str, project: Mapping[str, Any], variables: Mapping[str, str]) -> None:
        self._name = name
        self._project = project
        self._variables = variables
        self.settings = git_settings.parse_settings(self.ask(*git_settings.LIST_SETTINGS))
        self.remotes = git_settings.list_remotes(self.settings, Path(project["path"]))
        self.push_remote = git_settings.choose_push_remote(self.settings, self.remotes)
        self.push_url = self.ask("remote", "get-url", "--push", "--", self.push_remote)
        self.forge = self._locate(self.push_url)

    def ask(self, *arguments: str) -> str:
        return ask_git(self._variables, self._project["path"], *arguments).strip()

    def list_urls(self, repository: str) -> list[str]:
        """Return the URLs by which a clone may know one of the server's repositories."""
        forge = self.forge
        # An older clone may have another form of the URL than the original has now.
        urls = [f"{forge.url}/{repository}.git"]
        urls.append(f"git@{urlsplit(forge.url).hostname}:{repository}.git")
        for remote, entries in self.remotes.items():
            is_own = remote == self.push_remote and repository == forge.repository
            for url in _select_urls(entries):
                resolved = self.ask("ls-remote", "--get-url", "--", url)
                with contextlib.suppress(ConfigError):
                    is_named = self._locate(resolved).repository.lower() == repository.lower()
                    if is_named and (is_own or self.is_served(resolved)):
                        urls.append(url)
        return list(dict.fromkeys(urls))

    def list_others(self) -> dict[str, str]:
        """Return the server's other repositories, by remote."""
        others = {}
        for remote in self.remotes:
            url = self.ask("remote", "get-url", "--", remote)
            with contextlib.suppress(ConfigError):
                repository = self._locate(url).repository
                if repository.lower() != self.forge.repository.lower() and self._shares_server(url):
                    others[remote] = repository
        return others

    def is_served(self, url: str) -> bool:
        """Whether the token's server has this URL. An unusual web port may be another server's."""
        web = parse_url(url)
        if web and web.port not in (80, HTTPS_PORT):
            return web in (parse_url(self.push_url), parse_url(self.forge.url))
        return self._shares_server(url)

    def _shares_server(self, url: str) -> bool:
        """No pull request leads to another server, such as a mirror's."""
        urls = (url, self.push_url, self.forge.url)
        servers = [find_server(one, self._variables) for one in urls]
        first, *rest = [name_web_host(server) if server else "" for server in servers]
        return first in rest

    def _locate(self, url: str) -> ForgePlan:
        if server := find_server(url, self._variables):
            return plan_forge(self._project, url, server, self._name)
        raise ConfigError("a token needs an SSH or HTTPS remote named origin")


def _read_forge(name: str, project: Mapping[str, Any], variables: Mapping[str, str]) -> ForgePlan:
    """Read the remote to which a clone pushes, and its upstreams."""
    original = _Original(name, project, variables)
    urls = original.list_urls(original.forge.repository)
    urls += filter(parse_server, [original.push_url])  # over HTTP, it may have a password
    base = project.get("base_branch", "")
    remote, _, branch = base.partition("/")
    if branch and remote in (*original.remotes, "origin"):
        base = "" if branch == "HEAD" else branch
    forge = replace(original.forge, remotes=tuple(dict.fromkeys(urls)), base=base)

    others = original.list_others()
    if not others:
        return forge
    settings = {key: value for key, value, _ in original.settings}
    upstreams = Upstreams(original.ask, settings, others)
    forge = _add_upstreams(forge, upstreams, project.get("base_branch", ""), original.push_remote)

    # Any further remote may be a private copy, which the token could open to all who use the agent.
    followed = [upstream.remote for upstream in (forge.upstreams or {}).values()]
    upstream_urls = {}
    for remote, repository in others.items():
        is_upstream = remote in (original.push_remote, "origin", "upstream", *followed)
        if is_upstream and original.is_served(original.ask("remote", "get-url", "--", remote)):
            upstream_urls[repository] = original.list_urls(repository)
    return replace(forge, upstream_urls=upstream_urls or None)


def _select_urls(entries: Sequence[tuple[str, str]]) -> list[str]:
    """Return the URLs among a remote's settings."""
    return [value for key, value in entries if key in ("url", "pushurl")]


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
