"""Senders and outbox readers that record each message for the checker.

If the response to an `XADD` is lost, the sender retries with the same `message_id` and records the
retry. A reader records each outbox entry before it acknowledges it.
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

import redis
import redis.asyncio

from corral.core.clock import wall_ms
from corral.demo.checker.evidence import Binding, Seen, Sent, sha, text
from corral.demo.plan import Planned
from corral.local.servers import wait
from corral.local.servers.redis_client import client, command
from corral.local.stack.outbox import LOST, RETRY_S, SHOWN_MAX_CHARS, OutboxReader, Place


@dataclass
class Board:
    """The records shared by senders, readers and the supervisor."""

    sent: list[Sent] = field(default_factory=list)
    seen: dict[tuple[str, str], Seen] = field(default_factory=dict)  # source, outbox id
    answered: set[tuple[str, str]] = field(default_factory=set)  # source, inbox entry id
    waiting: dict[tuple[str, str], Sent] = field(default_factory=dict)
    refused: int = 0  # sends that a full Redis rejected, and that were retried

    def note_trying(self, sent: Sent) -> None:
        """A hook called before each send, for recorders that may crash before `note_sent`."""

    def note_sent(self, sent: Sent) -> None:
        self.sent.append(sent)
        at = (sent.source, sent.entry_id)
        # A retried send may duplicate one that arrived, so it may get no reply.
        promised = sent.label not in {"empty", "duplicate"} and not sent.lost_answers
        if promised and at not in self.answered:
            self.waiting[at] = sent

    def note_seen(self, seen: Seen) -> bool:
        """Records an outbox entry; False when it was known already."""
        key = (seen.source, seen.outbox_id)
        if key in self.seen:
            return False
        self.seen[key] = seen
        self.answered.add((seen.source, seen.in_reply_to))
        self.waiting.pop((seen.source, seen.in_reply_to), None)
        return True

    def held(self, source: str) -> int:
        """Count a source's turns whose latest outbox entry is a `held` notice."""
        last_outcomes = {}
        for seen in sorted(self.seen.values(), key=lambda seen: seen.added_ms):
            if seen.source == source:
                last_outcomes[seen.in_reply_to] = seen.outcome
        return sum(outcome == "held" for outcome in last_outcomes.values())

    def in_flight(self) -> int:
        """Count the accepted messages that have no reply yet."""
        return len(self.waiting)


class Sender:
    """Sends one sender's planned messages to one source, in order."""

    def __init__(
        self,
        place: Place,
        agent: str,
        source: str,
        board: Board,
        *,
        protocol: int = 3,
        down: Callable[[], bool] = lambda: False,
    ) -> None:
        self.agent = agent
        self.source = source
        self.board = board
        self.down = down
        self.inbox = f"{agent}:{source}:inbox"
        login = place.source_login(agent, source)
        self._client = client(place.redis_socket, login.username, login.password, protocol=protocol)

    async def run(self, planned: Sequence[Planned], start_s: float) -> None:
        """Sends each message at its time (or as soon as it can after an outage)."""
        try:
            for item in planned:
                await wait.at(start_s + item.at_s)
                await self.send(item)
        finally:
            await self.close()

    async def close(self) -> None:
        with suppress(*LOST):
            await self._client.aclose()

    async def send(self, item: Planned) -> Sent:
        """Send one message, retrying until its `XADD` succeeds."""
        fields = dict(item.fields)
        if item.target is not None:
            fields[b"cancels"] = self._target(item.target)
        cancels = fields.get(b"cancels", b"")
        trying = Sent(
            key=item.key,
            source=self.source,
            entry_id="",
            label=item.label,
            binding=item.binding,
            said=item.said(cancels),
            content=sha(fields.get(b"content", b"")),
            at_ms=wall_ms(),
            action=item.action,
            cancels=text(cancels) or None,
        )
        self.board.note_trying(trying)
        entry_id, lost = await self._add_with_retries(fields)
        sent = replace(
            trying,
            entry_id=entry_id,
            at_ms=wall_ms(),
            lost_answers=lost,
            while_down=self.down(),
        )
        self.board.note_sent(sent)
        return sent

    async def _add_with_retries(self, fields: dict[bytes, bytes]) -> tuple[str, int]:
        """Return the entry id, and the number of earlier attempts whose response was lost."""
        lost = 0
        while True:
            try:
                await self._client.ping()  # a failed connect is not a lost XADD
            except LOST:
                await wait.at(time.monotonic() + RETRY_S)
                continue
            try:
                return await self._add(fields), lost
            except LOST:
                lost += 1
            except redis.ResponseError:  # full, or loading: refused, nothing was added
                self.board.refused += 1
                await wait.at(time.monotonic() + RETRY_S)

    async def _add(self, fields: dict[bytes, bytes]) -> str:
        arguments: list[bytes] = [part for pair in fields.items() for part in pair]
        answer: Any = await command(self._client, "XADD", self.inbox, "*", *arguments)
        return bytes(answer).decode("ascii")

    def _target(self, key: int) -> bytes:
        """Name the send to cancel. Odd keys use the message id, so that both forms are tested."""
        for sent in self.board.sent:
            if sent.key != key:
                continue
            if key % 2 == 1 and sent.binding.message_id:
                return sent.binding.message_id.encode()
            return sent.entry_id.encode()
        return b"not-sent-yet"


class Reader(OutboxReader):
    """Records every entry of an outbox on the board."""

    def __init__(
        self,
        place: Place,
        agent: str,
        source: str,
        board: Board,
        *,
        protocol: int = 3,
        trim: bool = False,
    ) -> None:
        super().__init__(place, agent, source, protocol=protocol, trim=trim)
        self.board = board

    def _record(self, outbox_id: str, fields: dict[bytes, bytes]) -> None:
        content = fields.get(b"content", b"")
        names = (b"sender", b"channel", b"thread", b"message_id", b"traceparent")
        seen = Seen(
            source=self.source,
            outbox_id=outbox_id,
            in_reply_to=text(fields.get(b"in_reply_to")) or "",
            turn_id=text(fields.get(b"turn_id")) or "",
            outcome=text(fields.get(b"outcome")) or "",
            slot=text(fields.get(b"slot")) or "",
            content=(text(content) or "")[:SHOWN_MAX_CHARS],
            content_sha=sha(content),
            binding=Binding(*(text(fields.get(name)) for name in names)),
            seen_at_ms=wall_ms(),
        )
        self.board.note_seen(seen)


async def send_all(
    senders: Callable[[str], Sender], planned: Sequence[Planned], start_s: float
) -> None:
    """Runs one task per sender and source; each sends its part of the plan in order."""
    parts: dict[tuple[str, bytes], list[Planned]] = defaultdict(list)
    for item in planned:
        parts[item.source, item.fields.get(b"sender", b"")].append(item)
    async with asyncio.TaskGroup() as group:
        for (source, _), part in parts.items():
            group.create_task(senders(source).run(part, start_s))
