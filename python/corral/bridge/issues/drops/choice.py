"""Choose the tasks that a `!drop` means, and stop them in the same transaction."""

from collections.abc import Mapping, Sequence
from typing import Any

from corral.bridge import crashpoints
from corral.bridge.chat import drop_texts
from corral.bridge.chat.drop_arguments import DropArguments
from corral.bridge.incoming import RoomNotice
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.issue_tasks.drops import SQL
from corral.bridge.ledger.issue_tasks.issues import IssueTask
from corral.bridge.ledger.queue import unprompted
from corral.bridge.ledger.transactions import stops
from corral.bridge.matrix.directory import RoomDirectory
from corral.bridge.matrix.homes import list_same_home
from corral.core.crashpoints import crashpoint

Row = Mapping[str, Any]


async def begin_drop(ledger: Ledger, directory: RoomDirectory, notice: Row) -> str | None:
    """Return a refusal, or None once the drop has its tasks. A repeat changes nothing."""
    notice_id = notice["notice_id"]
    rooms = {row["room_id"] for row in await ledger.fetch(SQL["list_candidates"], notice_id)}
    home = await list_same_home(directory, notice["room_id"], rooms)
    async with unprompted.open_locked(ledger) as connection:
        drop = await connection.fetchrow(SQL["read"], notice_id)
        if drop["task_ids"] is not None or not drop["is_open"]:
            return None
        rows = await connection.fetch(SQL["list_candidates"], notice_id)
        visible = [IssueTask.of(row) for row in rows if row["room_id"] in home]
        if not notice["any_agent"]:
            visible = [task for task in visible if notice["ghost"] in task.agents] or visible
        tasks = [task for task in visible if _may_stop(task, notice, by_power=drop["by_power"])]
        if refusal := _explain_refusal(drop["number"], visible, tasks):
            return refusal
        for task in list_conversations(tasks):
            await stops.stop_conversation(connection, _build_stop(notice, task), task)
        task_ids = [task.task_id for task in tasks]
        await connection.execute(SQL["begin"], notice_id, task_ids, len(tasks) < len(visible))
        crashpoint(crashpoints.DROP_BEGIN_WRITTEN)
    crashpoint(crashpoints.DROP_BEGUN)
    return None


def list_conversations(tasks: Sequence[IssueTask]) -> list[IssueTask]:
    """Return the latest task of each conversation. `tasks` are in the order of acceptance."""
    return list({(task.ghost, task.context_id): task for task in tasks}.values())


def _may_stop(task: IssueTask, notice: Row, *, by_power: bool) -> bool:
    if task.owner == notice["sender"]:
        return True
    return by_power and task.room_id == notice["room_id"]


def _explain_refusal(number: int, visible: Sequence[IssueTask], tasks: Sequence[IssueTask]) -> str:
    if not tasks:
        text = drop_texts.NOT_YOURS if visible else drop_texts.NO_TASK
        return text.format(number=number)
    if not frozenset.intersection(*(task.agents for task in tasks)):
        return drop_texts.WHICH_AGENT.format(number=number)
    projects = sorted({task.project for task in tasks})
    if len(projects) > 1:
        choices = [f"`{DropArguments(number, project).format_command()}`" for project in projects]
        return drop_texts.WHICH_PROJECT.format(number=number, choices=" or ".join(choices))
    return ""


def _build_stop(notice: Row, task: IssueTask) -> RoomNotice:
    """Return the stop that a reply to the task would have been."""
    return RoomNotice(
        notice_id=f"{notice['notice_id']} {task.task_id}",
        kind=notice["kind"],
        room_id=task.room_id,
        ghost=task.ghost,
        sender=notice["sender"],
        reply_to=notice["reply_to"],
        thread_root=task.thread_root,
    )
