"""Check a configuration against this machine. A check yields findings, and changes nothing."""

import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from corral.core.diagnosis.findings import Finding
from corral.core.errors import CorralError
from corral.gateway.certificates import load_context
from corral.local.config import (
    accounts,
    credentials,
    forges,
    homes,
    isolation,
    mode_warnings,
    sandboxes,
    spending,
    unattended,
)
from corral.local.config.configuration import Configuration
from corral.local.config.toml_text import Tables
from corral.local.stack.findings import Report, warn
from corral.local.stack.own_agent import OwnAgent


def check_agents(
    configuration: Configuration, *, only_warn: bool = False, names_agent: bool = False
) -> Iterator[Finding]:
    """Raise an error if an agent cannot run. A service only warns, so that the others run.

    If the command line `names_agent`, another agent's unset variable is only a warning too.
    """
    gateway = configuration.description.gateway
    if certificate := gateway.get("tls_cert_file"):
        key = gateway.get("tls_key_file")
        load_context(Path(certificate), Path(key) if key else None)
    for name, agent in configuration.description.agents.items():
        try:
            yield from _check_agent(name, configuration)
        except (CorralError, OSError) as error:
            is_other_agent = names_agent and name != configuration.program_agent
            if only_warn or (is_other_agent and _list_unset(agent)):
                yield warn(f"agent {name}: {error}")
                continue
            if isinstance(error, CorralError):
                error.message = f"agents.{name}: {error.message}"
            raise


def _check_agent(name: str, configuration: Configuration) -> Iterator[Finding]:
    described = configuration.description
    agent = described.agents[name]
    bridge = described.bridge or {}
    yield from mode_warnings.check_agent(name, agent.runner, bridge, is_exposed=not agent.sandbox)
    if configuration.needs_work_folder(name):
        yield from replace(agent, directory="/").check()  # the write step creates its folder
    else:
        yield from agent.check()
    yield from credentials.check_recipient(name, agent)
    yield from sandboxes.check_hidden(name, agent)
    yield from isolation.explain_limits(name, agent, configuration.directory)
    yield from forges.check_other_readers(name, described.agents)
    yield from spending.explain_limits(name, agent, bridge)
    yield from unattended.explain_freedom(name, agent, bridge)
    yield from homes.check_sharing(name, described, configuration.directory)


def check_paths(configuration: Configuration) -> Iterator[Finding]:
    """A missing path is only a warning, because a disk may be mounted later."""
    directory = configuration.directory
    users = configuration.description.accounts.values()
    created = [directory, *(accounts.locate_typed_password(directory, user) for user in users)]
    for key, path in sandboxes.list_service_paths(configuration.description):
        if Path(path) not in created and not os.access(path, os.F_OK):
            yield warn(f"{key}: {path} does not exist, or you cannot reach it")


def drop_missing_variables(
    configuration: Configuration, named: Tables, report: Report
) -> Configuration:
    """Let the program on the command line start without what only an earlier one needed.

    `named` are the lists that its flags name.
    """
    name = configuration.program_agent
    if not name:
        return configuration
    described = configuration.description
    agent = described.agents[name]
    unset = [variable for variable in _list_unset(agent) if variable not in named.get("env", ())]
    saved_files = [path for path in agent.env_files if path not in named.get("env_files", ())]
    gone = [path for path in saved_files if not os.access(path, os.F_OK)]
    remedy = f"so this start runs without it; to remove it, edit {configuration.file.path}"
    for variable in unset:
        report(warn(f"agents.{name}.env: {variable} is not set, {remedy}"))
    for path in gone:
        report(warn(f"agents.{name}.env_files: {path} is gone, {remedy}"))
    agent = replace(
        agent,
        env=[variable for variable in agent.env if variable not in unset],
        env_files=[path for path in agent.env_files if path not in gone],
    )
    described = replace(described, agents={**described.agents, name: agent})
    return replace(configuration, description=described)


def _list_unset(agent: OwnAgent) -> list[str]:
    return [name for name in agent.env if name not in os.environ]
