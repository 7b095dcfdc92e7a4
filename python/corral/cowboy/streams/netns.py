"""Identify and enter named network namespaces."""

import os
from pathlib import Path
from typing import ClassVar, Final

from corral.core.errors import UnavailableError

NAMESPACES: Final = Path("/run/netns")


class NamespaceError(UnavailableError):
    """The network namespace in which Redis listens cannot be entered."""

    code: ClassVar[str] = "namespace"


def identity_of(path: Path) -> tuple[int, int]:
    """Return the device and inode that identify a namespace. Raises OSError."""
    status = path.stat()
    return status.st_dev, status.st_ino


def of_process(pid: int) -> tuple[int, int]:
    """The namespace of a process. Raises OSError; another user's process needs root."""
    return identity_of(Path(f"/proc/{pid}/ns/net"))


def enter(name: str, folder: Path = NAMESPACES) -> None:
    """Move this thread, and those it starts later, into the namespace. Requires root.

    Does nothing if it is already there. Raises NamespaceError.
    """
    path = folder / name
    try:
        if identity_of(path) == of_process(os.getpid()):
            return
    except FileNotFoundError:
        raise NamespaceError(
            f"there is no network namespace {name}: {path} is missing",
            hint="start its unit, or correct COWBOY_REDIS_NETNS",
        ) from None
    except OSError as error:
        raise NamespaceError(f"{path}: {error.strerror}", hint="run this as root") from error
    if os.geteuid() != 0:
        raise NamespaceError(
            f"Redis is in the network namespace {name}, which only root can enter",
            hint="run this as root",
        )
    try:
        with path.open("rb") as namespace:
            os.setns(namespace, os.CLONE_NEWNET)
    except OSError as error:
        raise NamespaceError(
            f"the network namespace {name} cannot be entered: {error.strerror}",
            hint="this root lacks CAP_SYS_ADMIN: run it outside the container",
        ) from error
