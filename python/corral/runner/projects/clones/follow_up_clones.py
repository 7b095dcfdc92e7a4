"""Bring a follow-up's clone to the pull request's latest commit, before a new turn."""

import asyncio
from typing import Final

from corral.runner.projects.merges.clone import UsedClone
from corral.runner.projects.repositories.fetching import FETCH_TIMEOUT_S
from corral.runner.projects.repositories.git import CommandError
from corral.runner.projects.repositories.unfinished import list_work

_NOT_UPDATED: Final = (
    "Note from the chat system: your clone was not brought to the pull request's latest commit, "
    "because {reason}. Check `git status`, and fetch and merge the branch before you push."
)


async def update_clone(clone: UsedClone, branch: str) -> str:
    """Return a note for the model if it stays as it is. Somebody may have rewritten the branch."""
    try:
        if work := ", ".join(await list_work(clone.git, clone.root)):
            return _NOT_UPDATED.format(reason=f"an earlier turn has left {work}")
        remote = await clone.run("config", "--default=origin", f"branch.{branch}.remote")
        tracking = f"refs/remotes/{remote}/{branch}"
        async with asyncio.timeout(FETCH_TIMEOUT_S):
            refspec = f"+refs/heads/{branch}:{tracking}"
            await clone.run("fetch", "--quiet", "--no-tags", "--", remote, refspec, connects=True)
        await clone.run("checkout", "--quiet", "--track", "-B", branch, tracking, connects=True)
    except CommandError, OSError:
        return _NOT_UPDATED.format(reason="git has failed")
    return ""
