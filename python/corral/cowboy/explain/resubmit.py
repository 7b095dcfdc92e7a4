"""Decide whether `cowboy resubmit` may send a message again, and build the new entry. No I/O.

Resubmitting can repeat side effects, so it is refused unless the turn is certainly over.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, Final

from corral.core.errors import UsageError
from corral.core.ids import hex_id
from corral.core.wire import attachments
from corral.cowboy.explain.facts import Evidence, Known
from corral.runner.protocol import late

RECONCILED_MAX_BYTES: Final = 1_000
_STILL: Final[Mapping[str, str]] = {
    "received": "it is queued in its channel and will run",
    "dispatched": "its run may still be in progress",
    "interrupted": "its on_interrupt policy has not been applied yet",
    "replying": "its reply is being written to the outbox",
}
_KEPT: Final = ("sender", "channel", "thread", "traceparent", attachments.FIELD)


class ResubmitRefusedError(UsageError):
    """The message may not be sent again: it could still run, or it has a reply."""

    code: ClassVar[str] = "resubmit_refused"


@dataclass(frozen=True)
class Resubmission:
    """The fields of the resubmitted entry, for `XADD`."""

    message_id: str
    resubmit_of: str
    content: bytes
    kept: Mapping[str, bytes]  # routing fields and attachments of the original
    reconciled: str

    def fields(self) -> list[str | bytes]:
        fields: list[str | bytes] = ["content", self.content, "message_id", self.message_id]
        for name, value in self.kept.items():
            fields += (name, value)
        return [*fields, "resubmit_of", self.resubmit_of, "reconciled", self.reconciled]


def decide(
    entry: str, known: Known, evidence: Evidence, note: str, content: bytes | None
) -> Resubmission:
    """Return the entry that replaces `entry`. Raises ResubmitRefusedError with the reason.

    `content` is the operator's copy of a lost message, and must match any stored content. A turn is
    always resubmitted under the same message id, which cowboy deduplicates. Repeating the command
    is therefore safe, and a second resubmission needs the new turn's id.
    """
    reason, hint = refusal_reason(known, evidence)
    original = _content(evidence)
    if not reason and original is None and content is None:
        reason = "its content is gone from Redis and from the ledger"
        hint = "pass the original text with --content -"
    elif not reason and original is not None and content is not None and original != content:
        reason = "its stored content differs from --content"
        hint = "leave out --content, or use 'cowboy send' for another message"
    if reason:
        raise ResubmitRefusedError(
            f"{entry} was not resubmitted: {reason}", hint=hint, ids={"entry": entry}
        )
    turn: Mapping[str, Any] = known.turn or {}
    if original is not None:
        content = original
    return Resubmission(
        message_id=hex_id("cowboy/resubmit/1", str(turn["turn_id"])),
        resubmit_of=entry,
        content=content or b"",
        kept=_routing_fields(turn, evidence),
        reconciled=check_note(note),
    )


def check_note(note: str) -> str:
    """Validate the text of `--reconciled`. Raises `UsageError`."""
    if not note.strip() or not note.isprintable():
        raise UsageError(
            "--reconciled needs a line of text", hint="describe what the first run did"
        )
    if len(note.encode(errors="replace")) > RECONCILED_MAX_BYTES:
        raise UsageError(f"--reconciled has more than {RECONCILED_MAX_BYTES} bytes")
    return note


def refusal_reason(known: Known, evidence: Evidence) -> tuple[str, str]:
    """Return the reason to refuse and a hint, or two empty strings."""
    if known.why_not:
        return (
            f"the daemon is unreachable, so it may be running ({known.why_not})",
            "start it first",
        )
    if not known.verified:
        why = known.unhealthy or "its source is not ready yet"
        return f"this may not be the right ledger ({why})", "'cowboy doctor' has details"
    turn = known.turn
    seen = evidence.seen
    if seen.refused or seen.present is None:
        why = "; ".join(seen.refused) or "no response"
        return f"Redis could not be read ({why})", "run 'cowboy doctor'"
    if turn is None:
        return _without_turn(known, evidence)
    state = str(turn["state"])
    outcome = str(turn["outcome"])
    show = f"'cowboy explain' {turn['turn_id']} has details"
    if turn["kind"] == "cancel":
        return "it is a request to cancel", "use 'cowboy turns cancel'"
    if late.is_turn_id(turn["turn_id"]):
        return "it is the agent's late output, not a message", show
    if state == "held":
        if turn.get("released"):
            return "it was released and will run again", show
        return "it is held and could still run", "'cowboy turns release' runs it again"
    if state in _STILL:
        return _STILL[state], show
    if evidence.resubmitted_as:
        again = evidence.resubmitted_as
        return f"it was already resubmitted as {again}", f"explain {again} instead"
    # A detail has the form "as ENTRY: NOTE".
    details = [str(note["detail"]) for note in known.notes if note["kind"] == "resubmitted"]
    if details:
        return f"it was already resubmitted {details[0].partition(':')[0]}", show
    if turn.get("slot") == "reply" or any(queued.slot == "reply" for queued in seen.answers):
        return f"it has a reply ({outcome})", show
    if outcome == "outbox_refused" and (evidence.dead or {}).get(b"reply") is not None:
        return "its reply is in its dead letter", "forward that reply to its sender"
    if state == "empty":
        return "it had no content", "ask its sender what it meant"
    return "", ""


def _without_turn(known: Known, evidence: Evidence) -> tuple[str, str]:
    """Return the reason to refuse an entry that has no turn in the ledger, and a hint."""
    kinds = [str(note["kind"]) for note in known.notes]
    seen = evidence.seen
    if "duplicate" in kinds:
        return "it is a duplicate of an earlier message", "explain its message_id"
    if seen.pending is not None:
        return "it is pending and could still run", "wait until it is reclaimed"
    if seen.answers:
        return "it has a reply or notice in the outbox", "'cowboy explain' shows it"
    if seen.present:
        return (
            "it is in the inbox and this ledger has no turn of it: it could still run",
            "'cowboy explain' shows its state; 'cowboy send' adds an unrelated message",
        )
    return (
        "it is in neither the ledger nor Redis",
        "use 'cowboy send' with --sender and --channel, once the sender has repeated the message",
    )


def _content(evidence: Evidence) -> bytes | None:
    """Return the stored content, or None if Redis has neither text nor attachments."""
    for fields in (evidence.fields, evidence.dead):
        if not fields:
            continue
        content = fields.get(b"content", b"")
        if content.strip() or attachments.FIELD.encode() in fields:
            return content
    return None


def _routing_fields(turn: Mapping[str, Any], evidence: Evidence) -> dict[str, bytes]:
    """Return the routing fields: byte for byte from Redis, or else from the ledger."""
    fields = evidence.fields or evidence.dead
    kept = {}
    for name in _KEPT:
        value = fields.get(name.encode()) if fields else None
        if value is None and turn.get(name) is not None:
            value = str(turn[name]).encode()
        if value is not None:
            kept[name] = value
    return kept
