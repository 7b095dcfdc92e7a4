"""Digests of the settings that a runner reads at its start, for a rehearsal to compare."""

import json
from collections.abc import Iterator, Mapping

from corral.core.ids import hex_id
from corral.runner.protocol.plan import AcpPlan
from corral.runner.sandbox.confinement import SandboxPlan

_CREDENTIALS = "/run/credentials"  # each unit has another folder there


def digest_project(plan: AcpPlan, name: str) -> dict[str, str]:
    """Return what each digest stands for."""
    digests = {_digest("project", name, plan.projects[name]): f"the settings of {name}"}
    if route := plan.forges.get(name):
        digests[_digest("forge", name, route)] = f"the token or remote of {name}"
    return digests


def digest_sandbox(plan: SandboxPlan) -> dict[str, str]:
    """Return what each digest stands for."""
    return {_digest("sandbox", text): text for text in _describe_access(plan)}


def _describe_access(plan: SandboxPlan) -> Iterator[str]:
    for host in plan.network.hosts if plan.network else ():
        yield f"the allowed host {host}"
    for path in plan.readable:
        if not path.is_relative_to(_CREDENTIALS):
            yield f"the readable path {path}"
    for path in plan.writable:
        yield f"the writable path {path}"


def _digest(*values: str | Mapping[str, object]) -> str:
    text = json.dumps(values, sort_keys=True, default=str)
    return hex_id("corral.runner.setting/1", text, length=16)
