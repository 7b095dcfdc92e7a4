"""Warn where a mode that approves tool calls by itself undoes what other settings promise."""

import contextlib
import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from corral.core import files
from corral.core.diagnosis.findings import Finding, warning
from corral.core.errors import CorralError
from corral.core.text import printable
from corral.cowboy.config import load_sources
from corral.local.config.sandboxes import list_stored
from corral.local.stack.lifecycle import LOCK_FILE
from corral.runner.vendors.default import Freedom
from corral.runner.vendors.modes import find_freedom
from corral.runner.vendors.registry import find_command_vendor


def check_agent(
    name: str, runner: Mapping[str, Any], bridge: Mapping[str, Any], *, is_exposed: bool
) -> Iterator[Finding]:
    """`runner` is as in sources.json, and `bridge` has the bridge's settings."""
    if runner["kind"] != "acp":
        return
    subject = _describe_mode(runner)
    if not subject:
        return

    def describe_risk(code: str, risk: str, remedy: str) -> Finding:
        text = printable(f"{subject} runs commands without asking, {risk}")
        return warning(f"agent {name}", code, text, f"{remedy}, or set only modes that ask")

    if is_exposed:
        yield describe_risk("mode_unconfined", "and the agent has no sandbox", "add --sandbox")
    if runner.get("permissions") == "deny":
        risk = 'and permissions = "deny" refuses only what the agent still asks'
        yield describe_risk("mode_evades_denial", risk, 'use permissions = "ask"')
    if runner.get("permissions") == "allow":
        return  # nothing would be denied in any mode
    for kind, person in (("webhook", "approver"), ("schedule", "owner")):
        for job, settings in bridge.get(f"{kind}s", {}).items():
            if settings.get("agent") == name and not settings.get(person):
                risk = f"also for the {kind} {job}, whose approvals are denied without an {person}"
                yield describe_risk("mode_unattended", risk, f"give the {kind} another agent")


def check_services(variables: Mapping[str, str]) -> list[Finding]:
    """Check the files that the services run with. Their own doctors report an unreadable one."""
    if not (configured := variables.get("COWBOY_CONFIG_DIR")):
        return []
    bridge = {}
    with contextlib.suppress(CorralError):
        if path := variables.get("BRIDGE_CONFIG"):
            bridge = files.read_config(Path(path))
    directory = Path(configured).parent
    is_local = os.access(directory / LOCK_FILE, os.F_OK)  # on NixOS, its unit confines a runner
    findings: list[Finding] = []
    for file in sorted(Path(configured).glob("*/sources.json")):
        with contextlib.suppress(CorralError):
            config = load_sources(file)
            is_exposed = is_local and config.agent not in list_stored(directory)
            for source in config.sources.values():
                runner = source.runner.model_dump()
                findings += check_agent(config.agent, runner, bridge, is_exposed=is_exposed)
    return list(dict.fromkeys(findings))


def _describe_mode(runner: Mapping[str, Any]) -> str:
    """Name the first mode that the agent can be in and that needs no person, if there is one."""
    vendor = find_command_vendor(runner["command"])
    default = vendor.find_default_mode(runner.get("environment", {}))
    first = runner.get("mode") or default
    candidates = {first: "the mode" if runner.get("mode") else "the agent's default mode"}
    for mode in runner.get("modes", ()):
        candidates.setdefault(mode, "the permitted mode")
    for mode, title in candidates.items():
        if find_freedom(mode, vendor) in (Freedom.REVIEWED, Freedom.FULL):
            return f"{title} {mode}"
    return ""
