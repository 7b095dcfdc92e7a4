"""The verdicts of `cowboy explain`. No I/O.

From the state of Redis (`Seen`) and the ledger (`Known`), each rule derives what is certain, what
is not, and the next step. A queued reply never counts as delivered, and the effects of an
interrupted run always count as unknown.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from corral.cowboy.domain import NOT_RUN_OUTCOMES, has_earlier_run, pack_id
from corral.cowboy.explain.facts import Delivery, Known, Pending, Queued, Seen
from corral.runner.protocol import late

SIDE_EFFECTS: Final = (
    "the agent's own session, which may still be working on it",
    "files that it may have written",
    "results of rebuilds and deployments",
    "messages, tickets and other requested actions",
)
NOTHING: Final = "nothing"

_DELIVERY: Final[Mapping[Delivery, str]] = {
    Delivery.NO_READER: "which has no reader yet (the outbox has no group 'source')",
    Delivery.UNREAD: "which its reader has not read yet",
    Delivery.READ: "which its reader has read and not acknowledged",
    Delivery.ACKNOWLEDGED: "which its reader has acknowledged",
    Delivery.TRIMMED: "which has been trimmed since (readers trim what they acknowledge)",
    Delivery.LOST: "which Redis has lost since",
}


@dataclass(frozen=True, slots=True)
class Explanation:
    """The conclusion. `verdict` is stable: programs may match on it."""

    verdict: str
    certain: str
    uncertain: str
    todo: str
    check: Sequence[str] = ()

    @property
    def sentence(self) -> str:
        return f"Certain: {self.certain}; not certain: {self.uncertain}; do: {self.todo}."


def explain(entry: str, seen: Seen, known: Known, reclaim_idle_ms: int) -> Explanation:
    """The conclusion about one entry id."""
    if known.why_not:
        return _explain_from_redis(entry, seen, known, reclaim_idle_ms)
    explanation = _explain_from_ledger(entry, seen, known, reclaim_idle_ms)
    if known.verified:
        return explanation
    doubt = f"{explanation.uncertain}, and whether this is the right ledger ({known.unhealthy})"
    return replace(explanation, uncertain=doubt, todo=_WHOSE)


_WHOSE: Final = "first check which ledger owns the stream: 'cowboy doctor'"


def _explain_from_ledger(entry: str, seen: Seen, known: Known, reclaim_idle_ms: int) -> Explanation:
    if known.turn is not None:
        return _explain_turn(known.turn, seen, known)
    noted = _explain_note(known, seen)
    if noted is not None:
        return noted
    return _without_turn(entry, seen, known, reclaim_idle_ms)


def _advise(known: Known, *, if_healthy: str) -> str:
    return f"fix the source: {known.unhealthy}" if known.unhealthy else if_healthy


# ---------------------------------------------------------------- a turn in the ledger


def _explain_turn(turn: Mapping[str, Any], seen: Seen, known: Known) -> Explanation:
    match turn["state"]:
        case "received":
            return _explain_received(turn, known)
        case "dispatched":
            return _explain_dispatched(turn, known)
        case "interrupted":
            return _INTERRUPTED
        case "replying":
            return _explain_replying(turn, seen, known)
        case "held":
            return _explain_held(turn)
    return _explain_ended(turn, seen)


def _explain_received(turn: Mapping[str, Any], known: Known) -> Explanation:
    where = "parked, its content still in Redis" if turn.get("parked") else "waiting in its channel"
    return Explanation(
        verdict="waiting",
        certain=f"it is in the ledger and {where}; nothing has run",
        uncertain="when it will start",
        todo=_advise(
            known, if_healthy="wait, or look at the turns before it with 'cowboy turns list'"
        ),
    )


def _explain_dispatched(turn: Mapping[str, Any], known: Known) -> Explanation:
    if turn["started_at_ms"] is None:
        again = " again; an earlier attempt may have run" if turn["starts"] else ""
        return Explanation(
            verdict="starting",
            certain=f"it is dispatched and has certainly not started{again}",
            uncertain="when the runner will start it",
            todo=f"fix the runner: {known.unhealthy}" if known.unhealthy else "wait a moment",
        )
    acked = turn["ack"] == "acked"
    again = "Redis will not redeliver it, " if acked else ""
    return Explanation(
        verdict="acknowledged_unanswered" if acked else "running",
        certain=f"its start is committed, {again}and no reply is recorded: the turn "
        "stays open until it has a reply or a notice",
        uncertain="whether its run has started, and its side effects so far",
        todo="wait for it to finish or time out, or run 'cowboy turns cancel'; do not resend it "
        "meanwhile",
        check=SIDE_EFFECTS,
    )


_INTERRUPTED: Final = Explanation(
    verdict="interrupted",
    certain="its run ended without a result",
    uncertain="the side effects of that run",
    todo="wait a moment: the source's on_interrupt policy applies next",
    check=SIDE_EFFECTS,
)


def _explain_replying(turn: Mapping[str, Any], seen: Seen, known: Known) -> Explanation:
    queued = _newest_reply(turn, seen)
    acked = "acknowledged and " if turn["ack"] == "acked" else ""
    certain = f"it is {acked}decided ({turn['outcome']}), and the reply is kept in the ledger"
    if queued:
        certain += f"; the outbox has it as {queued.outbox_id}, {_DELIVERY[queued.delivery]}"
    else:
        certain += " until the outbox has confirmed it"
    stuck = known.unhealthy or "the last events of 'cowboy status'"
    return Explanation(
        verdict="replying",
        certain=certain,
        uncertain="when the outbox confirms it",
        todo=f"wait; if nothing changes, check {stuck}",
    )


def _explain_held(turn: Mapping[str, Any]) -> Explanation:
    if turn.get("released"):
        return Explanation(
            verdict="released",
            certain="an operator released it, and it waits for its channel to run again",
            uncertain="the side effects of the interrupted run",
            todo="wait, or end it with 'cowboy turns cancel'",
            check=SIDE_EFFECTS,
        )
    return Explanation(
        verdict="held",
        certain="its run was interrupted; the sender was notified; nothing runs until an "
        "operator decides",
        uncertain="the side effects of the interrupted run",
        todo="check for side effects, then run 'cowboy turns release' or 'cowboy turns abandon' "
        f"{turn['turn_id']}",
        check=SIDE_EFFECTS,
    )


# Outcomes of terminal turns: those with a reply, and those with possible side effects.
_ANSWERED: Final = ("completed", "input_required", "failed")
_MAY_HAVE_ACTED: Final = (
    "interrupted",
    "timeout",
    "exit_nonzero",
    "output_invalid",
    "reply_too_large",
    "poisoned",
    "abandoned",
    "cancelled",
    "reply_blank",
    "limit_exceeded",
    "agent_error",
    "reply_lost",
)
_WORDS: Final[Mapping[str, str]] = {
    "reply_lost": "the agent replied, a Redis rollback lost the reply, and a notice was sent",
    "interrupted": "its run was interrupted; the sender was notified that the outcome is unknown",
    "timeout": "its run timed out; the sender was notified",
    "exit_nonzero": "its program ended with an error; the sender was notified",
    "output_invalid": "its program ended with output that could not be used",
    "reply_too_large": "its reply exceeded reply_max_bytes; the sender was notified",
    "reply_blank": "the agent finished without a reply; the sender was notified",
    "limit_exceeded": "the agent exceeded a memory, task or disk limit; the sender was notified",
    "agent_error": "the agent reported an error; the sender was notified",
    "not_steered": "no running turn could take it, so nothing ran",
    "approval_expired": "it answered a permission request that was closed, so nothing ran",
    "audio_not_understood": "its audio could not be transcribed, so the agent did not run",
    "background_stopped": "it is a notice that the agent's background work was stopped",
    "start_failed": "its program could not be started, so nothing ran; the sender was notified",
    "poisoned": "every run was interrupted, so it was dead-lettered; the sender was notified",
    "abandoned": "an operator ended it; the sender was notified",
    "cancelled": "it was cancelled; the sender was notified",
    "payload_lost": "its content was removed before it was read, so nothing ran",
    "outbox_refused": "the outbox refused its reply, which is in its dead letter",
    "empty": "it had no usable content, so nothing ran and no notice was sent",
    "cancel_applied": "it asked to cancel a turn, which is cancelled; the sender was notified",
    "cancel_too_late": "it asked to cancel a turn that had ended before; the sender was notified",
    "cancel_unknown": "it names a turn that the ledger does not have; the sender was notified",
}


def _explain_ended(turn: Mapping[str, Any], seen: Seen) -> Explanation:
    outcome = str(turn["outcome"])
    queued = _newest_reply(turn, seen)
    description = _describe_reply(queued, turn)
    if outcome in _ANSWERED:
        did = "sent this outside a turn" if late.is_turn_id(turn["turn_id"]) else "replied"
        is_unread = queued is not None and queued.delivery is Delivery.UNREAD
        return Explanation(
            verdict="answered",
            certain=f"the agent {did} ({outcome}){description}",
            uncertain="when it will be read" if is_unread else "whether it reached the sender",
            todo=_follow_up_hint(queued),
        )
    words = _WORDS.get(outcome, f"it ended without a run ({outcome}); the sender was notified")
    dead = f"; a dead letter is kept as {turn['dead_id']}" if turn.get("dead_id") else ""
    if outcome in NOT_RUN_OUTCOMES and has_earlier_run(turn["starts"], turn["started_at_ms"]):
        words = f"its last attempt did not run ({outcome}), but an earlier one may have"
    elif outcome not in _MAY_HAVE_ACTED:
        return Explanation(
            verdict=outcome,
            certain=f"{words}{description}{dead}",
            uncertain=NOTHING if outcome == "empty" else "whether its sender has seen the notice",
            todo=_AFTERWARDS.get(outcome, "ask its sender to correct the message"),
        )
    has_own_verdict = outcome in ("interrupted", "poisoned", "cancelled", "abandoned")
    return Explanation(
        verdict=outcome if has_own_verdict else "noticed",
        certain=f"{words}{description}{dead}",
        uncertain="the side effects of its run" if turn["starts"] else "nothing: it never ran",
        todo="check for side effects; if there are none, retry with 'cowboy resubmit'",
        check=SIDE_EFFECTS if turn["starts"] else (),
    )


_AFTERWARDS: Final = {
    "outbox_refused": "fix the outbox, then forward the dead letter's reply to its sender",
    "start_failed": "fix the agent's command, then run 'cowboy resubmit'",
    "not_steered": "send it as an ordinary message; the bridge does that by itself",
    "approval_expired": "ask its sender to repeat the original request",
    "audio_not_understood": "check the transcriber, or ask its sender to type the message",
    "background_stopped": "if that was too early, raise background_timeout_s or background_max",
    "payload_lost": "ask its sender to send it again",
    "empty": "ask its sender what it meant, if it matters",
    "cancel_applied": "run 'cowboy explain' on the cancelled message",
    "cancel_too_late": "run 'cowboy explain' on its target, which has already ended",
    "cancel_unknown": "ask its sender which message it meant; that one may still run",
}


def _newest_reply(turn: Mapping[str, Any], seen: Seen) -> Queued | None:
    """Return the turn's outbox entry. One that only the ledger has was trimmed or lost."""
    recorded = turn.get("outbox_id")
    for queued in seen.answers:
        if queued.outbox_id == recorded:
            return queued
    if recorded is not None and not seen.refused:
        upto = seen.trimmed_upto
        lost = upto is not None and pack_id(str(recorded).encode()) > pack_id(upto.encode())
        delivery = Delivery.LOST if lost else Delivery.TRIMMED
        return Queued(str(recorded), str(turn["outcome"]), str(turn.get("slot")), delivery)
    if recorded is None and seen.answers:
        return seen.answers[-1]
    return None


def _describe_reply(queued: Queued | None, turn: Mapping[str, Any]) -> str:
    if queued is not None:
        has = "had" if queued.delivery is Delivery.LOST else "has"
        return f"; the outbox {has} it as {queued.outbox_id}, {_DELIVERY[queued.delivery]}"
    if turn.get("outbox_id"):
        return f"; the ledger records the outbox entry {turn['outbox_id']}"
    return ""


def _follow_up_hint(queued: Queued | None) -> str:
    if queued is None or queued.delivery in (Delivery.ACKNOWLEDGED, Delivery.TRIMMED):
        return "check the destination; cowboy has finished"
    if queued.delivery is Delivery.LOST:
        return "ask its sender whether the reply arrived: docs/runbooks/storage.md#redis-lost-data"
    if queued.delivery is Delivery.NO_READER:
        return "start the reader of the outbox"
    return "check the reader of the outbox: the reply is queued, not delivered"


# ---------------------------------------------------------------- no turn


def _explain_note(known: Known, seen: Seen) -> Explanation | None:
    """Explain an entry by the ledger's notes, or return None if they do not decide it."""
    kinds = [str(note["kind"]) for note in known.notes]
    if "duplicate" in kinds:
        return Explanation(
            verdict="duplicate",
            certain="it has the same content and message_id as an earlier entry, so it was "
            "acknowledged and never started",
            uncertain=NOTHING,
            todo="run 'cowboy explain' with its message_id to see the earlier entry",
        )
    if "passed_over" in kinds and not (seen.present or seen.pending or seen.answers):
        return Explanation(
            verdict="passed_over",
            certain="the consumer group skipped it, or another consumer read it, and it "
            "has since been trimmed",
            uncertain="whether another consumer started it",
            todo="check for side effects; if there are none, ask its sender to send it again",
            check=SIDE_EFFECTS,
        )
    if ("trimmed" in kinds or "deleted" in kinds) and not seen.present:
        return Explanation(
            verdict="trimmed",
            certain="it was removed from the stream before it was read, nothing ran and no "
            "notice was sent",
            uncertain="which client removed it, and its content",
            todo="ask its sender to send it again; find the client that trims or deletes "
            "in that stream",
        )
    return None


def _without_turn(entry: str, seen: Seen, known: Known, reclaim_idle_ms: int) -> Explanation:
    if seen.present is None:
        return Explanation(
            verdict="unknown",
            certain="the ledger has no turn of it",
            uncertain="everything else: Redis is unavailable "
            f"({'; '.join(seen.refused) or 'no response'})",
            todo="fix the Redis connection ('cowboy doctor') and retry",
        )
    if seen.pending is not None:
        return _read_not_recorded(seen.pending, known, reclaim_idle_ms)
    if seen.present and _above(entry, seen.last_delivered):
        return Explanation(
            verdict="never_read",
            certain="it is in the inbox and it has not been read, so nothing ran",
            uncertain="when it will be read",
            todo=_advise(
                known, if_healthy="wait; if nothing changes, check the backlog with 'cowboy status'"
            ),
        )
    if seen.present:
        return Explanation(
            verdict="passed_over",
            certain="it is in the inbox, but the consumer group skipped it, and this "
            "ledger never had it",
            uncertain="whether another consumer or a former ledger started it",
            todo="check for a reply and side effects; if there are none, resend it with 'cowboy "
            "send'; 'cowboy doctor' detects a group that was set to '$'",
            check=SIDE_EFFECTS,
        )
    return _explain_missing(entry, seen)


def _read_not_recorded(pending: Pending, known: Known, reclaim_idle_ms: int) -> Explanation:
    waited = f"{pending.idle_ms / 1000:.0f} s ago by {pending.consumer}"
    left_s = (reclaim_idle_ms - pending.idle_ms) / 1000
    again = "it can be reclaimed now" if left_s <= 0 else f"it can be reclaimed in {left_s:.0f} s"
    return Explanation(
        verdict="read_not_recorded",
        certain=f"it was read {waited} (delivered {times(pending.deliveries)}), is not "
        "acknowledged, and the ledger has no turn of it, so this ledger started nothing",
        uncertain="whether another consumer or a former ledger started it",
        todo=_advise(known, if_healthy=f"wait: {again}; never send it again while it is pending"),
    )


def _explain_missing(entry: str, seen: Seen) -> Explanation:
    if seen.answers:
        last = seen.answers[-1]
        return Explanation(
            verdict="answered",
            certain=f"the outbox has {last.outbox_id} ({last.outcome}) for it, "
            f"{_DELIVERY[last.delivery]}, and the turn was purged from the ledger",
            uncertain="whether it reached the sender",
            todo=_follow_up_hint(last),
        )
    if _above(entry, seen.last_id):
        return Explanation(
            verdict="unknown_id",
            certain="this stream never had an entry of that id",
            uncertain="whether Redis was emptied since",
            todo="check the id, the agent and the source",
        )
    return Explanation(
        verdict="trimmed",
        certain="it is not in the stream, the ledger or the outbox",
        uncertain="whether it never existed, was processed and purged, or was removed "
        "before it was read",
        todo="ask its sender when it was sent, and check for side effects before you resend it",
        check=SIDE_EFFECTS,
    )


def times(count: int) -> str:
    """Format a count: `once`, `3 times`."""
    return "once" if count == 1 else f"{count} times"


def _above(entry: str, other: str | None) -> bool:
    """Whether `entry` is later than the id `other`. Every entry is later than None."""
    return other is None or pack_id(entry.encode()) > pack_id(other.encode())


# ---------------------------------------------------------------- the daemon is unreachable


def _explain_from_redis(entry: str, seen: Seen, known: Known, reclaim_idle_ms: int) -> Explanation:
    start = f"start the daemon ({known.why_not}) and retry before anything else"
    ledger = "its state in the ledger: whether it started, and its reply"
    if seen.present is None:
        why = "; ".join(seen.refused).rstrip(".") or "no Redis connection is configured"
        todo = "fix both with the help of 'cowboy doctor', and retry before anything else"
        return Explanation(
            verdict="unknown",
            certain=NOTHING,
            uncertain=f"everything: {known.why_not}, and {why}",
            todo=todo,
        )
    if seen.answers:
        last = seen.answers[-1]
        return Explanation(
            verdict="answered" if last.slot == "reply" else "noticed",
            certain=f"the outbox has {last.outbox_id} ({last.outcome}) for it, "
            f"{_DELIVERY[last.delivery]}",
            uncertain=f"whether it reached the sender, and {ledger}",
            todo=start,
            check=() if last.slot == "reply" else SIDE_EFFECTS,
        )
    if seen.pending is not None:
        certain = (
            f"it was read {seen.pending.idle_ms / 1000:.0f} s ago by {seen.pending.consumer}, "
            f"delivered {times(seen.pending.deliveries)}, not acknowledged, and the outbox has no "
            "reply"
        )
        if seen.pending.idle_ms < reclaim_idle_ms:
            certain += "; it is too young to be reclaimed"
        else:
            certain += "; no consumer is reclaiming it"
        return Explanation(
            verdict="pending", certain=certain, uncertain=ledger, todo=start, check=SIDE_EFFECTS
        )
    if not seen.present:
        unknown = _explain_missing(entry, seen)
        return Explanation(
            verdict=unknown.verdict,
            certain=unknown.certain.replace("the stream, the ledger or", "the stream or"),
            uncertain=ledger,
            todo=start,
            check=unknown.check,
        )
    if _above(entry, seen.last_delivered):
        return Explanation(
            verdict="never_read",
            certain="it is in the inbox and it has not been read, so nothing ran",
            uncertain=NOTHING,
            todo=start,
        )
    reservation = "" if seen.searched_all else " as far as it was searched"
    return Explanation(
        verdict="acknowledged_unanswered",
        certain="it was read and acknowledged, Redis will not redeliver it, and no "
        f"reply was found in the outbox{reservation}",
        uncertain=f"{ledger}; the side effects of its run",
        todo=start,
        check=SIDE_EFFECTS,
    )
