"""Find the deployment that a command means, and explain one that is stopped."""

import os
import shlex
import sys
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from typing import Final

from corral.core.errors import CorralError, UnavailableError, UsageError
from corral.local import hints, unit_file
from corral.local.stack import lifecycle, location

MARKS: Final = ("env", "corral.toml", "bridge.json")  # a restored deployment has no `env` yet
KINDS: Final = (location.BRIDGE, location.ACCOUNT, location.UP)


class Purpose(Enum):
    START = auto()  # `up`
    CHECK = auto()  # `up --check`
    INSTALL = auto()  # `service install` with flags
    MANAGE = auto()  # any other `service` command
    USE = auto()  # any other command


def find_deployment(
    chosen: Path | None,
    purpose: Purpose = Purpose.USE,
    *,
    kind: str | None = None,
    config: Path | None = None,
) -> Path:
    """Return the deployment's directory, and name it on standard error if there was a choice.

    `chosen` is `--dir`, `config` is `--config`, and `kind` is what the other flags ask for, if
    anything. Raises `UsageError` if the purpose needs an existing deployment and there is none.
    """
    if chosen:
        if purpose is Purpose.USE and not _exists(chosen):
            raise _explain_absence(str(chosen))
        return chosen.resolve()
    default = location.default_directory(kind or location.UP).resolve()
    if purpose is Purpose.START:
        return default
    service = find_service()
    if config:
        return service if service and _uses_config(service, config) else default
    ranked = _rank_deployments(service)
    if purpose is Purpose.INSTALL:
        _check_installed_here(service)
        found = service or default
    elif purpose is Purpose.MANAGE and service:
        found = service
    elif purpose is Purpose.CHECK:
        found = next((one for one in ranked if _may_have_kind(one, kind)), default)
    elif ranked:
        found = ranked[0]
    else:
        raise _explain_absence("this directory")
    if set(ranked) - {found}:
        what = "the service" if found == service else "the deployment"
        print(f"corral: using {what} in {found}; --dir selects another", file=sys.stderr)
    return found


def find_service() -> Path | None:
    """Return the deployment of `corral service`, if there is one."""
    with suppress(CorralError, OSError):
        return unit_file.read_directory()
    return None


def list_places() -> list[Path]:
    """Return every directory that may hold a deployment of the current directory."""
    return [place.resolve() for place in location.candidates(location.BRIDGE, location.UP)]


def _rank_deployments(service: Path | None) -> list[Path]:
    local = [place for place in list_places() if place != service and _exists(place)]
    running = [place for place in local if not is_stopped(place)]
    stopped = [place for place in local if place not in running]
    stopped.sort(key=_read_last_start, reverse=True)
    if service is None:
        return [*running, *stopped]
    if _is_installed_here(service):
        return [*running, service, *stopped]
    return [*running, *stopped, service]


def _exists(directory: Path) -> bool:
    return any(os.access(directory / mark, os.F_OK) for mark in MARKS) or _is_locked(directory)


def _is_locked(directory: Path) -> bool:
    return os.access(directory / lifecycle.LOCK_FILE, os.R_OK) and lifecycle.running(directory)


def _read_last_start(directory: Path) -> float:
    with suppress(OSError):
        return (directory / lifecycle.LOCK_FILE).stat().st_mtime
    return 0


def _may_have_kind(directory: Path, kind: str | None) -> bool:
    return kind in (None, directory.name) or directory.name not in KINDS


def _uses_config(directory: Path, config: Path) -> bool:
    from corral.local.config.file import find_path  # it loads the services' models

    return find_path(directory).resolve() == config.resolve()


def _is_installed_here(service: Path) -> bool:
    return service in list_places() or unit_file.read_origin() == Path.cwd()


def _check_installed_here(service: Path | None) -> None:
    """An agent that flags name works in the current directory, so they would move the service's."""
    if service and not _is_installed_here(service):
        raise UsageError(
            f"the service already runs {service}, which is not this directory's deployment",
            hint=f"to change it from here, add --dir {shlex.quote(str(service))}",
        )


def _explain_absence(place: str) -> UsageError:
    return UsageError(f"{place} has no deployment", hint="pass the --dir of a `corral up`")


def is_stopped(directory: Path) -> bool:
    """Whether a deployment is there and is known not to run."""
    if os.access(directory / lifecycle.LOCK_FILE, os.R_OK):
        return _exists(directory) and not lifecycle.running(directory)
    # A stack that a program started has its `env`, but no lock.
    return _exists(directory) and not os.access(directory / "env", os.F_OK)


def explain_stopped(directory: Path) -> UnavailableError:
    """Return an error whose hint has the command that starts the deployment."""
    if directory.resolve() == find_service():
        message = f"the service is not running in {directory}"
        command = "service restart"
    else:
        message = f"no deployment is running in {directory}"
        command = shlex.join(["up", "--dir", str(directory)])
    return UnavailableError(message, hint=f"start it with: {hints.program()} {command}")
