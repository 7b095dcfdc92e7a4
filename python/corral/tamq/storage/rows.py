"""Convert database rows to values, and values to response fields. Pure: no I/O.

A row that violates an invariant raises `DamagedError`.
"""

import functools
import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, ClassVar, Final, Protocol

from corral.core.errors import StorageError
from corral.core.ids import digest
from corral.tamq.domain import ENDPOINT_GONE, AckMode, Policy, Progress, State
from corral.tamq.protocol import frames
from corral.tamq.protocol.requests import MessageId

_DIGEST_TAG: Final = "corral.tamq.message"

PROGRESS: Final = (
    "attempt_count",
    "serial",
    "next_attempt_at_ms",
    "lease_until_ms",
    "ack_deadline_at_ms",
    "last_failure_reason",
    "acknowledged_at_ms",
    "terminal_at_ms",
)


class DamagedError(StorageError):
    """A row is not as it was written."""

    code: ClassVar[str] = "damaged"


class Row(Protocol):
    """A row indexed by column name."""

    def __getitem__(self, key: str, /) -> Any: ...


@dataclass(slots=True, unsafe_hash=True)  # one per send: a frozen one is much slower to create
class Message:
    """A stored message. `endpoint` is its endpoint's row number and `endpoint_id` its public id."""

    id: MessageId
    endpoint: int
    endpoint_id: str
    client_id: str
    idempotency_key: str
    digest: bytes
    sender_repo: str
    target_repo: str
    sender_pid: int
    correlation_id: str | None
    provenance: str | None
    metadata: str | None
    body: str | None
    admitted_at_ms: int
    waiting_reason: str | None
    waiting_since_ms: int | None
    progress: Progress


@dataclass(frozen=True, slots=True)
class Endpoint:
    """One registered session."""

    row: int
    endpoint_id: str
    terminal: str
    repos: tuple[str, ...]
    profile: str
    label: str
    policy: Policy
    registered_at_ms: int
    heartbeat_at_ms: int


def digest_of(sender_repo: str, target_repo: str, body: str) -> bytes:
    """Return the digest that detects key conflicts and corrupted bodies."""
    return digest(_DIGEST_TAG, sender_repo, target_repo, body)


@contextmanager
def _report_damage(what: str, row: Row) -> Iterator[None]:
    try:
        yield
    except (ValueError, TypeError, AttributeError) as error:
        raise DamagedError(
            f"{what} {row['id']!r} is invalid: the database is damaged",
            hint="stop the service, then restore a backup of queue.db or move it away",
        ) from error


def progress_of(row: Row) -> Progress:
    policy = Policy(row["max_attempts"], AckMode(row["ack_mode"]))
    values = {name: row[name] for name in PROGRESS}
    return Progress(State(row["state"]), row["generation"], policy, **values)


def message_of(row: Row) -> Message:
    """Convert a `messages` row joined with its endpoint's `endpoint_id` and `gone_at_ms`.

    If the session has ended, that overrides a pending message's stored waiting reason.
    """
    with _report_damage("message", row):
        body = row["body"]
        if body is not None:  # a purged body cannot be checked
            expected = digest_of(row["sender_repo"], row["target_repo"], body)
            if row["digest"] != expected:
                raise ValueError("its digest does not match")
        waiting_reason = row["waiting_reason"]
        waiting_since_ms = row["waiting_since_ms"]
        if row["gone_at_ms"] is not None and row["state"] == State.PENDING.value:
            waiting_reason = ENDPOINT_GONE
            waiting_since_ms = row["gone_at_ms"]
        return Message(
            id=MessageId(row["id"], row["token"]),
            endpoint=row["endpoint"],
            endpoint_id=row["endpoint_id"],
            client_id=row["client_id"],
            idempotency_key=row["idempotency_key"],
            digest=row["digest"],
            sender_repo=row["sender_repo"],
            target_repo=row["target_repo"],
            sender_pid=row["sender_pid"],
            correlation_id=row["correlation_id"],
            provenance=row["provenance"],
            metadata=row["metadata"],
            body=body,
            admitted_at_ms=row["admitted_at_ms"],
            waiting_reason=waiting_reason,
            waiting_since_ms=waiting_since_ms,
            progress=progress_of(row),
        )


def endpoint_of(row: Row) -> Endpoint:
    with _report_damage("endpoint", row):
        return Endpoint(
            row=row["id"],
            endpoint_id=row["endpoint_id"],
            terminal=row["terminal"],
            repos=tuple(json.loads(row["repos"])),
            profile=row["profile"],
            label=row["label"],
            policy=Policy(row["max_attempts"], AckMode(row["ack_mode"])),
            registered_at_ms=row["registered_at_ms"],
            heartbeat_at_ms=row["heartbeat_at_ms"],
        )


def progress_values(progress: Progress) -> dict[str, object]:
    """The column values of a guarded update."""
    return {
        "state": progress.state.value,
        "generation": progress.generation,
        "max_attempts": progress.policy.max_attempts,
        "ack_mode": progress.policy.ack_mode.value,
        **{name: getattr(progress, name) for name in PROGRESS},
    }


@functools.lru_cache(maxsize=64)
def format_time(at_ms: int | None) -> str | None:
    """Format a time for responses: RFC 3339, UTC, with milliseconds."""
    if at_ms is None:
        return None
    return datetime.fromtimestamp(at_ms / 1000, UTC).isoformat(timespec="milliseconds")


def receipt(message: Message, *, body: bool) -> dict[str, object]:
    """Return a message's response fields. `body` and `metadata` are None once purged."""
    progress = message.progress
    fields: dict[str, object] = {
        "message_id": str(message.id),
        "state": progress.state.value,
        "terminal": not progress.is_open,
        "client_id": message.client_id,
        "idempotency_key": message.idempotency_key,
        "correlation_id": message.correlation_id,
        "sender_repo": message.sender_repo,
        "target_repo": message.target_repo,
        "endpoint_id": message.endpoint_id,
        "provenance": message.provenance,
        "attempt_count": progress.attempt_count,
        "attempts_total": progress.serial,
        "delivery_max_attempts": progress.policy.max_attempts,
        "delivery_ack_mode": progress.policy.ack_mode.value,
        "admitted_at": format_time(message.admitted_at_ms),
        "next_attempt_at": format_time(progress.next_attempt_at_ms),
        "lease_until": format_time(progress.lease_until_ms),
        "ack_deadline_at": format_time(progress.ack_deadline_at_ms),
        "last_failure_reason": progress.last_failure_reason,
        "waiting_reason": message.waiting_reason,
        "waiting_since": format_time(message.waiting_since_ms),
        "acknowledged_at": format_time(progress.acknowledged_at_ms),
        "terminal_at": format_time(progress.terminal_at_ms),
        "metadata": None if message.metadata is None else json.loads(message.metadata),
    }
    if body:
        fields["body"] = message.body
    return fields


def admitted_frame(message: Message) -> bytes:
    """Encode a new message's receipt from a template. A test compares it with `receipt`."""
    quoted = frames.quoted
    policy = message.progress.policy
    admitted = format_time(message.admitted_at_ms)
    return (
        f'{{"ok":true,"deduplicated":false,"rebound":false,"message_id":"{message.id}",'
        f'"state":"pending","terminal":false,"client_id":{quoted(message.client_id)},'
        f'"idempotency_key":{quoted(message.idempotency_key)},'
        f'"correlation_id":{_quoted_or_null(message.correlation_id)},'
        f'"sender_repo":{quoted(message.sender_repo)},"target_repo":{quoted(message.target_repo)},'
        f'"endpoint_id":{quoted(message.endpoint_id)},'
        f'"provenance":{_quoted_or_null(message.provenance)},'
        f'"attempt_count":0,"attempts_total":0,"delivery_max_attempts":{policy.max_attempts},'
        f'"delivery_ack_mode":"{policy.ack_mode.value}","admitted_at":"{admitted}",'
        f'"next_attempt_at":"{admitted}","lease_until":null,"ack_deadline_at":null,'
        '"last_failure_reason":null,"waiting_reason":null,"waiting_since":null,'
        '"acknowledged_at":null,"terminal_at":null,'
        f'"metadata":{message.metadata or "null"}}}\n'
    ).encode()


def _quoted_or_null(text: str | None) -> str:
    return "null" if text is None else frames.quoted(text)


def endpoint_fields(endpoint: Endpoint) -> dict[str, object]:
    """Return an endpoint's response fields."""
    return {
        "endpoint_id": endpoint.endpoint_id,
        "repos": list(endpoint.repos),
        "profile": endpoint.profile,
        "label": endpoint.label,
        "terminal": json.loads(endpoint.terminal),
        "policy": {
            "delivery_max_attempts": endpoint.policy.max_attempts,
            "delivery_ack_mode": endpoint.policy.ack_mode.value,
        },
        "registered_at": format_time(endpoint.registered_at_ms),
        "heartbeat_at": format_time(endpoint.heartbeat_at_ms),
    }


def attempt_fields(row: Row) -> dict[str, object]:
    return {
        "attempt": row["serial"],
        "endpoint_id": row["endpoint_id"],
        "leased_at": format_time(row["leased_at_ms"]),
        "ended_at": format_time(row["ended_at_ms"]),
        "outcome": row["outcome"],
        "reason": row["reason"],
    }


def retry_fields(row: Row) -> dict[str, object]:
    return {
        "at": format_time(row["at_ms"]),
        "uid": row["uid"],
        "pid": row["pid"],
        "actor": row["actor"],
        "why": row["why"],
    }


def rebinding_fields(row: Row) -> dict[str, object]:
    return {
        **retry_fields(row),
        "from_endpoint_id": row["from_endpoint_id"],
        "to_endpoint_id": row["to_endpoint_id"],
    }
