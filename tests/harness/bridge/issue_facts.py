"""Build the facts of an issue task without a ledger."""

from dataclasses import fields
from datetime import UTC, datetime, timedelta

from corral.bridge.ledger.issue_tasks.forge_facts import FollowUp, ForgeFacts
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.bridge.ledger.issue_tasks.states import Cost, TaskFacts
from corral.core.wire.pulls import Checks, PullFacts

NOW = datetime(2027, 1, 9, 7, 0, tzinfo=UTC)
EARLIER = NOW - timedelta(hours=3)
LATER = NOW + timedelta(hours=3)


def make_pull(**changes):
    """Return a pull request that is ready, but for the changes."""
    proof = {"checks": Checks.PASSED, "has_conflict": False, "has_requested_changes": False}
    return PullFacts(**proof | changes)


def make_facts(number=1, *, pull=None, job=None, cost=None, forge=None, **columns):
    """Return a task that has ended well, but for the changes. `forge` has `ForgeFacts`' fields."""
    row = {column.name: "" if column.type is str else None for column in fields(IssueTask)}
    row |= {"task_id": f"task-{number}", "number": number, "accepted_at": EARLIER}
    row |= {"ghost": "scout", "project": "shop", "repository": "r1", "state": "ended"}
    row |= {"reason": "answered" if columns.get("state", "ended") == "ended" else None}
    row |= {"pull_number": number + 100 if pull else None}
    read = {"pull": pull, "read_at": EARLIER, "follow_up": FollowUp.NONE} | (forge or {})
    total = None if cost is None else Cost(cost)
    return TaskFacts(IssueTask(**row | columns), ForgeFacts(**read), job, total)
