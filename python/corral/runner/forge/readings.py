"""Read the facts of a branch or pull request from its forge."""

import asyncio
from collections.abc import Iterable

from corral.runner.forge import home_branches
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.facts import Pull
from corral.runner.forge.status import Facts


async def read_branch(forge: Forge, branch: str) -> Facts:
    """Read the branch's commit and pull request. The commit is empty if there is no such branch."""
    commit = await forge.read_branch(branch) or ""
    pull = await forge.find_pull(branch)
    if pull and pull.state == "open":
        pull = await forge.read_pull(pull.number)
    return Facts(commit, pull, pushed=await _list_pushed(forge, branch))


async def read_pull(forge: Forge, pull: Pull) -> Facts:
    """`pull` comes from `Forge.read_pull`. Its head can lag behind a push."""
    if pull.is_fork or pull.state != "open":
        return Facts(pull.head, pull)
    commit = await forge.read_branch(pull.branch) or pull.head
    return Facts(commit, pull, pushed=await _list_pushed(forge, pull.branch))


async def add_checks(forge: Forge, facts: Facts) -> Facts:
    checks = await forge.list_checks(facts.commit, facts.pull)
    return facts._replace(checks=checks, caveat=forge.caveat)


async def add_comments(forge: Forge, facts: Facts) -> Facts:
    if facts.pull is None:
        return facts
    comments = await forge.list_comments(facts.pull)
    authors = [facts.pull.author, *(comment.author for comment in comments)]
    return facts._replace(comments=comments, writers=await read_writers(forge, authors))


async def add_reviews(forge: Forge, facts: Facts) -> Facts:
    """Like `add_comments`, but only a reviewer's rights are worth a request."""
    if facts.pull is None:
        return facts
    comments = await forge.list_comments(facts.pull)
    reviewers = [comment.author for comment in comments if comment.verdict]
    return facts._replace(comments=comments, writers=await read_writers(forge, reviewers))


async def read_writers(forge: Forge, authors: Iterable[str]) -> dict[str, bool | None]:
    """Return whether each author may write the repository."""
    writers: dict[str, bool | None] = {}
    for author in dict.fromkeys(authors):
        try:
            writers[author] = await forge.may_write(author)
        except ForgeError as error:
            if error.is_temporary:
                raise
            writers[author] = None
    return writers


async def _list_pushed(forge: Forge, branch: str) -> list[str]:
    commits = await asyncio.to_thread(home_branches.read_commits, forge.route, branch)
    return commits.ours
