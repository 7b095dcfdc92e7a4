"""Keep the work that only the source has out of a clone for another home than the owner's.

Such a clone begins like any other, with all of the source's objects. Before it has a
branch, `select_refs` removes the refs that the server does not confirm. Before an agent gets it,
`drop_objects` replaces the objects with new packs of those that the remaining refs reach.
So stashes, notes, reflogs and whatever else the copied packs hold need no rule of their own.
"""

import contextlib
import hashlib
import shutil
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path, PurePosixPath

from corral.runner.projects.clones.published_packs import PublishedPack
from corral.runner.projects.repositories.fetching import (
    COPIED_REFS,
    NO_REFLOG,
    FetchError,
    FreshClone,
)
from corral.runner.projects.repositories.git import Git
from corral.runner.projects.repositories.pushed_branches import CLONED_REFS
from corral.runner.projects.repositories.repository import Repository
from corral.runner.sandbox.confinement import OUTSIDE

# The source's refs while the clone is built. They tell a fetch what it need not download.
PRIVATE_REFS = "refs/corral/private"
LOOSE_REFS_MAX = 100  # so few cost less as files than a further git process
# Unlike `pack-objects --revs`, `rev-list` accepts the missing trees of a partial clone.
# Without a window, git only reuses the deltas that it has, which is several times faster.
_PACK = """packs=$1; shift
git --git-dir=. rev-list --objects --no-object-names --missing=allow-any --stdin "$@" >list
git --git-dir=. pack-objects -q --non-empty --delta-base-offset --window=0 "$packs/pack" <list
rm list
"""
_REPLACE = """rm -rf objects
mv objects-published objects
"""
# Asked for an object by its id, a partial clone would download it.
_FIND = """
git --git-dir=. cat-file --batch-all-objects --unordered --batch-check='%(objectname)' >list
grep -Fx -f - list || [ $? = 1 ]
rm list
"""
_LFS_POINTER = "version https://git-lfs.github.com/spec/v1\noid sha256:{name}\nsize {size}\n"


class PrivateWork:
    """The source's unpublished refs and objects in a new clone.

    `aliases` are the clone's names for the remote `server`. Methods raise `CommandError` and
    `OSError`.
    """

    def __init__(
        self,
        git: Git,
        clone: FreshClone,
        source: Repository,
        server: str,
        aliases: Sequence[str],
    ) -> None:
        self.lacks_tags = False  # because the server could not be asked which ones it has
        self.local_branches: list[str] = []  # that the clone has kept
        self._git = git
        self._clone = clone
        self._source = source
        self._server = server
        self._aliases = aliases
        self._tracking = f"refs/remotes/{server}/"
        self._git_directory = clone.directory / ".git"
        self._private_refs = {f"{PRIVATE_REFS}/HEAD"}  # the only one that is added later

    async def select_refs(self, base: str, branch: str, *, is_named: bool) -> None:
        """Keep what the server has, and the source's ref `base` if `base_branch` names it.

        `branch` is the conversation's.
        """
        source = self._source
        if base in source.refs:
            base = source.refs[base].target or base
        try:
            published = await self._clone.list_refs(self._server)
        except FetchError:
            published = self._list_last_fetched()
            self.lacks_tags = any(name.startswith("refs/tags/") for name in source.refs)
        else:
            published = await self._select_present(published, base)
        wanted = self._name_refs(published)
        if is_named and (base.startswith("refs/heads/") or base not in wanted):
            wanted[base] = source.refs[base].commit
        for name, commit in list(wanted.items()):
            wanted[f"{CLONED_REFS}/{name.removeprefix('refs/')}"] = commit
        for folder in PurePosixPath(branch).parents:  # git cannot have `corral` and `corral/ID`
            wanted.pop(f"refs/heads/{folder}", None)
        self.local_branches = list(_strip_prefix(wanted, "refs/heads/"))
        await self._replace_refs(wanted)
        shutil.rmtree(self._git_directory / "logs", ignore_errors=True)
        (self._git_directory / "info/refs").unlink(missing_ok=True)  # `--dissociate` writes it

    async def drop_objects(self, base_branch: str) -> None:
        """Keep only the objects that the clone's own refs reach, and their Git LFS files."""
        deletions = "".join(f"delete {name}\n" for name in sorted(self._private_refs))
        await self._clone.run("update-ref", "--stdin", stdin=deletions)
        packed = self._git_directory / "objects-published"
        for name in ("pack", "info"):
            (packed / name).mkdir(parents=True)
        packs = packed / "pack"
        excluded = [f"^{tip}" for tip in await self._add_history(packs, base_branch)]
        await self._run_script(_PACK + _REPLACE, excluded, str(packs), "--all", "--reflog")
        if self._source.is_partial:
            for pack in self._git_directory.glob("objects/pack/*.pack"):
                pack.with_suffix(".promisor").touch()
        await self._drop_lfs_files()

    async def _add_history(self, packs: Path, base_branch: str) -> list[str]:
        """Add the pack that guests' clones have in common, and return its tips.

        Side branches are left out of it, because deleting one would make it useless.
        """
        if self._source.is_partial or (self._git_directory / "shallow").exists():
            return []  # the same tips can reach more objects next time
        kept = PublishedPack(self._git, self._clone.directory, self._source, base_branch)
        if tips := await kept.copy_to(packs):
            return tips
        names = filter(None, ("HEAD", "main", "master", base_branch))
        tips = await self._clone.find_commits("--tags", *(self._tracking + name for name in names))
        if tips:
            await self._run_script(_PACK, tips, str(packs))
            await kept.keep(packs, tips)
        return tips

    async def _run_script(self, script: str, lines: Iterable[str], *arguments: str) -> str:
        command = ("/bin/sh", "-ec", f'cd "$0"\n{script}', str(self._git_directory), *arguments)
        stdin = "".join(f"{line}\n" for line in lines).encode()
        output = await self._git.read_output(command, self._source.variables, OUTSIDE, stdin)
        return output.decode()

    def _list_last_fetched(self) -> dict[str, str]:
        """Return the server's branches as the source knows them. Git does not track its tags."""
        commits = {name: ref.commit for name, ref in self._source.refs.items() if not ref.target}
        branches = _strip_prefix(commits, self._tracking)
        return {f"refs/heads/{name}": commit for name, commit in branches.items()}

    async def _select_present(self, published: Mapping[str, str], base: str) -> dict[str, str]:
        """Return the server's refs whose objects the clone has, after it has fetched the main ones.

        Of a branch that has moved, the source may have commits that a forced push has withdrawn.
        """
        known = self._clone.known_ids
        present = {name: commit for name, commit in published.items() if commit in known}
        names = [base.removeprefix("refs/heads/").removeprefix(self._tracking), "main", "master"]
        if default := self._source.refs.get(f"{self._tracking}HEAD"):
            names.append(default.target.removeprefix(self._tracking))
        for name in dict.fromkeys(names):
            ref = f"refs/heads/{name}"
            if ref in published and ref not in present:
                with contextlib.suppress(FetchError):  # if it is the base, the chat is told later
                    if commit := await self._clone.fetch_branch(self._server, name):
                        present[ref] = commit
        return present

    def _name_refs(self, published: Mapping[str, str]) -> dict[str, str]:
        """Return the clone's refs for those of the server. A local branch gets its version."""
        refs = {name: commit for name, commit in published.items() if name in self._source.refs}
        for name, commit in _strip_prefix(published, "refs/heads/").items():
            for remote in self._aliases:
                refs[f"refs/remotes/{remote}/{name}"] = commit
        return refs

    async def _replace_refs(self, wanted: Mapping[str, str]) -> None:
        fields = "--format=%(refname) %(objectname) %(symref)"
        listing = await self._clone.run("for-each-ref", fields, *COPIED_REFS, PRIVATE_REFS)
        missing = dict(wanted)
        deletions = ""
        for line in filter(None, listing.split("\n")):
            name, commit, *target = line.strip().split(" ")
            if name.startswith(f"{PRIVATE_REFS}/"):
                self._private_refs.add(name)
            elif wanted.get(name) == commit:
                del missing[name]
            elif name not in wanted and not (target and target[0] in wanted):
                deletions += f"delete {name}\n"
        updates = "".join(f"update {name} {commit}\n" for name, commit in missing.items())
        # In one transaction, `a` could not replace `a/b`.
        commands = f"start\n{deletions}commit\nstart\n{updates}commit\n"
        await self._clone.run(*NO_REFLOG, "update-ref", "--no-deref", "--stdin", stdin=commands)
        if len(self._source.refs) + len(wanted) > LOOSE_REFS_MAX:
            await self._clone.run("pack-refs", "--all")

    async def _drop_lfs_files(self) -> None:
        """A file stays if the clone has its pointer, which follows from its name and size."""
        folder = self._git_directory / "lfs"
        files = {self._hash_pointer(file): file for file in folder.glob("objects/*/*/*")}
        if not files:
            return
        found = await self._run_script(_FIND, files)
        for pointer in files.keys() - found.split():
            files[pointer].unlink()

    def _hash_pointer(self, file: Path) -> str:
        pointer = _LFS_POINTER.format(name=file.name, size=file.stat().st_size)
        blob = f"blob {len(pointer)}\0{pointer}"
        return hashlib.new(self._source.object_format, blob.encode()).hexdigest()


def _strip_prefix(refs: Mapping[str, str], prefix: str) -> dict[str, str]:
    """Return the refs below the prefix, by the rest of their names."""
    return {
        name.removeprefix(prefix): commit
        for name, commit in refs.items()
        if name.startswith(prefix)
    }
