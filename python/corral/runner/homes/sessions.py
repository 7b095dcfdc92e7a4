"""Give a conversation's new home its session, and nothing else of its earlier home."""

import errno
import os
import re
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from corral.runner.handoff import session_copy
from corral.runner.protocol.plan import AcpPlan, ExecPlan
from corral.runner.python_command import build_python_command
from corral.runner.sandbox.confinement import Grant, Sandbox, SandboxPlan
from corral.runner.vendors.registry import VENDORS, find_command_vendor
from corral.runner.vendors.session_files import SESSION_ID

_TIMEOUT_S: Final = 20
_STORED_ID: Final = re.compile(r"[\w-]{8,100}")
_FAILED: Final = "its session could not be copied to its new home; ask the operator"


def carry_session(
    session_id: str,
    origins: Sequence[Path],
    sandbox: Sandbox,
    plan: ExecPlan | AcpPlan,
    directory: Path | None,
) -> None:
    """Copy from the earlier homes. Some agents need the new `directory`. Raises `OSError`."""
    _copy_files(session_id, origins, sandbox, plan.environment)
    vendor = find_command_vendor(plan.command)
    store = vendor.session_store
    if store is None or not _STORED_ID.fullmatch(session_id):
        return
    target = store.locate_folder({**plan.environment, "HOME": str(sandbox.plan.home)}) / store.name
    for origin in origins:
        root = store.locate_folder({**plan.environment, "HOME": str(origin)}) / store.name
        if root != target and root.is_dir():
            shown = root if origin == sandbox.plan.user_home else origin
            arguments = [vendor.keyword, root, target, session_id, directory or ""]
            _run_script(sandbox, "corral.runner.vendors.session_stores", [shown], arguments)


def _copy_files(
    session_id: str, origins: Sequence[Path], sandbox: Sandbox, variables: Mapping[str, str]
) -> None:
    """Copy from the first of the homes that has the session."""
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
                arguments = [root, home, target.relative_to(home), *names]
                _run_script(sandbox, session_copy.__name__, shown, arguments)
            return


def relocate_sessions(home: Path, old: Path, new: Path) -> None:
    """Keep the sessions of a home whose deployment has moved. Raises `OSError`."""
    from corral.runner.vendors import session_paths  # a runner needs no SQLite

    if session_paths.list_indexes(home):
        with tempfile.TemporaryDirectory() as scratch:
            plan = SandboxPlan(home=Path(scratch, "home"), user_home=Path.home(), writable=(home,))
            _run_script(Sandbox(plan), session_paths.__name__, [], [home, old, new])


def _run_script(
    sandbox: Sandbox, module: str, shown: Sequence[Path], arguments: Sequence[object]
) -> None:
    command = build_python_command(module)
    confined = sandbox.confine(command, os.defpath, Path("/"), Grant(readable=shown))
    confined += map(str, arguments)
    try:
        subprocess.run(
            confined, env={}, input=b"", capture_output=True, timeout=_TIMEOUT_S, check=True
        )
    except subprocess.SubprocessError as error:
        raise OSError(errno.EIO, _FAILED) from error
