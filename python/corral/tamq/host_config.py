"""Find a user's system-wide settings, `/etc/tamq/USER/settings.json`.

The NixOS module writes the file. Commands and clients use it unless the environment overrides it.
"""

import os
import pwd
from pathlib import Path
from typing import Final

from corral.core import files
from corral.core.errors import ConfigError

FOLDER: Final = Path("/etc/tamq")
CONFIG: Final = "TAMQ_CONFIG"


def runtime_dir(uid: int | None = None) -> Path:
    """Return the socket directory of a manually started TAMQ, by default this user's."""
    if uid is None:
        if folder := os.environ.get("XDG_RUNTIME_DIR"):
            return Path(folder) / "tamq"
        uid = os.getuid()
    return Path(f"/run/user/{uid}") / "tamq"


def own_name() -> str | None:
    """Return the effective user's name, or `None` if the uid has none."""
    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return None


def settings_file(user: str | None) -> Path | None:
    """Return the user's system-wide settings file, if it exists."""
    if not user or "/" in user or user.startswith("."):
        return None
    path = FOLDER / user / "settings.json"
    return path if path.is_file() else None


def socket_of(user: str | None) -> Path | None:
    """Return the socket of the user's system service, if there is one."""
    file = settings_file(user)
    if file is None:
        return None
    try:
        return Path(files.read_config(file)["socket"])
    except ConfigError, KeyError, TypeError:
        return None  # the service itself reports errors in its file


def select_settings_file(user: str | None) -> None:
    """Select the user's system-wide settings file, unless the environment names another."""
    file = settings_file(user or own_name())
    if file is not None:
        os.environ.setdefault(CONFIG, str(file))
