"""Choose the directory of a `corral up`, and keep its secrets away from git.

An agent works in the current directory, where it may run `git add -A` or `git clean`. A new
deployment therefore goes into the user's state directory, under a name derived from the current
one. Releases 0.1 and 0.2 used `.corral`, which is used only once the user has named it.
"""

import contextlib
import os
from pathlib import Path
from typing import Final

from corral.core.errors import ConfigError
from corral.local.notes import print_warning
from corral.runner.protocol import names

UP: Final = "up"
BRIDGE: Final = "bridge"
ACCOUNT: Final = "account"  # a bridge without a Synapse
AGENTS: Final = "agents"  # a gateway without a bridge
KINDS: Final = (BRIDGE, ACCOUNT, UP, AGENTS)
HOMES_FOLDER: Final = "homes"  # has NAME, the private home, and NAME.json while the sandbox is on
PEOPLE_SUFFIX: Final = names.PEOPLE_SUFFIX
OLD_PARENT: Final = Path(".corral")
ROOT_PARENT: Final = Path("/var/lib/corral-up")  # PostgreSQL's user cannot enter root's home
ID_CHARS: Final = 10  # the path must stay short enough for Unix sockets
RESTORING: Final = "restore-incomplete"
IGNORE_ALL: Final = "# Corral's state and secrets.\n*\n"


def default_directory(kind: str) -> Path:
    """Return the current directory's deployment of this kind, which may not exist yet."""
    new = _new_parent() / kind
    old = OLD_PARENT / kind
    return old if os.access(old, os.F_OK) and not os.access(new, os.F_OK) else new


def candidates(*kinds: str) -> list[Path]:
    """Return every directory that may hold a deployment of the current directory."""
    names = []
    for kind in kinds:
        names.append(kind)
        if kind == BRIDGE:
            names.append(ACCOUNT)
    places = []
    for name in names:
        places += [_new_parent() / name, OLD_PARENT / name]
    return places


def is_old_place(directory: Path) -> bool:
    return directory.parent.name == OLD_PARENT.name and directory.name in KINDS


def check_restored(directory: Path) -> None:
    if os.access(directory / RESTORING, os.F_OK):
        raise ConfigError(
            f"a restore into {directory} was interrupted", hint="repeat it with --replace"
        )


def has_only_bridge(directory: Path) -> bool:
    """Whether the directory was used with --bridge, and never without."""
    has_bridge = os.access(directory / "bridge.json", os.F_OK)
    return has_bridge and not os.access(directory / "credentials", os.F_OK)


def find_state_folder() -> Path:
    """Return the folder that holds all of this user's default deployments."""
    state_home = Path(os.environ.get("XDG_STATE_HOME", ""))
    if state_home.is_absolute():
        return state_home / "corral"
    return ROOT_PARENT if os.geteuid() == 0 else Path("~/.local/state/corral").expanduser()


def list_enclosing() -> list[Path]:
    """Return where the folders above the current one keep a deployment, the nearest first.

    Their `.corral` folders are left out, because an agent could have written them.
    """
    return [_new_parent(folder) / kind for folder in Path.cwd().parents for kind in KINDS]


def _new_parent(folder: Path | None = None) -> Path:
    from corral.core.ids import hex_id  # it loads OpenSSL, which the resident process avoids

    base = find_state_folder()
    folder_id = hex_id("corral.local.directory/1", os.fsencode(folder or Path.cwd()))
    return base / folder_id[:ID_CHARS]


def create(directory: Path) -> None:
    """Create a deployment's directory, which git then ignores. Raises `OSError`."""
    create_private(directory)
    if not _ignore_in_git(directory):
        print_warning(f"add a line with * to {directory / '.gitignore'}, or git may stage secrets")
    # `.corral` may hold a deployment of another kind, or an agent's links.
    with contextlib.suppress(OSError):
        if not OLD_PARENT.is_symlink():
            with (OLD_PARENT / ".gitignore").open("x", encoding="ascii") as file:
                file.write(IGNORE_ALL)


def create_private(directory: Path) -> None:
    for parent in reversed(directory.parents):
        if not parent.exists():
            parent.mkdir(exist_ok=True)
            parent.chmod(0o711)  # whatever the umask: PostgreSQL may run as another user
    directory.mkdir(exist_ok=True, mode=0o700)


def _ignore_in_git(directory: Path) -> bool:
    """Return False if the user's own .gitignore there does not cover everything."""
    file = directory / ".gitignore"
    if not file.exists() or not file.stat().st_size:
        file.write_text(IGNORE_ALL, encoding="ascii")
    return b"*" in file.read_bytes().splitlines()


def warn_if_inside(directory: Path, working_directory: str) -> None:
    if directory.resolve().is_relative_to(Path(working_directory).resolve()):
        print_warning(
            f"{directory} is inside the agent's working directory, where a command such as "
            "`git clean -x` deletes it; --dir chooses another place"
        )
