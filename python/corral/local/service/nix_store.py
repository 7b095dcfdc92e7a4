"""Find the Nix store paths that garbage collection would delete."""

import os
import re
import subprocess
from collections.abc import Iterable
from typing import Final

from corral.local.locating import own_path

QUERY_TIMEOUT_S: Final = 60


def find_unrooted(texts: Iterable[str]) -> str | None:
    """Return the first store path in `texts` for which Nix reports no lasting root."""
    store = os.environ.get("NIX_STORE_DIR", "/nix/store")
    pattern = re.escape(store) + r"/[0-9a-z]{32}-[\w+.?=-]+"
    paths: list[str] = re.findall(pattern, "\n".join(texts))
    for path in dict.fromkeys(paths):
        if os.path.lexists(path) and not _has_root(path):
            return path
    return None


def _has_root(path: str) -> bool:
    """Whether a lasting root keeps the path. False also if Nix cannot be queried."""
    argv = ["nix-store", "--query", "--roots", path]
    environment = os.environ | {"PATH": own_path.build_path()}
    try:
        roots = subprocess.check_output(
            argv,
            env=environment,
            stderr=subprocess.DEVNULL,
            text=True,
            errors="replace",
            timeout=QUERY_TIMEOUT_S,
        )
    except OSError, subprocess.SubprocessError:
        return False
    # A running process is a root too, shown as /proc/… or as a word in braces.
    return any(not root.startswith(("/proc/", "{")) for root in roots.splitlines())
