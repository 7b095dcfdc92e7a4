"""What the forge says about an issue, and whether its task may start. No I/O."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from corral.core.issue_labels import is_same_label
from corral.core.wire.issues import Assignment, IssueState, Obstacle, PullLink


class IssueFacts(NamedTuple):
    """One issue, as `lookup_main` prints it."""

    state: str = IssueState.UNKNOWN
    title: str = ""
    digest: str = ""  # of its title, description and attachments
    original_digests: Sequence[str] = ()  # the same, without its latest attachments
    is_by_writer: bool = False
    labels: Sequence[str] = ()
    open_pulls: Mapping[str, PullLink] = {}  # by the branches that were asked about
    error: str = ""  # why its state is unknown
    forge_time_s: int = 0  # when it was read, by the forge's clock
    changed_s: int = 0  # as that of an `Entry`
    is_token_refused: bool = False  # that is the `error`
    # As those of an `Entry`:
    closing_pull: PullLink | None = None
    assignees: Sequence[str] = ()
    blockers: Sequence[str] = ()
    is_in_cycle: bool = False


def find_obstacle(assignment: Assignment, facts: IssueFacts, label: str) -> Obstacle | None:
    """Return why the task must not start now. `label` is the project's `issue_label`."""
    if facts.state == IssueState.UNKNOWN:
        return Obstacle.NO_FORGE
    if facts.state != IssueState.OPEN:
        return Obstacle.CLOSED
    if facts.closing_pull or (facts.open_pulls and not assignment.anyway):
        return Obstacle.HAS_PULL
    if assignment.digest not in ("", facts.digest, *facts.original_digests):
        return Obstacle.CHANGED
    if assignment.by_label:
        if not any(is_same_label(label, other) for other in facts.labels):
            return Obstacle.UNLABELLED
        if not facts.is_by_writer:  # its author has lost access, so the task could not read it
            return Obstacle.CHANGED
    return Obstacle.BLOCKED if facts.blockers else None
