"""An issue task's *hand-over*: the `!issue` or label by which a person has vouched for the forge.

The runner keeps it in the conversation's `issue` record. The proxy reads that for each command,
because a new `!issue` can continue a conversation whose proxy still runs.
"""

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from corral.core.ids import hex_id
from corral.core.wire.issues import Assignment, read_time
from corral.runner.forge.facts import TIME_FORMAT, Issue
from corral.runner.forge.routes import ForgeRoute
from corral.runner.storage import records
from corral.runner.storage.directories import Channel


class HandOver(NamedTuple):
    """When a task was handed over, and the text of its issue then. The defaults grant the least."""

    time: str = ""  # by the forge's clock, as that of a `Comment`; empty if it is unknown
    digest: str = ""  # of the task's issue; empty if its author was a writer

    def precedes(self, time: str) -> bool:
        """Whether something at this time may have come later. Forges count whole seconds."""
        return not time or time >= self.time

    def find_original(self, issue: Issue) -> Issue | None:
        """Return the issue without its later attachments, or None if it has changed otherwise."""
        return map_originals(issue).get(self.digest)


def map_originals(issue: Issue) -> dict[str, Issue]:
    """Return the issue as it was before each attachment, and as it is now, by their digests."""
    counts = range(len(issue.attachments) + 1)
    originals = [issue._replace(attachments=issue.attachments[:count]) for count in counts]
    return {digest_issue(original): original for original in originals}


def digest_issue(issue: Issue) -> str:
    """Return a hash of the issue's title, description and attachments."""
    return hex_id("cowboy/issue-text/1", json.dumps([issue.title, issue.body, *issue.attachments]))


def update_record(record: records.Issue, assignment: Assignment) -> records.Issue:
    """Return a conversation's `issue` record with the hand-over that applies after a message.

    Every message of a task has the same one. A reply to an earlier task of the conversation has an
    older one, which changes nothing.
    """
    is_newer = assignment.handed_over_s > read_time(record.get("handed_over_s"))
    if assignment.starts or is_newer or "digest" not in record:
        return {**record, "handed_over_s": assignment.handed_over_s, "digest": assignment.digest}
    return record


def read_hand_over(route: ForgeRoute) -> HandOver:
    """Return the hand-over of the route's task. A missing or damaged record gives the defaults."""
    if "issue_record" not in route:
        return HandOver()
    record = Channel.of_record(Path(route["issue_record"])).find_record(records.ISSUE)
    if record is None or "digest" not in record:
        return HandOver()
    digest = record["digest"]
    if time_s := read_time(record.get("handed_over_s")):
        return HandOver(datetime.fromtimestamp(time_s, UTC).strftime(TIME_FORMAT), digest)
    return HandOver(digest=digest)
