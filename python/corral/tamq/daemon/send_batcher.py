"""Batch concurrent sends into multi-row inserts.

A new message for a live endpoint needs only the unique key check, which the index performs.
Duplicates, refusals and rebindings fall back to `admission.send`, so their rules stay in one place.
"""

import asyncio
import secrets
import sqlite3
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from corral.core import logs
from corral.core.clock import Clock
from corral.core.crashpoints import crashpoint
from corral.core.errors import StorageError
from corral.core.sqlite import SqliteWriter, load_sql
from corral.tamq import crashpoints, domain
from corral.tamq.daemon.server import Respond
from corral.tamq.delivery.deliverer import Deliverer
from corral.tamq.domain import AckMode, Policy
from corral.tamq.errors import BusyError, TamqError
from corral.tamq.protocol.requests import LOCAL_SENDER, MessageId, Send
from corral.tamq.registry import Registry
from corral.tamq.storage import admission, probe, rows
from corral.tamq.storage.admission import Admitted
from corral.tamq.storage.messages import Peer
from corral.tamq.storage.rows import Message

BATCH_MAX: Final = 256
TOKEN_BYTES: Final = 16
# Two statements insert any batch of up to 64 sends, and there are so few that all stay prepared.
STATEMENT_ROWS: Final = (64, 56, 48, 40, 32, 24, 16, 8, 7, 6, 5, 4, 3, 2, 1)

_log = logs.get("tamq.intake")
_SQL = load_sql("corral.tamq", "sql/queue.sql")
_INSERT: Final = {
    count: f"{_SQL['admit_all']} {', '.join([_SQL['admit_row']] * count)} {_SQL['admit_new']}"
    for count in STATEMENT_ROWS
}


@dataclass(slots=True)
class PendingSend:
    """A send in progress. `room`: the open message limit allows it."""

    request: Send
    peer: Peer
    now_ms: int
    room: bool
    answered: Respond
    message: Message | None = None  # set if the batch insert admitted it


class Target(NamedTuple):
    """A live endpoint, and the highest message row number."""

    newest: int
    row: int
    endpoint_id: str
    policy: Policy


@dataclass(slots=True)
class Batch:
    """A batch of sends, admitted in one request to the writer."""

    sends: list[PendingSend] = field(default_factory=list)
    begun: bool = False  # whether the writer started on it


class SendBatcher:
    """Collects sends in the event loop and stores them in the writer's thread."""

    def __init__(
        self, writer: SqliteWriter, deliverer: Deliverer, registry: Registry, clock: Clock
    ) -> None:
        self._writer = writer
        self._deliverer = deliverer
        self._registry = registry
        self._clock = clock
        self._waiting: deque[PendingSend] = deque()
        self._called = False  # whether a writer request for the waiting sends is queued
        self._alone: set[asyncio.Task[None]] = set()

    def send(self, request: Send, peer: Peer, answered: Respond) -> None:
        """Queue a send. `answered` gets the receipt after the commit, or the error."""
        room = self._deliverer.reserve()
        self._waiting.append(PendingSend(request, peer, self._clock.wall_ms(), room, answered))
        if not self._called:
            self._called = True
            # Let the loop read other pending requests first, so that they share one commit.
            asyncio.get_running_loop().call_soon(self._call_writer)

    async def probe(self, peer: Peer) -> None:
        """Raise the error that a send to a live session would get. Leave nothing stored."""
        room = self._deliverer.reserve()
        self._deliverer.release()
        if not room:
            raise _limit_error()
        repos = {
            repo for worker in self._deliverer.workers.values() for repo in worker.endpoint.repos
        }
        now_ms = self._clock.wall_ms()
        await self._writer.submit(lambda conn: probe.send_and_delete(conn, peer, now_ms))

        # the registry is confined to the writer's thread
        def check_registry(_: sqlite3.Connection) -> None:
            self._registry.refresh()
            for repo in sorted(repos):
                self._registry.check(LOCAL_SENDER, repo)

        await self._writer.submit(check_registry)

    def _call_writer(self) -> None:
        batch = Batch()
        try:
            self._writer.ask(
                lambda conn: self._admit(conn, batch), partial(self._finish_batch, batch)
            )
        except StorageError as error:
            while self._waiting:
                self._fail(self._waiting.popleft(), _copy_error(error))
            self._called = False

    # ---- in the writer's thread

    def _admit(self, conn: sqlite3.Connection, batch: Batch) -> None:
        batch.begun = True
        self._called = False  # later sends need a new writer request
        while self._waiting and len(batch.sends) < BATCH_MAX:
            batch.sends.append(self._waiting.popleft())
        batchable = self._select_batchable(batch.sends)
        try:
            insert(conn, batchable)
        except sqlite3.Error:
            if not conn.in_transaction:
                raise
            for send in batchable:  # rolled back; retry each alone to find the culprit
                send.message = None

    def _select_batchable(self, asked: Sequence[PendingSend]) -> list[PendingSend]:
        """Return the sends that pass the limit and the registry. The rest are admitted alone."""
        try:
            self._registry.refresh()
        except TamqError:
            return []
        knows = self._registry.knows
        return [
            send
            for send in asked
            if send.room and knows(send.request.sender_repo, send.request.target_repo)
        ]

    # ---- in the event loop

    def _finish_batch(self, batch: Batch, _: object, error: BaseException | None) -> None:
        if error is not None and not batch.begun:  # the transaction could not start
            batch.sends.extend(self._waiting)
            self._waiting.clear()
            self._called = False
        if self._waiting and not self._called:  # more sends than fit in one batch
            self._called = True
            self._call_writer()
        for send in batch.sends:
            if error is not None:
                self._fail(send, _copy_error(error))
            elif send.message is not None:
                self._respond(send, Admitted(send.message, deduplicated=False))
            else:
                task = asyncio.ensure_future(self._admit_alone(send))
                self._alone.add(task)
                task.add_done_callback(self._alone.discard)

    async def _admit_alone(self, send: PendingSend) -> None:
        request = send.request
        times = self._deliverer.times

        def check() -> None:
            """Runs in the writer's thread, only for a new message."""
            self._registry.check(request.sender_repo, request.target_repo)
            if not send.room:
                raise _limit_error()

        try:
            admitted = await self._writer.submit(
                lambda conn: admission.send(conn, request, send.peer, times, send.now_ms, check)
            )
        except BaseException as error:
            self._fail(send, error)
            if not isinstance(error, Exception):
                raise
        else:
            self._respond(send, admitted)

    def _respond(self, send: PendingSend, admitted: Admitted) -> None:
        crashpoint(crashpoints.ADMITTED)
        if admitted.deduplicated:
            shown = {"deduplicated": True, "rebound": admitted.rebound}
            send.answered(shown | rows.receipt(admitted.message, body=False), None)
        else:
            send.answered(rows.admitted_frame(admitted.message), None)
        # Schedule in the same loop iteration, so that the client's next request sees it.
        self._deliverer.release()
        try:
            self._deliverer.note(admitted.message)
        except Exception as fault:  # the rest of the batch still needs responses
            _log.error(
                "a stored message could not be scheduled; restart TAMQ",
                message_id=str(admitted.message.id),
                error=type(fault).__name__,
                exc_info=True,
            )

    def _fail(self, send: PendingSend, error: BaseException) -> None:
        self._deliverer.release()
        send.answered(None, error)


def _limit_error() -> BusyError:
    return BusyError(
        "open message limit reached (TAMQ_OPEN_MESSAGES_MAX)",
        hint="'tamq endpoints' shows which session is not accepting messages",
    )


def _copy_error(error: BaseException) -> BaseException:
    """Copy a storage error, so that two callers never share one exception."""
    if isinstance(error, StorageError):
        return type(error)(error.message, hint=error.hint, ids=error.ids)
    return error


def insert(conn: sqlite3.Connection, asked: Sequence[PendingSend]) -> None:
    """Insert the new sends that have an endpoint, and set their `message`."""
    messages = _build_messages(conn, asked)
    inserted_count = 0
    start = 0
    while start < len(messages):
        # Use the largest statement that the remaining messages fill.
        count = next(size for size in STATEMENT_ROWS if size <= len(messages) - start)
        values: list[object] = []
        for message in messages[start : start + count]:
            values += _column_values(message)
        inserted_count += conn.execute(_INSERT[count], values).rowcount
        start += count
    if inserted_count < len(messages):
        # The insert skipped repeated keys. Without a `message`, those sends are admitted alone.
        inserted = {row[0] for row in conn.execute(_SQL["ids_from"], (messages[0].id.row,))}
        for send in asked:
            if send.message is not None and send.message.id.row not in inserted:
                send.message = None


def _build_messages(conn: sqlite3.Connection, asked: Sequence[PendingSend]) -> list[Message]:
    targets: dict[tuple[str, str | None], Target | None] = {}
    tokens = secrets.token_bytes(TOKEN_BYTES * len(asked))
    row = 0
    messages: list[Message] = []
    for number, send in enumerate(asked):
        destination = (send.request.target_repo, send.request.endpoint_id)
        if destination not in targets:
            targets[destination] = _find_target(conn, *destination)
        target = targets[destination]
        if target is None:
            continue
        if not messages:  # number the batch's rows from the table's newest
            row = target.newest
        row += 1
        token = tokens[TOKEN_BYTES * number : TOKEN_BYTES * (number + 1)]
        send.message = _build_message(send, MessageId(row, token), target)
        messages.append(send.message)
    return messages


def _find_target(conn: sqlite3.Connection, repo: str, endpoint_id: str | None) -> Target | None:
    """Like `admission.resolve_endpoint`, but return `None` instead of raising."""
    params = {"repo": repo, "endpoint_id": endpoint_id}
    matches = conn.execute(_SQL["target"], params).fetchall()
    if len(matches) != 1:
        return None
    newest, row, name, max_attempts, ack_mode = matches[0]
    try:
        return Target(newest, row, name, Policy(max_attempts, AckMode(ack_mode)))
    except ValueError, TypeError:  # a corrupt row, which `admission.send` reports
        return None


def _build_message(send: PendingSend, ident: MessageId, target: Target) -> Message:
    request = send.request
    return Message(
        id=ident,
        endpoint=target.row,
        endpoint_id=target.endpoint_id,
        client_id=request.client_id,
        idempotency_key=request.idempotency_key,
        digest=rows.digest_of(request.sender_repo, request.target_repo, request.body),
        sender_repo=request.sender_repo,
        target_repo=request.target_repo,
        sender_pid=send.peer.pid,
        correlation_id=request.correlation_id,
        provenance=request.provenance,
        metadata=request.metadata,
        body=request.body,
        admitted_at_ms=send.now_ms,
        waiting_reason=None,
        waiting_since_ms=None,
        progress=domain.new_progress(target.policy, send.now_ms),
    )


def _column_values(message: Message) -> tuple[object, ...]:
    """Return the values in the column order of `admit_all`."""
    progress = message.progress
    return (
        message.id.row,
        message.id.token,
        message.client_id,
        message.idempotency_key,
        message.digest,
        message.endpoint,
        message.sender_repo,
        message.target_repo,
        message.sender_pid,
        message.correlation_id,
        message.provenance,
        message.metadata,
        message.body,
        message.admitted_at_ms,
        progress.state.value,
        progress.generation,
        progress.policy.max_attempts,
        progress.policy.ack_mode.value,
        progress.next_attempt_at_ms,
    )
