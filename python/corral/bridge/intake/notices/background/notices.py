"""Carry out the room notices that list or end background work, and word them.

Each is an ordinary notice in the ledger. After a kill it runs again, and gets the same reports.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from corral.bridge import crashpoints
from corral.bridge.a2a.queries import Queries, Report, Work
from corral.bridge.incoming import NoticeKind
from corral.bridge.intake.notices.background import rules, texts
from corral.bridge.intake.notices.background.rules import Speaker
from corral.bridge.intake.notices.command_replies import NO_REQUESTS
from corral.bridge.intake.rooms.visibility import sent_ms
from corral.bridge.ledger.background import SQL, Conversation
from corral.bridge.ledger.spending import costs
from corral.bridge.ledger.transactions import pull_stops
from corral.bridge.limits import Policy
from corral.bridge.matrix.client import MatrixRooms
from corral.bridge.ports import Problem, Unreachable
from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.core.text import join_paragraphs
from corral.core.wire.work import Action, Query

KINDS: Final = (
    NoticeKind.STATUS,
    NoticeKind.NOTHING_TO_CANCEL,
    NoticeKind.END_LOOPS,
    NoticeKind.OVER_BUDGET,
    NoticeKind.ACCESS_LOST,
    NoticeKind.TASK_STOPPED,
    NoticeKind.RETRY_DROPPED,
)
REPLY_WAIT_S: Final = 5.0  # for the ledger to record a reply that may be in the room already
REPLY_POLL_S: Final = 0.1
_CAUSES: Final = {
    NoticeKind.OVER_BUDGET: "A daily budget is used up, so the background work must stop.",
    NoticeKind.ACCESS_LOST: "The background work of someone who has lost access must stop.",
}
_ACTIONS: Final = {
    NoticeKind.END_LOOPS: Action.STOP_LOOPS,
    NoticeKind.TASK_STOPPED: Action.STOP_TASK,
}

Row = Mapping[str, Any]

_log = logs.get(__name__)


@dataclass(frozen=True, kw_only=True)
class WorkNotices:
    """`is_admin` takes a room and a user. `names` has each agent's display name."""

    queries: Queries
    client: MatrixRooms
    policy: Policy
    names: Mapping[str, str]
    is_admin: Callable[[str, str], Awaitable[bool]] | None

    async def check_agent(self, row: Row) -> Problem | None:
        """A task's stop waits for its agent's card, without which it would find no conversation."""
        if row["kind"] != NoticeKind.TASK_STOPPED or await self.queries.cards.find(row["ghost"]):
            return None
        await self._report_silence(row)
        return Unreachable("agent_silent")

    async def _report_silence(self, row: Row) -> None:
        silence = texts.format_silence([row["ghost"]], self.names)
        await self.queries.ledger.execute(SQL["report_silence"], row["notice_id"], silence)

    async def find_conversations(self, row: Row) -> list[Conversation]:
        """Return those that the notice is about. Most notices have none, and ask no agent."""
        is_for_all = row["any_agent"] or row["kind"] == NoticeKind.STATUS
        ghost = None if is_for_all else row["ghost"]
        found = await self.queries.list_conversations(row["room_id"], ghost)
        if row["kind"] in (NoticeKind.END_LOOPS, NoticeKind.OVER_BUDGET):
            found = [one for one in found if one.key == row["context_key"]]
        if row["kind"] == NoticeKind.OVER_BUDGET:
            found = await self._select_for_task(row, found)
        if row["kind"] == NoticeKind.END_LOOPS:
            found = [one for one in found if not one.is_isolated]
        if row["kind"] == NoticeKind.NOTHING_TO_CANCEL:
            found = [one for one in found if not one.is_issue_task]
        if row["kind"] == NoticeKind.ACCESS_LOST:
            found = await self._add_pull_conversations(row, found)
        return [one for one in found if one.ghost in self.names]

    async def _select_for_task(self, row: Row, of_chat: list[Conversation]) -> list[Conversation]:
        """Return the conversation of the notice's task if it is known, and otherwise all.

        The chat's others, such as an issue task's, may be under budgets that are not used up.
        """
        task = (row["ghost"], row["first_job"])
        rows = await self.queries.ledger.fetch(costs.SQL["list_contexts"], *task)
        context_ids = {known["context_id"] for known in rows}
        return [one for one in of_chat if one.context_id in context_ids] or of_chat

    async def _add_pull_conversations(
        self, row: Row, recent: list[Conversation]
    ) -> list[Conversation]:
        """A pull request is followed for longer than its conversation can have background work."""
        owner = (row["ghost"], row["room_id"], row["sender"])
        pulls = await self.queries.ledger.fetch(pull_stops.SQL["contexts"], *owner)
        older = {pull["context_id"] for pull in pulls} - {one.context_id for one in recent}
        return recent + [Conversation(row["ghost"], one, row["room_id"]) for one in sorted(older)]

    async def compose(
        self, row: Row, conversations: list[Conversation], usual: str | None
    ) -> str | Problem | None:
        """Return the notice's text. It is the `usual` one if there is no background work."""
        if row["kind"] == NoticeKind.STATUS:
            return await self._list_work(row, conversations, usual)
        if row["kind"] == NoticeKind.NOTHING_TO_CANCEL:
            return await self._stop_work(row, conversations, usual)
        if row["kind"] == NoticeKind.RETRY_DROPPED:
            return await self._release_task(row, conversations)
        is_new = row["kind"] == NoticeKind.END_LOOPS
        action = await self._choose_action(row)
        report = await self._send_stop(row, action, conversations, everyone=is_new)
        if report.is_pending and action is Action.STOP_TASK:
            await self._report_silence(row)
        if report.is_pending:
            return Unreachable("agent_silent")  # nobody waits for this notice, so it is retried
        if report.silent:
            _log.warning("background work not stopped", kind=row["kind"], room_id=row["room_id"])
        elif not report.work:
            return None
        text = join_paragraphs(
            _CAUSES.get(row["kind"]),
            self._format_fates(row, report.work),
            texts.format_silence(report.silent, self.names),
        )
        if row["kind"] == NoticeKind.OVER_BUDGET and row["first_job"] and row["sender"]:
            stopped = report.work[0].conversation if report.work else conversations[0]
            await costs.report_background_stop(self.queries.ledger, row, stopped.context_id, text)
            return None
        return text

    async def _choose_action(self, row: Row) -> Action:
        """A budget's stop of an unprompted task spares what its owner has requested in the chat."""
        if row["kind"] != NoticeKind.OVER_BUDGET:
            return _ACTIONS.get(row["kind"], Action.STOP)
        if await costs.is_unprompted_task(self.queries.ledger, row["ghost"], row["first_job"]):
            return Action.STOP_TASK
        return Action.STOP

    async def _release_task(self, row: Row, conversations: list[Conversation]) -> Problem | None:
        """A query that names a task tells the runner that no retry of it will come."""
        query = Query(Action.LIST)
        task = row["first_job"]
        report = await self.queries.ask(row["notice_id"], query, conversations, row["sender"], task)
        return Unreachable("agent_silent") if report.is_pending else None

    async def _list_work(
        self, row: Row, conversations: list[Conversation], requests: str | None
    ) -> str:
        report = await self._send_list(row, conversations)
        silence = texts.format_silence(report.silent, self.names)
        if not report.work:
            return join_paragraphs(requests, silence)
        listed = texts.format_list(report.work, self.names, lambda work: self._may_read(row, work))
        return join_paragraphs("" if requests == NO_REQUESTS else requests, listed, silence)

    async def _stop_work(
        self, row: Row, conversations: list[Conversation], usual: str | None
    ) -> str | None:
        speaker = _find_speaker(row)
        listing = await self._send_list(row, conversations)
        chosen = rules.choose_own(listing.work, speaker)
        others = [work for work in listing.work if rules.is_here(work, speaker)]
        everyone = not chosen and bool(others) and await self._is_admin(row)
        targets = [work.conversation for work in (others if everyone else chosen)]
        # An agent that is slow to list its work gets the stop anyway.
        targets += [
            one
            for one in conversations
            if one.ghost in listing.silent and (one.key == speaker.key or not speaker.is_anchored)
        ]
        if not targets:
            return join_paragraphs(usual, texts.NOT_YOURS if others else "")
        if await self._precedes_reply(row):
            return join_paragraphs(usual, texts.TOO_EARLY if chosen else "")

        targets = list(dict.fromkeys(targets))
        stopped = [work for work in listing.work if everyone or work.owner == speaker.user]
        await self._stop_follow_ups(row, targets, stopped)
        report = await self._send_stop(row, Action.STOP, targets, everyone=everyone)
        has_more = any(work.owner == speaker.user and work not in chosen for work in listing.work)
        text = join_paragraphs(
            self._format_fates(row, report.work),
            texts.format_silence(report.silent, self.names),
            texts.ELSEWHERE if has_more and report.work else "",
        )
        return text or usual

    async def _stop_follow_ups(
        self, row: Row, conversations: list[Conversation], listed: list[Work]
    ) -> None:
        """Record the stop first, so that no pull request of that work starts a turn after it."""
        for one in conversations:
            tasks = {(work.entry.task, work.owner) for work in listed if work.conversation == one}
            for task, owner in tasks or [("", row["sender"])]:
                arguments = (one.ghost, one.context_id, task, owner, row["created_at"])
                await self.queries.ledger.execute(pull_stops.SQL["stop_work"], *arguments)
        crashpoint(crashpoints.PULL_STOPPED)

    async def _send_list(self, row: Row, conversations: list[Conversation]) -> Report:
        query = Query(Action.LIST)
        return await self.queries.ask(row["notice_id"], query, conversations, row["sender"])

    async def _send_stop(
        self, row: Row, action: Action, conversations: list[Conversation], *, everyone: bool
    ) -> Report:
        query = Query(
            action=action,
            everyone=everyone,
            before_ms=round(row["created_at"].timestamp() * 1000),
            has_lost_access=row["kind"] == NoticeKind.ACCESS_LOST,
        )
        task = row["first_job"] or ""
        report = await self.queries.ask(row["notice_id"], query, conversations, row["sender"], task)
        if report.work:
            crashpoint(crashpoints.WORK_STOPPED)
        return report

    async def _precedes_reply(self, row: Row) -> bool:
        """Whether the stop was written before its sender's last reply, and so meant the request."""
        ledger = self.queries.ledger
        arguments = (row["room_id"], row["sender"], row["notice_id"])
        for _ in range(round(REPLY_WAIT_S / REPLY_POLL_S)):
            reply = await ledger.fetchrow(SQL["last_reply"], *arguments)
            if reply is None:
                return False
            if reply["posted_at"] is not None:
                stop_ms = await self._read_time_ms(row["ghost"], row["room_id"], row["reply_to"])
                reply_ms = await self._read_time_ms(
                    reply["ghost"], row["room_id"], reply["event_id"]
                )
                return stop_ms < reply_ms if stop_ms and reply_ms else bool(reply["is_later"])
            await asyncio.sleep(REPLY_POLL_S)
        return True

    async def _read_time_ms(self, ghost: str, room_id: str, event_id: str | None) -> int:
        """Return 0 if the homeserver does not say when the event was sent."""
        event = await self.client.event(ghost, room_id, event_id) if event_id else None
        return sent_ms(event) if isinstance(event, dict) else 0

    async def _is_admin(self, row: Row) -> bool:
        return self.is_admin is not None and await self.is_admin(row["room_id"], row["sender"])

    def _may_read(self, row: Row, work: Work) -> bool:
        refusal = self.policy.access_refusal(row["sender"], row["room_id"], work.conversation.ghost)
        is_allowed = refusal is None and row["kind"] != NoticeKind.ACCESS_LOST
        return is_allowed and rules.may_read(work, _find_speaker(row))

    def _format_fates(self, row: Row, stopped: list[Work]) -> str:
        return texts.format_fates(stopped, lambda work: self._may_read(row, work))


def _find_speaker(row: Row) -> Speaker:
    key = row["context_key"] or row["room_id"]
    return Speaker(row["sender"], key, rules.is_anchored(key, row["reply_to"], row["thread_root"]))
