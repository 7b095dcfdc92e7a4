"""Describe the faults of a source, for the doctor and the daemon's alerts. No I/O."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from corral.core.diagnosis.findings import Finding, fault

ANOMALIES_WINDOW_MS: Final = 24 * 3_600_000
ANOMALIES: Final = {
    "ack_short": (
        "an acknowledgement matched no entry: compare the stream's group with sources.json, and "
        "the identity's ACL with docs/reference/identities.md"
    ),
    "ack_forgotten": "Redis refuses XACK: give the agent's identity +xack again and restart Redis",
    "outbox_refused": "Redis refuses XADD to the outbox: check its ACL, memory and key type",
    "notice_undelivered": "a notice was not delivered: inform the sender, and fix the outbox",
    "poisoned": "see 'cowboy turns list' and the dead letters; find out why runs are interrupted",
    "start_failed": (
        "the agent cannot be started: check that its program is on the runner's PATH (NixOS: "
        "the agent's option 'path'). The sender's notice has the cause; the next reply clears "
        "this finding"
    ),
    "conflict": "a producer reuses message ids for different content: fix the producer",
    "trimmed": "entries were removed unread: find the client that trims the inbox",
    "deleted": "pending entries were deleted: find the client that uses XDEL",
    "passed_over": (
        "the group skipped entries, or another consumer read them: 'cowboy status' shows the "
        "first; run 'cowboy explain' on it and on later ones"
    ),
    "payload_lost": "entries were removed unread: find the client that trims the inbox",
    "redis_rolled_back": "Redis returned with older data, and senders of lost replies got a "
    "notice: docs/runbooks/storage.md#redis-lost-data",
    "incarnation_began": "Redis lost its data: check its append-only file and its disk",
}
_CONNECTION_FIXES: Final = {
    "redis_unreachable": "start Redis, or correct redis_url or the TLS certificates",
    "redis_not_now": "wait if Redis is loading; if it is a replica, point redis_url at the "
    "primary or the Sentinels: docs/how-to/replication.md",
    "redis_not_replicated": "start a replica, and work resumes: docs/how-to/replication.md",
}
_POLL_FIXES: Final = {
    "stalled": "check Redis with 'redis-cli ping', then restart the daemon",
    "blocked": "'cowboy adopt' shows which ledger owns the stream, and can take it over",
    "disconnected": "check that Redis is running, and the credential and ACL of the agent's user",
    "redis_full": "raise maxmemory, or wait for the trim: docs/runbooks/storage.md#redis-is-full",
    "not_now": "read Redis' log: disk, replica or script",
    "storage_full": "free space on the ledger's disk; work resumes automatically",
    "storage_failed": "check the ledger's disk and its owner; docs/runbooks/storage.md",
    "running": "start the agent's runner, or raise its limits: docs/runbooks/cowboy.md",
}


def describe_unhealthy(source: str, state: str, reason: str, error_code: str | None) -> Finding:
    fix = _POLL_FIXES.get(state, "read the daemon's log")
    if state == "disconnected":
        fix = _CONNECTION_FIXES.get(error_code or "", fix)
    return fault(f"poll {source}", "source_unhealthy", f"{state}: {reason}", fix)


def describe_anomalies(
    source: str, rows: Iterable[Mapping[str, Any]], now_ms: int
) -> Iterator[Finding]:
    """Each row has a `kind`, its `count` and its `last_ms`. Harmless kinds are left out."""
    for row in rows:
        if fix := ANOMALIES.get(str(row["kind"])):
            ago_min = max(now_ms - int(row["last_ms"]), 0) // 60_000
            text = f"{row['kind']}: {row['count']} in 24 h, the last {ago_min} min ago"
            if row["kind"] == "start_failed":
                yield fault(f"anomalies {source}", "start_failed", text, fix)
            else:
                yield fault(f"anomalies {source}", "stream_anomaly", text, fix)
