"""Read a project's source repository, as the runner's user sees it. Nothing there is changed."""

import contextlib
import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from corral.core.ids import digest
from corral.runner.projects.repositories.git import NO_HOOKS, CommandError, Git
from corral.runner.projects.repositories.git_settings import (
    ALLOW_BARE,
    LIST_SETTINGS,
    Setting,
    disable_filters,
    format_settings,
    format_variables,
    parse_settings,
)
from corral.runner.storage.directories import write_durably

IGNORED = "ignored files"


class Ref(NamedTuple):
    commit: str
    target: str  # of a symbolic ref
    is_current: bool


@dataclass(frozen=True)
class Repository:
    """Paths have their links resolved, except `given_path`. `variables` let git read it."""

    given_path: str
    path: Path
    git_directory: Path
    common_directory: Path  # differs from `git_directory` in a linked worktree
    hooks: Path
    is_bare: bool
    is_shallow: bool
    object_format: str
    settings: list[Setting]
    refs: dict[str, Ref]
    variables: Mapping[str, str]

    def get(self, key: str) -> str:
        """Return a setting's last value, which is the effective one."""
        values = [setting.value for setting in self.settings if setting.key == key]
        return values[-1] if values else ""

    @property
    def is_partial(self) -> bool:
        return any(self.common_directory.glob("objects/pack/*.promisor"))

    @property
    def has_lfs_files(self) -> bool:
        return any(self.common_directory.glob("lfs/objects/*/*/*"))


async def read_repository(git: Git, path: str, scratch: Path) -> Repository:
    """Raises `CommandError` and `OSError`."""
    variables = {"GIT_CONFIG_SYSTEM": _write_trust(git, path, scratch), "GIT_NO_LAZY_FETCH": "1"}

    async def ask(*arguments: str) -> str:
        return await git.run("git", "-C", path, *ALLOW_BARE, *arguments, variables=variables)

    kinds = ("--is-bare-repository", "--is-shallow-repository", "--show-object-format")
    places = ("--git-dir", "--git-common-dir", "--git-path", "hooks")
    try:
        layout = await ask("rev-parse", *kinds, *places)
    except CommandError as error:
        raise CommandError(f"repository {path} does not exist or is unreadable: {error}") from error
    bare, shallow, object_format, own, common, hooks = layout.split("\n", 5)
    refs = {}
    listing = await ask("for-each-ref", "--format=%(refname):%(symref):%(HEAD):%(objectname)")
    for line in filter(None, listing.split("\n")):
        name, target, mark, commit = line.split(":")
        refs[name] = Ref(commit, target, mark == "*")
    return Repository(
        given_path=path,
        path=resolve(path),
        git_directory=resolve(path, own),
        common_directory=resolve(path, common),
        hooks=resolve(path, hooks),
        is_bare=bare == "true",
        is_shallow=shallow == "true",
        object_format=object_format,
        settings=parse_settings(await ask(*LIST_SETTINGS)),
        refs=refs,
        variables=variables,
    )


async def is_detached(git: Git, source: Repository) -> bool:
    """Raises `CommandError`."""
    command = ("git", "-C", source.given_path, *ALLOW_BARE, "branch", "--show-current")
    return not await git.run(*command, variables=source.variables)


async def list_uncommitted(git: Git, source: Repository) -> dict[str, list[str]]:
    """Return the paths of what no commit has, by kind. Raises `CommandError`."""
    if source.is_bare:
        return {}
    command = ["git", "-C", str(source.path), "--no-optional-locks", *NO_HOOKS]
    # Whoever can write the source chooses these programs.
    own_settings = [
        setting for setting in source.settings if setting.scope in ("local", "worktree")
    ]
    disabled = disable_filters(own_settings)
    variables = {**source.variables, **format_variables(disabled, git.environment)}
    command += ["status", "--porcelain", "-z", "--branch", "--no-renames", "--ignored"]
    command += ["--untracked-files=normal", "--ignore-submodules=all"]
    output = await git.run(*command, variables=variables)
    paths: dict[str, list[str]] = {}
    for entry in output.split("\0")[1:-1]:  # the first names the branch, and the last is empty
        kind = {"??": "untracked files", "!!": IGNORED}.get(entry[:2], "uncommitted edits")
        paths.setdefault(kind, []).append(entry[3:])
    return paths


def resolve(*parts: str | Path) -> Path:
    """Unlike `Path.resolve`, this accepts a loop of links."""
    return Path(os.path.realpath(Path(*parts)))


def follow_git_file(source: Path) -> Path | None:
    """Return the directory that the `.git` file of a worktree or submodule names."""
    with contextlib.suppress(OSError, ValueError):
        link = (source / ".git").read_text(encoding="utf-8")
        return resolve(source, link.removeprefix("gitdir:").strip())
    return None


def find_worktree(folder: Path) -> Path | None:
    """Return the top of the linked worktree that has this folder."""
    real = resolve(folder)
    for above in (real, *real.parents):
        if os.path.isfile(above / ".git"):  # noqa: PTH113  never raises
            target = follow_git_file(above)
            if target and target.parent.name == "worktrees":
                return above
    return None


def _write_trust(git: Git, source: str, directory: Path) -> str:
    """Trust this one repository, whoever owns it. `git -c` would not reach git's children."""
    real = resolve(source)
    paths = [source, f"{source}/.git", str(real), f"{real}/.git"]
    if linked := follow_git_file(Path(source)):
        paths.append(str(linked))
    settings = [Setting("include.path", git.environment.get("GIT_CONFIG_SYSTEM", "/etc/gitconfig"))]
    settings += [Setting("safe.directory", path) for path in paths]
    name = digest("corral.runner.trust/1", os.fsencode(source)).hex()
    file = directory / ".trust" / name  # another project may be cloned at the same time
    write_durably(file, format_settings(settings))
    return str(file)
