"""Find the deployment that a command means."""

import os
from contextlib import suppress
from pathlib import Path

from corral.core.errors import CorralError, UsageError
from corral.local import unit_file
from corral.local.stack import lifecycle, location

MARKS = ("env", "corral.toml", "bridge.json")  # a restored deployment has no `env` yet


def find_deployment(chosen: Path | None) -> Path:
    """Return the chosen deployment, else the current directory's, else the user's service."""
    places = [chosen] if chosen else location.candidates(location.BRIDGE, location.UP)
    existing = [place for place in places if any(os.access(place / m, os.F_OK) for m in MARKS)]
    running = [place for place in existing if lifecycle.running(place)]
    for directory in running or existing or ([] if chosen else find_service()):
        return directory.resolve()
    raise UsageError(
        f"{chosen or 'this directory'} has no deployment", hint="pass the --dir of a `corral up`"
    )


def find_service() -> list[Path]:
    """Return the deployment of `corral service`, if there is one."""
    with suppress(CorralError, OSError):
        if directory := unit_file.read_directory():
            return [directory]
    return []
