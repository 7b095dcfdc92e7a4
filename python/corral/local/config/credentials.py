"""Check an agent's credential for its model: where it goes, who shares it, and if there is one.

A doctor cannot see an agent's variables, so a start records which agents got no key in them. The
doctor then reads the files in which a key or a login may have appeared since.
"""

import os
import re
import shlex
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from corral.core import files
from corral.core.diagnosis.findings import Finding, fault, warning
from corral.core.errors import CorralError
from corral.local import hints
from corral.local.config.model_keys import read_env_files
from corral.local.stack import unit_file
from corral.local.stack.agent_host import AGENT_NAME
from corral.local.stack.findings import warn
from corral.local.stack.own_agent import OwnAgent
from corral.runner.adapter_versions import is_published_adapter
from corral.runner.vendors.default import Vendor
from corral.runner.vendors.providers import PROVIDERS
from corral.runner.vendors.registry import VENDORS, find_command_vendor
from corral.runner.vendors.settings_files import read_settings

RECORD_FILE: Final = "keyless.json"


@dataclass(frozen=True)
class Keyless:
    """An agent without a key in its passed variables, and the files that could still hold one."""

    program: str
    search_path: str
    is_sandboxed: bool
    env_files: list[str]
    logins: list[str]
    settings: list[str]


def check_recipient(name: str, agent: OwnAgent) -> Iterator[Finding]:
    vendor = find_command_vendor(agent.runner.get("command", ()))
    if lines := vendor.describe_recipient(_collect_variables(agent), Path(agent.directory)):
        problem, *steps = lines
        yield warn(f"agent {name}: {problem}", *steps)


def check_subscription(name: str, agent: OwnAgent) -> Iterator[Finding]:
    """Call this for an agent that a second person can use."""
    if place := _find_subscription(agent):
        yield warn(
            f"everybody who may use {name} also uses the subscription in {place}",
            "The vendor's terms may forbid sharing it, as Anthropic's do; use an API key for that.",
        )


def _find_subscription(agent: OwnAgent) -> str:
    """Return the variable or the file that has its token, or nothing."""
    variables = _collect_variables(agent)
    for vendor in VENDORS:
        if names := vendor.list_subscription_tokens(variables):
            return names[0]
    vendor = find_command_vendor(agent.runner.get("command", ()))
    if agent.homes:  # only the owner's has the login
        return ""
    if vendor.list_model_keys(variables, Path(agent.directory)):
        return ""
    for file in vendor.login_files:
        path = file.locate_folder(variables) / file.name
        if vendor.subscription_sign in read_settings(path):
            return str(path)
    return ""


def check_keyless(directory: Path) -> list[Finding]:
    findings: list[Finding] = []
    with suppress(CorralError, TypeError):  # the next start rewrites a damaged record
        for name, fields in files.read_config(directory / RECORD_FILE).items():
            findings += _check_agent(name, Keyless(**fields), directory)
    return findings


def _collect_variables(agent: OwnAgent) -> dict[str, str]:
    variables = agent.collect_variables()
    if agent.sandbox_plan:
        variables["HOME"] = str(agent.sandbox_plan.home)
    return variables


def _has_key(vendor: Vendor, variables: Mapping[str, str]) -> bool:
    text = "\n".join(f"{name}={value}" for name, value in variables.items() if value.strip())
    return bool(re.search(vendor.key_sign, text))


def describe_keyless(agent: OwnAgent) -> Keyless | None:
    command = agent.runner.get("command", ())
    vendor = find_command_vendor(command[:1])  # any other program could fetch a key
    if not vendor.key_sign or re.search(vendor.key_sign, " ".join(command)):
        return None
    passed = agent.select_variables() | agent.runner.get("environment", {})
    if _has_key(vendor, passed):
        return None
    variables = _collect_variables(agent)
    folders = [Path(agent.directory)]
    if not agent.sandbox:
        folders += Path(agent.directory).parents
    folders += [Path(project["path"]) for project in agent.runner.get("projects", {}).values()]
    settings = set()
    for file in vendor.key_settings:
        settings.add(file.locate_folder(variables) / file.name)
        settings.update(folder / file.default / file.name for folder in folders)
    return Keyless(
        program=command[0],
        search_path=variables.get("PATH", os.defpath),
        is_sandboxed=agent.sandbox,
        env_files=list(agent.env_files),
        logins=[str(file.locate_folder(variables) / file.name) for file in vendor.login_files],
        settings=sorted(map(str, settings)),
    )


def _check_agent(name: str, agent: Keyless, directory: Path) -> Iterator[Finding]:
    vendor = find_command_vendor([agent.program])
    has_login = any(map(os.path.lexists, agent.logins))
    if has_login or _has_key(vendor, read_env_files(*agent.env_files)):
        return
    if any(re.search(vendor.key_sign, read_settings(Path(path))) for path in agent.settings):
        return
    variable = next(iter(PROVIDERS[vendor.provider].headers))
    action = "service install" if directory == unit_file.find_service() else "up --save"
    command = f"{hints.program()} {action} --dir {shlex.quote(str(directory))}"
    hint = f"export {variable}, add it to agents.{name}.env and run `{command}`"
    if name == AGENT_NAME:  # which flags change
        hint = f"export {variable} and run `{command} --add --env {variable}`"
    if agent.is_sandboxed:
        hint += f", or run `{hints.sandbox(directory, name)} --login`"
    else:
        hint += ", or log in with the agent's own program"
    text = "it has neither a key nor a login for its model"
    if is_published_adapter(agent.program, agent.search_path):
        yield fault(f"agent {name}", "model_key_missing", text, hint)
    else:
        text += f", unless {agent.program} is a wrapper that supplies one"
        yield warning(f"agent {name}", "model_key_missing", text, hint)
