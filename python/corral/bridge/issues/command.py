"""`!issue`: ask the agent's runner about the issues, and accept a task for each that can have one.

It runs when its room notice is due, and again after a kill.
`ledger.issue_tasks.issue_commands` stores it.
"""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from corral.bridge import crashpoints, ports
from corral.bridge.a2a import content
from corral.bridge.a2a.queries import Queries
from corral.bridge.chat import issue_replies
from corral.bridge.connection import Connection
from corral.bridge.context_keys import add_branch
from corral.bridge.issues.arguments import Arguments, parse_command
from corral.bridge.ledger.issue_tasks import issues
from corral.bridge.ledger.issue_tasks.issue_commands import SQL
from corral.bridge.ledger.issue_tasks.issues import Acceptance, IssueRequest
from corral.bridge.ledger.queue import unprompted
from corral.bridge.limits import Policy
from corral.bridge.matrix.chats import describe_room, identify_place
from corral.bridge.matrix.directory import Room, RoomDirectory
from corral.bridge.matrix.homes import list_same_home
from corral.core.crashpoints import crashpoint
from corral.core.ids import hex_id
from corral.core.wire import issues as wire
from corral.core.wire.issues import Entry, IssueState, Report

ANNOUNCE_AFTER_S: Final = 30.0
TIMEOUT_S: Final = 3_600.0
RETRY_S: Final = 0.5
QUERIES_MAX: Final = 3  # a runner that is killed fails the query that it has

Row = Mapping[str, Any]


@dataclass(frozen=True, kw_only=True)
class IssueCommand:
    """Carries out `!issue`. `names` has each agent's display name."""

    queries: Queries
    directory: RoomDirectory
    policy: Policy
    names: Mapping[str, str]

    async def run(self, row: Row) -> str | ports.Problem | None:
        """Return the reply, once it is stored."""
        arguments = parse_command(row["command"])
        if isinstance(arguments, str):
            return await self._refuse(row, arguments)
        if row["any_agent"]:
            return await self._refuse(row, issue_replies.WHICH_AGENT)
        room = await self.directory.get(row["room_id"], 0.0)  # who is there decides the home
        if not isinstance(room, Room):
            return room
        report = await self._wait_for_report(row, room, arguments)
        if isinstance(report, str):
            return await self._refuse(row, report)
        if report.refusal:
            return await self._refuse(row, report.refusal)
        if self.policy.access_refusal(row["sender"], row["room_id"], row["ghost"]):
            return await self._refuse(row, issue_replies.NO_ACCESS)
        return await self._accept(row, arguments, report)

    async def _refuse(self, row: Row, text: str) -> str | None:
        await self.queries.ledger.execute(SQL["finish"], row["notice_id"], text)
        return await self._read_reply(row)

    async def _read_reply(self, row: Row) -> str | None:
        """A stop may have replied first."""
        stored = await self.queries.ledger.fetchrow(SQL["read"], row["notice_id"])
        reply: str | None = stored["body"]
        return reply

    async def _wait_for_report(self, row: Row, room: Room, arguments: Arguments) -> Report | str:
        """Return the report or a refusal. The sender is told if that takes long."""
        name = self.names.get(row["ghost"], row["ghost"])
        asking = asyncio.create_task(self._ask_agent(row, room, arguments))
        try:
            await asyncio.wait([asking], timeout=ANNOUNCE_AFTER_S)
            if not asking.done():
                text = issue_replies.WAITS_FOR_AGENT.format(name=name)
                await self.queries.ledger.execute(SQL["announce_wait"], row["notice_id"], text)
            with contextlib.suppress(TimeoutError):
                result = await asyncio.wait_for(asking, TIMEOUT_S)
                return result.format(name=name) if isinstance(result, str) else result
            return issue_replies.SILENT.format(name=name)
        finally:
            asking.cancel()

    async def _ask_agent(self, row: Row, room: Room, arguments: Arguments) -> Report | str:
        ghost = row["ghost"]
        if ghost not in self.names:
            return issue_replies.UNABLE
        card = await self.queries.cards.find(ghost)
        while card is None:
            await asyncio.sleep(RETRY_S)
            card = await self.queries.cards.find(ghost)
        if not card.issue_processes:
            return issue_replies.UNABLE

        key = _find_chat_key(row)
        conversation = await self._wait_for_project(row, key)
        chat = replace(
            describe_room(row["room_id"], room),
            steer=True,
            group=not room.has_one_person,
            place=identify_place(ghost, key),
            lineage=conversation["lineage"] or "",
        )
        numbers = list(dict.fromkeys(reference.number for reference in arguments.references))
        context_id = conversation["context_id"]
        identity = (row["notice_id"], context_id or "", chat.encode())
        for attempt in range(QUERIES_MAX):
            submission = ports.Submission(
                agent=ghost,
                message_id=hex_id("corral.bridge.issue-query/1", *identity, str(attempt)),
                context_id=context_id,
                task_id=None,
                text=wire.encode_query(numbers),
                user=row["sender"],
                chat=chat,
            )
            if report := _read_report(await self.queries.exchange(submission)):
                return report
            await asyncio.sleep(RETRY_S * attempt)
        return issue_replies.SILENT

    async def _wait_for_project(self, row: Row, key: str) -> Row:
        """Return the chat's conversation, once an earlier `!project` or `!model` has run."""
        while True:
            conversation: Row = await self.queries.ledger.fetchrow(
                SQL["conversation"], key, row["ghost"], row["created_at"]
            )
            if not conversation["changes_project"]:
                return conversation
            await asyncio.sleep(RETRY_S)

    async def _accept(self, row: Row, arguments: Arguments, report: Report) -> str | None:
        ledger = self.queries.ledger
        tasks = await ledger.fetch(SQL["list"], row["room_id"], row["sender"])
        rooms = {task["room_id"] for task in tasks}
        home = await list_same_home(self.directory, row["room_id"], rooms)
        async with unprompted.open_locked(ledger) as connection:
            stored = await connection.fetchrow(SQL["read"], row["notice_id"])
            if stored["command"] is not None:
                report = _date_back(report, stored["age_s"])
                reply = await _accept_issues(connection, row, arguments, report, home)
                await connection.execute(SQL["finish"], row["notice_id"], reply)
                crashpoint(crashpoints.ISSUE_COMMAND_WRITTEN)
        crashpoint(crashpoints.ISSUE_COMMAND_COMMITTED)
        return await self._read_reply(row)


def _date_back(report: Report, age_s: float) -> Report:
    """Return the report with the forge's time at which the command was written.

    The bridge or the agent may have been offline since. Only a duration passes from our clock to
    the forge's, so the two need not agree.
    """
    age_s = min(max(age_s, 0), report.forge_time_s)
    return replace(report, forge_time_s=report.forge_time_s - int(age_s))


async def _accept_issues(
    connection: Connection, row: Row, arguments: Arguments, report: Report, home: set[str]
) -> str:
    """Return the reply. It has details only of the tasks in the rooms of this `home`."""
    entries = {entry.number: entry for entry in report.entries}
    taken = []
    refused = defaultdict(list)
    numbers = []
    for reference in arguments.references:
        if reference.may_be_in(report.url):
            numbers.append(reference.number)
        else:
            refused[issue_replies.OTHER_REPOSITORY].append(reference.number)
    for number in dict.fromkeys(numbers):
        entry = entries.get(number) or Entry(number=number, state=IssueState.UNKNOWN)
        if reason := issue_replies.explain_entry(entry, report.forge_time_s):
            refused[reason].append(number)
            continue
        request = _build_request(row, report, entry, arguments.instructions)
        verdict, task = await issues.accept(connection, request)
        if verdict is Acceptance.FULL:
            refused[issue_replies.FULL.format(limit=issues.WAITING_MAX)].append(number)
        elif verdict is Acceptance.OPEN and task and task.room_id in home:
            refused[issue_replies.HAS_TASK].append(number)
        elif verdict is Acceptance.OPEN:
            refused[issue_replies.TAKEN_ELSEWHERE].append(number)
        else:
            continues = verdict is Acceptance.CONTINUED
            taken.append(issue_replies.format_taken(entry, continues=continues))
    return issue_replies.format_reply(report.project, taken, refused, report.model)


def _build_request(row: Row, report: Report, entry: Entry, instructions: str) -> IssueRequest:
    return IssueRequest(
        source=row["reply_to"],
        ghost=row["ghost"],
        project=report.project,
        repository=report.repository,
        number=entry.number,
        owner=row["sender"],
        room_id=row["room_id"],
        thread_root=row["thread_root"],
        context_key=_find_chat_key(row),
        plain=row["plain"],
        digest=entry.digest,
        handed_over_s=report.forge_time_s,
        instructions=instructions,
        model=report.model,
    )


def _find_chat_key(row: Row) -> str:
    """As a reply to a task's message, the command still belongs to the chat."""
    return add_branch(row["context_key"] or row["room_id"], "")


def _read_report(view: ports.TaskView | None) -> Report | None:
    if view is None or view.state is not ports.TaskState.COMPLETED:
        return None
    text, _ = content.compose_reply(view.text, view.artifacts)
    return wire.decode_report(text)
