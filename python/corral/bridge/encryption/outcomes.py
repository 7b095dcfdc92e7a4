"""The outcomes of queued events, and their explanations for `jobs show` and `trace`."""

from enum import StrEnum
from typing import ClassVar, Final

from corral.bridge.errors import NoSuchJobError
from corral.bridge.ledger.database import Ledger
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/encryption.sql")


class Outcome(StrEnum):
    """How an event left the queue."""

    ADMITTED = "admitted"
    IGNORED = "ignored"
    REDACTED = "redacted"
    REPLAYED = "replayed"
    UNDECRYPTABLE = "undecryptable"
    UNDECRYPTABLE_SILENT = "undecryptable_silent"
    WITHHELD = "withheld"
    ANSWERED_EARLIER = "answered_earlier"


_RESEND: Final = "ask the sender to send it again"
_EXPLANATIONS: Final[dict[str, tuple[str, str]]] = {
    "waiting": ("is waiting for its key, or behind one that is", "run a2a-bridge doctor"),
    Outcome.ADMITTED: ("was read, but has no job", "check that it addresses an agent"),
    Outcome.IGNORED: ("is not a message, or is an untrusted edit", "send a text message or a file"),
    Outcome.REDACTED: ("was redacted before it was read", _RESEND),
    Outcome.REPLAYED: ("repeats an earlier ciphertext and was dropped", "trace the original"),
    Outcome.WITHHELD: (
        "cannot be read: its key was withheld",
        "check the sender's client settings",
    ),
    Outcome.ANSWERED_EARLIER: ("was answered before the ledger was restored", "see the room"),
    Outcome.UNDECRYPTABLE: ("could not be decrypted", _RESEND),
    Outcome.UNDECRYPTABLE_SILENT: ("could not be decrypted; its notice was rate-limited", _RESEND),
}


class EncryptedEventError(NoSuchJobError):
    """The id belongs to an event of an encrypted room that has no job."""

    code: ClassVar[str] = "encrypted_event"


async def explain_event(ledger: Ledger, event_id: str) -> EncryptedEventError | None:
    """Explain why an event has no job, if it passed through the event queue."""
    row = await ledger.fetchrow(SQL["event"], event_id)
    if row is None:
        return None
    text, hint = _EXPLANATIONS[row["outcome"]]
    return EncryptedEventError(f"the encrypted event {event_id} {text}", hint=hint)
