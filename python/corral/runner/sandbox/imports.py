"""What a private home gets from the user's: deny and ask rules, and on request instructions."""

import contextlib
import os
import stat
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from corral.core import files
from corral.core.errors import ConfigError
from corral.runner.vendors.default import Vendor
from corral.runner.vendors.registry import VENDORS

_TIMEOUT_S: Final = 20
_CREATE: Final = """umask 077; set -C
for name; do
    case $name in
        */) mkdir -p "$name" ;;
        *.json) echo '{}' >"$name" ;;
        *) true >"$name" ;;
    esac
done"""
_REPLACE: Final = 'umask 077; mkdir -p "${1%/*}" && cat >"$1.new" && mv "$1.new" "$1"'


def select_vendors(command: Sequence[str], *, is_acp: bool) -> tuple[str, ...]:
    """Return the keywords of the vendors whose agent this may be. A wrapper can hide its name."""
    vendors = [vendor for vendor in VENDORS if vendor.program == Path(command[0]).name]
    if not vendors:
        vendors = [vendor for vendor in VENDORS if is_acp or vendor.keyword in " ".join(command)]
    return tuple(vendor.keyword for vendor in vendors)


def read_rules(vendors: Sequence[Vendor], user_home: Path, home: Path) -> dict[str, bytes]:
    """Return the private home's settings files with the user's rules. Raises `ConfigError`."""
    merged = {}
    hint = "correct the file; the agent does not run without your deny and ask rules"
    for vendor in vendors:
        name = vendor.rules_file
        if not name:
            continue
        try:
            user_rules = files.read_text(user_home / name)
            text = vendor.merge_rules(user_rules, read_own(home, name), user_home)
        except files.FileError as error:
            is_absent = isinstance(error.__cause__, FileNotFoundError | NotADirectoryError)
            if is_absent and not os.path.lexists(user_home / name):
                continue
            raise ConfigError(f"sandbox: {error.message}", hint=hint) from None
        except (ValueError, TypeError) as error:
            raise ConfigError(f"sandbox: {user_home / name}: {error}", hint=hint) from None
        if text:
            merged[name] = text.encode()
    return merged


def read_own(home: Path, name: str) -> str:
    """Read a file of the agent's, through no link, or return nothing."""
    with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
        descriptor = None
        for part in (os.path.realpath(home), *Path(name).parts):
            flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
            descriptor = os.open(part, flags, dir_fd=descriptor)
            stack.callback(os.close, descriptor)
        if descriptor is not None:
            return files.decode(os.read(descriptor, files.FILE_MAX_BYTES), "replace")
    return ""


def check_source(path: Path, real: Path, user_home: Path, hidden: Sequence[Path]) -> None:
    """Raise `ConfigError` if the instructions at `path` would show a secret or a login."""
    logins: list[Path] = []
    for vendor in VENDORS:
        logins += [user_home / file.default / file.name for file in vendor.login_files]
    for secret in (*hidden, *logins, user_home / ".ssh"):
        target = Path(os.path.realpath(secret))
        if target.is_relative_to(real) or real.is_relative_to(target):
            raise ConfigError(
                f"sandbox: {path} would expose {secret}",
                hint="separate the two, or turn sandbox_instructions off",
            )


def prepare_mount_points(home: Path, points: Mapping[Path, bool], prefix: Sequence[str]) -> None:
    """Create folders (true) and files in a sandbox, which `prefix` starts. Raises `ConfigError`.

    bubblewrap would create them from outside, and follow the agent's links.
    """
    with_parents = dict(points)
    for path in points:
        for parent in path.parents:
            if home in parent.parents:
                with_parents[parent] = True
    ordered = sorted(with_parents.items())  # a folder precedes its contents
    missing = [
        f"{path}/" if is_folder else str(path)
        for path, is_folder in ordered
        if not os.path.lexists(path)
    ]
    if missing:
        _run_script(prefix, _CREATE, missing)
    for path, is_folder in ordered:
        mode = path.lstat().st_mode if os.path.lexists(path) else 0
        is_plain = stat.S_ISDIR(mode) if is_folder else stat.S_ISREG(mode)
        if not is_plain:
            raise ConfigError(
                f"sandbox: {path} must be a plain {'folder' if is_folder else 'file'}",
                hint="move it away; if it is missing, check the permissions and the free space",
            )


def silence_agents(vendors: Sequence[Vendor], home: Path, prefix: Sequence[str]) -> None:
    """Turn off an agent's own calls, where only its settings file can. `prefix` is as above."""
    for vendor in vendors:
        name = vendor.settings_file
        if name and (text := vendor.isolate_settings(read_own(home, name))):
            _run_script(prefix, _REPLACE, [str(home / name)], text)


def _run_script(prefix: Sequence[str], script: str, words: Sequence[str], text: str = "") -> None:
    with contextlib.suppress(subprocess.TimeoutExpired):
        subprocess.run(
            [*prefix, "/bin/sh", "-c", script, "sh", *words],
            env={"PATH": f"{os.defpath}:/run/current-system/sw/bin"},
            input=text.encode(),
            capture_output=True,
            timeout=_TIMEOUT_S,
            check=False,
        )
