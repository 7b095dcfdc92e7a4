"""`!issues`: the home's issue tasks, from the ledger alone."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

from corral.bridge.issues import details, lists, rows
from corral.bridge.issues.arguments import ALL
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.issue_tasks import overview
from corral.bridge.ledger.issue_tasks.issues import IssueTask, IssueTaskState
from corral.bridge.ledger.issue_tasks.overview import SQL, Issue
from corral.bridge.limits import Policy
from corral.bridge.matrix.directory import RoomDirectory
from corral.bridge.matrix.homes import list_same_home
from corral.core.text import join_paragraphs

DETAILS_MAX: Final = 3  # more issues get a list

Row = Mapping[str, Any]


@dataclass(frozen=True, kw_only=True)
class IssueOverview:
    """Replies to `!issues`. `names` has each agent's display name."""

    ledger: Ledger
    directory: RoomDirectory
    policy: Policy
    names: Mapping[str, str]
    time_zone: str

    async def compose(self, notice: Row) -> str:
        selection = notice["selection"] or ""
        numbers = [int(word) for word in selection.split() if word != ALL]
        found = await self._read_tasks(notice, numbers)
        async with self.ledger.connection() as connection:
            facts = await overview.read_facts(connection, list(map(IssueTask.of, found)))
        now = datetime.now(UTC)
        issues = overview.group_issues(facts, now, self.time_zone)
        if not numbers:
            return lists.format_list(issues, self.names, now, shows_all=selection == ALL)

        known = {issue.current.task.number for issue in issues}
        offer = details.offer_command([number for number in numbers if number not in known])
        if len(issues) > DETAILS_MAX:
            listed = lists.format_list(issues, self.names, now, shows_all=True)
            return join_paragraphs(listed, offer)
        texts = [details.format_details(one, self.names, now, self.time_zone) for one in issues]
        notes = [rows.ESTIMATES] if any(issue.cost for issue in issues) else []
        if len(issues) == 1:
            notes.append(await self._link_task(notice, issues[0], found))
        elif issues:  # also one number in several projects
            notes.append(details.ELSEWHERE)
        return join_paragraphs(*texts, offer, " ".join(notes).strip())

    async def _read_tasks(self, notice: Row, numbers: Sequence[int]) -> list[Row]:
        """Return the tasks of the room's home, with agents that the sender may use."""
        room_id, sender = notice["room_id"], notice["sender"]
        found = await self.ledger.fetch(SQL["list"], room_id, sender, numbers or None)
        home = await list_same_home(self.directory, room_id, {row["room_id"] for row in found})
        ghosts = {row["ghost"] for row in found}
        allowed = {one for one in ghosts if not self.policy.access_refusal(sender, room_id, one)}
        return [row for row in found if row["room_id"] in home and row["ghost"] in allowed]

    async def _link_task(self, notice: Row, issue: Issue, found: Sequence[Row]) -> str:
        """Let a reply to the notice reach the task if it may, and return what a reply does.

        Only the owner gets this way in: anybody else must be able to read one of its messages.
        """
        task = issue.current.task
        row = next(row for row in found if row["task_id"] == task.task_id)
        is_here = (task.room_id, task.ghost) == (notice["room_id"], notice["ghost"])
        key = None
        if issue.current.precedes_guest:
            note = ""
        elif not row["has_conversation"]:
            note = details.NOT_STARTED if is_here and task.state != IssueTaskState.ENDED else ""
        elif is_here and task.owner == notice["sender"]:
            key, note = task.context_key, details.REACHES
        else:
            note = details.ELSEWHERE
        if is_here:
            await self.ledger.execute(SQL["link"], notice["notice_id"], task.task_id, key)
        return note
