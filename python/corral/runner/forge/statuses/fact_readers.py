"""Read the `Facts` of a branch or pull request from its forge.

Start with `read_branch` or `read_pull`, and add only the parts that you need: each costs requests.
"""

import asyncio
from collections.abc import Iterable
from http import HTTPStatus

from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.facts import Check, CheckState, DiscussionPart, Pull
from corral.runner.forge.records import home_branches, pull_checks
from corral.runner.forge.statuses.status import Facts


async def read_branch(forge: Forge, branch: str) -> Facts:
    """Read the branch's commit and pull request. The commit is empty if there is no such branch."""
    commit = await forge.read_branch(branch) or ""
    pull = await forge.find_pull(branch)
    if pull and pull.state == "open":
        pull = await forge.read_pull_state(pull.number)
    return Facts(commit, pull, pushed=await _list_pushed(forge, branch))


async def read_pull(forge: Forge, pull: Pull) -> Facts:
    """Return a pull request from `Forge.read_pull_state` together with its current commit.

    The commit is read from its branch where possible, because its head can lag behind a push.
    """
    if pull.is_fork or pull.state != "open":
        return Facts(pull.head, pull)
    commit = await forge.read_branch(pull.branch) or pull.head
    return Facts(commit, pull, pushed=await _list_pushed(forge, pull.branch))


async def add_checks(forge: Forge, facts: Facts) -> Facts:
    """Read the commit's CI checks from the forge, and return `facts` with them and Corral's own."""
    checks = await forge.list_checks(facts.commit, facts.pull)
    if own := await _read_own_check(forge, facts):
        checks = [own, *checks]
    return facts._replace(checks=checks, caveat=forge.caveat)


async def add_own_failure(forge: Forge, facts: Facts) -> Facts:
    """Add only Corral's own check, if it has failed or was not run.

    This is for when the forge's checks cannot be read. Without them, a pass proves too little.
    """
    own = await _read_own_check(forge, facts)
    if own and own.state in (CheckState.FAILED, CheckState.CANCELLED):
        return facts._replace(checks=[own])
    return facts


async def _read_own_check(forge: Forge, facts: Facts) -> Check | None:
    if "checks" not in forge.route:
        return None
    return await asyncio.to_thread(pull_checks.read_check, forge.route, facts.pull, facts.commit)


async def add_comments(forge: Forge, facts: Facts) -> Facts:
    """Return the facts with the pull request's comments, and whether each author may write.

    `forge.unread` then has the parts of the discussion that are missing.
    """
    if facts.pull is None:
        return facts
    forge.unread.clear()
    comments = await forge.list_comments(facts.pull)
    authors = [facts.pull.author, *(comment.author for comment in comments)]
    writers = await read_writers(forge, authors)
    return facts._replace(comments=comments, writers=writers)


async def add_reviews(forge: Forge, facts: Facts) -> Facts:
    """Return the facts with the pull request's comments, and whether each reviewer may write.

    This needs fewer requests than `add_comments`, which asks about every author. It raises if a
    part cannot be read, unless the token is only denied the plain comments, which forbid nothing.
    """
    if facts.pull is None:
        return facts
    forge.unread.clear()
    comments = await forge.list_comments(facts.pull)
    for part, error in forge.unread.items():
        if part is not DiscussionPart.COMMENTS or error.status != HTTPStatus.FORBIDDEN:
            raise error
    reviewers = [
        comment.author for comment in comments if comment.verdict or comment.addresses_corral
    ]
    return facts._replace(
        comments=comments, writers=await read_writers(forge, reviewers, is_strict=True)
    )


async def read_writers(
    forge: Forge, authors: Iterable[str], *, is_strict: bool = False
) -> dict[str, bool | None]:
    """Return whether each author may write the repository, or None where the forge does not say.

    With `is_strict`, an outage or a rate limit raises instead.
    """
    writers: dict[str, bool | None] = {}
    for author in dict.fromkeys(authors):
        try:
            writers[author] = await forge.may_write(author)
        except ForgeError as error:
            if is_strict and error.is_temporary:
                raise
            writers[author] = None
    return writers


async def _list_pushed(forge: Forge, branch: str) -> list[str]:
    """Return the commits that Corral has pushed to the branch from this home directory."""
    return await asyncio.to_thread(home_branches.read_own_commits, forge.route, branch)
