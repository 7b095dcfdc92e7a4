"""Warn where a mode that approves tool calls by itself undoes what other settings promise."""

from collections.abc import Iterator, Mapping
from typing import Any

from corral.core.diagnosis.findings import Finding, warning
from corral.core.text import printable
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
        for job, settings in select_jobs(bridge, kind, name).items():
            if not settings.get(person):
                risk = f"also for the {kind} {job}, whose approvals are denied without an {person}"
                yield describe_risk("mode_unattended", risk, f"give the {kind} another agent")


def select_jobs(bridge: Mapping[str, Any], kind: str, agent: str) -> dict[str, Any]:
    """Return an agent's jobs by name. `kind` is "webhook" or "schedule"."""
    jobs = bridge.get(f"{kind}s", {})
    return {job: settings for job, settings in jobs.items() if settings.get("agent") == agent}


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
