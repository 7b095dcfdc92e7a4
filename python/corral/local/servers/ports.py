"""Loopback ports that stay free while a killed server restarts.

Ports come in blocks from below the kernel's ephemeral range. A process reserves a block by holding
its first port, so concurrent first starts never collide. A stopped deployment's ports are free.
"""

import contextlib
import secrets
import socket
from collections.abc import Iterator

from corral.core.errors import UnavailableError
from corral.local.servers import wait

LOOPBACK = "127.0.0.1"
RELEASE_S = 3.0  # for the processes of a killed deployment to exit
BLOCKS = range(16_384, 32_768, 64)  # Linux picks from 32,768 upwards


def _unused() -> Iterator[int]:
    for first in secrets.SystemRandom().sample(BLOCKS, len(BLOCKS)):
        if _can_bind(first, keep=True):
            yield from filter(_can_bind, range(first + 1, first + BLOCKS.step))


def _can_bind(port: int, *, keep: bool = False, reuse: bool = False) -> bool:
    with socket.socket() as probe, contextlib.suppress(OSError):
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, reuse)
        probe.bind((LOOPBACK, port))
        if keep:
            probe.detach()  # open until the process ends
        return True
    return False


_ports = _unused()


async def wait_until_free(port: int, name: str) -> None:
    """Otherwise another program's response could pass for the readiness of our server."""
    try:
        await wait.until_true(lambda: _can_bind(port, reuse=True), RELEASE_S, "the port")
    except wait.WaitTimeoutError:
        raise UnavailableError(
            f"port {port}, which {name} needs, is in use",
            hint="stop the program or the copy of this deployment that has it, "
            f"or change {name}_port in facts.json",
        ) from None


def free_port() -> int:
    """Return an unused port, reserved until this process exits or replaces its program.

    For one thread at a time. Raises UnavailableError when none is left.
    """
    port = next(_ports, None)
    if port is None:
        raise UnavailableError(
            f"no free port from {BLOCKS.start} to {BLOCKS.stop - 1} on {LOOPBACK}",
            hint="see whether the loopback interface is up: ip link show lo",
        )
    return port
