"""Give a conversation's new home its session, and nothing else of its earlier home."""

import errno
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from corral.cowboy.runner.handoff import session_copy
from corral.cowboy.runner.sandbox.confinement import Grant, Sandbox
from corral.cowboy.vendors.registry import VENDORS
from corral.cowboy.vendors.session_files import SESSION_ID

_TIMEOUT_S: Final = 20
_FAILED: Final = "its session could not be copied to its new home; ask the operator"


def carry_session(
    session_id: str, origins: Sequence[Path], sandbox: Sandbox, variables: Mapping[str, str]
) -> None:
    """Copy from the first of the homes that has the session. Raises `OSError`."""
    if not SESSION_ID.fullmatch(session_id):
        return
    home = sandbox.plan.home
    for origin in origins:
        for vendor in VENDORS:
            root = vendor.locate_sessions({**variables, "HOME": str(origin)})
            target = vendor.locate_sessions({**variables, "HOME": str(home)})
            files = vendor.list_session_files(root, session_id)
            if not files:
                continue
            if root != target:
                names = [file.relative_to(root) for file in files]
                # An agent could replace a path below its home with a link while it is mounted.
                shown = files if origin == sandbox.plan.user_home else [origin]
                _copy_files(sandbox, shown, [root, home, target.relative_to(home), *names])
            return


def _copy_files(sandbox: Sandbox, shown: Sequence[Path], arguments: Sequence[Path]) -> None:
    command = [sys.executable, "-IS", session_copy.__file__]
    confined = sandbox.confine(command, os.defpath, Path("/"), Grant(readable=shown))
    confined += map(str, arguments)
    try:
        subprocess.run(
            confined, env={}, input=b"", capture_output=True, timeout=_TIMEOUT_S, check=True
        )
    except subprocess.SubprocessError as error:
        raise OSError(errno.EIO, _FAILED) from error
