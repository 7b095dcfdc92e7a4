"""Deliver the ledger's room notices: welcomes, command replies, waiting signs and alerts.

The process that accepts transactions sends them. A notice's id is its Matrix transaction id, and
the room is searched for it first, so a kill causes no second notice.
"""

import asyncio
import time
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import Any, Final

from corral.bridge import crashpoints, periodic
from corral.bridge.a2a.agent_cards import AgentCards
from corral.bridge.domain import DELIVERY_BUDGET_S
from corral.bridge.incoming import SIDE_NOTES, NoticeKind
from corral.bridge.intake.notices import command_replies, named_messages
from corral.bridge.intake.notices.background import notices as work_notices
from corral.bridge.intake.notices.background.notices import WorkNotices
from corral.bridge.intake.notices.command_replies import AgentProfile, Invocation
from corral.bridge.intake.notices.issue_overview import IssueOverview
from corral.bridge.intake.notices.pull_overview import PullOverview
from corral.bridge.intake.rooms.lookups import Lookups
from corral.bridge.issues.command import IssueCommand
from corral.bridge.issues.drops.command import DropCommand
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.issue_tasks import issue_commands
from corral.bridge.ledger.operators import offers
from corral.bridge.ledger.queue import steering
from corral.bridge.ledger.queue.waits import Waits
from corral.bridge.ledger.transactions import pull_stops
from corral.bridge.ledger.transactions.conversations import SQL, Conversations
from corral.bridge.limits import Policy
from corral.bridge.matrix import messages, portals, resend
from corral.bridge.matrix.addresses import resolve_room
from corral.bridge.matrix.client import MatrixRooms
from corral.bridge.matrix.directory import Room, RoomDirectory
from corral.bridge.matrix.render_budget import run_renderer
from corral.bridge.ports import (
    AuthFailed,
    Content,
    Forbidden,
    Joined,
    Limited,
    Place,
    Problem,
    Sent,
    Unreachable,
)
from corral.core import logs
from corral.core.chat import commands
from corral.core.crashpoints import crashpoint

INTERVAL_S: Final = 1.0
RETRY_S: Final = 5.0
SEARCH_TIMEOUT_S: Final = 10.0  # the notices of all rooms wait meanwhile
AGENT_WAIT_S: Final = 0.5  # a notice that needs longer for its agent lets the others pass
BATCH: Final = 16
WAITING_AFTER: Final = timedelta(seconds=1)
BEHIND_QUESTION: Final = (
    "Your message is waiting, because `%s` has not answered an agent's question here yet. "
    "It runs when that request has ended."
)
PURGE_EVERY_S: Final = 3_600.0
LINK_RETENTION: Final = timedelta(days=90)
# These are no final reply to their message.
_PARTIAL_KINDS: Final = (
    NoticeKind.DELAYED,
    NoticeKind.STEERING,
    NoticeKind.THREAD_GAP,
    *SIDE_NOTES,
)

_log = logs.get(__name__)


@dataclass
class RoomNotices:
    """Set `wake` after committing a notice to have it sent at once."""

    ledger: Ledger
    client: MatrixRooms
    directory: RoomDirectory
    policy: Policy
    agents: Mapping[str, AgentProfile]
    wake: asyncio.Event = field(default_factory=asyncio.Event)
    _retry_at_s: dict[str, float] = field(default_factory=dict)
    _purge_at_s: float = 0.0
    order_per_conversation: bool = False
    waits: Waits = field(default_factory=Waits)
    cards: AgentCards = field(default_factory=AgentCards)
    work: WorkNotices | None = None
    _asking: dict[str, asyncio.Task[str | Problem | None]] = field(default_factory=dict)
    pulls: PullOverview | None = None
    issue_command: IssueCommand | None = None
    drop_command: DropCommand | None = None
    time_zone: str = "UTC"

    async def run(self, active: asyncio.Event) -> None:
        """Deliver notices while `active` is set, until cancelled."""
        try:
            await periodic.repeat(
                self._deliver_due, INTERVAL_S, active=active, wake=self.wake, pace=self.ledger.pace
            )
        finally:
            for task in self._asking.values():
                task.cancel()

    async def _deliver_due(self) -> None:
        now_s = time.monotonic()
        self._retry_at_s = {key: at_s for key, at_s in self._retry_at_s.items() if at_s > now_s}
        await self.ledger.execute(SQL["mark_waiting"], WAITING_AFTER, BATCH)
        await self.ledger.execute(
            SQL["mark_behind_question"], self.order_per_conversation, BEHIND_QUESTION
        )
        await self.ledger.execute(steering.SQL["offer"], steering.OFFER)
        await self.waits.announce(self.ledger)
        for row in await self.ledger.fetch(SQL["due_notices"], list(self._retry_at_s), BATCH):
            await self._deliver(row)
        if now_s >= self._purge_at_s:
            self._purge_at_s = now_s + PURGE_EVERY_S
            await self.ledger.execute(SQL["purge"], LINK_RETENTION)
            await self.ledger.execute(pull_stops.SQL["purge"], LINK_RETENTION)
            await self.ledger.execute(issue_commands.SQL["purge"])

    async def _deliver(self, row: Any) -> None:
        """Perform one notice, and record the outcome unless it must be retried."""
        notice_id = row["notice_id"]
        self._retry_at_s[notice_id] = time.monotonic() + RETRY_S  # also covers an exception
        result = await self._perform(row)
        retryable = isinstance(result, Limited | Unreachable | AuthFailed)
        is_alert = row["kind"] == NoticeKind.ALERT
        if retryable and (is_alert or row["age_s"] < DELIVERY_BUDGET_S):
            asked_s = result.retry_after_ms / 1000 if isinstance(result, Limited) else 0.0
            self._retry_at_s[notice_id] = time.monotonic() + max(RETRY_S, asked_s)
            return
        if is_alert and isinstance(result, Forbidden | None):  # it waits for another room
            await self.ledger.execute(SQL["unaddress_notice"], notice_id)
            return

        crashpoint(crashpoints.ROOM_NOTICE_SENT)
        event_id = result.event_id if isinstance(result, Sent) else None
        # A waiting sign's notice stays open, because the sign must be redacted later.
        is_new_sign = row["kind"] == NoticeKind.WAITING and event_id and not row["event_id"]
        statement = SQL["sign_shown"] if is_new_sign else SQL["notice_done"]
        await self.ledger.execute(statement, notice_id, event_id)
        self._retry_at_s.pop(notice_id, None)
        if code := getattr(result, "code", None):
            _log.info("room notice refused", kind=row["kind"], room_id=row["room_id"], code=code)

    async def _perform(self, row: Any) -> Sent | Joined | Problem | None:
        """Join, redact, react or post, as the notice's kind says. None: nothing was sent."""
        ghost = row["ghost"]
        room_id = row["room_id"]
        txn_id = row["notice_id"]
        match row["kind"]:
            case NoticeKind.FOLLOW:
                return await self.client.accept(ghost, room_id, row["sender"].partition(":")[2])
            case NoticeKind.OFFER if ghost in self.agents:
                return await self._post_offer(row)
            case NoticeKind.WAITING if row["event_id"]:
                return await self.client.redact(ghost, room_id, f"{txn_id}-end", row["event_id"])
            case NoticeKind.WAITING if not self.client.has_spare_rate(ghost):
                return await self._find_sent(row)
            case NoticeKind.WAITING:
                sign = messages.waiting_sign(row["reply_to"])
                return await self._send_once(row, "m.reaction", sign)
        if ghost not in self.agents:
            return None
        text = await self._compose_text(row)
        if not isinstance(text, str):
            return text
        if row["named_jobs"]:
            is_withdrawal = row["kind"] == NoticeKind.WITHDRAWN
            if is_withdrawal and await self.ledger.fetchval(SQL["are_retried"], row["named_jobs"]):
                return await self._find_sent(row)  # it is too late to say that they did not run
            store = Conversations(self.ledger)
            lookups = Lookups(self.client, self.directory, store)
            text += f"\n\n{await named_messages.list_messages(store, lookups, row)}"
        return await self._post(row, text)

    async def _post_offer(self, row: Any) -> Sent | Problem:
        """Store the room first, so that a retry prefers it."""
        ghost = row["ghost"]
        person = row["sender"]
        room_id = await resolve_room(self.client, self.directory, ghost, person, row["room_id"])
        if not isinstance(room_id, str):
            return room_id
        if refusal := self.policy.access_refusal(person, room_id, ghost):
            return Forbidden(refusal)
        await self.ledger.execute(offers.SQL["address"], row["notice_id"], room_id)
        return await self._post({**row, "room_id": room_id}, row["body"])

    async def _post(self, row: Any, text: str) -> Sent | Problem:
        room_id = row["room_id"]
        root = row["thread_root"]
        place = Place(room_id, row["reply_to"] or "", root)
        content = await run_renderer(
            text, lambda: messages.room_notice(text, place, our_id=row["notice_id"])
        )
        if row["kind"] in _PARTIAL_KINDS:
            content = {**content, messages.PARTIAL: True}
        if row["notify"]:
            is_alert = row["kind"] == NoticeKind.ALERT
            content = messages.add_notification(content, row["sender"], plain=is_alert)
        room = await self.directory.get(room_id)
        if not isinstance(room, Room | Forbidden):
            return room
        # A welcome stays a notice: it would reach everyone who writes to the bridged account.
        if isinstance(room, Room) and room.bridged and row["kind"] != NoticeKind.WELCOME:
            content = portals.adapt_content(content, root)
        return await self._send_once(row, "m.room.message", content)

    async def _send_once(self, row: Any, kind: str, content: Content) -> Sent | Problem:
        post = resend.Post(row["ghost"], row["room_id"], row["notice_id"], content, kind)
        if earlier := await self._find_sent(row):
            return earlier
        return await resend.send_once(self.client, post, age_s=None)

    async def _find_sent(self, row: Any) -> Sent | Problem | None:
        """Rely on the transaction id if only the search hangs, or if it fails for an alert.

        The alert may be about this very room.
        """
        try:
            async with asyncio.timeout(SEARCH_TIMEOUT_S):
                result = await resend.find_sent(
                    self.client, row["ghost"], row["room_id"], row["notice_id"], row["age_s"]
                )
            if row["kind"] != NoticeKind.ALERT or not isinstance(result, Unreachable | Limited):
                return result
        except TimeoutError:
            result = Unreachable("timeout")
        return None if await self.client.is_available() else result

    async def _compose_text(self, row: Any) -> str | Problem | None:
        """Return the notice's Markdown, or None if it has nothing to post."""
        if self.issue_command is not None and row["command"] is not None:
            return await self._wait_for_agents(row, self.issue_command.run)
        if self.drop_command is not None and row["kind"] == NoticeKind.DROP:
            return await self._wait_for_agents(row, self.drop_command.run)
        if row["body"] is not None:
            if asking := self._asking.pop(row["notice_id"], None):  # it has its reply, or a stop's
                asking.cancel()
            return str(row["body"])
        if row["kind"] == NoticeKind.DELAYED:
            text = await self.waits.compose_notice(self.ledger, row["notice_id"])
            # Replies go first when an account is short of events.
            if text and not self.client.has_spare_rate(row["ghost"]):
                return Limited(retry_after_ms=0)
            return text
        if self.work is not None and row["kind"] in work_notices.KINDS:
            return await self._wait_for_agents(row, partial(self._compose_with_work, self.work))
        if self.pulls is not None and row["kind"] == NoticeKind.PULLS:
            return await self._wait_for_agents(row, self.pulls.compose)
        if row["kind"] == commands.ISSUES.name:
            return await self._list_issues(row)
        return await self._compose_usual(row)

    async def _list_issues(self, row: Any) -> str:
        overview = IssueOverview(
            ledger=self.ledger,
            directory=self.directory,
            policy=self.policy,
            names={key: agent.name for key, agent in self.agents.items()},
            time_zone=self.time_zone,
        )
        return await overview.compose(row)

    async def _compose_with_work(self, work: WorkNotices, row: Any) -> str | Problem | None:
        if problem := await work.check_agent(row):
            return problem
        usual = await self._compose_usual(row)
        conversations = await work.find_conversations(row)
        if not conversations or not isinstance(usual, str | None):
            return usual
        return await work.compose(row, conversations, usual)

    async def _wait_for_agents(
        self, row: Any, compose: Callable[[Any], Coroutine[Any, Any, str | Problem | None]]
    ) -> str | Problem | None:
        notice_id = row["notice_id"]

        def deliver_soon(_: object) -> None:
            self._retry_at_s.pop(notice_id, None)
            self.wake.set()

        if notice_id not in self._asking:
            task = asyncio.create_task(compose(row))
            self._asking[notice_id] = task
            await asyncio.wait([task], timeout=AGENT_WAIT_S)
            if not task.done():
                task.add_done_callback(deliver_soon)
        if not self._asking[notice_id].done():
            return Limited(retry_after_ms=0)
        return self._asking.pop(notice_id).result()

    async def _compose_usual(self, row: Any) -> str | Problem | None:
        call = Invocation(
            room_id=row["room_id"],
            sender=row["sender"],
            ghost=row["ghost"],
            agents=self.agents,
            policy=self.policy,
            ledger=self.ledger,
            directory=self.directory,
            waits=self.waits,
            cards=self.cards,
        )
        return await command_replies.compose_reply(row["kind"], call)
