"""Render a NixOS host as files for a Debian VM: units, users, `/etc`, scripts and programs.

`host(path)` evaluates a host module with `modules/` and returns what NixOS would install, byte for
byte: units keep their `/nix/store` paths. Packages become links to Debian's programs (`places.py`).
Nix builds nothing. Texts are read from the derivations, and the few commands that generate files
run here, with this checkout's `cowboy`.

The result is the JSON that `python -m tests.nix.render HOST.nix` prints.
"""

from tests.nix.render.outputs import BuildError
from tests.nix.render.places import UnknownPackageError
from tests.nix.render.rendered import EtcFile, File, Group, Rendered, User
from tests.nix.render.system import HostError, evaluate, host

__all__ = [
    "BuildError",
    "EtcFile",
    "File",
    "Group",
    "HostError",
    "Rendered",
    "UnknownPackageError",
    "User",
    "evaluate",
    "host",
]
