"""Compare the saved settings, which a rehearsal tests, with those of the running runner."""

import os
from pathlib import Path

from corral.core.system import sockets
from corral.runner.protocol.report import read_report
from corral.runner.rehearsal.causes import NAMES_MAX
from corral.runner.rehearsal.results import Need, Result
from corral.runner.rehearsal.stage import Setup
from corral.runner.settings_digests import digest_project, digest_sandbox


def check_runner(setup: Setup, socket: Path, restart: str) -> list[Result]:
    """Warn if the runner at `socket` lacks something. `restart` says how to restart it."""
    running = read_report(socket).settings
    if running is None or not _is_running(socket):
        return []
    saved = digest_project(setup.plan, setup.project) | digest_sandbox(setup.sandbox)
    missing = [text for digest, text in saved.items() if digest not in running]
    if not missing:
        return []
    needs = [Need(f"It differs in {text}.") for text in missing[:NAMES_MAX]]
    return [Result("the running agent", True, [*needs, Need(restart)], is_warning=True)]


def _is_running(socket: Path) -> bool:
    lock = sockets.lock(socket.with_name("runner.lock"))
    if lock is None:
        return True
    os.close(lock)
    return False
