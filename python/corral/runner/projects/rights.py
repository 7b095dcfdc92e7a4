"""Check the agent's access to a project, and share its new files with the project's group."""

import contextlib
import os
import pwd
import stat
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Literal, NamedTuple

from corral.core.diagnosis.findings import Finding, warning
from corral.core.system.mounts import is_usable_folder
from corral.core.text import storable
from corral.runner.protocol.plan import AcpPlan, Plan

_SHARED_BITS = stat.S_IRWXG | stat.S_IROTH | stat.S_IXOTH
# The check is frequent, so it leaves out single loose objects.
_REPOSITORY_PARTS = (
    "HEAD",
    "config",
    "packed-refs",
    "refs",
    "refs/*",
    "refs/heads/*",
    "reftable",
    "reftable/*",
    "objects",
    "objects/??",
    "objects/pack",
    "objects/pack/pack-*",
)


class Denial(NamedTuple):
    path: Path
    problem: Literal["cannot be read"]


def find_denial(project: Mapping[str, str]) -> Denial | None:
    """Return what keeps this user from working in a project. It need not be writable."""
    top = Path(project["path"])
    is_shared = project.get("checkout") == "shared"
    if is_shared and is_usable_folder(top):
        return None
    needed = [top] if is_shared else _list_repository(top)
    for path in needed:
        if _is_unreadable(path):
            return Denial(path, "cannot be read")
    return None


def find_restrictions(plans: Iterable[Plan]) -> list[Finding]:
    """Return one warning for each restricted project, however many sources have it."""
    findings: list[Finding] = []
    for plan in plans:
        if isinstance(plan, AcpPlan):
            findings += check_shared_projects(plan.projects)
    return list(dict.fromkeys(findings))


def check_shared_projects(projects: Mapping[str, Mapping[str, str]]) -> Iterator[Finding]:
    """Warn of each shared project in which this user can work, but not list or create files."""
    for name, project in projects.items():
        path = project["path"]
        if project.get("checkout") != "shared" or not is_usable_folder(path):
            continue
        rights = {"listed": os.R_OK, "written": os.W_OK}
        denied = [verb for verb, mode in rights.items() if not os.access(path, mode)]
        if denied:
            text = f"{path} cannot be {' or '.join(denied)} by the agent's user"
            hint = "unless you intend that, check its owner, group, mode and mount"
            yield warning(f"project {name}", "project_restricted", storable(text), hint)


def list_private_folders(projects: Iterable[Mapping[str, str]]) -> list[Path]:
    """Return the folders of each cloned project with a remote, which only the owner may read.

    The clones of a project without one fetch from the original itself.
    """
    folders = []
    for project in projects:
        if project.get("checkout") == "shared":
            continue
        top = Path(project["path"])
        with contextlib.suppress(OSError):  # then no sandbox can read it either
            directory = _find_git_directory(top)
            if b'[remote "' in (directory / "config").read_bytes():
                folders += [top, directory]
    return folders


@contextlib.contextmanager
def share_new_files(project: Mapping[str, str] | None) -> Iterator[None]:
    """Set the umask for a process that is forked in this block, which must not await."""
    shared = 0 if project is None else _find_shared_bits(project)
    before = os.umask(0o077)  # the umask can be read only by setting it
    os.umask(before & ~shared)
    try:
        yield
    finally:
        os.umask(before)


def _find_shared_bits(project: Mapping[str, str]) -> int:
    """Return the permissions that new files need, so that the project's people can use them."""
    top = Path(project["path"])
    try:
        directory = top if project["checkout"] == "shared" else _find_git_directory(top)
        status = directory.stat()
    except OSError:
        return 0
    inherits_group = status.st_mode & stat.S_ISGID
    is_own = status.st_uid == os.getuid()
    is_group_writable = status.st_mode & stat.S_IWGRP
    if not is_group_writable or (is_own and not inherits_group):
        return 0
    if inherits_group and (is_own or _is_owner_in_group(status)):
        return status.st_mode & _SHARED_BITS
    return _SHARED_BITS  # to the new files, the project's owner is one of the others


def _is_owner_in_group(status: os.stat_result) -> bool:
    try:
        owner = pwd.getpwuid(status.st_uid)
    except KeyError:
        return False
    return owner.pw_uid == 0 or status.st_gid in os.getgrouplist(owner.pw_name, owner.pw_gid)


def _list_repository(top: Path) -> Iterator[Path]:
    yield top
    yield top / ".git"
    with contextlib.suppress(OSError):
        directory = _find_git_directory(top)
        yield directory
        for pattern in _REPOSITORY_PARTS:
            yield from directory.glob(pattern)


def _find_git_directory(top: Path) -> Path:
    """Return the directory with the objects. In a linked worktree, two files lead there."""
    directory = top / ".git"
    if not directory.is_file():
        return directory if directory.exists() else top
    directory = top / _read_path(directory).removeprefix("gitdir: ")
    if os.path.isfile(directory / "commondir"):  # noqa: PTH113  never raises
        directory /= _read_path(directory / "commondir")
    return Path(os.path.realpath(directory))


def _read_path(file: Path) -> str:
    with file.open("rb") as opened:
        return os.fsdecode(opened.readline(4096).partition(b"\0")[0].strip())


def _is_unreadable(path: Path) -> bool:
    """A missing file is not unreadable: git may have just removed it."""
    try:
        needed = os.R_OK | os.X_OK if path.is_dir() else os.R_OK
        return not os.access(path, needed) and path.exists()
    except OSError as error:
        return isinstance(error, PermissionError)
