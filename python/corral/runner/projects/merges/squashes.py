"""Prove that a base has a branch's changes although it lacks the branch's commits.

Functions raise `RepositoryError`, `CommandError` and `OSError`.
"""

import contextlib
import re

from corral.runner.projects.merges.clone import UsedClone
from corral.runner.projects.merges.remotes import Remote, keep_fetched
from corral.runner.projects.repositories.git import CommandError
from corral.runner.projects.repositories.git_settings import Setting
from corral.runner.projects.repositories.history import History
from corral.runner.projects.repositories.pushed_branches import FETCHED_REFS

TRIAL_MERGES_MAX = 30


async def is_squashed(
    clone: UsedClone, commit: str, base: str, tip: str, deleted_from: Remote | None
) -> bool:
    """Whether the base has the changes of the commit, or of a reviewer's later version of it.

    `deleted_from` is the remote, if that no longer has the commit's branch.
    """
    if await has_changes(clone, commit, base, tip):
        return True
    if deleted_from:
        with contextlib.suppress(CommandError):
            await deleted_from.fetch_requests()
    options = ("--format=%(objectname)", f"--contains={commit}", f"--no-merged={tip}")
    kinds = [f"{FETCHED_REFS}/{kind}" for kind in ("heads", "pull", "merge-requests")]
    later = set((await clone.run("for-each-ref", *options, *kinds)).split()) - {commit}
    for version in sorted(later):
        if await has_changes(clone, version, base, tip):
            return True
    return False


async def has_changes(clone: History, commit: str, base: str, tip: str) -> bool:
    """Whether the base had all the branch's changes at some time, by a squash or a rebase."""
    try:
        fork = await clone.run("merge-base", tip, commit)
    except CommandError:  # they share no history
        return False
    changes = await clone.list_changes(fork, commit)
    wanted = {change.path: (change.new_mode, change.new_id) for change in changes}
    if not wanted or fork == tip:
        return False
    span = f"{commit}..{tip}"
    history = await clone.run("rev-list", "--first-parent", "--parents", "--reverse", span)
    steps = "".join(f"{pair}\n" for pair in re.findall(r"(?m)^\w+ \w+", history))
    mark = f"tried/{commit}/{base}"  # the tip up to which the trial merges have failed
    tried = ("--ignore-missing", "--not", f"{FETCHED_REFS}/{mark}", "--")
    untried = set((await clone.run("rev-list", "--first-parent", span, *tried)).split())
    found = {}
    candidates = {tip: None}  # an ordered set
    step = ""
    for change in await clone.list_changes("--stdin", stdin=steps):
        step = change.commit or step
        if change.path in wanted:
            found[change.path] = (change.new_mode, change.new_id)
            if found == wanted:
                return True
            if len(found) == len(wanted) and step in untried:
                candidates[step] = None
    for candidate in list(candidates)[:TRIAL_MERGES_MAX]:
        if await _adds_nothing(clone, candidate, commit):
            return True
    await keep_fetched(clone, mark, tip)
    return False


async def _adds_nothing(clone: History, base: str, commit: str) -> bool:
    """Try a merge in memory. A merge driver could drop changes, so each one must fail."""
    keys = await clone.list_paths("config", "--list", "--name-only")
    drivers = [Setting(key, "false") for key in keys if re.fullmatch(r"merge\..+\.driver", key)]
    try:
        tree = await clone.run(
            "merge-tree", "--write-tree", base, commit, connects=True, settings=drivers
        )
    except CommandError:  # a conflict, or git is older than 2.38
        return False
    return tree == await clone.run("rev-parse", f"{base}^{{tree}}")
