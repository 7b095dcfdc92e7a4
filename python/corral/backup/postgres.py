"""Dump and restore a database with PostgreSQL's tools, run as the service's user.

Their error output may quote rows, so it is never shown.
"""

import contextlib
import os
import pwd
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any, BinaryIO, Final
from urllib.parse import urlsplit

from corral.core.errors import ConfigError, StorageError, UnavailableError

TIMEOUT_S: Final = 3_600
EXISTS: Final = b"already exists"
EMPTY: Final = b"DROP OWNED BY CURRENT_USER CASCADE;\n"
STDERR_MAX_BYTES: Final = 65_536
SERVER_HINT: Final = (
    "check that PostgreSQL is running and has the database: systemctl start postgresql"
)


def is_local(address: str) -> bool:
    """Whether the URL is set and needs no password."""
    return bool(address) and urlsplit(address).password is None and "password" not in address


def dump(address: str, user: str, file: BinaryIO, *options: str) -> None:
    """Write a consistent snapshot while the service runs."""
    argv = ["pg_dump", "--format=custom", "--no-password", f"--dbname={address}", *options]
    with _start_tool(argv, subprocess.DEVNULL, file, user=user) as process:
        process.wait(TIMEOUT_S)
    if process.returncode:
        raise UnavailableError(f"pg_dump exited with {process.returncode}", hint=SERVER_HINT)


def restore(
    address: str, user: str, source: Path, *, replace: bool, extra_sql: bytes = b""
) -> None:
    """Restore, and run `extra_sql`, in one transaction.

    Without `replace`, existing tables raise `StorageError`.
    """
    psql = ["psql", "--no-psqlrc", "--quiet", "--no-password", "--set=ON_ERROR_STOP=1"]
    with (
        source.open("rb") as archive,
        tempfile.TemporaryFile() as stderr,
        _start_tool(
            [*psql, f"--dbname={address}"], subprocess.PIPE, subprocess.DEVNULL, stderr, user
        ) as server,
        _start_tool(["pg_restore", "--file=-"], archive, subprocess.PIPE) as script,
    ):
        with contextlib.suppress(BrokenPipeError):  # psql exited; its status is checked below
            _pipe_script(server.stdin, script, extra_sql, replace=replace)
        server.wait(TIMEOUT_S)
        script.kill()
        stderr.seek(0)
        error_output = stderr.read(STDERR_MAX_BYTES)
    if EXISTS in error_output and not replace:
        raise StorageError(
            f"the database {urlsplit(address).path.lstrip('/')} is not empty",
            hint="use --replace to overwrite it; its contents will be lost",
        )
    if server.returncode or script.returncode:
        ended = f"psql exited with {server.returncode}, pg_restore with {script.returncode}"
        raise UnavailableError(ended, hint=SERVER_HINT)


def _pipe_script(
    into: Any, script: subprocess.Popen[bytes], extra_sql: bytes, *, replace: bool
) -> None:
    """Pipe the script to psql, and commit only if pg_restore produced all of it."""
    with into:
        into.write(b"BEGIN;\n")
        if replace:
            into.write(EMPTY)
        source: Any = script.stdout
        shutil.copyfileobj(source, into)
        if script.wait(TIMEOUT_S) == 0:
            into.write(extra_sql + b"COMMIT;\n")


def _user_options(user: str) -> dict[str, Any]:
    """Return the arguments with which `Popen` runs as the user. Only root can switch."""
    if os.geteuid() != 0:
        return {}
    try:
        account = pwd.getpwnam(user)
    except KeyError:
        raise ConfigError(f"this host has no user {user}") from None
    return {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": []}


def _start_tool(
    argv: list[str], source: Any, into: Any, stderr: Any = subprocess.DEVNULL, user: str = ""
) -> subprocess.Popen[bytes]:
    try:
        as_user = _user_options(user) if user else {}
        return subprocess.Popen(
            argv,
            cwd="/",
            env={"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C"},
            stdin=source,
            stdout=into,
            stderr=stderr,
            **as_user,
        )
    except OSError as error:
        raise UnavailableError(
            f"{argv[0]} cannot be run: {error.strerror}", hint="is PostgreSQL on PATH?"
        ) from None
