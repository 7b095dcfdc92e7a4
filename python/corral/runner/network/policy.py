"""Decide whether a sandbox may reach a host, and at which addresses."""

import asyncio
import errno
import itertools
import json
import socket
from http import HTTPStatus
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

from corral.core.http.proxies import find_proxy
from corral.runner.network import hosts, refusals
from corral.runner.network.hosts import Host
from corral.runner.network.spec import Spec

# Tools show at most a response's reason phrase.
NOT_ALLOWED: Final = "Host not allowed in this sandbox"
CLOSED: Final = "Model provider reachable only through its base URL"
PRIVATE: Final = "Private address, which only the operator can allow"
_EXHAUSTED: Final = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)


class ProxyError(Exception):
    def __init__(self, status: HTTPStatus, reason: str = "") -> None:
        super().__init__(reason or status.phrase)
        self.status = status


class Destination(NamedTuple):
    """The operator's `proxy` gets the name. Without one, only the `addresses` are dialled."""

    host: Host
    addresses: list[str]
    proxy: str | None


class Policy:
    def __init__(self, spec: Spec) -> None:
        self._spec = spec
        self._allowed = hosts.parse_entries(spec["allowed"])
        self._closed = hosts.parse_entries(spec["closed"])

    async def admit(self, host: Host | None, scheme: str = "https") -> Destination:
        """Raises `ProxyError` and `OSError`. A refused name never reaches a nameserver."""
        if host is None:
            raise ProxyError(HTTPStatus.BAD_REQUEST, "Invalid host")
        if host.is_listed(self._closed):
            self._refuse(host, CLOSED)
        is_exact = host.is_listed(self._allowed)
        if not (is_exact or host.matches_wildcard(self._allowed) or host in self._read_granted()):
            self._refuse(host, NOT_ALLOWED)

        proxy = find_proxy(f"{scheme}://{host.authority}")
        if proxy and is_exact:
            return Destination(host, [], proxy)
        addresses = await asyncio.to_thread(resolve_host, host)
        if not (addresses or (proxy and host.is_domain)):  # often only that proxy has public DNS
            raise ProxyError(HTTPStatus.BAD_GATEWAY, "Host name not found")
        if not is_exact and any(map(is_private, addresses)):
            self._refuse(host, PRIVATE)
        return Destination(host, _alternate_families(addresses), proxy)

    def _read_granted(self) -> list[Host]:
        try:
            return hosts.parse_hosts(json.loads(Path(self._spec["granted"]).read_bytes())["hosts"])
        except OSError, ValueError, LookupError, TypeError:
            return []

    def _refuse(self, host: Host, reason: str) -> NoReturn:
        for log in self._spec["logs"]:
            refusals.append_refusal(Path(log), host)
        raise ProxyError(HTTPStatus.FORBIDDEN, reason)


def is_private(text: str) -> bool:
    """Whether an address is not public, or is this machine's. Raises `OSError`.

    Connecting a UDP socket sends nothing. Binding alone succeeds anywhere with `ip_nonlocal_bind`.
    """
    if not hosts.is_public(text):
        return True
    address = str(hosts.parse_address(text))
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            if family == socket.AF_INET:  # Linux never chooses a secondary address as the source
                probe.bind((address, 0))
            probe.connect((address, hosts.HTTPS_PORT))
            return bool(probe.getsockname()[0] == probe.getpeername()[0])
    except OSError as error:
        if error.errno in _EXHAUSTED:
            raise
        return False


def _alternate_families(addresses: list[str]) -> list[str]:
    """A dead family then costs one attempt at most. That is usually IPv6, so IPv4 comes first."""
    ipv4 = [address for address in addresses if ":" not in address]
    ipv6 = [address for address in addresses if ":" in address]
    mixed = itertools.chain.from_iterable(itertools.zip_longest(ipv4, ipv6))
    return [address for address in mixed if address]


def resolve_host(host: Host) -> list[str]:
    """Return its addresses, if it has any. Blocks."""
    try:
        results = socket.getaddrinfo(host.name, host.port, type=socket.SOCK_STREAM)
    except OSError:
        return []
    return list(dict.fromkeys(str(result[4][0]) for result in results))
