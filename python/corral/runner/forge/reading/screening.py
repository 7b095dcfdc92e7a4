"""Decide which texts of an issue or pull request a conversation may read.

| The conversation of | reads |
| --- | --- |
| a chat, schedule or webhook | everything |
| a task by `!issue` | writers' text, and anybody's that is unchanged since the hand-over |
| a task by label, or a follow-up turn | writers' text |

A writer's text stops being one if somebody else has edited it last, after any hand-over. A bot is
no writer. What the forge does not say counts against a text, with one exception: an edit without a
named editor is taken for the author's. No task or turn reads Corral's own comments.
"""

import asyncio
from collections.abc import Sequence
from typing import Final, NamedTuple

from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError, convert_shape_errors
from corral.runner.forge.facts import Comment, Edit, Issue, Pull, Upload
from corral.runner.forge.reading import issue_times
from corral.runner.forge.records.hand_overs import HandOver, read_hand_over
from corral.runner.forge.routes import ForgeRoute, find_stem, is_followed_up, is_unattended
from corral.runner.forge.statuses import fact_readers

_NO_WRITERS: Final = "no writer has written them"
_TOO_LATE: Final = "a non-writer may have written or edited them after the hand-over"


class Selection(NamedTuple):
    """What a conversation may read of one issue or pull request."""

    comments: Sequence[Comment]
    hidden_count: int = 0  # of the other comments
    reason: str = ""  # why those are hidden
    description_reason: str = ""  # why the title and description are hidden; empty if they are not


def is_screened(route: ForgeRoute) -> bool:
    """Whether some text may be hidden from this conversation."""
    return "issue" in route or is_unattended(route)


async def select_texts(
    forge: Forge, subject: Issue | Pull, comments: Sequence[Comment]
) -> Selection:
    """Return what the route's conversation may read.

    The times of edits are read now, after the texts, so no edit in between can pass.
    """
    route = forge.route
    if not is_screened(route):
        return Selection(comments)
    screen = _Screen(forge, await asyncio.to_thread(read_hand_over, route))
    reason = _NO_WRITERS if is_unattended(route) else _TOO_LATE
    try:
        with convert_shape_errors(route):
            description_reason = "" if await screen.admits_description(subject) else reason
    except ForgeError as error:
        description_reason = f"the forge did not say who has written them: {error.message}"
    if isinstance(subject, Pull) and not is_unattended(route):
        comments = await screen.prepare_reviews(subject, comments)
    comments = [comment for comment in comments if not comment.has_corrals_mark]
    shown = []
    hidden_count = 0
    for comment in comments:
        if await screen.admits_comment(comment):
            shown.append(comment)
        elif comment.text or is_unattended(route):  # a review may only hold comments on the code
            hidden_count += 1
    return Selection(shown, hidden_count, reason, description_reason)


async def admits_attachment(
    forge: Forge, subject: Issue | Pull, comment: Comment | None, upload: Upload
) -> bool:
    """Whether a file may be read that is attached to a readable comment, or else the description.

    Attaching one need not change the text, so it counts as an edit by the text's author.
    """
    if not is_screened(forge.route):
        return True
    hand_over = await asyncio.to_thread(read_hand_over, forge.route)
    is_tasks_issue = isinstance(subject, Issue) and subject.number == forge.route.get("issue")
    if comment is None and isinstance(subject, Issue) and is_tasks_issue and hand_over.digest:
        # Its time is not enough, because a file can be uploaded long before it is attached.
        original = hand_over.find_original(subject)
        if original is None or (upload.key, upload.name) not in original.attachments:
            return False
    screen = _Screen(forge, hand_over)
    edits = [Edit(upload.time)]
    if comment is None:
        return await screen.admits(subject.author, edits, is_by_bot=subject.is_by_bot)
    edits.append(Edit(comment.updated))
    return await screen.admits(comment.author, edits, is_by_bot=comment.is_bot)


async def hides_checks(forge: Forge, pull: Pull | None) -> bool:
    """Whether the checks are hidden, because a non-writer can change their names and logs.

    That is so for their own commits: from a fork, or pushed to Gitea without a branch.
    """
    if pull is None or not is_screened(forge.route) or (pull.branch and not pull.is_fork):
        return False
    return pull.is_by_bot or not await _is_writer(forge, pull.author)


class _Screen:
    """The rules for one command of a task or follow-up turn."""

    def __init__(self, forge: Forge, hand_over: HandOver) -> None:
        self._forge = forge
        self._route = forge.route
        self._hand_over = hand_over

    async def admits_description(self, subject: Issue | Pull) -> bool:
        """Whether the title and description may be read. Raises `ForgeError` in an outage."""
        is_by_bot = subject.is_by_bot
        if isinstance(subject, Pull):
            if is_followed_up(self._route, subject.number):
                return True
            if not subject.is_fork and find_stem(subject.branch) == self._route["branch"]:
                is_by_bot = False  # the token's account can be one
        history = await self._forge.read_history(subject)
        edits = list(history.edits)
        is_tasks_issue = isinstance(subject, Issue) and subject.number == self._route.get("issue")
        if isinstance(subject, Issue) and is_tasks_issue and self._hand_over.digest:
            if self._hand_over.find_original(subject) is None:
                return False
            # The digest is younger than the hand-over if the agent was offline.
            is_dated = bool(self._hand_over.time)
            return not (is_dated and await self._has_late_edit(edits))
        changed = history.created or subject.updated
        if isinstance(subject, Issue) and not history.created:
            changed = await issue_times.read_last_change(self._forge, subject)
        edits.append(Edit(changed))
        # In an outage, a writer must not be called a stranger.
        await fact_readers.read_writers(self._forge, [subject.author], is_strict=True)
        return await self.admits(subject.author, edits, is_by_bot=is_by_bot)

    async def prepare_reviews(self, pull: Pull, comments: Sequence[Comment]) -> Sequence[Comment]:
        """Return a pull request's comments with their times, and without a stranger's new paths."""
        if await hides_checks(self._forge, pull):
            comments = [self._hide_late_path(comment) for comment in comments]
        return await self._forge.add_review_times(pull, comments)

    async def admits_comment(self, comment: Comment) -> bool:
        edits = [Edit(comment.time)]
        if comment.text:
            edits.append(Edit(comment.updated))
        if comment.edit:
            edits.append(comment.edit)
        return await self.admits(comment.author, edits, is_by_bot=comment.is_bot)

    def _hide_late_path(self, comment: Comment) -> Comment:
        if comment.place and self._hand_over.precedes(comment.time):
            return comment._replace(place="(a file)")
        return comment

    async def admits(self, author: str, edits: Sequence[Edit], *, is_by_bot: bool) -> bool:
        """Whether a text may be read. `edits` include its creation."""
        late = [edit for edit in edits if self._hand_over.precedes(edit.time)]
        if not late and not is_unattended(self._route):
            return True
        if is_by_bot or not await _is_writer(self._forge, author):
            return False
        return not await self._has_late_edit([edit for edit in late if edit.editor])

    async def _has_late_edit(self, edits: Sequence[Edit]) -> bool:
        """Whether a non-writer has made one of these edits after the hand-over."""
        for edit in edits:
            is_late = self._hand_over.precedes(edit.time)
            if is_late and not await _is_writer(self._forge, edit.editor):
                return True
        return False


async def _is_writer(forge: Forge, login: str) -> bool:
    writers = await fact_readers.read_writers(forge, [login])
    return bool(writers[login])
