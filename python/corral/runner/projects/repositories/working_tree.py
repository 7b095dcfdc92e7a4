"""Read a repository that an agent works in. Git writes nothing, and runs none of its programs."""

import contextlib
import hashlib
import os
import re
from collections.abc import Iterable
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

from corral.core import files
from corral.runner.projects.repositories.git import NO_HOOKS, CommandError, Git
from corral.runner.projects.repositories.git_settings import (
    LIST_SETTINGS,
    Setting,
    disable_filters,
    format_variables,
    parse_settings,
)
from corral.runner.projects.repositories.pushed_branches import BRANCH_KEY, CLONED_REFS
from corral.runner.projects.repositories.repository import follow_git_file, resolve
from corral.runner.sandbox.confinement import Grant

OUTPUT_MAX_BYTES = 24 * 1024 * 1024
BLOBS_MAX_BYTES = 16 * 1024 * 1024
HISTORY_MAX = 10_000  # commits, or entries of the reflog
ABSENT = "000000"  # as a mode

_READ_ONLY = {"GIT_OPTIONAL_LOCKS": "0", "GIT_NO_LAZY_FETCH": "1", "GIT_ALLOW_PROTOCOL": ""}
# To find edits in a submodule, git would use that one's settings.
_COMPARISON = ("-z", "--no-renames", "--ignore-submodules=dirty")
_MAIN_BRANCH = re.compile(r"refs/(heads|remotes/[^/]+)/(HEAD|main|master)")
_NEW_COMMIT = re.compile(
    r"(commit|cherry-pick|revert|am)\b|[^:]*\((pick|continue|reword|edit|squash|fixup)\):"
)


class RepositoryError(Exception):
    """The repository cannot be used. The message is for the sender."""


class NoRepositoryError(RepositoryError):
    def __init__(self) -> None:
        super().__init__("This conversation's directory is not in a git repository.")


class Change(NamedTuple):
    """`path` is relative to the top of the repository. An empty `new_mode` means untracked."""

    path: str
    old_mode: str = ABSENT
    new_mode: str = ""
    old_id: str = ""
    is_committed: bool = False
    is_hidden: bool = False  # by the sandbox, where it looks changed


class ReflogEntry(NamedTuple):
    commit: str
    ref: str  # such as `HEAD` or `origin/main`
    is_new_commit: bool
    is_push: bool
    action: str = ""


class WorkingTree:
    """The part of a repository that is below the real directory `root`.

    `within` is the conversation's directory, if `root` is a subfolder of it.
    Methods raise `RepositoryError`, `CommandError` and `OSError`. Call `open` first.
    """

    def __init__(
        self, git: Git, root: Path, *, is_private: bool, within: Path | None = None
    ) -> None:
        self.root = root
        self.subfolder = str(root.relative_to(within)) if within else ""
        self._granted = within or root  # the agent can replace a subfolder with a link
        self.is_private = is_private
        self.top = _find_top(root, is_private=is_private)
        self.branch = ""  # empty if HEAD is detached
        self.head = ""  # empty before the first commit
        self._git = git
        self._variables = {**git.agent_environment, **_READ_ONLY}
        self._settings: list[Setting] = []

    async def open(self) -> None:
        self._settings = parse_settings(await self.ask(*LIST_SETTINGS))
        self._variables |= format_variables(disable_filters(self._settings), self._variables)
        if not self._owns_git_directory():
            raise RepositoryError("This directory's `.git` leads to another repository.")
        self.branch = await self.ask("branch", "--show-current")
        self.head = await self.read_head()

    async def read_head(self) -> str:
        return await self.ask("rev-list", "-1", "--ignore-missing", "HEAD", "--")

    async def read_head_at(self, time: datetime) -> str:
        """Return what HEAD was then. Without a reflog, that is the present commit."""
        with contextlib.suppress(CommandError):
            return await self.ask("rev-list", "-1", f"HEAD@{{{time:%Y-%m-%d %H:%M:%S %z}}}", "--")
        return self.head

    async def read_reflog(self) -> list[ReflogEntry]:
        """Return what has moved HEAD and the branches, including the remotes' branches."""
        options = ("-g", f"-{HISTORY_MAX}", "--no-show-signature", "--format=%H %gD %gs")
        refs = ("--ignore-missing", "HEAD", "--branches", "--remotes")
        listing = await self.ask("log", *options, *refs, "--")
        entries = []
        for commit, ref, action in re.findall(r"(?m)^(\w+) (\S+)@\{.*?\} (.*)", listing):
            name = ref.removeprefix("refs/remotes/")
            is_new = bool(_NEW_COMMIT.match(action))
            entries.append(ReflogEntry(commit, name, is_new, action == "update by push", action))
        return entries

    async def list_first_parents(self, tip: str, base: str) -> dict[str, str]:
        """Return the first parent of each commit after the base or the cloning, children first."""
        options = ("--parents", "--topo-order", f"-{HISTORY_MAX}")
        known = base or f"--glob={CLONED_REFS}"
        listing = await self.ask("rev-list", *options, tip, "--not", known, "--")
        return dict(re.findall(r"(?m)^(\w+) ?(\w*)", listing))

    async def list_files(self, commit: str) -> list[str]:
        """Return the absolute paths of a commit's files, without submodules."""
        listing = await self.ask("ls-tree", "-r", "-z", "--end-of-options", commit)
        entries = (entry.split("\t", 1) for entry in listing.split("\0")[:-1])
        return [f"{self.root}/{path}" for facts, path in entries if " blob " in facts]

    async def list_base_branches(self, configured: str = "") -> dict[str, str]:
        """Return the names of the branches that the work may have started from, by commit."""
        fields = "--format=%(objectname) %(refname) %(symref) %(upstream)"
        listing = await self.ask("for-each-ref", fields, "refs/heads", "refs/remotes", CLONED_REFS)
        rows = [line.split(" ") for line in listing.split("\n") if line]
        current = f"refs/heads/{self.branch}"
        upstreams = {ref: upstream for _, ref, _, upstream in rows}
        upstream = upstreams.get(current, "")
        named = [f"refs/remotes/{configured}", f"refs/remotes/origin/{configured}"]
        if not upstream.endswith(f"/{self.branch}"):  # that would hide pushed work
            named.append(upstream)
        branches: dict[str, str] = {}
        for commit, ref, target, _ in reversed(rows):  # remote names first
            if ref.startswith(CLONED_REFS):
                is_own = ref.endswith(f"/{self._get(BRANCH_KEY)}")
                if not (is_own or ref.startswith(f"{CLONED_REFS}/tags/")):
                    name = "/".join(ref.split("/")[4:])  # after refs/corral/cloned/KIND/
                    branches.setdefault(commit, name)
            elif ref != current and (ref in named or _MAIN_BRANCH.fullmatch(ref)):
                branches.setdefault(commit, (target or ref).split("/", 2)[-1])
        return branches

    async def find_fork(self, commits: Iterable[str]) -> str:
        """Return the newest commit that HEAD shares with any of these, or nothing."""
        with contextlib.suppress(CommandError):
            return await self.ask("merge-base", "--", self.head, *commits)
        return ""

    async def list_commits(self, base: str) -> list[str]:
        """Return the short id and subject of each commit after the base, newest first."""
        if self.head == base:
            return []
        span = f"{base}..{self.head}" if base else self.head
        paths = [] if self.root == self.top else ["."]
        listing = await self.ask("rev-list", "--oneline", "--encoding=UTF-8", span, "--", *paths)
        return listing.split("\n") if listing else []

    async def list_changes(self, base: str) -> list[Change]:
        """Compare the files with a commit, or with nothing. `git diff` would rewrite the index."""
        status = await self.ask("status", "--porcelain", "-uall", *_COMPARISON, "--", ".")
        states = {entry[3:]: entry[:2] for entry in status.split("\0")[:-1]}
        base = base or self.compute_id(b"", "tree")
        listing = await self.ask("diff-index", "--raw", *_COMPARISON, base, "--", ".")
        fields = listing.split("\0")[:-1]
        hidden = self._git.list_hidden(self.root)
        changes = {}
        for entry, path in zip(fields[::2], fields[1::2], strict=True):
            old_mode, new_mode, old_id, _, _ = entry[1:].split(" ")
            changes[path] = Change(
                path=path,
                old_mode=old_mode,
                new_mode=new_mode,
                old_id=old_id,
                is_committed=path not in states,
                is_hidden=any((self.top / path).is_relative_to(place) for place in hidden),
            )
        # That also lists files whose timestamp alone has changed.
        staged = await self.ask("diff-index", "--cached", "--name-only", *_COMPARISON, base, "--")
        different = {*states, *staged.split("\0")}
        for path, state in states.items():
            if state == "??":
                changes[path] = changes.get(path, Change(path))._replace(new_mode="")
        return [changes[path] for path in sorted(changes) if path in different]

    def read_size(self, change: Change) -> int:
        """Return the file's present size, or 0 if it is missing or hidden."""
        with contextlib.suppress(OSError):
            return 0 if change.is_hidden else (self.top / change.path).lstat().st_size
        return 0

    async def read_blobs(self, ids: Iterable[str], max_bytes: int) -> dict[str, bytes]:
        """Return the content of those that exist and fit the limits."""
        wanted = "".join(f"{blob_id}\n" for blob_id in set(ids))
        if not wanted:
            return {}
        listing = await self._read("cat-file", "--batch-check", stdin=wanted.encode())
        sizes = {blob_id: int(size) for blob_id, size in re.findall(rb"(\w+) blob (\d+)", listing)}
        chosen = []
        room = BLOBS_MAX_BYTES
        for blob_id in sorted(sizes, key=lambda blob_id: sizes[blob_id]):
            if sizes[blob_id] <= min(room, max_bytes):
                chosen.append(blob_id)
                room -= sizes[blob_id]
        output = await self._read("cat-file", "--batch", stdin=b"\n".join(chosen))
        blobs = {}
        end = 0
        for blob_id in chosen:
            start = output.index(b"\n", end + 1) + 1  # after the blob's header line
            end = start + sizes[blob_id]
            blobs[blob_id.decode()] = output[start:end]
        return blobs

    async def convert_line_ends(self, path: str, content: bytes) -> bytes:
        """Return a file's content with LF for CRLF, if git would store it so."""
        converted = content.replace(b"\r\n", b"\n")
        if converted == content:
            return content
        stored = await self.ask("hash-object", "--", str(self.top / path))
        return converted if stored == self.compute_id(converted) else content

    def compute_id(self, content: bytes, kind: str = "blob") -> str:
        algorithm = "sha256" if self._get("extensions.objectformat") == "sha256" else "sha1"
        return hashlib.new(algorithm, f"{kind} {len(content)}\0".encode() + content).hexdigest()

    def _owns_git_directory(self) -> bool:
        """The repository of a linked worktree or submodule names its working tree in return."""
        entry = self.top / ".git"
        if entry.is_dir():
            return not (entry.is_symlink() or os.path.lexists(entry / "commondir"))
        if not entry.is_file() or (target := follow_git_file(self.top)) is None:
            return False
        if (target / "gitdir").is_file():
            with contextlib.suppress(files.FileError):
                return resolve(target, files.read_text(target / "gitdir").strip()) == entry
        return resolve(target, self._get("core.worktree")) == self.top

    def _get(self, key: str) -> str:
        values = [setting.value for setting in self._settings if setting.key == key]
        return values[-1] if values else ""

    async def ask(self, *arguments: str) -> str:
        return os.fsdecode(await self._read(*arguments)).removesuffix("\n")

    async def _read(self, *arguments: str, stdin: bytes = b"") -> bytes:
        places = (f"--git-dir={self.top / '.git'}", f"--work-tree={self.top}")
        command = ("git", "--no-pager", "-C", str(self.root), *places, *NO_HOOKS, *arguments)
        grant = Grant(readable=[self._granted])
        return await self._git.read_output(command, self._variables, grant, stdin, OUTPUT_MAX_BYTES)


def _find_top(root: Path, *, is_private: bool) -> Path:
    """A repository around a conversation's private directory is not that conversation's."""
    if resolve(root) != root:
        raise RepositoryError("The working directory was replaced with a link.")
    if not root.is_dir():
        raise RepositoryError("This conversation has no working directory at present.")
    candidates = [root] if is_private else [root, *root.parents]
    for folder in candidates:
        if folder.stat().st_uid != root.stat().st_uid:
            break
        entry = folder / ".git"
        # Git passes over a parent's `.git` folder that has no HEAD, such as an empty one.
        is_stray = folder != root and entry.is_dir() and not os.path.lexists(entry / "HEAD")
        if os.path.lexists(entry) and not is_stray:
            return folder
    raise NoRepositoryError
