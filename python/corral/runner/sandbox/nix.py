"""The private Nix store of a sandbox that cannot use the machine's."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from corral.runner.sandbox.layout import is_within

DAEMON_SOCKET: Final = Path("/nix/var/nix/daemon-socket/socket")
DATABASE: Final = Path("/nix/var/nix/db")
# Nix falls back to this folder by itself, but not once it sees a profile in /nix/var/nix.
PRIVATE_ROOT: Final = ".local/share/nix/root"
_STORE_VARIABLES: Final = ("NIX_REMOTE", "NIX_STORE_DIR", "NIX_STATE_DIR", "NIX_DAEMON_SOCKET_PATH")


def choose_store(
    variables: Mapping[str, str], home: Path, readable: Sequence[Path], writable: Sequence[Path]
) -> dict[str, str]:
    """Return the variable for a store in the home, unless the operator has given it another."""
    has_daemon = is_within(DAEMON_SOCKET, (*readable, *writable)) and os.path.lexists(DAEMON_SOCKET)
    if has_daemon or is_within(DATABASE, writable) or variables.keys() & _STORE_VARIABLES:
        return {}
    return {"NIX_REMOTE": f"{os.path.realpath(home)}/{PRIVATE_ROOT}"}  # Nix refuses links
