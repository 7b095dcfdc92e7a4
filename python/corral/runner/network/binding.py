"""Listen inside a sandbox, on the sockets that it passes out.

Linux gives the owner of a user namespace all rights over it, but only from outside. So the proxy
can bind a port below 1024 and add an address there, which the agent cannot.
"""

import contextlib
import fcntl
import itertools
import socket
import struct
import sys
from collections.abc import Collection, Mapping
from typing import Final

from corral.runner.network.port_rules import redirect_ports
from corral.runner.network.spec import LOOPBACK, UNPRIVILEGED_PORT_MIN

BACKLOG: Final = 1024
_SPARE_PORT_MIN: Final = 62000  # above Linux's ephemeral ports
_SIOCSIFADDR: Final = 0x8916
_SIOCSIFNETMASK: Final = 0x891C
_IFREQ: Final = struct.Struct("16sH2x4s16x")  # an interface's label, a family and an address

Endpoint = tuple[str, int]  # the address and the port to which a client connects


def plan_spare_ports(endpoints: Collection[Endpoint]) -> dict[Endpoint, int]:
    """A listener on any address would keep the agent's own server from its port on 0.0.0.0."""
    taken = {port for _, port in endpoints}
    free = (port for port in itertools.count(_SPARE_PORT_MIN) if port not in taken)
    return {
        (address, port): next(free)
        for address, port in endpoints
        if address != LOOPBACK and port >= UNPRIVILEGED_PORT_MIN
    }


def bind_listeners(
    sandbox: socket.socket, endpoints: Collection[Endpoint], spare_ports: Mapping[Endpoint, int]
) -> dict[socket.socket, Endpoint]:
    """Listen for each endpoint, and let the agent start. Raises `ConnectionError`."""
    if spare_ports and not _redirect(sandbox, spare_ports):
        ports = ", ".join(map(str, sorted({port for _, port in spare_ports})))
        problem = f"without nftables, the agent can bind these ports only on localhost: {ports}"
        sys.stderr.write(f"sandbox: {problem}\n")
        spare_ports = {}
    listeners = {}
    for address, port in endpoints:
        descriptors = socket.recv_fds(sandbox, 1, 2)[1]
        if not descriptors:
            raise ConnectionResetError
        ipv4, *ipv6 = (socket.socket(fileno=descriptor) for descriptor in descriptors)
        try:
            if not address.startswith("127."):
                _add_address(ipv4, address)
            _listen(ipv4, address, spare_ports.get((address, port), port))
            listeners[ipv4] = (address, port)
        except OSError as error:
            problem = f"only tools that use the proxy reach port {port} of an allowed host"
            sys.stderr.write(f"sandbox: {problem}: {error.strerror}\n")
        if ipv6 and address == LOOPBACK:
            with contextlib.suppress(OSError):  # IPv6 is turned off
                _listen(ipv6[0], "::1", port)
                listeners[ipv6[0]] = (address, port)
        for unused in {ipv4, *ipv6}.difference(listeners):
            unused.close()
    sandbox.sendall(b".")
    return listeners


def _redirect(sandbox: socket.socket, spare_ports: Mapping[Endpoint, int]) -> bool:
    data, descriptors, _, _ = socket.recv_fds(sandbox, 1, 1)
    if not data:
        raise ConnectionResetError
    for descriptor in descriptors:
        with contextlib.suppress(OSError), socket.socket(fileno=descriptor) as netfilter:
            redirect_ports(netfilter, spare_ports)
            return True
    return False


def _listen(listener: socket.socket, address: str, port: int) -> None:
    listener.bind((address, port))
    listener.listen(BACKLOG)


def _add_address(inside: socket.socket, address: str) -> None:
    """Add it to the loopback of the network in which the socket was made."""
    packed = socket.inet_aton(address)
    label = f"lo:{packed.hex()}".encode()
    fcntl.ioctl(inside, _SIOCSIFADDR, _IFREQ.pack(label, socket.AF_INET, packed))
    fcntl.ioctl(inside, _SIOCSIFNETMASK, _IFREQ.pack(label, socket.AF_INET, b"\xff" * 4))
