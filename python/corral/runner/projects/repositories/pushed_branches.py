"""Remember where a removed clone's work was pushed, so that the next clone continues there."""

import contextlib
import os
from pathlib import Path

from corral.runner.projects.repositories.git import CommandError, Git
from corral.runner.storage.directories import write_durably

CLONED_REFS = "refs/corral/cloned"  # what the source had; no commit in there is the agent's work
FETCHED_REFS = "refs/corral/fetched"  # what merge checks have downloaded; neither work nor a copy
BRANCH_KEY = "corral.branch"  # the conversation's branch, whichever one the agent is on


async def record_pushed_branch(git: Git, checkout: Path) -> None:
    """Call this before a clone is removed. A full disk must not prevent that."""
    with contextlib.suppress(CommandError, OSError):
        own = await git.run_in(checkout, "config", "--default=", "--get", BRANCH_KEY)
        current = await git.run_in(checkout, "branch", "--show-current")
        listing = ("for-each-ref", "--format=%(refname:lstrip=2)", "refs/remotes")
        new_commit = await git.run_in(
            checkout, "rev-list", "-1", "HEAD", "--not", f"--glob={CLONED_REFS}"
        )
        if new_commit:
            refs = (await git.run_in(checkout, *listing, "--contains=HEAD")).split()
            pushed = _select(refs, current) or [ref for ref in refs if not ref.endswith("/HEAD")]
        else:
            refs = (await git.run_in(checkout, *listing)).split()
            pushed = _select(refs, own)
            current = own
        if pushed:
            write_durably(_locate_record(checkout), os.fsencode(f"{pushed[0]} {current} {own}"))


def read_pushed_branch(checkout: Path, branch: str) -> tuple[str, str] | None:
    """Return REMOTE/BRANCH and the local branch, if the record is of this conversation's clone."""
    try:
        pushed, local, own = os.fsdecode(_locate_record(checkout).read_bytes()).split(" ")
    except FileNotFoundError, ValueError:
        return None
    if own:
        is_own = own == branch
    else:  # release 0.4 stored no branch, and named it and the directory after one id
        branch_id = branch.rpartition("/")[2]
        is_own = branch_id in checkout.name
    return (pushed, local or branch) if is_own else None


def _select(refs: list[str], branch: str) -> list[str]:
    """Return the refs, each as REMOTE/BRANCH, that name this branch on any remote."""
    return [ref for ref in refs if ref.partition("/")[2] == branch]


def _locate_record(checkout: Path) -> Path:
    return checkout.parent / ".pushed" / checkout.name
