"""Give allowed hosts an address inside the sandbox, for tools that ignore proxies. No I/O."""

import ipaddress
from collections.abc import Iterable, Mapping
from typing import Final

from corral.runner.network.hosts import Host, parse_entries
from corral.runner.network.plan import PROXY_PORT, NetworkPlan
from corral.runner.network.spec import FORGE_PORT, LOOPBACK

_OWN_PORTS: Final = (PROXY_PORT, FORGE_PORT)
_FIRST_ADDRESS: Final = ipaddress.IPv4Address("127.61.0.1")


def can_relay(host: Host) -> bool:
    """If the sandbox had an IPv6 address, its resolver would stop returning the IPv4 ones."""
    if host.is_localhost:
        return host.port not in _OWN_PORTS
    return not host.name.startswith("*") and ":" not in host.name


def assign_addresses(plan: NetworkPlan) -> dict[Host, str]:
    """Return the address inside of each relayed host, other than localhost."""
    excluded = parse_entries((*plan.closed, *plan.proxy_only))
    by_name: dict[str, str] = {}
    addresses = {}
    for host in parse_entries(plan.hosts):
        if host.is_localhost or host in excluded or not can_relay(host):
            continue
        try:
            addresses[host] = str(ipaddress.IPv4Address(host.name))
        except ValueError:
            addresses[host] = by_name.setdefault(host.name, str(_FIRST_ADDRESS + len(by_name)))
    return addresses


def plan_relays(plan: NetworkPlan, allowed: Iterable[Host]) -> dict[Host, str]:
    """Return the address inside of each relayed host."""
    local = [host for host in allowed if host.is_localhost and can_relay(host)]
    return dict.fromkeys(local, LOOPBACK) | assign_addresses(plan)


def rewrite_hosts_file(text: str, addresses: Mapping[Host, str]) -> str:
    """Return an /etc/hosts in which these hosts have only their address inside."""
    by_name = {host.name: address for host, address in addresses.items() if host.name != address}
    lines = [f"{address} {name}" for name, address in by_name.items()]
    for line in text.splitlines():
        words = [word for word in line.partition("#")[0].split() if word.lower() not in by_name]
        if len(words) > 1:
            lines.append(" ".join(words))
    return "\n".join([*lines, ""])
