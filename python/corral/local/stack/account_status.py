"""Print the changes of an account's state that the bridge reports with sd_notify."""

import asyncio
import socket
from pathlib import Path
from typing import Final

from corral.local.notes import print_note, print_warning

VARIABLE: Final = "NOTIFY_SOCKET"
SOCKET_FILE: Final = "notify"
MESSAGE_MAX_BYTES: Final = 4_096


async def print_changes(path: Path) -> None:
    """Run until cancelled. The start has printed what the bridge reported earlier."""
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as channel:
        if not _bind_privately(channel, path):
            return
        try:
            while True:
                _print_status(await loop.sock_recv(channel, MESSAGE_MAX_BYTES))
        finally:
            path.unlink(missing_ok=True)


def _print_status(message: bytes) -> None:
    for line in message.decode(errors="replace").splitlines():
        if line.startswith("STATUS=@"):  # an account's user id
            print_note(line.removeprefix("STATUS="))


def _bind_privately(channel: socket.socket, path: Path) -> bool:
    """Return False, after a warning, if the socket cannot be bound."""
    try:
        path.unlink(missing_ok=True)
        channel.bind(str(path))
        path.chmod(0o600)
    except OSError as error:
        print_warning(f"cannot listen at {path} ({error}); `corral status` shows account problems")
        return False
    return True
