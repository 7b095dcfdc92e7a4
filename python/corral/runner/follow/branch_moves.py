"""Decide whether a pull request's latest commit is where Corral has left its branch. No I/O.

That Corral once pushed the commit is not enough. A colleague can force-push the branch back to it,
to drop the agent's later work, and a turn would then bring that work back.
"""

from collections.abc import Sequence
from dataclasses import replace

from corral.runner.follow.records import FORGE_LAG_MS, PullRecord


def record_push(record: PullRecord, commit: str) -> PullRecord:
    """Return the record after a push of Corral's has left the branch at this commit."""
    return replace(record, own_commit=commit, is_own_commit_replaced=False, is_moved_back=False)


def record_head(record: PullRecord, head: str, pushed: Sequence[str], now_ms: int) -> PullRecord:
    """Return the record after a poll has found the branch at the commit `head`.

    `pushed` has the commits that Corral has tried to push there, oldest first.
    """
    previous = record.snapshot.status.commit if record.snapshot else ""
    if not record.own_commit and previous in pushed:  # release 0.10 stores none
        record = replace(record, own_commit=previous)
    later = pushed
    if record.own_commit in pushed:
        later = pushed[pushed.index(record.own_commit) + 1 :]
    if head in later:
        return record_push(record, head)
    if head not in pushed:
        is_replaced = record.is_own_commit_replaced or previous == record.own_commit
        return replace(record, is_own_commit_replaced=is_replaced, is_moved_back=False)
    if is_at_own_commit(record, head):
        return replace(record, is_moved_back=False)
    may_lag_behind_push = head == previous and now_ms - record.changed_ms < FORGE_LAG_MS
    if record.is_moved_back or may_lag_behind_push:
        return record
    # This commit's problems are news again, even if no poll has seen the one that was dropped.
    reported = [condition for condition in record.reported if not condition.endswith(f":{head}")]
    return replace(record, is_moved_back=True, reported=reported)


def is_at_own_commit(record: PullRecord, head: str) -> bool:
    """Whether the branch has stayed at Corral's last push."""
    return head == record.own_commit and not record.is_own_commit_replaced
