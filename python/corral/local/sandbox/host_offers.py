"""After `corral sandbox`, list the refused hosts, and offer to allow each."""

import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from corral.core.http.proxies import find_proxy
from corral.local import terminal
from corral.local.config.write import add_allowed_hosts
from corral.local.servers.redis import write_private
from corral.local.starting.reporting import print_finding
from corral.runner.forge.setup.remotes import leads_to_forge
from corral.runner.network.hosts import Host, parse_entries
from corral.runner.network.plan import NetworkPlan
from corral.runner.network.policy import is_private, resolve_host
from corral.runner.sandbox.confinement import SandboxPlan

OFFERS_MAX: Final = 30


def offer_hosts(plan: SandboxPlan, network: NetworkPlan, refused: Sequence[Host]) -> bool:
    """Return whether the user allowed a host, and did not press Ctrl-C at a later one.

    Raises `ConfigError`, `OSError` and `KeyboardInterrupt`.
    """
    offered = []
    for host in refused[:OFFERS_MAX]:
        if objection := find_objection(host, network):
            _note(f"refused {host}, which {objection}")
        else:
            _note(f"refused {host}{_describe_risk(host, plan)}")
            offered.append(str(host))
    if len(refused) > OFFERS_MAX:
        _note(f"refused {len(refused) - OFFERS_MAX} more hosts")
    if not offered:
        return False
    if not terminal.has_terminal():
        _note("to allow a host, repeat this in a terminal, or start with --add --allow-host")
        return False

    terminal.discard_input()  # the command may have made the terminal type an answer
    name = network.records.name
    chosen = []
    is_interrupted = False
    for entry in offered:
        try:
            if terminal.ask_yes_or_no(f"Always let {name} reach {entry}? [y/N] "):
                chosen.append(entry)
        except KeyboardInterrupt:  # the earlier answers count
            is_interrupted = True
            break
    if chosen:
        _save_hosts(plan.home.with_suffix(".json"), chosen)
        _note("your next command can reach them; the agent can after its restart")
    return bool(chosen) and not is_interrupted


def _describe_risk(host: Host, plan: SandboxPlan) -> str:
    for project, forge in (plan.forges or {}).items():
        if leads_to_forge(host, forge.url):
            return f", where the agent could copy {project} to any account"
    return ""


def find_objection(host: Host, network: NetworkPlan) -> str:
    """An entry in the settings also opens a private address, so an offer needs a public one."""
    if host.is_listed(parse_entries(network.closed)):
        return "stays closed while the agent's key is hidden"
    if not host.is_domain:
        return "is no public name"
    addresses = resolve_host(host)
    if not (addresses or find_proxy(f"https://{host.authority}")):
        return "has no address"
    return "has a private address, or this machine's" if any(map(is_private, addresses)) else ""


def _save_hosts(stored: Path, hosts: Sequence[str]) -> None:
    """Add the hosts to the settings, and to the `stored` plan of the last start."""
    add_allowed_hosts(stored.parents[1], stored.stem, hosts, print_finding)
    plan = SandboxPlan.parse_json(stored.read_bytes())
    if network := plan.network:
        widened = replace(plan, network=replace(network, hosts=(*network.hosts, *hosts)))
        write_private(stored, widened.format_json())


def _note(text: str) -> None:
    print(f"sandbox: {text}", file=sys.stderr, flush=True)
