"""Take the projects' tokens out of an agent's variables."""

import re
from collections.abc import Mapping

from corral.runner.network.plan import ForgePlan
from corral.runner.protocol.forge_route import ForgeRoute


def read_token(forge: ForgePlan, variables: Mapping[str, str]) -> str:
    """Return nothing for a value that cannot be a token."""
    token = variables.get(forge.variable, "").strip()
    return token if re.fullmatch("[!-~]{8,}", token) else ""


def remove_tokens(forges: Mapping[str, ForgePlan], variables: Mapping[str, str]) -> dict[str, str]:
    """Also remove each variable that has a copy under another name."""
    names = [forge.variable for forge in forges.values()]
    tokens = [token for forge in forges.values() if (token := read_token(forge, variables))]
    return {
        name: value
        for name, value in variables.items()
        if name not in names and not any(token in value for token in tokens)
    }


def build_routes(
    forges: Mapping[str, ForgePlan], variables: Mapping[str, str]
) -> dict[str, ForgeRoute]:
    """Return each project's route for fetching."""
    return {
        project: ForgeRoute(
            kind=forge.kind,
            url=forge.url,
            repository=forge.repository,
            token=read_token(forge, variables),
            variable=forge.variable,
            branch="",
            base=forge.base,
            journal="",
            secrets=[],
            remotes=list(forge.remotes),
            upstreams=dict(forge.upstreams or {}),
            is_base_derived=not forge.base,
        )
        for project, forge in forges.items()
        if not forge.problem
    }
