"""Read the projects' forge tokens from an agent's environment, and keep them from the agent."""

import re
from collections.abc import Mapping

from corral.runner.network.plan import ForgePlan
from corral.runner.protocol.forge_route import ForgeRoute


def read_token(forge: ForgePlan, variables: Mapping[str, str]) -> str:
    """Return a project's token from the variables, or "" if it is unset or cannot be a token."""
    token = variables.get(forge.variable, "").strip()
    return token if re.fullmatch("[!-~]{8,}", token) else ""


def remove_tokens(forges: Mapping[str, ForgePlan], variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables without the projects' tokens, for the agent's environment.

    A variable of another name that contains a token is removed too.
    """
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
    """Return each project's repository and token, except where its settings have a problem.

    These routes have no branch, so they can only fetch. `conversations.build_route` adds one.
    """
    return {
        project: _build_route(forge, variables)
        for project, forge in forges.items()
        if not forge.problem
    }


def _build_route(forge: ForgePlan, variables: Mapping[str, str]) -> ForgeRoute:
    route = ForgeRoute(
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
    if forge.upstream_urls:
        route["upstream_urls"] = forge.upstream_urls
    return route
