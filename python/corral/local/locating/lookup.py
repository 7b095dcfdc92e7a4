"""Find the deployment that a command means, and explain one that is stopped."""

import os
import shlex
import sys
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from typing import Final

from corral import programs
from corral.core.errors import ConfigError, UnavailableError, UsageError
from corral.core.text import printable
from corral.local import hints, terminal
from corral.local.stack import lifecycle, location, trust, unit_file
from corral.local.stack.unit_file import find_service as find_service  # noqa: PLC0414

MARKS: Final = ("env", "corral.toml", "bridge.json")  # a restored deployment has no `env` yet
KINDS: Final = location.KINDS
_QUESTION: Final = """\
{place} may be a deployment of Corral 0.1 or 0.2.
An agent or a cloned repository could also have put it there, to run programs as you.
Did you create it, and should Corral use it from now on? [y/N] """


class Purpose(Enum):
    START = auto()  # `up`
    CHECK = auto()  # `up --check`
    INSTALL = auto()  # `service install` with flags
    MANAGE = auto()  # any other `service` command
    BACK_UP = auto()  # `backup`
    USE = auto()  # any other command
    HAND_OFF = auto()  # `handoff` and `resume`, which are run in any project's folder


def find_deployment(
    chosen: Path | None,
    purpose: Purpose = Purpose.USE,
    *,
    kind: str | None = None,
    config: Path | None = None,
) -> Path:
    """Return the deployment's directory, and name it on standard error if there was a choice.

    `chosen` is `--dir`, `config` is `--config`, and `kind` is what the other flags ask for, if
    anything. Raises `UsageError` if the purpose needs an existing deployment and there is none,
    and `ConfigError` if it needs a `.corral` folder that the user has not named.
    """
    if chosen:
        if purpose in (Purpose.USE, Purpose.BACK_UP, Purpose.HAND_OFF) and not _exists(chosen):
            raise _explain_absence(str(chosen))
        trust.record_trust(chosen)
        return chosen.resolve()
    if purpose is Purpose.START:
        return _find_default(kind)
    service = find_service()
    if config:
        return service if service and _uses_config(service, config) else _find_default(kind)
    means_service = purpose is Purpose.MANAGE and service is not None
    if purpose is not Purpose.INSTALL and not means_service:
        _review_old_places(purpose, service, kind)
    ranked = _rank_deployments(service)
    if purpose is Purpose.INSTALL:
        _check_installed_here(service)
        found = service or _find_default(kind)
    elif means_service and service:
        found = service
    elif purpose is Purpose.CHECK:
        matching = [place for place in ranked if _may_have_kind(place, kind)]
        found = matching[0] if matching else _find_default(kind)
    elif purpose is Purpose.HAND_OFF:
        found = _find_for_handoff(ranked, service)
    elif ranked:
        found = ranked[0]
    else:
        raise _explain_nothing_found()
    if any(place != found for place in ranked):
        what = "the service" if found == service else "the deployment"
        print(f"corral: using {what} in {found}; --dir selects another", file=sys.stderr)
    return found


def list_places() -> list[Path]:
    """Return every trusted directory that may hold a deployment of the current directory."""
    places = location.candidates(location.BRIDGE, location.UP, location.AGENTS)
    return [place.resolve() for place in places if _is_named(place)]


def list_known() -> list[Path]:
    """Return the deployments that commands find without `--dir`, from whichever directory."""
    known = trust.list_trusted()
    if service := find_service():
        known.append(service)
    with suppress(OSError):
        places = location.find_state_folder().glob("*/*")
        known += [place for place in places if place.name in KINDS]
    return known


def list_unnamed(kind: str | None = None) -> list[Path]:
    """Return the deployments in `.corral` that the user has not named, without opening a file."""
    marks = (*MARKS, lifecycle.LOCK_FILE)
    kinds = [kind] if kind else KINDS
    return [
        place
        for place in map(location.default_directory, kinds)
        if not _is_named(place) and any(os.access(place / mark, os.F_OK) for mark in marks)
    ]


def _find_for_handoff(ranked: list[Path], service: Path | None) -> Path:
    """A terminal may run in a subfolder, or in a shared project far from the deployment."""
    own = [place for place in ranked if place != service or _is_installed_here(place)]
    above = [place.resolve() for place in location.list_enclosing() if _exists(place)]
    if near := [*own, *above, *ranked]:
        return min(near, key=is_stopped)  # the first that runs, or else the first
    running = sorted({place.resolve() for place in list_known() if _is_locked(place)})
    if not running:
        raise _explain_nothing_found()
    if len(running) > 1:
        options = " or ".join(f"--dir {shlex.quote(str(place))}" for place in running)
        raise UsageError("several deployments are running", hint=f"pass {options}")
    print(f"corral: using the deployment in {running[0]}; --dir selects another", file=sys.stderr)
    return running[0]


def _is_named(place: Path) -> bool:
    """Whether a place may be used. One in `.corral` must be trusted, or be the service's."""
    if not location.is_old_place(place):
        return True
    return place.absolute() == find_service() or trust.is_trusted(place)


def _find_default(kind: str | None) -> Path:
    """Return this directory's deployment. An empty one never takes the place of an old one."""
    place = location.default_directory(kind or location.UP)
    if not _is_named(place) and not _ask_for_trust(place):
        raise _explain_distrust(place)
    return place.resolve()


def _review_old_places(purpose: Purpose, service: Path | None, kind: str | None) -> None:
    """Ask about, skip or refuse each `.corral` folder that the user has not named.

    Nobody is asked if this directory has another deployment.
    """
    unnamed = list_unnamed(kind)
    has_own = any(map(_exists, list_places())) or (service and _is_installed_here(service))
    if not has_own:
        unnamed = [place for place in unnamed if not _ask_for_trust(place)]
    for place in unnamed:
        # A scheduled backup must not turn to another deployment unnoticed.
        if purpose in (Purpose.BACK_UP, Purpose.MANAGE) or not _rank_deployments(service):
            raise _explain_distrust(place)
        print(f"corral: warning: {_explain_distrust(place)}", file=sys.stderr)


def _ask_for_trust(place: Path) -> bool:
    if not terminal.has_terminal():
        return False
    question = _QUESTION.format(place=printable(str(place.absolute())))
    try:
        is_accepted = bool(terminal.ask_yes_or_no(question))
    except KeyboardInterrupt:
        raise _explain_distrust(place) from None
    if is_accepted:
        trust.record_trust(place)
    return is_accepted


def _explain_distrust(place: Path) -> ConfigError:
    name = printable(str(place.absolute()))
    return ConfigError(
        f"not using {name}, because an agent or a cloned repository could have written it",
        hint=f"if you created this deployment, pass --dir {place} once; otherwise remove it",
    )


def _rank_deployments(service: Path | None) -> list[Path]:
    """Return this directory's deployments and the service's, the preferred one first."""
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
    """A default folder is named after its kind. Any other folder may hold any kind."""
    return kind in (None, directory.name) or directory.name not in KINDS


def _uses_config(directory: Path, config: Path) -> bool:
    from corral.local.config.read import find_path  # it loads the services' models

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


def _explain_nothing_found() -> UsageError:
    if not has_host_services():
        return _explain_absence("this directory")
    return UsageError(
        "this command needs `corral up`, and does not work with the NixOS modules' services",
        hint="pass the --dir of a `corral up`; `corral doctor` and journalctl inspect the host",
    )


def has_host_services() -> bool:
    """Whether the NixOS modules run a service here."""
    return bool(programs.of_host())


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
