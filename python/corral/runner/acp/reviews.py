"""Notice that an agent's last calls failed because their automatic review did.

The model then gives up in its own words, and the agent reports a regular end.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from corral.runner.vendors.registry import VENDORS
from corral.runner.vendors.work_signs import Review

_READS: Final = ("read", "search", "think")  # these need no review, so they prove nothing
_CHANGES: Final = ("edit", "delete", "move")


class ReviewFailure(NamedTuple):
    """The error of the last review, and whether the turn had made progress before."""

    error: str
    made_progress: bool


class ReviewWatch:
    """The reviews of one prompt, and of the turns that the agent starts after it.

    The model still works during such an outage, and may look around in each attempt. So only an
    approved call or a changed file counts as progress, and only before the first failed review.
    """

    def __init__(self) -> None:
        self._failed: Review | None = None
        self._has_failed = False
        self._made_progress = False
        self._change_id: object = ""
        self._is_cancelled = False

    def update(self, update: Mapping[str, Any]) -> None:
        for vendor in VENDORS:
            if review := vendor.read_review(update):
                self._apply_review(review)
                return
        call_id = update.get("toolCallId")
        if update.get("sessionUpdate") == "tool_call" and update.get("kind") not in _READS:
            if self._failed is not None and call_id != self._failed.call_id:
                self._failed = None  # the model has gone on
            if update.get("kind") in _CHANGES:
                self._change_id = call_id
        if update.get("status") == "completed" and call_id == self._change_id:
            self._note_progress()

    def cancel(self) -> None:
        """Report nothing further, because work that was stopped must not be retried."""
        self._is_cancelled = True

    def take_failure(self) -> ReviewFailure | None:
        """Call it when a turn ends."""
        failure = None
        if self._failed is not None and not self._is_cancelled:
            failure = ReviewFailure(self._failed.error, self._made_progress)
        self._failed = None
        self._has_failed = False
        self._made_progress = False
        return failure

    def _apply_review(self, review: Review) -> None:
        self._failed = None
        if review.error:
            self._failed = review
            self._has_failed = True
        elif review.is_approved:
            self._note_progress()

    def _note_progress(self) -> None:
        if not self._has_failed:
            self._made_progress = True
