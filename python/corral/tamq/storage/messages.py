"""Queries on messages and attempts. Each function runs in the writer's current transaction.

A transition is computed by `domain` and written with a guard on the row's state and generation.
"""

import json
import secrets
import sqlite3
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from corral.core.errors import GuardError
from corral.core.ids import new_uuid
from corral.core.sqlite import SqliteReader, SqliteWriter, load_sql, migrations
from corral.tamq import domain
from corral.tamq.domain import AttemptOutcome, Progress, StaleError, State, Times, TransitionError
from corral.tamq.errors import InvalidStateError, NotFoundError
from corral.tamq.protocol.requests import MessageId, Page, Retry
from corral.tamq.storage import rows
from corral.tamq.storage.rows import Endpoint, Message

APPLICATION_ID: Final = 0x5441_4D51  # identifies the file's owner; never change it
# A small log is soon overwritten in place, which flushes faster than appending to it.
WAL_MAX_BYTES: Final = 2 * 1024 * 1024
HISTORY_SCAN_MAX_ROWS: Final = 10_000  # scanned per page
STANDING_MAX: Final = 3  # most messages whose leftover text is searched for in one composer
DETAILS_MAX: Final = 50  # newest attempts and retries in one response

_SQL = load_sql("corral.tamq", "sql/queue.sql")
MIGRATIONS = migrations("corral.tamq")


@dataclass(frozen=True, slots=True)
class Peer:
    """A client's kernel credentials. The pid is 0 if it is in another pid namespace."""

    uid: int
    pid: int


@dataclass(frozen=True, slots=True)
class Failure:
    """Why an attempt failed (a stable code), and whether its text may be in the terminal."""

    reason: str
    typed: bool = True


@dataclass(frozen=True, slots=True)
class Unsure:
    """Earlier attempts whose text may still be in the composer or, if `unread`, in unread input."""

    attempts: tuple[int, ...]
    unread: bool

    @classmethod
    def of(cls, found: list[sqlite3.Row]) -> Unsure:
        return cls(
            attempts=tuple(row["serial"] for row in found),
            unread=any(row["unread"] for row in found),
        )


def open_writer(path: Path) -> SqliteWriter:
    return SqliteWriter(
        path,
        application_id=APPLICATION_ID,
        migrations=MIGRATIONS,
        journal_size_limit_bytes=WAL_MAX_BYTES,
        temp_in_memory=True,  # or a batch's insert would copy each page that it changes to a file
    )


def ensure_instance_id(conn: sqlite3.Connection, now_ms: int) -> str:
    """Return the queue's id, creating it for a new database."""
    row = fetch_one(conn, "instance", {})
    if row is not None:
        return str(row["uuid"])
    uuid = new_uuid()
    conn.execute(_SQL["create_instance"], {"uuid": uuid, "now_ms": now_ms})
    return uuid


# ---- progress ------------------------------------------------------------------------------


def lease(
    conn: sqlite3.Connection, ident: MessageId, endpoint: Endpoint, times: Times, now_ms: int
) -> tuple[Message, Unsure]:
    """Start an attempt. Also return earlier attempts whose text may still be in the composer.

    Raises `StaleError` if the message is no longer pending at this live endpoint.
    """
    message = get(conn, ident)
    if message.endpoint != endpoint.row or not _is_live(conn, endpoint):
        raise StaleError
    try:
        now = domain.lease(message.progress, times, now_ms)
    except TransitionError:  # for example, acknowledged since its worker last read it
        raise StaleError from None
    advance(conn, message, now)
    params = {"id": ident.row, "serial": now.serial, "endpoint": message.endpoint}
    conn.execute(
        _SQL["begin_attempt"],
        {**params, "now_ms": now_ms, "lease_until_ms": now.lease_until_ms},
    )
    return get(conn, ident), Unsure.of(fetch_all(conn, "unsure_attempts", params))


def _is_live(conn: sqlite3.Connection, endpoint: Endpoint) -> bool:
    row = fetch_one(conn, "endpoint", {"endpoint_id": endpoint.endpoint_id})
    return row is not None and row["gone_at_ms"] is None


def unsure_attempts(conn: sqlite3.Connection, ident: MessageId) -> Unsure:
    """Attempts of the message into its endpoint that may have left text in the composer."""
    message = get(conn, ident)
    # The query selects the attempts before `serial`, so pass the next attempt's.
    params = {"id": ident.row, "serial": message.progress.serial + 1, "endpoint": message.endpoint}
    return Unsure.of(fetch_all(conn, "unsure_attempts", params))


def newest_unsure(conn: sqlite3.Connection, endpoint: Endpoint, messages: list[int]) -> list[int]:
    """Return up to `STANDING_MAX` of these messages, the most recently typed first."""
    params = {"messages": json.dumps(messages), "endpoint": endpoint.row, "limit": STANDING_MAX}
    return [row["message"] for row in fetch_all(conn, "newest_unsure", params)]


def record_write(
    conn: sqlite3.Connection, ident: MessageId, serial: int, times: Times, now_ms: int
) -> Message:
    """Record that the text is in the terminal. Raises `StaleError` if the lease has ended."""
    message = get(conn, ident)
    now = domain.record_write(message.progress, serial, times, now_ms)
    end_attempt(conn, message, AttemptOutcome.WRITTEN, None, now_ms)
    return advance(conn, message, now)


def attempt_failed(
    conn: sqlite3.Connection,
    ident: MessageId,
    serial: int,
    failure: Failure,
    times: Times,
    now_ms: int,
) -> Message:
    """Record a failed attempt or an expired lease. Raises `StaleError` like `record_write`."""
    message = get(conn, ident)
    now = domain.attempt_failed(message.progress, serial, failure.reason, times, now_ms)
    end_attempt(conn, message, AttemptOutcome.FAILED, failure.reason, now_ms, typed=failure.typed)
    return advance(conn, message, now)


def ack_timed_out(conn: sqlite3.Connection, ident: MessageId, serial: int, now_ms: int) -> Message:
    """Record an acknowledgement timeout. `StaleError` if the attempt has already ended."""
    message = get(conn, ident)
    now = domain.ack_timed_out(message.progress, serial, now_ms)
    params = {"id": ident.row, "serial": serial, "reason": domain.ACK_TIMEOUT}
    conn.execute(_SQL["unacknowledged"], params)
    return advance(conn, message, now)


def acknowledge(conn: sqlite3.Connection, ident: MessageId, now_ms: int) -> tuple[Message, State]:
    """Record an acknowledgement. Return the message and its previous state."""
    message = get(conn, ident)
    was = message.progress
    if was.state is State.ACKNOWLEDGED:
        return message, was.state
    if was.leased:
        end_attempt(conn, message, AttemptOutcome.SUPERSEDED, None, now_ms)
    return advance(conn, message, domain.record_ack(was, now_ms)), was.state


def retry(conn: sqlite3.Connection, request: Retry, peer: Peer, now_ms: int) -> Message:
    """Reset a failed message to pending, and record who did it and why."""
    message = get(conn, request.message)
    ids = {"message_id": str(message.id)}
    if message.progress.state is not State.FAILED:
        raise InvalidStateError(
            f"the message is {message.progress.state}; retry needs a failed one", ids=ids
        )
    if message.body is None:
        raise InvalidStateError("the message's body is purged", hint="send a new one", ids=ids)
    values = {
        "id": message.id.row,
        "now_ms": now_ms,
        "uid": peer.uid,
        "pid": peer.pid,
        "actor": request.actor,
        "why": request.why,
    }
    conn.execute(_SQL["record_retry"], values)
    return advance(conn, message, domain.reset_for_retry(message.progress, now_ms))


def record_waiting(conn: sqlite3.Connection, ident: MessageId, reason: str, now_ms: int) -> None:
    """Record why a message waits. The timestamp changes only with the reason."""
    conn.execute(_SQL["waiting"], {"id": ident.row, "reason": reason, "now_ms": now_ms})


def purge(conn: sqlite3.Connection, before_ms: int, limit: int) -> int:
    """Delete the content of messages that ended before `before_ms`. Return their number."""
    return conn.execute(_SQL["purge"], {"before_ms": before_ms, "limit": limit}).rowcount


# ---- reading -------------------------------------------------------------------------------


def get(conn: sqlite3.Connection, ident: MessageId) -> Message:
    """Return a message. Raises `NotFoundError` for an id that this queue never issued."""
    row = fetch_one(conn, "message", {"id": ident.row})
    if row is None or not secrets.compare_digest(row["token"], ident.token):
        raise NotFoundError(
            f"there is no message {ident}",
            hint="see 'tamq history'",
            ids={"message_id": str(ident)},
        )
    return rows.message_of(row)


def details(conn: sqlite3.Connection, ident: MessageId) -> dict[str, object]:
    """Return a message's receipt with its latest attempts, retries and rebindings, newest first."""
    params = {"id": ident.row, "limit": DETAILS_MAX}
    return {
        **rows.receipt(get(conn, ident), body=True),
        "attempts": [rows.attempt_fields(row) for row in fetch_all(conn, "attempts", params)],
        "retries": [rows.retry_fields(row) for row in fetch_all(conn, "retries", params)],
        "rebindings": [rows.rebinding_fields(row) for row in fetch_all(conn, "rebindings", params)],
    }


def open_messages(conn: sqlite3.Connection) -> list[Message]:
    """Return all non-terminal messages, oldest first."""
    return [rows.message_of(row) for row in fetch_all(conn, "open_messages", {})]


async def history(reader: SqliteReader, page: Page) -> tuple[list[Message], int | None]:
    """Return messages below the cursor, newest first, and the next cursor (None at the end).

    Scans at most `HISTORY_SCAN_MAX_ROWS` rows, so even a short or empty page may have a cursor.
    """
    newest = await reader.fetch(_SQL["newest"])
    before = min(page.before, int(newest[0][0]) + 1)
    lowest = max(1, before - HISTORY_SCAN_MAX_ROWS)
    params: dict[str, object] = {
        "before": before,
        "from": lowest,
        "limit": page.limit,
        "client_id": page.client_id,
        "target_repo": page.target_repo,
        "correlation_id": page.correlation_id,
        "state": page.state,
    }
    page_rows = [rows.message_of(row) for row in await reader.fetch(_SQL["history"], params)]
    # A full page continues below its last row, and a short one below the scanned range.
    reached = page_rows[-1].id.row if len(page_rows) == page.limit else lowest
    cursor = reached if reached > 1 else None  # no row is below the first
    return page_rows, cursor


# ---- statements ----------------------------------------------------------------------------


def fetch_one(
    conn: sqlite3.Connection, name: str, params: Mapping[str, object]
) -> sqlite3.Row | None:
    row: sqlite3.Row | None = _run(conn, name, params).fetchone()
    return row


def fetch_all(
    conn: sqlite3.Connection, name: str, params: Mapping[str, object]
) -> list[sqlite3.Row]:
    return _run(conn, name, params).fetchall()


def advance(conn: sqlite3.Connection, message: Message, now: Progress) -> Message:
    """Write a transition. Raise `GuardError` if the row changed since it was read."""
    was = message.progress
    values = {
        "id": message.id.row,
        "was_state": was.state.value,
        "was_generation": was.generation,
        **rows.progress_values(now),
    }
    if conn.execute(_SQL["advance"], values).rowcount != 1:
        raise guard_error(message)
    return get(conn, message.id)


def end_attempt(
    conn: sqlite3.Connection,
    message: Message,
    outcome: AttemptOutcome,
    reason: str | None,
    now_ms: int,
    *,
    typed: bool = True,
) -> None:
    """End the current attempt. `typed` means that its text may be in the terminal."""
    params = {
        "id": message.id.row,
        "serial": message.progress.serial,
        "outcome": outcome.value,
        "reason": reason,
        "typed": typed,
        "now_ms": now_ms,
    }
    if conn.execute(_SQL["end_attempt"], params).rowcount != 1:
        raise guard_error(message)


def guard_error(message: Message) -> GuardError:
    return GuardError(
        f"message {message.id} changed in the middle of a transaction",
        ids={"message_id": str(message.id)},
    )


def _run(conn: sqlite3.Connection, name: str, params: Mapping[str, Any]) -> sqlite3.Cursor:
    cursor = conn.cursor()
    cursor.row_factory = sqlite3.Row
    return cursor.execute(_SQL[name], params)
