"""Errors of the bridge."""

from typing import ClassVar

from corral.core.errors import ConfigError, CorralError, StorageError


class BridgeError(CorralError):
    """Base of the bridge's own errors."""

    code: ClassVar[str] = "bridge"


class LedgerError(StorageError, BridgeError):
    """A database request failed. A write may or may not have been committed."""

    code: ClassVar[str] = "ledger_unavailable"


class PooledError(ConfigError, BridgeError):
    """The database is behind a transaction pooler, but `database_pooled` is not set."""

    code: ClassVar[str] = "database_pooled"


class LeaseLostError(BridgeError):
    """The job has another owner or has ended. Nothing was changed, and the worker must stop."""

    code: ClassVar[str] = "lease_lost"


class NoSuchJobError(BridgeError):
    """There is no job with that id."""

    code: ClassVar[str] = "not_found"
    exit_code: ClassVar[int] = 66


class WaitingTaskError(NoSuchJobError):
    """The id belongs to an issue task that waits, or has no job."""

    code: ClassVar[str] = "task_waiting"


class JobStateError(BridgeError):
    """The job's state does not allow the operation."""

    code: ClassVar[str] = "invalid_state"
    exit_code: ClassVar[int] = 65
