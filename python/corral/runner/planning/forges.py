"""Plan where each project's token goes."""

import contextlib
import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from corral.core.errors import ConfigError, CorralError
from corral.runner.forge.remotes import plan_forge
from corral.runner.network.plan import ForgePlan
from corral.runner.planning.git_servers import ask_git, find_server, is_changeable, parse_server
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
            if is_changeable(Path(project["path"]), variables, sandboxes):
                problem = "an agent can write its git settings, and so choose who gets the token"
                forges[name] = ForgePlan(variable=variable, problem=problem)
            else:
                forges[name] = _read_forge(project, variables)
        except (CorralError, OSError) as error:
            forges[name] = ForgePlan(variable=variable, problem=str(error))
    return replace(plan, forges=forges or None)


def _read_forge(project: Mapping[str, Any], variables: Mapping[str, str]) -> ForgePlan:
    """Read the remote to which a clone pushes."""

    def ask(*arguments: str) -> str:
        return ask_git(variables, project["path"], *arguments).strip()

    def locate(url: str) -> ForgePlan:
        if server := find_server(url, variables):
            return plan_forge(project, url, server)
        raise ConfigError("a token needs an SSH or HTTPS remote named origin")

    settings = git_settings.parse_settings(ask(*git_settings.LIST_SETTINGS))
    remotes = git_settings.list_remotes(settings, Path(project["path"]))
    name = ask("config", "remote.pushDefault") or "origin"
    if len(remotes) == 1:
        (name,) = remotes
    push_url = ask("remote", "get-url", "--push", "--", name)
    forge = locate(push_url)
    # An older clone may have another form of the URL than the original has now.
    urls = [f"{forge.url}/{forge.repository}.git"]
    urls.append(f"git@{urlsplit(forge.url).hostname}:{forge.repository}.git")
    for _, url in remotes.get(name, ()):
        with contextlib.suppress(ConfigError):
            if locate(ask("ls-remote", "--get-url", "--", url)).repository == forge.repository:
                urls.append(url)
    urls += filter(parse_server, [push_url])  # over HTTP, it may have a password
    base = project.get("base_branch", "")
    remote, _, branch = base.partition("/")
    if branch and remote in (*remotes, "origin"):
        base = "" if branch == "HEAD" else branch
    return replace(forge, remotes=tuple(dict.fromkeys(urls)), base=base)
