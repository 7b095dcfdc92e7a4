"""`!issue`: ask the agent's runner about the issues, and accept a task for each that can have one.

It runs when its room notice is due, and again after a kill.
`ledger.issue_tasks.issue_commands` stores it.
"""

import asyncio
import contextlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

from corral.bridge import crashpoints, ids, ports
from corral.bridge.a2a.queries import Queries, build_query, read_reply
from corral.bridge.chat import issue_replies
from corral.bridge.connection import Connection
from corral.bridge.context_keys import add_branch
from corral.bridge.domain import Reason
from corral.bridge.issues.acceptance import Acceptor
from corral.bridge.issues.arguments import Arguments, parse_command
from corral.bridge.issues.looks import IssueLooks
from corral.bridge.issues.placement import Placement, place_issues
from corral.bridge.ledger.issue_tasks import blockers
from corral.bridge.ledger.issue_tasks.issue_commands import SQL
from corral.bridge.ledger.issue_tasks.issues import IssueRequest
from corral.bridge.ledger.queue import unprompted
from corral.bridge.limits import Policy
from corral.bridge.matrix.chats import describe_query
from corral.bridge.matrix.directory import Room, RoomDirectory
from corral.bridge.matrix.homes import list_same_home
from corral.core.crashpoints import crashpoint
from corral.core.ids import hex_id
from corral.core.wire import issues as wire
from corral.core.wire.chats import Chat
from corral.core.wire.issue_looks import LookQuery
from corral.core.wire.issues import Entry, IssueState, Report

ANNOUNCE_AFTER_S: Final = 30.0
TIMEOUT_S: Final = 3_600.0
RETRY_S: Final = 0.5
QUERIES_MAX: Final = 3  # a runner that is killed fails the query that it has

Row = Mapping[str, Any]


class _Findings(NamedTuple):
    """What the runner says about a command's issues. `reports` are by project."""

    chat: Report  # about the chat's own project
    placement: Placement
    reports: Mapping[str, Report]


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
        findings = await self._wait_for_findings(row, room, arguments)
        if isinstance(findings, str):
            return await self._refuse(row, findings)
        if findings.chat.refusal and findings.reports.keys() <= {findings.chat.project}:
            return await self._refuse(row, findings.chat.refusal)
        if self.policy.access_refusal(row["sender"], row["room_id"], row["ghost"]):
            return await self._refuse(row, issue_replies.NO_ACCESS)
        return await self._accept(row, arguments, findings)

    async def _refuse(self, row: Row, text: str) -> str | None:
        await self.queries.ledger.execute(SQL["finish"], row["notice_id"], text)
        return await self._read_reply(row)

    async def _read_reply(self, row: Row) -> str | None:
        """A stop may have replied first."""
        stored = await self.queries.ledger.fetchrow(SQL["read"], row["notice_id"])
        reply: str | None = stored["body"]
        return reply

    async def _wait_for_findings(
        self, row: Row, room: Room, arguments: Arguments
    ) -> _Findings | str:
        """Return the findings or a refusal. The sender is told if that takes long."""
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

    async def _ask_agent(self, row: Row, room: Room, arguments: Arguments) -> _Findings | str:
        ghost = row["ghost"]
        if ghost not in self.names:
            return issue_replies.UNABLE
        card = await self.queries.cards.wait_for(ghost)
        if not card.issue_processes:
            return issue_replies.UNABLE

        key = _find_chat_key(row)
        conversation = await self._wait_for_project(row, key)
        chat = describe_query(ghost, key, row["room_id"], room, conversation["lineage"] or "")
        context_id = conversation["context_id"]
        numbers = dict.fromkeys(reference.number for reference in arguments.issues)
        report = await self._query(row, chat, context_id, numbers)
        if report is None:
            return issue_replies.SILENT
        if refusal := await self._check_choice(row, report):
            return refusal
        placement = place_issues(arguments, report)
        reports = {}
        for project, placed in placement.projects.items():
            found: Report | None = report
            if project != report.project:
                found = await self._query(row, chat, context_id, placed, project)
            if found is None:
                return issue_replies.SILENT
            reports[project] = await self._add_other_pulls(row, found)
        return _Findings(report, placement, reports)

    async def _add_other_pulls(self, row: Row, report: Report) -> Report:
        """Have the forge asked about the pull requests of other agents' tasks for these issues.

        Those need not say that they close one. Without a response, each start asks again.
        """
        numbers = [one.number for one in report.entries if not one.closing_pull]
        async with self.queries.ledger.connection() as connection:
            pulls = await blockers.list_other_pulls(
                connection, row["ghost"], report.repository, numbers
            )
        if not pulls:
            return report
        query = LookQuery(report.project, report.repository, pulls)
        found = await IssueLooks(self.queries).look(row["ghost"], row["sender"], query) or Report()
        closing = {one.number: one.closing_pull for one in found.entries}
        entries = [
            replace(one, closing_pull=closing.get(one.number, one.closing_pull))
            for one in report.entries
        ]
        return replace(report, entries=tuple(entries))

    async def _check_choice(self, row: Row, report: Report) -> str | None:
        """Return a refusal if a `!project` or `!model` in the same message may have failed."""
        job_id = ids.job(row["reply_to"], row["ghost"])
        job = await self.queries.ledger.fetchrow(SQL["choice"], job_id)
        if job is None:
            return None
        if report.refused_choices is None:
            return issue_replies.CHOICE_UNKNOWN
        if job["reason"] != Reason.ANSWERED or job_id in report.refused_choices:
            return issue_replies.NOT_CHOSEN
        return None

    async def _query(
        self,
        row: Row,
        chat: Chat,
        context_id: str | None,
        numbers: Iterable[int],
        other_project: str = "",
    ) -> Report | None:
        identity = [row["notice_id"], context_id or "", chat.encode()]
        if other_project:
            identity.append(other_project)
        for attempt in range(QUERIES_MAX):
            submission = build_query(
                row["ghost"],
                row["sender"],
                wire.encode_query(list(numbers), other_project),
                chat,
                message_id=hex_id("corral.bridge.issue-query/1", *identity, str(attempt)),
                context_id=context_id,
            )
            if report := wire.decode_report(read_reply(await self.queries.exchange(submission))):
                return report
            await asyncio.sleep(RETRY_S * attempt)
        return None

    async def _wait_for_project(self, row: Row, key: str) -> Row:
        """Return the chat's conversation, once earlier choices for its tasks have taken effect."""
        while True:
            conversation: Row = await self.queries.ledger.fetchrow(
                SQL["conversation"], key, row["ghost"], row["created_at"]
            )
            if not conversation["changes_project"]:
                return conversation
            await asyncio.sleep(RETRY_S)

    async def _accept(self, row: Row, arguments: Arguments, findings: _Findings) -> str | None:
        ledger = self.queries.ledger
        tasks = await ledger.fetch(SQL["list_rooms"], row["sender"])
        rooms = {task["room_id"] for task in tasks}
        home = await list_same_home(self.directory, row["room_id"], rooms)
        async with unprompted.open_locked(ledger) as connection:
            stored = await connection.fetchrow(SQL["read"], row["notice_id"])
            if stored["command"] is not None:
                outcome = await _accept_issues(
                    connection, row, findings, stored["age_s"], home, self.names
                )
                reply = issue_replies.format_reply(
                    outcome, arguments.mentioned, findings.chat.model
                )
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
    connection: Connection,
    row: Row,
    findings: _Findings,
    age_s: float,
    home: set[str],
    names: Mapping[str, str],
) -> issue_replies.Outcome:
    outcome = issue_replies.Outcome()
    for why, numbers in findings.placement.refused.items():
        for number in numbers:
            outcome.refuse(why, number)
    for project, placed in findings.placement.projects.items():
        report = _date_back(findings.reports[project], age_s)
        entries = {entry.number: entry for entry in report.entries}
        other_project = "" if project == findings.chat.project else project
        acceptor = Acceptor(
            connection=connection,
            outcome=outcome,
            home=home,
            names=names,
            other_project=other_project,
            url=report.url,
        )
        for number, instructions in placed.items():
            entry = entries.get(number) or Entry(number=number, state=IssueState.UNKNOWN)
            if reason := report.refusal or issue_replies.explain_entry(entry, report.forge_time_s):
                outcome.refuse(reason, number, other_project)
                continue
            request = _build_request(row, report, entry, instructions, other_project)
            anyway = (project, number) in findings.placement.anyway
            await acceptor.accept(replace(request, anyway=anyway), entry)
        if report.suggests_check and project in outcome.taken:
            outcome.without_check.append(project)
    return outcome


def _build_request(
    row: Row, report: Report, entry: Entry, instructions: str, other_project: str
) -> IssueRequest:
    """The source names another project, because its issue may have the same number."""
    return IssueRequest(
        source=f"{row['reply_to']} {other_project}".rstrip(),
        ghost=row["ghost"],
        project=report.project,
        repository=report.repository,
        number=entry.number,
        owner=row["sender"],
        room_id=row["room_id"],
        thread_root=row["thread_root"],
        context_key=_find_chat_key(row),
        plain=row["plain"],
        title=entry.title,
        digest=entry.digest,
        handed_over_s=report.forge_time_s,
        instructions=instructions,
        model=report.model,
        has_comments=report.has_comments,
    )


def _find_chat_key(row: Row) -> str:
    """As a reply to a task's message, the command still belongs to the chat."""
    return add_branch(row["context_key"] or row["room_id"], "")
