"""Recognise a socket that a sandbox blocks, as opposed to one that belongs to another user."""

import errno
import os
from pathlib import Path

from corral.core.errors import UnavailableError


class SandboxError(UnavailableError):
    """The caller runs in a sandbox that forbids Unix sockets. Retrying there will not help."""


def explain(error: OSError, path: Path) -> SandboxError | None:
    """Return the error to report if a sandbox caused `error`, else `None`.

    File permissions give EACCES. A seccomp filter gives EPERM, or EACCES for a writable socket.
    """
    if error.errno != errno.EPERM and not (
        error.errno == errno.EACCES and os.access(path, os.W_OK, effective_ids=True)
    ):
        return None
    codex = any(name.startswith("CODEX_SANDBOX") for name in os.environ)
    sandbox, agent = ("Codex's sandbox", "codex") if codex else ("a sandbox", "AGENT")
    return SandboxError(
        f"{sandbox} blocks the socket {path}",
        hint="use the tools of the MCP server 'corral' (ack, reply) instead; if it is missing, "
        f"ask the user to run 'tamq setup {agent} --write' and restart the agent",
    )
