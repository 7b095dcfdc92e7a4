"""Protocol errors with stable codes, shared by the server and its clients."""

from collections.abc import Mapping
from typing import Any, ClassVar, Final

from corral.core.errors import CorralError


class TamqError(CorralError):
    """Base of the protocol's errors. `retryable`: the same request may succeed later."""

    code: ClassVar[str] = "unavailable"
    exit_code: ClassVar[int] = 69
    retryable: ClassVar[bool] = False

    def wire(self) -> dict[str, object]:
        """Return the `error` object of a response."""
        fields: dict[str, object] = {
            "code": self.code,
            "message": self.message,
            "retryable": self.retryable,
        }
        if self.hint:
            fields["hint"] = self.hint
        if self.ids:
            fields["ids"] = dict(self.ids)
        return fields


class IncompatibleProtocolError(TamqError):
    """The major version differs, or a required capability is missing."""

    code: ClassVar[str] = "incompatible_protocol"
    exit_code: ClassVar[int] = 78


class UnauthorizedError(TamqError):
    """The peer is another user, or cannot be identified."""

    code: ClassVar[str] = "unauthorized"
    exit_code: ClassVar[int] = 77


class InvalidRequestError(TamqError):
    """The protocol does not allow this frame, or one of its fields."""

    code: ClassVar[str] = "invalid_request"
    exit_code: ClassVar[int] = 64


class BodyTooLargeError(TamqError):
    """The body has more bytes of UTF-8 than the limit."""

    code: ClassVar[str] = "body_too_large"
    exit_code: ClassVar[int] = 64


class MetadataTooLargeError(TamqError):
    """The metadata has more bytes of JSON than the limit."""

    code: ClassVar[str] = "metadata_too_large"
    exit_code: ClassVar[int] = 64


class UnknownRepoError(TamqError):
    """The repository is missing from the gita registry, or listed twice."""

    code: ClassVar[str] = "unknown_repo"
    exit_code: ClassVar[int] = 64


class UnavailableTamqError(TamqError):
    """No live endpoint serves the repository, TAMQ does not respond, or storage failed."""

    code: ClassVar[str] = "unavailable"
    retryable: ClassVar[bool] = True


class AmbiguousEndpointError(TamqError):
    """Several live endpoints serve the repository: one must be named."""

    code: ClassVar[str] = "ambiguous_endpoint"
    exit_code: ClassVar[int] = 64


class IdempotencyConflictError(TamqError):
    """The key was used before with another sender, target, endpoint or body."""

    code: ClassVar[str] = "idempotency_conflict"
    exit_code: ClassVar[int] = 65


class NotFoundError(TamqError):
    """There is no such message, or no such live endpoint."""

    code: ClassVar[str] = "not_found"
    exit_code: ClassVar[int] = 66


class InvalidStateError(TamqError):
    """The message's state does not allow the operation."""

    code: ClassVar[str] = "invalid_state"
    exit_code: ClassVar[int] = 65


class BusyError(TamqError):
    """A limit of TAMQ is reached: connections, open messages or endpoints."""

    code: ClassVar[str] = "busy"
    retryable: ClassVar[bool] = True


CODES: Final[Mapping[str, type[TamqError]]] = {
    kind.code: kind for kind in TamqError.__subclasses__()
}


def from_wire(fields: Any) -> TamqError:
    """Build the exception for a response's `error` object."""
    if not isinstance(fields, dict):
        fields = {}
    kind = CODES.get(str(fields.get("code", "")), TamqError)
    ids = fields.get("ids")
    if not isinstance(ids, dict):
        ids = {}
    error = kind(
        str(fields.get("message", "TAMQ refused and gave no reason")),
        hint=str(fields.get("hint", "")),
        ids={str(name): str(value) for name, value in ids.items()},
    )
    retryable = fields.get("retryable")
    if isinstance(retryable, bool):
        error.retryable = retryable  # type: ignore[misc]  # what the server said of this one
    return error
