"""Make a conversation's clone of a project."""

import contextlib
import os
import re
from collections.abc import Mapping
from pathlib import Path

from corral.core.crashpoints import crashpoint
from corral.cowboy.runner.acp import crashpoints
from corral.cowboy.runner.acp.workspaces.git import CommandError, Git
from corral.cowboy.runner.directories import write_durably

CLONED_REFS = "refs/corral/cloned"  # what the source had; no commit in there is the agent's work


async def create_clone(git: Git, project: Mapping[str, str], partial: Path, branch: str) -> None:
    """Clone into the new directory `partial`. Raises `CommandError` and `OSError`."""
    source = project["path"]
    trust = _write_trust(git, source, partial.parent)
    clone = ("git", "clone", "--quiet", "--no-hardlinks", "--origin=origin", "--")
    await git.run(*clone, source, str(partial), variables=trust)
    crashpoint(crashpoints.CLONING)
    with contextlib.suppress(CommandError):  # an empty repository has nothing to fetch
        refspecs = f"+refs/*:{CLONED_REFS}/*", f"+HEAD:{CLONED_REFS}/HEAD"
        await git.run_in(partial, "fetch", "--quiet", "--no-tags", ".", *refspecs)
    # An earlier checkout of this conversation may have pushed its branch to the source.
    pushed = await git.run_in(partial, "for-each-ref", f"refs/remotes/origin/{branch}")
    start = [f"origin/{branch}"] if pushed else []
    await git.run_in(partial, "checkout", "--quiet", "-B", branch, *start, "--")
    if remote := await _find_remote(git, source, trust):
        await git.run_in(partial, "remote", "set-url", "--", "origin", remote)


def _write_trust(git: Git, source: str, directory: Path) -> dict[str, str]:
    """Trust this one repository, whoever owns it. `git -c` would not reach git's children."""
    real = os.path.realpath(source)
    system = git.environment.get("GIT_CONFIG_SYSTEM", "/etc/gitconfig")
    trusted = (
        f"directory = {_quote(path + end)}" for path in (source, real) for end in ("", "/.git")
    )
    lines = ["[include]", f"path = {_quote(system)}", "[safe]", *trusted, ""]
    file = directory / ".gitconfig"
    write_durably(file, os.fsencode("\n".join(lines)))
    return {"GIT_CONFIG_SYSTEM": str(file)}


async def _find_remote(git: Git, source: str, trust: Mapping[str, str]) -> str:
    """Return the address of the source's own `origin`, or nothing."""
    command = ("git", "-C", source, "config", "--default=", "--get", "remote.origin.url")
    url = await git.run(*command, variables=trust)
    is_path = url and not re.match("[^/]*:|~", url)
    return os.path.normpath(Path(source, url)) if is_path else url  # noqa: ASYNC240  no I/O


def _quote(value: str) -> str:
    escaped = value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return f'"{escaped}"'
