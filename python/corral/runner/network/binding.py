"""Listen inside a sandbox, on the sockets that it passes out.

Linux gives the owner of a user namespace all rights over it, but only from outside. So the proxy
can bind a port below 1024 and add an address there, which the agent cannot.
"""

import contextlib
import fcntl
import socket
import struct
import sys
from collections.abc import Iterable
from typing import Final

from corral.runner.network.spec import LOOPBACK

BACKLOG: Final = 1024
_SIOCSIFADDR: Final = 0x8916
_SIOCSIFNETMASK: Final = 0x891C
_IFREQ: Final = struct.Struct("16sH2x4s16x")  # an interface's label, a family and an address


def bind_listeners(
    sandbox: socket.socket, endpoints: Iterable[tuple[str, int]]
) -> list[socket.socket]:
    """Listen on each address and port, and let the agent start. Raises `ConnectionError`."""
    listeners = []
    for address, port in endpoints:
        descriptors = socket.recv_fds(sandbox, 1, 2)[1]
        if not descriptors:
            raise ConnectionResetError
        ipv4, *ipv6 = (socket.socket(fileno=descriptor) for descriptor in descriptors)
        try:
            if not address.startswith("127."):
                _add_address(ipv4, address)
            listeners.append(_listen(ipv4, address, port))
        except OSError as error:
            problem = f"only tools that use the proxy reach port {port} of an allowed host"
            sys.stderr.write(f"sandbox: {problem}: {error.strerror}\n")
        if ipv6 and address == LOOPBACK:
            with contextlib.suppress(OSError):  # IPv6 is turned off
                listeners.append(_listen(ipv6[0], "::1", port))
        for unused in {ipv4, *ipv6}.difference(listeners):
            unused.close()
    sandbox.sendall(b".")
    return listeners


def _listen(listener: socket.socket, address: str, port: int) -> socket.socket:
    listener.bind((address, port))
    listener.listen(BACKLOG)
    return listener


def _add_address(inside: socket.socket, address: str) -> None:
    """Add it to the loopback of the network in which the socket was made."""
    packed = socket.inet_aton(address)
    label = f"lo:{packed.hex()}".encode()
    fcntl.ioctl(inside, _SIOCSIFADDR, _IFREQ.pack(label, socket.AF_INET, packed))
    fcntl.ioctl(inside, _SIOCSIFNETMASK, _IFREQ.pack(label, socket.AF_INET, b"\xff" * 4))
