"""Format the output of `cowboy explain` as text or JSON."""

from dataclasses import asdict
from typing import Any

from corral.cowboy.cli import tables
from corral.cowboy.explain.collect import Case
from corral.cowboy.explain.rules import times


def fields(case: Case, *, content: bool) -> dict[str, Any]:
    """Return the case for `--json`: ids, states and times, and the content only on request."""
    seen = case.evidence.seen
    known = case.known
    explanation = case.explanation
    shown: dict[str, Any] = {
        "source": case.source.source,
        "entry": case.entry,
        "verdict": explanation.verdict,
        "sentence": explanation.sentence,
        "certain": explanation.certain,
        "uncertain": explanation.uncertain,
        "do": explanation.todo,
        "check": list(explanation.check),
        "daemon": known.why_not or None,
        "turn": known.turn,
        "notes": list(known.notes),
        "redis": {
            "in_stream": seen.present,
            "pending": _pending_fields(case),
            "outbox": [asdict(queued) for queued in seen.answers],
            "outbox_searched_all": seen.searched_all,
            "dead": list(seen.dead),
            "refused": list(seen.refused),
        },
        "resubmitted_as": case.evidence.resubmitted_as,
    }
    if content:
        shown["content"] = _content_lines(case)
    return shown


def _pending_fields(case: Case) -> dict[str, Any] | None:
    pending = case.evidence.seen.pending
    if pending is None:
        return None
    return asdict(pending) | {"reclaim_idle_ms": case.source.reclaim_idle_ms}


def text(case: Case, *, content: bool) -> str:
    explanation = case.explanation
    known = case.known
    turn = known.turn
    named = f", turn {tables.printable(turn['turn_id'])}" if turn else ""
    rows = [
        ("redis", _redis_lines(case)),
        ("ledger", _ledger_lines(case)),
        ("outbox", _outbox_lines(case)),
    ]
    if case.evidence.seen.dead:
        rows.append(("dead letter", ", ".join(case.evidence.seen.dead)))
    if case.evidence.resubmitted_as:
        rows.append(("resubmitted", f"as {case.evidence.resubmitted_as}"))
    if explanation.check:
        rows.append(("also check", "; ".join(explanation.check)))
    if turn:
        for stream, tail in turn.get("output", {}).items():
            rows += [(stream, line) for line in tail.splitlines()]
    if content:
        rows.append(("content", _content_lines(case) or "gone"))
    lines = [f"  {name.ljust(11)}  {tables.printable(value)}" for name, value in rows]
    head = f"entry {case.entry} of {case.source.stream}{named}: {explanation.verdict}"
    summary = [
        f"Certain: {explanation.certain}.",
        f"Unknown: {explanation.uncertain}.",
        f"Next: {explanation.todo}.",
    ]
    return "\n".join([head, *summary, *lines])


def _redis_lines(case: Case) -> str:
    seen = case.evidence.seen
    if seen.present is None:
        return f"not read: {'; '.join(seen.refused)}"
    parts = ["in the stream" if seen.present else "not in the stream"]
    if seen.pending is not None:
        parts.append(
            f"pending with {seen.pending.consumer}, idle {seen.pending.idle_ms} ms, delivered "
            f"{times(seen.pending.deliveries)}, reclaimed after {case.source.reclaim_idle_ms} ms"
        )
    else:
        parts.append("not pending")
    return ", ".join([*parts, *seen.refused])


def _ledger_lines(case: Case) -> str:
    known = case.known
    if known.why_not:
        return f"not queried: {known.why_not}"
    parts = [f"{note['kind']} ({tables.instant(note['at_ms'])})" for note in known.notes]
    if known.turn is None:
        return ", ".join(["no turn", *parts])
    turn = known.turn
    outcome = f", {turn['outcome']}" if turn["outcome"] else ""
    detail = f" ({turn['detail']})" if turn["detail"] else ""
    state = f"{turn['state']}{outcome}{detail}, {turn['ack']}, started {times(turn['starts'])}"
    return ", ".join([state, f"received {tables.instant(turn['received_at_ms'])}", *parts])


def _outbox_lines(case: Case) -> str:
    seen = case.evidence.seen
    if seen.present is None:
        return "not read"
    parts = [
        f"{queued.outbox_id} {queued.slot} {queued.outcome}, {queued.delivery}"
        for queued in seen.answers
    ]
    if not parts:
        parts.append("no entry")
    if not seen.searched_all:
        parts.append("search limit reached")
    return "; ".join(parts)


def _content_lines(case: Case) -> str | None:
    """Return the content from the inbox entry or its dead letter, or None if neither has it."""
    for fields in (case.evidence.fields, case.evidence.dead):
        if fields and b"content" in fields:
            return fields[b"content"].decode(errors="backslashreplace")
    return None
