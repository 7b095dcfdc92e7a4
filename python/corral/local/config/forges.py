"""Name an agent's other ways to push, and who else can read its projects' tokens."""

import contextlib
import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from corral.core.diagnosis.findings import Finding
from corral.local.config import key_copies
from corral.local.stack.findings import warn
from corral.local.stack.own_agent import OwnAgent
from corral.runner.forge.setup import tokens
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


def search_tokens(agent: OwnAgent) -> key_copies.Search:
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
    return key_copies.search_copies(plan, sought, files)


def check_other_readers(name: str, agents: Mapping[str, OwnAgent]) -> Iterator[Finding]:
    """Name each other agent that can get one of this agent's tokens."""
    for project, forge in agents[name].forges.items():
        token = tokens.read_token(forge, agents[name].collect_variables())
        for other, agent in agents.items():
            visible = tokens.remove_tokens(agent.forges, agent.collect_variables())
            warning = f"the agent {other} can read the token of {project}"
            if any(token in value for value in visible.values()):
                yield warn(warning, "remove it from that agent's env or env_files")
            elif not (agent.sandbox or agent.is_chat) and "command" in agent.runner:
                yield warn(warning, "give that agent a sandbox")
