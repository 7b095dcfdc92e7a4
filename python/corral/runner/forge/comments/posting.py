"""Post a comment at most once, although no forge has an idempotent call for that.

The caller records the comment's key first, and holds a lock. It posts only if `find_posted` finds
nothing.
"""

import asyncio
from http import HTTPStatus

from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.api.comment_lists import RIGHTS, CommentList
from corral.runner.forge.comment_marks import has_key
from corral.runner.forge.facts import Comment
from corral.runner.forge.routes import ForgeRoute

LATE_CREATION_S = 5.0


async def wait_for_late_creation() -> None:
    """Let the forge finish a request whose sender was killed, or has given up."""
    await asyncio.sleep(LATE_CREATION_S)


async def find_posted(comments: CommentList, key: str) -> Comment | None:
    """Return the first comment of the token's account with this key in its mark.

    Raises `ForgeError`, also if a comment has the key and the token's account is unknown.
    """
    for comment in await comments.list_all():
        if not has_key(comment.text, key):
            continue
        login = await comments.forge.read_own_login()
        if not login:
            message = "the forge does not name the token's account, so its comment is unknown"
            raise ForgeError(message, HTTPStatus.CONFLICT, hint="use the token of a user")
        if comment.author.lower() == login.lower():
            return comment
    return None


def advise_on(route: ForgeRoute, error: ForgeError) -> str:
    """Return the remedy for a call that has failed. The usual one names other rights."""
    if error.status == HTTPStatus.FORBIDDEN:
        return f"to comment, it needs {RIGHTS[route['kind']]}"
    return error.hint
