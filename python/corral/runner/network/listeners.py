"""The first program in an isolated sandbox. It passes listening sockets out, and runs the agent.

It is a script, and imports nothing of Corral.
"""

import os
import signal
import socket
import sys

VARIABLE = "CORRAL_LISTENERS"  # the descriptor that leads to the proxy, and then the ports
BACKLOG = 1024


def open_listeners(port: int) -> list[int]:
    """Return descriptors for both addresses of localhost. The agent does not inherit them."""
    ipv4 = socket.create_server(("127.0.0.1", port), backlog=BACKLOG)
    try:
        ipv6 = socket.create_server(("::1", port), family=socket.AF_INET6, backlog=BACKLOG)
    except OSError:  # the kernel has no IPv6
        return [ipv4.detach()]
    return [ipv4.detach(), ipv6.detach()]


def main() -> None:
    descriptor, *ports = map(int, os.environ.pop(VARIABLE).split())
    try:
        with socket.socket(fileno=descriptor) as proxy:
            for port in ports:
                socket.send_fds(proxy, [b"."], open_listeners(port))
        for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them
            signal.signal(number, signal.SIG_DFL)
        os.execvp(sys.argv[1], sys.argv[1:])
    except OSError as error:
        sys.exit(f"sandbox: cannot start {sys.argv[1]}: {error.strerror}")


if __name__ == "__main__":
    main()
