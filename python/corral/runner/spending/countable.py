"""Decide whether the proxy sees an agent's model calls, and so can count them.

Only the operator's variables decide that. An agent can write its settings files.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from corral.core.errors import ConfigError
from corral.runner.network import apis
from corral.runner.network.plan import NetworkPlan
from corral.runner.vendors.registry import VENDORS, find_command_vendor

DEFAULT_CAP_USD: Final = 25


def choose_cap(setting: float | None, *, is_billed: bool) -> float | None:
    """Return the cap of a counted agent, given its `task_cost_max`. False turns the default off."""
    if setting is None and is_billed:
        return DEFAULT_CAP_USD
    return setting or None


def check_cap(
    network: NetworkPlan | None, command: Sequence[str], variables: Mapping[str, str]
) -> None:
    """Raise `ConfigError` if this agent cannot have a `task_cost_max`."""
    if obstacle := find_obstacle(network, command, variables):
        raise ConfigError(
            f"task_cost_max: cannot be enforced: {obstacle}",
            hint="isolate the agent and give it an API key, or remove the setting",
        )


def find_obstacle(
    network: NetworkPlan | None, command: Sequence[str], variables: Mapping[str, str]
) -> str:
    """Return why the proxy cannot count an agent's model calls, or nothing if it can."""
    if network is None:
        return "the agent is not isolated, so its model calls pass no proxy"
    return find_bypass(command, variables)


def find_bypass(command: Sequence[str], variables: Mapping[str, str]) -> str:
    """Return why an isolated agent's model calls would avoid the key proxy, or nothing."""
    vendor = find_command_vendor(command)
    candidates = (vendor,) if vendor.keyword else VENDORS  # a wrapper can hide the agent's name
    for candidate in candidates:
        if setting := candidate.name_cloud(variables):
            return f"with {setting}, its model calls bypass the key proxy"
    try:
        return _find_missing_key(command, variables)
    except ConfigError as error:  # such as a bad URL, which must not stop the runner's start
        return error.message


def _find_missing_key(command: Sequence[str], variables: Mapping[str, str]) -> str:
    vendor = find_command_vendor(command)
    endpoints = vendor.select_model_endpoints(apis.list_endpoints(command, variables), variables)
    if not endpoints:
        return "its model has no API key that the proxy holds, and a login bypasses the key proxy"
    for endpoint in endpoints:
        if not variables.get(endpoint.variable, "").strip():
            server = apis.locate_host(endpoint)
            return f"the server {server} has no API key, so its calls bypass the key proxy"
    return ""


def is_billed_by_use(command: Sequence[str], variables: Mapping[str, str]) -> bool:
    """Whether an isolated agent gets the default limits: it is counted, and uses no subscription.

    Claude prefers an API key to a subscription's token for the same server.
    """
    if find_bypass(command, variables):
        return False
    vendor = find_command_vendor(command)
    candidates = (vendor,) if vendor.provider else VENDORS
    tokens = {name for one in candidates for name in one.list_subscription_tokens(variables)}
    endpoints = vendor.select_model_endpoints(apis.list_endpoints(command, variables), variables)
    keyed_urls = {endpoint.url for endpoint in endpoints if endpoint.variable not in tokens}
    return all(endpoint.url in keyed_urls for endpoint in endpoints)
