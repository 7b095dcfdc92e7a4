"""Classify HTTP statuses and JSON-RPC errors. No I/O.

A possibly sent message is never repeated. So an error counts as a refusal only if the protocol
says that it comes before execution; every other error is ambiguous. The table is in
docs/reference/bridge-a2a.md.
"""

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final


class Kind(Enum):
    """The class of a failed call."""

    NEVER_LEFT = auto()  # not sent, or rejected for lack of capacity
    AMBIGUOUS = auto()
    REFUSED = auto()  # before execution
    AUTH = auto()
    GONE = auto()  # the task is not known
    NOT_CANCELABLE = auto()


@dataclass(frozen=True, slots=True)
class Fault:
    """`code` is stable and content-free: part of evidence, metrics and documentation."""

    kind: Kind
    code: str


_RPC: Final = {
    -32700: (Kind.REFUSED, "parse_error"),
    -32600: (Kind.REFUSED, "invalid_request"),
    -32601: (Kind.REFUSED, "method_not_found"),
    -32602: (Kind.REFUSED, "invalid_params"),
    -32603: (Kind.AMBIGUOUS, "internal_error"),
    -32001: (Kind.GONE, "task_not_found"),
    -32002: (Kind.NOT_CANCELABLE, "task_not_cancelable"),
    -32003: (Kind.REFUSED, "push_unsupported"),
    -32004: (Kind.REFUSED, "unsupported_operation"),
    -32005: (Kind.REFUSED, "content_type_unsupported"),
    -32006: (Kind.AMBIGUOUS, "invalid_agent_response"),
    -32007: (Kind.AMBIGUOUS, "no_extended_card"),
    -32008: (Kind.REFUSED, "extension_required"),
    -32009: (Kind.REFUSED, "version_unsupported"),
}
_HTTP: Final = {
    **dict.fromkeys((401, 403), Kind.AUTH),
    **dict.fromkeys((404, 405, 413, 415, 422), Kind.REFUSED),
}

# The errors that mean that the server uses another protocol version.
OTHER_VERSION: Final = frozenset({"a2a_rpc_method_not_found", "a2a_rpc_version_unsupported"})


# The error reason of an agent that is at capacity; see docs/reference/bridge-a2a.md.
FULL: Final = (-32050, "tasks_full")
FULL_CODE: Final = f"a2a_rpc_{FULL[1]}"
TOO_LARGE_CODE: Final = "a2a_answer_too_large"
INVALID_PARAMS_CODE: Final = "a2a_rpc_invalid_params"
TIMEOUT_CODE: Final = "a2a_timeout"
CONNECT_TIMEOUT_CODE: Final = "a2a_connect_timeout"
# No connection, or a proxy that has none. Any other failure is a fault, and uses up attempts.
OFFLINE_CODES: Final = frozenset(
    {"a2a_connect", CONNECT_TIMEOUT_CODE, "a2a_dns", "a2a_disconnected", TIMEOUT_CODE}
    | {f"a2a_http_{status}" for status in (502, 503, 504, 521, 522, 523, 524, 530)}
)


def classify_rpc_error(code: int, reason: str = "") -> Fault:
    """Classify a JSON-RPC error by its code and the reason in its data."""
    if (code, reason) == FULL:
        return Fault(Kind.NEVER_LEFT, FULL_CODE)
    kind, name = _RPC.get(code, (Kind.AMBIGUOUS, "other"))
    return Fault(kind, f"a2a_rpc_{name}")


def classify_status(status: int) -> Fault:
    """Classify an HTTP status other than 200 that has no JSON-RPC error."""
    kind = _HTTP.get(status, Kind.AMBIGUOUS)
    return Fault(kind, f"a2a_http_{status}")


def body_decides(status: int) -> bool:
    """Whether a JSON-RPC response in the body takes precedence over this HTTP status."""
    return status < 500 and status not in {401, 403, 408, 429}
