"""The base class of errors that an operator may see.

`code` and `exit_code` are stable API, so a code is never reused or renamed. The message names the
failure and the id, and `hint` gives the next step. Neither contains message content or secrets.
"""

from collections.abc import Mapping
from typing import ClassVar


class CorralError(Exception):
    """An unexpected failure that has no code of its own.

    This is the base of all errors. `ids` names the affected objects, such as `{"turn_id": "…"}`.
    """

    code: ClassVar[str] = "internal"
    exit_code: ClassVar[int] = 1

    def __init__(
        self, message: str, *, hint: str = "", ids: Mapping[str, str] | None = None
    ) -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint
        self.ids: dict[str, str] = dict(ids or {})

    def __str__(self) -> str:
        return f"{self.message} ({self.hint})" if self.hint else self.message

    def as_dict(self) -> dict[str, object]:
        """Serialise the error for JSON output: `code`, `message`, `hint` and `ids`."""
        return {
            "code": self.code,
            "message": self.message,
            "hint": self.hint,
            "ids": dict(self.ids),
        }


class ConfigError(CorralError):
    """A setting is missing, unknown or wrong. The message begins with the path of the key."""

    code: ClassVar[str] = "config_invalid"
    exit_code: ClassVar[int] = 78


class UsageError(CorralError):
    """The arguments or the request are invalid."""

    code: ClassVar[str] = "usage"
    exit_code: ClassVar[int] = 64


class UnavailableError(CorralError):
    """A required service is unavailable. Retry later."""

    code: ClassVar[str] = "unavailable"
    exit_code: ClassVar[int] = 69


class StorageError(CorralError):
    """Disk full, I/O error, locked or closed database: nothing was acknowledged."""

    code: ClassVar[str] = "storage"
    exit_code: ClassVar[int] = 74


class ForeignDatabaseError(StorageError):
    """The database belongs to another program, or to another version of this one."""

    code: ClassVar[str] = "foreign_database"


class GuardError(CorralError):
    """The stored state was unexpected: a guarded UPDATE did not match exactly one row."""

    code: ClassVar[str] = "guard_failed"
    exit_code: ClassVar[int] = 70
