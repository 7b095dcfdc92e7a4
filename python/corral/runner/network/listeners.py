"""The first program in an isolated sandbox. It passes sockets out, and runs the agent.

It is a script, and imports nothing of Corral.
"""

import contextlib
import os
import signal
import socket
import sys

VARIABLE = "CORRAL_LISTENERS"  # the descriptor that leads to the proxy, and how many it needs


def send_sockets(proxy: socket.socket) -> None:
    """Send one for IPv4 and, if the kernel has that, one for IPv6."""
    sockets = [socket.socket()]
    with contextlib.suppress(OSError):
        sockets.append(socket.socket(socket.AF_INET6))
    socket.send_fds(proxy, [b"."], [one.fileno() for one in sockets])
    for one in sockets:
        one.close()


def main() -> None:
    descriptor, count = map(int, os.environ.pop(VARIABLE).split())
    try:
        with socket.socket(fileno=descriptor) as proxy:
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
