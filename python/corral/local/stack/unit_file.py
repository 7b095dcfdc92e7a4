"""The systemd user unit that runs a `corral up`, and the private file with its variables."""

import json
import os
import re
import sys
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from corral.core import files
from corral.core.env_files import read_env_file
from corral.core.errors import CorralError, UsageError

UNIT: Final = "corral.service"
VARIABLES_FILE: Final = "service.env"
_MARK: Final = "X-Corral-Directory="
_ORIGIN: Final = "X-Corral-Origin="
_TEMPLATE: Final = """\
# Written by `corral service install`. Make your changes with `systemctl --user edit corral`.
[Unit]
Description=Corral
StartLimitIntervalSec=0
{marks}

[Service]
Type=notify
ExecStart={command}
EnvironmentFile={variables}
Restart=always
RestartSec=10
# A mistake in the configuration needs a person.
RestartPreventExitStatus=64 78
TimeoutStartSec=15min
TimeoutStopSec=3min
# `corral up` stops its processes in order, and restarts one that is killed for lack of memory.
KillMode=mixed
OOMPolicy=continue

[Install]
WantedBy=default.target
"""


def find_path() -> Path:
    home = Path(os.environ.get("XDG_CONFIG_HOME", ""))
    if not home.is_absolute():
        home = Path.home() / ".config"
    return home / "systemd/user" / UNIT


def read_directory() -> Path | None:
    """Return the deployment of the installed unit, if there is one."""
    path = find_path()
    if not path.exists():
        return None
    if directory := _read_mark(_MARK):
        return directory
    raise UsageError(f"`corral service` did not write {path}", hint="remove or rename it")


def find_service() -> Path | None:
    """Like `read_directory`, but a foreign or unreadable unit counts as none."""
    with suppress(CorralError, OSError):
        return read_directory()
    return None


def read_origin() -> Path | None:
    """Return the directory from which the unit was installed. Release 0.4 did not record it."""
    return _read_mark(_ORIGIN)


def _read_mark(mark: str) -> Path | None:
    for line in files.read_text(find_path()).splitlines():
        if line.startswith(mark):
            return Path(json.loads(line.removeprefix(mark)))
    return None


def format_unit(directory: Path, *, bridge: bool, origin: Path | None = None) -> str:
    if not str(directory).isprintable():
        raise UsageError("systemd cannot use this directory's name", hint="choose another --dir")
    words = [sys.executable, "-P", "-m", "corral.main", "up", "--service"]
    if sys.flags.isolated:  # as in the Nix package: the saved PYTHONPATH is not for Corral
        words[1] = "-I"
    words += ["--dir", str(directory)]
    if bridge:
        words.append("--bridge")
    # systemd expands $ and %, unless they are doubled.
    command = " ".join(_quote(word).replace("$", "$$") for word in words)
    variables = re.sub(r"[*?[\\]", r"\\\g<0>", str(directory / VARIABLES_FILE))  # it is a pattern
    marks = {_MARK: directory, _ORIGIN: origin}
    return _TEMPLATE.format(
        marks="\n".join(mark + json.dumps(str(path)) for mark, path in marks.items() if path),
        command=command.replace("%", "%%"),
        variables=variables.replace("%", "%%"),
    )


def check_variables(variables: Mapping[str, str]) -> None:
    """systemd skips such a name, and rejects the whole file for such a value."""
    for name, value in variables.items():
        problem = f"systemd cannot pass on the variable {name}"
        if not (name.isascii() and name.isidentifier()):
            raise UsageError(problem, hint="use only letters, digits and _ in its name")
        for code in map(ord, value):
            is_noncharacter = 0xFDD0 <= code <= 0xFDEF or code & 0xFFFE == 0xFFFE
            is_surrogate = 0xD800 <= code <= 0xDFFF
            if is_noncharacter or is_surrogate:
                raise UsageError(problem, hint="its value must be UTF-8 text")


def format_variables(variables: Mapping[str, str]) -> str:
    return "".join(f"{name}={_quote(value)}\n" for name, value in variables.items())


def read_variables(directory: Path) -> dict[str, str]:
    path = directory / VARIABLES_FILE
    return read_env_file(path, for_systemd=True) if os.access(path, os.F_OK) else {}


def recall_variables(directory: Path, names: Collection[str]) -> None:
    """Give this process the saved value of each named variable that it lacks."""
    for name, value in read_variables(directory).items():
        if name in names:
            os.environ.setdefault(name, value)


def _quote(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
