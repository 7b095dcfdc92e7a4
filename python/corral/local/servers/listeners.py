"""Find out from /proc whether a supervised process is the one that listens on a TCP port."""

import errno
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from corral.core.system import procfs


def is_taken(host: str, port: int) -> bool:
    """Whether a server would find the address in use. It reports any other error itself."""
    try:
        addresses = socket.getaddrinfo(
            host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
    except OSError, UnicodeError:
        return False
    for family, _, _, _, address in addresses:
        try:
            with socket.socket(family) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, True)
                if family == socket.AF_INET6:
                    probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, True)
                probe.bind(address)
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return True
    return False


def is_listening(pid: int, port: int) -> bool | None:
    """Whether the process, or another one of its session, listens. None if it is exiting."""
    sockets = {f"socket:[{inode}]" for number, inode in procfs.list_listeners() if number == port}
    try:
        if sockets & _list_open_files(pid):
            return True
    except PermissionError:
        # /proc hides the files of a program with capabilities, which must still be able to start.
        return bool(sockets) if _has_program(pid) else None
    except OSError:
        return None
    for member in _list_session(pid):  # a wrapper script may start the server as its child
        with suppress(OSError):
            if sockets & _list_open_files(member):
                return True
    return False if _has_program(pid) else None


def _list_open_files(pid: int) -> set[str]:
    targets = set()
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # closed meanwhile
            targets.add(str(link.readlink()))
    return targets


def _list_session(leader: int) -> Iterator[int]:
    for entry in Path("/proc").iterdir():
        with suppress(OSError):
            stat = procfs.read_stat(int(entry.name)) if entry.name.isdigit() else None
            if stat and stat.session == leader:
                yield stat.pid


def _has_program(pid: int) -> bool:
    """An exiting process loses its command line before it closes its sockets."""
    with suppress(OSError):
        return bool(Path(f"/proc/{pid}/cmdline").read_bytes())
    return False
