"""Queue a notice about issue tasks. It is committed with the change that it reports."""

from collections import defaultdict
from collections.abc import Sequence

from corral.bridge import ids
from corral.bridge.connection import Connection
from corral.bridge.incoming import NoticeKind
from corral.bridge.ledger.issue_tasks.issue_runs import SQL
from corral.bridge.ledger.issue_tasks.issues import IssueTask


def group_by_chat(tasks: Sequence[IssueTask]) -> list[list[IssueTask]]:
    groups = defaultdict(list)
    for task in sorted(tasks, key=lambda task: task.accepted_at):
        groups[task.room_id, task.owner].append(task)
    return list(groups.values())


async def add_notice(
    connection: Connection,
    tasks: Sequence[IssueTask],
    subject: str,
    text: str,
    *,
    rings: bool = False,
) -> None:
    """Queue a notice about tasks of one owner in one room, in their thread if they share one."""
    first = tasks[0]
    shares_thread = all(task.thread_root == first.thread_root for task in tasks)
    await connection.execute(
        SQL["add_notice"],
        ids.room_notice(NoticeKind.SCHEDULE, f"issues {subject}", first.ghost),
        first.room_id,
        first.ghost,
        first.owner,
        first.thread_root if shares_thread else None,
        text,
        rings,
    )
