"""Plan where each project's token goes, and name the agent's other ways to push."""

import contextlib
import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from corral.core.errors import ConfigError, CorralError
from corral.local.config import git_servers, key_copies
from corral.local.notes import print_warning
from corral.local.push_access import ask_git, parse_server
from corral.local.stack.own_agent import OwnAgent
from corral.runner.forge import tokens
from corral.runner.forge.remotes import plan_forge
from corral.runner.network.plan import ForgePlan
from corral.runner.projects import git_settings
from corral.runner.sandbox.confinement import Sandbox
from corral.runner.sandbox.layout import is_within

_LOGIN_FILES: Final = (
    ".git-credentials",
    ".config/git/credentials",
    ".netrc",
    ".config/gh/hosts.yml",
    ".config/glab-cli/config.yml",
    ".config/tea/config.yml",
)
_LOGIN_VARIABLES: Final = (
    *("GH_TOKEN", "GITHUB_TOKEN", "GH_ENTERPRISE_TOKEN", "GITLAB_TOKEN", "GITEA_TOKEN"),
    *("FORGEJO_TOKEN", "SSH_AUTH_SOCK", "GIT_SSH_COMMAND", "GIT_ASKPASS"),
)


def plan_forges(agent: OwnAgent, sandboxes: Sequence[Sandbox]) -> dict[str, ForgePlan]:
    """Return a plan for each project with a token. The agent's own check reports a problem."""
    forges = {}
    for name, variable in agent.token_variables.items():
        project = agent.runner["projects"][name]
        variables = Sandbox(agent.plan_sandbox()).adapt_for_outside(os.environ)
        try:
            if git_servers.is_changeable(Path(project["path"]), variables, sandboxes):
                problem = "an agent can write its git settings, and so choose who gets the token"
                forges[name] = ForgePlan(variable=variable, problem=problem)
            else:
                forges[name] = _read_forge(project, variables)
        except (CorralError, OSError) as error:
            forges[name] = ForgePlan(variable=variable, problem=str(error))
    return forges


def _read_forge(project: Mapping[str, Any], variables: Mapping[str, str]) -> ForgePlan:
    """Read the remote to which a clone pushes."""

    def ask(*arguments: str) -> str:
        return ask_git(variables, project["path"], *arguments).strip()

    def locate(url: str) -> ForgePlan:
        if server := git_servers.find_server(url, variables):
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


def list_other_ways(agent: OwnAgent, variables: Mapping[str, str]) -> Iterator[str]:
    """Yield the agent's credentials that a git server may accept."""
    plan = agent.plan_sandbox()
    homes = [plan.home, plan.homes.common] if plan.homes else [plan.home]
    for home in homes:
        with contextlib.suppress(OSError):
            keys = {key.with_suffix("") for key in home.glob(".ssh/*.pub")}
            keys.update(key for key in home.glob(".ssh/id_*") if key.suffix != ".pub")
            yield from (f"the SSH key {key}" for key in sorted(keys) if os.path.lexists(key))
        yield from (str(home / name) for name in _LOGIN_FILES if os.path.lexists(home / name))
    own = [plan.user_home / name for name in (".ssh", *_LOGIN_FILES)]
    for path in (*plan.readable, *plan.writable):
        for login in filter(os.path.lexists, own):
            if path.is_relative_to(login) or login.is_relative_to(path):
                yield str(max(path, login))
    yield from (name for name in _LOGIN_VARIABLES if variables.get(name))
    yield from _list_copies(agent)


def _list_copies(agent: OwnAgent) -> Iterator[str]:
    """Search what the agent sees of its projects' originals for the tokens."""
    plan = agent.plan_sandbox()
    files: list[Path] = []
    for project in agent.runner["projects"].values():
        path = Path(project["path"])
        patterns = list(project.get("copy_ignored", ()))
        if is_within(path, (*plan.readable, *plan.writable, *plan.workplaces)):
            patterns += [".git/config", ".env"]
        with contextlib.suppress(OSError, ValueError):
            files += [file for pattern in patterns for file in path.glob(pattern)]
    given = agent.collect_variables()
    sought = {forge.variable: tokens.read_token(forge, given) for forge in agent.forges.values()}
    yield from key_copies.describe_copies(plan, sought, files)


def warn_of_other_readers(name: str, agents: Mapping[str, OwnAgent]) -> None:
    """Name each other agent that can get one of this agent's tokens."""
    for project, forge in agents[name].forges.items():
        token = tokens.read_token(forge, agents[name].collect_variables())
        for other, agent in agents.items():
            visible = tokens.remove_tokens(agent.forges, agent.collect_variables())
            warning = f"the agent {other} can read the token of {project}"
            if any(token in value for value in visible.values()):
                print_warning(warning, "remove it from that agent's env or env_files")
            elif not (agent.sandbox or agent.is_chat) and "command" in agent.runner:
                print_warning(warning, "give that agent a sandbox")
