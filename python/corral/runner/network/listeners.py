"""The first program in an isolated sandbox. It passes sockets out, and runs the agent.

It is a script, and imports nothing of Corral.
"""

import contextlib
import os
import signal
import socket
import sys

# The descriptor that leads to the proxy, how many listeners it needs, and how many it redirects.
VARIABLE = "CORRAL_LISTENERS"
_NETLINK_NETFILTER = 12


def send_netfilter(proxy: socket.socket) -> None:
    """Send a socket that controls this network's nftables, or none if the system refuses it."""
    try:
        netfilter = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER)
    except OSError:
        proxy.sendall(b".")
        return
    with netfilter:
        socket.send_fds(proxy, [b"."], [netfilter.fileno()])


def send_sockets(proxy: socket.socket) -> None:
    """Send one for IPv4 and, if the kernel has that, one for IPv6."""
    sockets = [socket.socket()]
    with contextlib.suppress(OSError):
        sockets.append(socket.socket(socket.AF_INET6))
    socket.send_fds(proxy, [b"."], [one.fileno() for one in sockets])
    for one in sockets:
        one.close()


def main() -> None:
    descriptor, count, redirected = map(int, os.environ.pop(VARIABLE).split())
    try:
        with socket.socket(fileno=descriptor) as proxy:
            if redirected:
                send_netfilter(proxy)
            for _ in range(count):
                send_sockets(proxy)
            if not proxy.recv(1):  # which says that it listens
                sys.exit("sandbox: its proxy has ended")
        for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them
            signal.signal(number, signal.SIG_DFL)
        os.execvp(sys.argv[1], sys.argv[1:])
    except OSError as error:
        sys.exit(f"sandbox: cannot start {sys.argv[1]}: {error.strerror}")


if __name__ == "__main__":
    main()
