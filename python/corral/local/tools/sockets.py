"""Find the Unix sockets that a sandbox shows. Even a read-only one accepts connections."""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from corral.runner.projects.repositories.repository import resolve
from corral.runner.sandbox import nix
from corral.runner.sandbox.confinement import SandboxPlan
from corral.runner.sandbox.copies import read_if_possible
from corral.runner.sandbox.layout import VISIBLE, Layout, is_within

BOUND_SOCKETS: Final = Path("/proc/net/unix")
# That list lacks a daemon that is stopped, or is in another network namespace.
_USUAL_NAMES: Final = ("*.sock", "*.socket", "socket")


def list_visible_sockets(plan: SandboxPlan, layout: Layout) -> list[Path]:
    """Return those that the user may open, outside the agent's own folders. None is opened."""
    table = os.fsdecode(read_if_possible(BOUND_SOCKETS) or b"")
    bound = set(re.findall(r"^(?:\S+ +){7}(/.*)", table, re.MULTILINE))
    candidates = [nix.DAEMON_SOCKET, *map(Path, bound)]
    for shown in (*plan.readable, *plan.writable):
        candidates.append(shown)
        with suppress(OSError):
            for pattern in _USUAL_NAMES:
                candidates += shown.glob(pattern)

    own = [resolve(folder) for folder in (plan.home, *plan.workplaces)]
    sockets = []
    for path in sorted(set(map(resolve, candidates))):
        is_shown = layout.find_access(path) in VISIBLE and not is_within(path, own)
        if is_shown and os.access(path, os.W_OK) and path.is_socket():
            sockets.append(path)
    return sockets
