"""Warn of a model subscription that can serve more people than its holder."""

from pathlib import Path

from corral.local.config.missing_keys import collect_variables
from corral.local.notes import print_warning
from corral.local.stack.own_agent import OwnAgent
from corral.runner.vendors.registry import VENDORS, find_command_vendor
from corral.runner.vendors.settings_files import read_settings


def warn_of_subscription(name: str, agent: OwnAgent) -> None:
    """Call this for an agent that a second person can use."""
    if place := _find_subscription(agent):
        print_warning(
            f"everybody who may use {name} also uses the subscription in {place}",
            "The vendor's terms may forbid sharing it, as Anthropic's do; use an API key for that.",
        )


def _find_subscription(agent: OwnAgent) -> str:
    """Return the variable or the file that has its token, or nothing."""
    variables = collect_variables(agent)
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
