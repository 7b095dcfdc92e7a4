"""Find somebody else's change that a branch would lose if it were rewritten or deleted.

A commit is somebody else's if it reached the branch through no push of ours, and is not in the
base. It is kept if one of these holds:

1. The new history has the commit itself, as after a merge.
2. The new history has a copy with the same author and the same lines, as after a rebase.
3. The push leaves alone the lines that the commit changed, as a squash does. For a deleted branch,
   the base must have those lines.

A merge commit changes only what differs from git's own merge of its parents, so the commit of a
forge's "update branch" button may be dropped. An earlier rebase or squash does not make a change
ours: the journal still names the original commit, and the server still sends it.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from corral.runner.forge.pushing import line_marks
from corral.runner.forge.pushing.scratch_repository import (
    ChangedFile,
    ScratchError,
    ScratchRepository,
)

OWN_PUSHES_FETCHED_MAX: Final = 3  # for each foreign tip; the latest may never have arrived

_Changes = Mapping[str, ChangedFile]  # by the path before the change


class Commit(NamedTuple):
    """A commit. `label` has its author, date and subject, which a rebase keeps."""

    id: str
    parents: list[str]
    label: str


class LossSearch:
    """Finds somebody else's change that a force push to one branch, or its deletion, would lose.

    The branch is at `old` on the server. `new` is the pushed commit, or empty for a deletion.
    `bases` are the refs of the branches that its pull request may be merged into. Methods raise
    `ScratchError` and `OSError`.
    """

    def __init__(
        self, scratch: ScratchRepository, bases: Sequence[str], old: str, new: str
    ) -> None:
        self._scratch = scratch
        self._bases = bases
        self._old = old
        self._new = new

    async def find_lost(self, foreign_tips: Mapping[str, Sequence[str]]) -> str:
        """Return the id of a commit whose change would be lost, or nothing.

        `foreign_tips` has each commit at which somebody else has left the branch, with the commits
        that we had pushed there before.
        """
        destinations = [self._new] if self._new else self._bases
        pushes = [await self._index_changes(self._old, tip) for tip in destinations]
        if not all(pushes):  # no file changes
            return ""
        on_branch = await self._list_commits(self._old)
        pushed = await self._list_commits(self._new) if self._new else {}
        latest_tip = list(foreign_tips)[-1]
        for tip, own_pushes in foreign_tips.items():
            if tip in pushed:
                continue
            is_available = tip in on_branch or await self._scratch.fetch(tip)
            # Once the server has pruned the original, any commit may be a copy of it.
            suspects = await self._list_foreign(tip, own_pushes) if is_available else on_branch
            for commit in suspects.values():
                if await self._has_copy(pushed, commit):
                    continue
                is_on_branch = await self._has_copy(on_branch, commit)
                may_be_withdrawn = not is_on_branch and tip != latest_tip
                if await self._is_undone(commit, pushes, is_on_branch, may_be_withdrawn):
                    if not is_available:
                        raise ScratchError(f"the server no longer has their commit {tip[:7]}")
                    return commit.id
        return ""

    async def _list_commits(self, tip: str, *excluded: str) -> dict[str, Commit]:
        """Return the history of a commit by id, without that of the bases and of `excluded`."""
        options = ("--no-commit-header", "--format=%H%x00%P%x00%an %ae %at %f")
        listing = await self._scratch.run(
            "rev-list", *options, tip, "--not", *self._bases, *excluded, "--"
        )
        commits = {}
        for line in filter(None, listing.split("\n")):
            commit, parents, label = line.split("\0")
            commits[commit] = Commit(commit, parents.split(), label)
        return commits

    async def _list_foreign(self, tip: str, own_pushes: Sequence[str]) -> dict[str, Commit]:
        """Return the commits in the history of `tip` that somebody else has made.

        Our pushes are left out, and so are the copies of them that a forge's rebase made.
        """
        history = await self._list_commits(tip)
        known = [commit for commit in own_pushes if commit in history]
        latest = [commit for commit in own_pushes[-OWN_PUSHES_FETCHED_MAX:] if commit not in known]
        known += [commit for commit in latest if await self._scratch.fetch(commit)]
        if not known:
            return history
        ours = await self._list_commits(known[-1])
        candidates = await self._list_commits(tip, *known)
        return {
            commit.id: commit
            for commit in candidates.values()
            if not await self._has_copy(ours, commit)
        }

    async def _has_copy(self, commits: Mapping[str, Commit], original: Commit) -> bool:
        """Whether the commits include this one, or one with its label and its changed lines."""
        if original.id in commits:
            return True
        for commit in commits.values():
            if commit.label != original.label:
                continue
            if await self._read_patch(commit) == await self._read_patch(original):
                return True
        return False

    async def _read_patch(self, commit: Commit) -> list[object]:
        """Return what a commit changes, without line numbers and context, which a rebase moves."""
        patch: list[object] = []
        for change in await self._list_own_changes(commit):
            hunks = await self._scratch.list_hunks(change)
            patch += [change.old.path, change.old.mode, change.new.path, change.new.mode]
            patch.append([line for hunk in hunks for line in hunk.removed])
            patch.append([line for hunk in hunks for line in hunk.added])
        return patch

    async def _list_own_changes(self, commit: Commit) -> list[ChangedFile]:
        """Return the files that a commit changes. For a merge, that is what was done by hand."""
        if not commit.parents:
            before = await self._scratch.run("mktree")
        elif len(commit.parents) == 1:
            before = commit.parents[0]
        else:
            merge = ("merge-tree", "--write-tree", "--allow-unrelated-histories")
            output = await self._scratch.run(*merge, *commit.parents[:2], status_max=1)
            before = output.partition("\n")[0]  # after a conflict, its files have the markers
        return await self._scratch.list_changes(before, commit.id)

    async def _index_changes(self, old: str, new: str) -> _Changes:
        """Return the files that differ between two commits."""
        return {change.old.path: change for change in await self._scratch.list_changes(old, new)}

    async def _is_undone(
        self,
        commit: Commit,
        pushes: Sequence[_Changes],
        is_on_branch: bool,
        may_be_withdrawn: bool,
    ) -> bool:
        """Whether some of a commit's changes would survive in neither the branch nor its bases.

        If we have edited the commit's lines since, those edits stand in for them. That does not
        hold if a later push of somebody else's may have withdrawn the commit.
        """
        changes = await self._list_own_changes(commit)
        if not changes:  # an empty commit has no lines that could show it to be kept
            return is_on_branch and len(commit.parents) == 1
        since = await self._index_changes(commit.id, self._old)
        for push in pushes:
            if not await self._undoes(push, changes, since, marks_edits=not may_be_withdrawn):
                return False
        return True

    async def _undoes(
        self, push: _Changes, changes: Sequence[ChangedFile], since: _Changes, *, marks_edits: bool
    ) -> bool:
        """Whether the push takes back any of a commit's changes, given the changes since then."""
        created = {
            file.new.path
            for file in push.values()
            if not file.old.exists or file.old.path != file.new.path
        }
        for change in changes:
            has_freed_path = not change.new.exists or change.old.path != change.new.path
            if has_freed_path and change.old.path in created:
                return True
            later = since.get(change.new.path, ChangedFile(change.new, change.new))
            if not (change.new.exists and later.new.exists and later.new.path in push):
                continue
            if await self._undoes_file(change, later, push[later.new.path], marks_edits):
                return True
        return False

    async def _undoes_file(
        self, change: ChangedFile, later: ChangedFile, pushed: ChangedFile, marks_edits: bool
    ) -> bool:
        """Whether the push takes back a commit's change to one file.

        `change` is the commit's, `later` leads from there to what the server has now, and `pushed`
        from there to what it would have.
        """
        if not pushed.new.exists:
            return True
        has_set_mode = change.old.mode != change.new.mode and pushed.old.mode == change.new.mode
        if has_set_mode and pushed.new.mode != change.new.mode:
            return True
        marks = line_marks.mark_hunks(await self._scratch.list_hunks(change))
        later_hunks = await self._scratch.list_hunks(later)
        marks = line_marks.move_marks(marks, later_hunks, marks_edits=marks_edits)
        pushed_hunks = await self._scratch.list_hunks(pushed)
        return any(line_marks.undoes_marks(marks, hunk) for hunk in pushed_hunks)
