"""Limit a scenario to the programs and paths that it would have on NixOS.

The guest's PATH is `/run/current-system/sw/bin`. It holds the host's `environment.systemPackages`,
which include `tools.nix`, and the programs that every NixOS host has. The guest's shell records
calls of any other program (see `guest/backdoor`).
"""

import re

from tests.nix.render import places

SYSTEM_PROFILE = "nix/var/nix/profiles/system"  # /run/current-system links to it
DEBUG_PATH = "/run/current-system/sw/bin:/usr/sbin:/usr/bin"
CALLS = "/run/undeclared"
# NixOS puts these on every host's PATH.
CORE_PACKAGES = (
    *("bash", "coreutils", "curl", "diffutils", "findutils", "gawk", "getent", "gnugrep"),
    *("gnused", "gnutar", "gzip", "netcat", "procps", "systemd", "util-linux"),
)
_DEBIAN_PATH = re.compile(
    r"(?<![\w/.~})\]*-])/(?:usr|s?bin|lib(?:64)?|opt|etc/(?:alternatives|apt|debian_version))"
    r"(?![\w.-])[\w/.+-]*"
)
_ON_NIXOS = frozenset({"/bin/sh", "/usr/bin/env"})


def core_programs() -> dict[str, str]:
    """Map the name of each program of CORE_PACKAGES to its path on Debian."""
    return {
        name.removeprefix("bin/"): path
        for package in CORE_PACKAGES
        for name, path in places.links(package).items()
        if name.startswith("bin/")
    }


def find_debian_paths(command: str) -> list[str]:
    """Return the paths in a command that the guest has and NixOS lacks."""
    return [path for path in _DEBIAN_PATH.findall(command) if path not in _ON_NIXOS]
