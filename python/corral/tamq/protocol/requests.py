"""Validate request fields. Pure: no I/O.

Each error message starts with the field's name. Unknown fields are ignored.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from corral.tamq.domain import ATTEMPTS_DEFAULT, ATTEMPTS_MAX, ATTEMPTS_MIN, AckMode, Policy, State
from corral.tamq.errors import BodyTooLargeError, InvalidRequestError, MetadataTooLargeError
from corral.tamq.protocol import frames

LOCAL_SENDER: Final = "local"
PROVENANCE_MAX_BYTES: Final = 64
LABEL_MAX_BYTES: Final = 128
WHY_MAX_BYTES: Final = 512
REPOS_MAX: Final = 32  # of one endpoint
TERMINAL_MAX_BYTES: Final = 2_048  # of compact JSON
PAGE_MAX: Final = 100
PAGE_DEFAULT: Final = 20

_MESSAGE_ID = re.compile(r"([1-9][0-9]{0,17})-([0-9a-f]{32})\Z")

Fields = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class MessageId:
    """A row and the random token that makes it unguessable: `42-<32 hex digits>`."""

    row: int
    token: bytes

    def __str__(self) -> str:
        return f"{self.row}-{self.token.hex()}"

    @classmethod
    def parse(cls, value: object, field: str = "message_id") -> MessageId:
        match = _MESSAGE_ID.match(value) if isinstance(value, str) else None
        if match is None:
            raise InvalidRequestError(
                f"{field}: is not a message id", hint="the format is 42-<32 hex digits>"
            )
        return cls(int(match[1]), bytes.fromhex(match[2]))


@dataclass(slots=True, unsafe_hash=True)  # one per send: a frozen one is much slower to create
class Send:
    client_id: str
    idempotency_key: str
    sender_repo: str
    target_repo: str
    body: str
    endpoint_id: str | None = None
    correlation_id: str | None = None
    provenance: str | None = None
    metadata: str | None = None  # compact JSON

    @classmethod
    def parse(cls, fields: Fields) -> Send:
        """Validate a request's fields. Sizes are in UTF-8 bytes."""
        return cls(
            client_id=required_text(fields, "client_id", frames.ID_MAX_BYTES),
            idempotency_key=required_text(fields, "idempotency_key", frames.ID_MAX_BYTES),
            sender_repo=required_text(fields, "sender_repo", frames.REPO_MAX_BYTES),
            target_repo=required_text(fields, "target_repo", frames.REPO_MAX_BYTES),
            body=_parse_body(fields),
            endpoint_id=optional_text(fields, "endpoint_id", frames.ID_MAX_BYTES),
            correlation_id=optional_text(fields, "correlation_id", frames.ID_MAX_BYTES),
            provenance=optional_text(fields, "provenance", PROVENANCE_MAX_BYTES),
            metadata=_parse_metadata(fields),
        )


@dataclass(frozen=True, slots=True)
class Register:
    """`terminal` is the session's address, which `terminal.address` parses."""

    repos: tuple[str, ...]
    terminal: dict[str, Any]
    profile: str
    label: str
    policy: Policy

    @classmethod
    def parse(cls, fields: Fields) -> Register:
        return cls(
            repos=_parse_repos(fields),
            terminal=_parse_terminal(fields),
            profile=required_text(fields, "profile", frames.ID_MAX_BYTES),
            label=optional_text(fields, "label", LABEL_MAX_BYTES) or "",
            policy=_parse_policy(fields),
        )


@dataclass(frozen=True, slots=True)
class Page:
    """A page of rows below `before`, newest first. A cursor is the last row seen."""

    limit: int
    before: int
    client_id: str | None = None
    target_repo: str | None = None
    correlation_id: str | None = None
    state: State | None = None
    bodies: bool = False

    @classmethod
    def parse(cls, fields: Fields) -> Page:
        state = optional_text(fields, "state", 32)
        if state is not None and state not in list(State):
            raise InvalidRequestError(f"state: must be one of {', '.join(State)}")
        return cls(
            limit=bounded_number(fields, "limit", 1, PAGE_MAX, PAGE_DEFAULT),
            before=cursor(fields),
            client_id=optional_text(fields, "client_id", frames.ID_MAX_BYTES),
            target_repo=optional_text(fields, "target_repo", frames.REPO_MAX_BYTES),
            correlation_id=optional_text(fields, "correlation_id", frames.ID_MAX_BYTES),
            state=None if state is None else State(state),
            bodies=flag(fields, "bodies"),
        )


@dataclass(frozen=True, slots=True)
class Retry:
    message: MessageId
    actor: str
    why: str

    @classmethod
    def parse(cls, fields: Fields) -> Retry:
        return cls(
            message=MessageId.parse(fields.get("message_id")),
            actor=optional_text(fields, "actor", frames.ID_MAX_BYTES) or "unknown",
            why=optional_text(fields, "why", WHY_MAX_BYTES) or "no reason given",
        )


@dataclass(frozen=True, slots=True)
class Rebind:
    message: MessageId
    endpoint_id: str | None
    actor: str
    why: str

    @classmethod
    def parse(cls, fields: Fields) -> Rebind:
        return cls(
            message=MessageId.parse(fields.get("message_id")),
            endpoint_id=optional_text(fields, "endpoint_id", frames.ID_MAX_BYTES),
            actor=required_text(fields, "actor", frames.ID_MAX_BYTES),
            why=required_text(fields, "why", WHY_MAX_BYTES),
        )


# ---- single fields -------------------------------------------------------------------------

CURSOR_MAX: Final = 2**62


def required_text(fields: Fields, name: str, max_bytes: int) -> str:
    """Return a required string of 1 to `max_bytes` bytes, without NUL or surrogates."""
    value = fields.get(name)
    if not isinstance(value, str) or not value:
        raise InvalidRequestError(f"{name}: must be a non-empty string")
    if _utf8_bytes(name, value) > max_bytes:
        raise InvalidRequestError(f"{name}: is longer than {max_bytes} bytes")
    return value


def optional_text(fields: Fields, name: str, max_bytes: int) -> str | None:
    return None if fields.get(name) is None else required_text(fields, name, max_bytes)


def bounded_number(fields: Fields, name: str, lowest: int, highest: int, default: int) -> int:
    value = fields.get(name, default)
    if not isinstance(value, int) or isinstance(value, bool) or not lowest <= value <= highest:
        raise InvalidRequestError(f"{name}: must be a number from {lowest} to {highest}")
    return value


def flag(fields: Fields, name: str) -> bool:
    value = fields.get(name, False)
    if not isinstance(value, bool):
        raise InvalidRequestError(f"{name}: must be true or false")
    return value


def cursor(fields: Fields, default: int = CURSOR_MAX) -> int:
    """Return the row at which a page starts."""
    value = fields.get("cursor")
    if value is None:
        return default
    if not isinstance(value, str) or not re.fullmatch(r"[0-9]{1,18}", value):
        raise InvalidRequestError("cursor: must come from an earlier page")
    return int(value)


def _utf8_bytes(name: str, value: str) -> int:
    if "\0" in value:
        raise InvalidRequestError(f"{name}: must not contain a NUL character")
    try:
        return len(value.encode())
    except UnicodeEncodeError:
        raise InvalidRequestError(f"{name}: must not contain a lone surrogate") from None


def _parse_body(fields: Fields) -> str:
    value = fields.get("body")
    if not isinstance(value, str) or not value:
        raise InvalidRequestError("body: must be a non-empty string")
    size = _utf8_bytes("body", value)
    if size > frames.BODY_MAX_BYTES:
        raise BodyTooLargeError(
            f"body: has {size} bytes of UTF-8, at most {frames.BODY_MAX_BYTES}",
            hint="put the text in a file and send its path",
        )
    return value


def _parse_metadata(fields: Fields) -> str | None:
    value = fields.get("metadata")
    if value is None:
        return None
    encoded = _encode_object("metadata", value)
    size = len(encoded.encode())
    if size > frames.METADATA_MAX_BYTES:
        raise MetadataTooLargeError(
            f"metadata: has {size} bytes of JSON, at most {frames.METADATA_MAX_BYTES}"
        )
    # The search is quick, but also matches a literal backslash that is followed by "u0000".
    if "\\u0000" in encoded and _holds_nul(value):
        raise InvalidRequestError("metadata: must not contain a NUL character")
    return encoded


def _holds_nul(value: object) -> bool:
    if isinstance(value, str):
        return "\0" in value
    if isinstance(value, dict):
        return any(_holds_nul(key) or _holds_nul(item) for key, item in value.items())
    return isinstance(value, list) and any(_holds_nul(item) for item in value)


def _parse_repos(fields: Fields) -> tuple[str, ...]:
    value = fields.get("repos")
    if not isinstance(value, list) or not 1 <= len(value) <= REPOS_MAX:
        raise InvalidRequestError(f"repos: must be a list of 1 to {REPOS_MAX} names")
    names = {required_text({"repos": repo}, "repos", frames.REPO_MAX_BYTES) for repo in value}
    return tuple(sorted(names))


def _parse_terminal(fields: Fields) -> dict[str, Any]:
    encoded = _encode_object("terminal", fields.get("terminal"))
    if len(encoded.encode()) > TERMINAL_MAX_BYTES:
        raise InvalidRequestError(f"terminal: is longer than {TERMINAL_MAX_BYTES} bytes")
    return dict(fields["terminal"])


def _encode_object(name: str, value: object) -> str:
    if not isinstance(value, dict):
        raise InvalidRequestError(f"{name}: must be a JSON object")
    try:
        return frames.compact(value)
    except ValueError, RecursionError:
        raise InvalidRequestError(f"{name}: must be valid JSON and Unicode") from None


def _parse_policy(fields: Fields) -> Policy:
    value = fields.get("policy")
    if value is None:
        return Policy()
    if not isinstance(value, dict):
        raise InvalidRequestError("policy: must be a JSON object")
    attempts = bounded_number(
        value, "delivery_max_attempts", ATTEMPTS_MIN, ATTEMPTS_MAX, ATTEMPTS_DEFAULT
    )
    mode = value.get("delivery_ack_mode", AckMode.ACKNOWLEDGED.value)
    if mode not in list(AckMode):
        raise InvalidRequestError(f"delivery_ack_mode: must be one of {', '.join(AckMode)}")
    return Policy(attempts, AckMode(mode))
