"""Deterministic ids, so that work repeated after a kill keeps its id.

Each id is a SHA-256 over a versioned tag and length-delimited fields (`corral.core.ids`).
Changing the fields needs a new tag, because stored ids must keep their meaning.
"""

import functools
import hmac
from contextvars import ContextVar
from enum import StrEnum

from corral.core.ids import digest, hex_id

# The running bridge's `encryption_key`. Without it, a reader of the ledger could confirm a guess
# at a short text from its fingerprint.
FINGERPRINT_KEY: ContextVar[bytes | None] = ContextVar("fingerprint_key", default=None)


class Stage(StrEnum):
    """The role of a Matrix event in its job; part of the transaction id."""

    PRIMARY = "primary"  # the direct reply, or the placeholder
    EDIT = "edit"  # replaces the placeholder with the result
    PARTIAL = "partial"  # an edit of the placeholder with the output so far
    PROGRESS = "progress"  # a direct chat's progress message, and its last edit
    PART = "part"  # a further part of a long reply
    ARTIFACT = "artifact"
    NOTICE = "notice"  # of a job that was denied at admission


def job(event_id: str, ghost: str) -> str:
    """The job for a mention (32 hex digits): one for each event and mentioned ghost."""
    return hex_id("corral.bridge.job/1", event_id, ghost)


def automatic_retry(failed_id: str) -> str:
    """The job that retries a failed one without its sender (32 hex digits)."""
    return hex_id("corral.bridge.automatic-retry/1", failed_id)


@functools.lru_cache(maxsize=1_024)  # a transaction needs each mention's key three times
def mention_key(event_id: str, ghost: str) -> bytes:
    """The deduplication key of a mention, kept permanently (32 bytes)."""
    return digest("corral.bridge.seen/1", event_id, ghost)


def message(job_id: str) -> str:
    """The A2A message id of a job's first message (64 hex digits)."""
    return hex_id("corral.bridge.message/1", job_id, length=64)


def context(job_id: str) -> str:
    """The A2A context id of a conversation that begins with this job (32 hex digits)."""
    return hex_id("corral.bridge.context/1", job_id)


def pull_context(ghost: str, conversation: str) -> str:
    """The A2A context id of the follow-up turns that share a conversation (32 hex digits)."""
    return hex_id("corral.bridge.pull-context/1", ghost, conversation)


def issue_task(source: str, ghost: str, number: int) -> str:
    """The task for one issue of a command or a label's event (32 hex digits)."""
    return hex_id("corral.bridge.issue-task/1", source, ghost, str(number))


def matrix_txn(stage: Stage, slot: int, job_id: str, ghost: str) -> str:
    """The Matrix transaction id of an outgoing event (64 hex digits).

    It includes the ghost, because homeservers scope these ids by appservice, not by ghost.
    """
    return hex_id("corral.bridge.matrix/1", stage.value, str(slot), job_id, ghost, length=64)


def room_notice(kind: str, subject: str, ghost: str) -> str:
    """The id of a room notice (64 hex digits). `subject` is a room id or a command's event id."""
    return hex_id("corral.bridge.room-notice/1", str(kind), subject, ghost, length=64)


def control(job_id: str, kind: str, source_event: str, slot: int) -> str:
    """The id of a control (32 hex digits). `source_event` is empty for those of the worker."""
    return hex_id("corral.bridge.control/1", job_id, kind, source_event, str(slot))


def answer_code(job_id: str, question: int) -> str:
    """Four digits that name a job's question where people cannot reply to it."""
    number = int(hex_id("corral.bridge.answer-code/1", job_id, str(question)), 16)
    return str(1_000 + number % 9_000)


def control_txn(control_id: str) -> str:
    """The Matrix transaction id of what a control posts (64 hex digits)."""
    return hex_id("corral.bridge.control-txn/1", control_id, length=64)


def control_message(control_id: str) -> str:
    """The A2A message id of a continuation (64 hex digits)."""
    return hex_id("corral.bridge.control-message/1", control_id, length=64)


def fingerprint(kind: str, source_event: str, sender: str, generation: int, text: str) -> bytes:
    """A digest of a control as received, kept after its text is cleared (32 bytes)."""
    return fingerprints(kind, source_event, sender, generation, text)[0]


def fingerprints(
    kind: str, source_event: str, sender: str, generation: int, text: str
) -> list[bytes]:
    """What a stored fingerprint may be: keyed or, from before there was a key, plain."""
    plain = digest(
        "corral.bridge.fingerprint/1", kind, source_event, sender, str(generation), _utf8(text)
    )
    key = FINGERPRINT_KEY.get()
    return [hmac.digest(key, plain, "sha256"), plain] if key else [plain]


def _utf8(text: str) -> bytes:
    return text.encode("utf-8", "surrogatepass")
