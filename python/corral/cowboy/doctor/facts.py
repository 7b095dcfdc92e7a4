"""The facts that `collect` gathers and `checks` evaluates.

A fact that could not be collected is None, and a neighbouring field gives the reason.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from corral.core.diagnosis import findings


@dataclass(frozen=True, slots=True)
class FileFact:
    """A file or folder, and the permission bits that it must not have."""

    path: str
    forbidden: int
    mode: int | None  # permission bits; None: see `error`
    error: str = ""
    optional: bool = True  # it need not exist
    missing: bool = False


@dataclass(frozen=True, slots=True)
class DiskFact:
    """Free space on a directory's file system."""

    path: str
    free_bytes: int | None
    free_inodes: int | None  # None: the file system has no such limit
    error: str = ""


@dataclass(frozen=True, slots=True)
class LedgerFile:
    """The ledger file as found on disk, whether or not the daemon runs."""

    exists: bool
    application_id: int | None = None
    schema: int | None = None
    error: str = ""


@dataclass(frozen=True, slots=True)
class DaemonFacts:
    """The daemon's own report. `error` is set if it could not be queried."""

    error: str = ""
    status: Mapping[str, Any] = field(default_factory=dict)
    integrity: str | None = None
    integrity_error: str = ""
    anomalies: Mapping[str, list[Mapping[str, Any]]] | None = None
    anomalies_error: str = ""


@dataclass(frozen=True, slots=True)
class Consumer:
    name: str
    pending: int


@dataclass(frozen=True, slots=True)
class StreamFacts:
    """One source in Redis. `skipped` are unread entries that the group has gone past."""

    has_group: bool | None
    has_stream: bool
    consumers: tuple[Consumer, ...] | None
    newest_id: str | None  # of its streams
    ledger_uuid: str | None
    ledger_sequence: int | None
    skipped: tuple[str, ...] | None
    refused: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class RedisFacts:
    """Redis as seen by the operator. `error` is the reason if it was not read.

    `down` means that it did not respond, or refused the credential.
    """

    error: str = ""
    down: bool = False
    server: str = ""
    version: str = ""
    anonymous: str = ""  # "refused", "admitted", or empty: see `anonymous_error`
    anonymous_error: str = ""
    sources: Mapping[str, StreamFacts] = field(default_factory=dict)
    info: Mapping[str, str] = field(default_factory=dict)
    info_error: str = ""
    error_code: str = ""
    info_error_code: str = ""


@dataclass(frozen=True, slots=True)
class NamespaceFacts:
    """The namespace that is configured, and the one that the daemon is in."""

    name: str | None = None
    missing: bool = False
    same: bool | None = None
    error: str = ""
    egress: tuple[tuple[str, str], ...] = ()  # target, problem or empty
    egress_error: str = ""


class TamqFacts(NamedTuple):
    """The TAMQ of a source that wakes a live session. `error` is set if it did not respond."""

    source: str
    socket: str
    repo: str
    error: str = ""
    hidden: bool = False  # this user may not connect
    foreign: bool = False  # owned by another user, so it will reject the runner
    live: int | None = None  # sessions serving the repository; None unless we are its user


@dataclass(frozen=True, slots=True)
class Examined:
    """All facts about one agent."""

    agent: str
    now_ms: int
    config_error: str
    files: tuple[FileFact, ...]
    disks: tuple[DiskFact, ...]
    ledger: LedgerFile
    daemon: DaemonFacts
    redis: RedisFacts
    namespace: NamespaceFacts
    consumers: Mapping[str, str]  # source -> its expected consumer
    schema: int
    application_id: int
    version: str
    sessions: tuple[TamqFacts, ...] = ()
    commands: tuple[findings.Finding, ...] = ()  # warnings about the agent's commands
    message_max_bytes: int = 0
    min_replicas: int = 0
