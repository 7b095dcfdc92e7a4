"""A temporary repository in which a proxy compares a push with what the server has.

The agent's clone proves nothing, because the agent can change it. So the history comes from the
server, and the new commits from the push's own pack. Git downloads a file's content only when a
comparison needs it.
"""

import asyncio
import contextlib
import os
import re
import shutil
import tempfile
import time
from collections.abc import AsyncIterator
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import Final, NamedTuple, cast

from corral.core.http.proxies import find_proxy
from corral.runner.forge.pushing.line_marks import Hunk, parse_hunks
from corral.runner.forge.routes import ForgeRoute, format_git_authorization
from corral.runner.projects.repositories.git_settings import Setting, format_variables

FOLDER: Final = "push-checks"  # beside the journals, where no sandbox sees it
LIFETIME_MAX_S = 300.0
OUTPUT_MAX_BYTES: Final = 128 * 1024 * 1024  # of one command
_SUBMODULE_MODE: Final = "160000"
_SHA256_CHARS: Final = 64
_RAW_ENTRY: Final = re.compile(r":(\d+) (\d+) (\w+) (\w+) (?:R\d*\0([^\0]+)|\w)\0([^\0]+)\0")
_CERTIFICATE_SETTINGS: Final = {  # each with the variable that the proxy's own requests obey
    "http.sslCAInfo": "SSL_CERT_FILE",
    "http.proxySSLCAInfo": "SSL_CERT_FILE",
    "http.sslCAPath": "SSL_CERT_DIR",
}


class ScratchError(Exception):
    """A comparison has failed. The agent may see the message, so it has none of git's output."""


class Version(NamedTuple):
    """A file on one side of a diff. Its mode and id are zeros if that side lacks it."""

    path: str
    mode: str
    id: str

    @property
    def exists(self) -> bool:
        return bool(self.mode.strip("0"))


class ChangedFile(NamedTuple):
    """One file of a diff. The two paths differ if it was renamed."""

    old: Version
    new: Version


class ScratchRepository:
    """Runs git in the temporary repository. Methods raise `ScratchError` and `OSError`."""

    def __init__(self, route: ForgeRoute, directory: Path) -> None:
        self._directory = directory
        self._environment = _build_environment(route, directory)

    async def run(self, *arguments: str, stdin: bytes = b"", status_max: int = 0) -> str:
        """Return git's output. An exit status above `status_max` is a failure."""
        return os.fsdecode(await self._read_output(arguments, stdin, status_max)).strip()

    async def fetch(self, refspec: str) -> bool:
        """Download a branch or a commit, and return whether the server has sent it."""
        try:
            await self.run("fetch", "--quiet", "--no-tags", "--", "origin", refspec)
        except ScratchError:
            return False
        return True

    async def list_changes(self, old: str, new: str) -> list[ChangedFile]:
        """Return the files that differ between two commits or trees."""
        listing = await self.run("diff-tree", "-r", "-z", "--raw", "--find-renames", old, new)
        changes = []
        for old_mode, new_mode, old_id, new_id, old_path, path in _RAW_ENTRY.findall(listing):
            before = Version(old_path or path, old_mode, old_id)
            changes.append(ChangedFile(before, Version(path, new_mode, new_id)))
        return changes

    async def list_hunks(self, change: ChangedFile) -> list[Hunk]:
        """Return a file's diff. Binary files are compared like text."""
        blobs = [await self._find_blob(change.old), await self._find_blob(change.new)]
        return parse_hunks(await self._read_output(("diff", "--unified=0", "--text", *blobs)))

    async def _find_blob(self, version: Version) -> str:
        """Return a version's content. A missing file is empty, and a submodule is its commit id."""
        if version.exists and version.mode != _SUBMODULE_MODE:
            return version.id
        content = version.id.encode() if version.exists else b""
        return await self.run("hash-object", "-w", "--stdin", stdin=content)

    async def _read_output(
        self, arguments: tuple[str, ...], stdin: bytes = b"", status_max: int = 0
    ) -> bytes:
        """Run git and return its output as bytes. An exit status above `status_max` fails."""
        process = await asyncio.create_subprocess_exec(
            "git",
            *arguments,
            stdin=PIPE,
            stdout=PIPE,
            stderr=DEVNULL,
            cwd=self._directory,
            env=self._environment,
        )
        writer = cast("asyncio.StreamWriter", process.stdin)
        reader = cast("asyncio.StreamReader", process.stdout)
        try:
            writer.write(stdin)
            writer.close()
            try:
                await reader.readexactly(OUTPUT_MAX_BYTES + 1)
            except asyncio.IncompleteReadError as end:
                if 0 <= await process.wait() <= status_max:
                    return end.partial
                raise ScratchError(f"git {arguments[0]} has failed") from None
            raise ScratchError(f"a diff has over {OUTPUT_MAX_BYTES >> 20} MiB")
        finally:
            with contextlib.suppress(ProcessLookupError):  # it has ended
                process.kill()


@contextlib.asynccontextmanager
async def open_scratch(route: ForgeRoute, commit: str) -> AsyncIterator[ScratchRepository]:
    """Yield an empty repository with the kind of ids that `commit` has, and then delete it.

    Raises `ScratchError`, also after `LIFETIME_MAX_S`, and `OSError`.
    """
    directory = await asyncio.to_thread(_create_directory, Path(route["journal"]).with_name(FOLDER))
    object_format = "sha256" if len(commit) == _SHA256_CHARS else "sha1"
    try:
        async with asyncio.timeout(LIFETIME_MAX_S):
            scratch = ScratchRepository(route, directory)
            await scratch.run("init", "--bare", "--template=", f"--object-format={object_format}")
            yield scratch
    except TimeoutError:
        raise ScratchError(f"that took over {LIFETIME_MAX_S:.0f} s") from None
    finally:
        await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)


def _create_directory(folder: Path) -> Path:
    """Make a new directory in the folder, and delete those that killed proxies have left."""
    folder.mkdir(mode=0o700, exist_ok=True)
    for other in folder.iterdir():
        with contextlib.suppress(OSError):  # another proxy has just deleted it
            if other.stat().st_mtime < time.time() - 2 * LIFETIME_MAX_S:
                shutil.rmtree(other)
    return Path(tempfile.mkdtemp(dir=folder))


def _build_environment(route: ForgeRoute, directory: Path) -> dict[str, str]:
    """Return all of git's variables. It reads nobody's settings, and no file gets the token."""
    settings = [
        Setting("remote.origin.url", f"{route['url']}/{route['repository']}.git"),
        Setting("remote.origin.promisor", "true"),
        Setting("remote.origin.partialCloneFilter", "blob:none"),
        Setting("http.extraHeader", f"Authorization: {format_git_authorization(route)}"),
        Setting("http.followRedirects", "false"),
        Setting("http.proxy", find_proxy(route["url"]) or ""),
        Setting("http.proxyAuthMethod", "basic"),
        Setting("maintenance.auto", "false"),
        Setting("gc.auto", "0"),
    ]
    for key, variable in _CERTIFICATE_SETTINGS.items():
        if path := os.environ.get(variable):
            settings.append(Setting(key, path))
    environment = {
        "PATH": route.get("search_path", os.defpath),
        "GIT_DIR": str(directory),
        "GIT_CONFIG_NOSYSTEM": "1",
        "GIT_TERMINAL_PROMPT": "0",
    }
    return environment | format_variables(settings, {})
