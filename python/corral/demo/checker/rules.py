"""The invariants of a run, as pure functions that yield violations.

Safety is always checked. Liveness (`quiet`, `leftover`) is checked after the faults have stopped
and a timeout has passed. If services were still working then, `select_proven` drops it.
"""

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import asdict, dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING

from corral.demo.checker.evidence import (
    Binding,
    Effect,
    Evidence,
    Policy,
    Seen,
    Sent,
    TurnRow,
    entry_order,
)

if TYPE_CHECKING:
    from _typeshed import DataclassInstance


REPLIES = {"completed", "input_required", "failed"}
NEVER_RAN = {
    "content_too_large",
    "metadata_invalid",
    "kind_unknown",
    "start_failed",
    "payload_lost",
    "cancel_applied",
    "cancel_too_late",
    "cancel_unknown",
    "empty",
}
CERTAINLY_RAN = {"completed", "exit_nonzero", "timeout", "output_invalid", "reply_too_large"}
TERMINAL = {"done", "empty", "dead", "cancelled"}
REMOVED = {"trimmed", "deleted"}
OUTCOME_OF_ACTION = {
    "answer": "completed",
    "orphan": "completed",
    "exit": "exit_nonzero",
    "garbage": "output_invalid",
    "big": "reply_too_large",
    "hang": "timeout",
}
CLOCK_TOLERANCE_MS = 5.0  # Redis stamps an entry with the start of its command, to a millisecond
# These two rules break no guarantee. They mean that the run is no proof.
UNFINISHED = "unfinished"
NOT_HIT = "not_hit"


@dataclass(frozen=True)
class Violation:
    """A broken guarantee: the rule, the ids concerned and a description.

    It is `provisional` if work that is still under way would explain it.
    """

    rule: str
    ids: tuple[str, ...]
    message: str
    provisional: bool = False

    def __str__(self) -> str:
        parts = (self.rule, ", ".join(self.ids), self.message)
        return ": ".join(part for part in parts if part)


def select_proven(violations: Iterable[Violation], unfinished: str) -> list[Violation]:
    """Return the violations that stand. `unfinished` says why a run was cut short, if it was."""
    if not unfinished:
        return list(violations)
    proven = [violation for violation in violations if not violation.provisional]
    return [*proven, Violation(UNFINISHED, (), unfinished)]


@dataclass(frozen=True)
class Report[SummaryT: "DataclassInstance"]:
    """A checker's findings and its summary, a dataclass of counts."""

    violations: list[Violation]
    summary: SummaryT

    @property
    def ok(self) -> bool:
        return not self.violations

    def as_dict(self) -> dict[str, object]:
        return {
            "ok": self.ok,
            "summary": asdict(self.summary),
            "violations": [asdict(violation) for violation in self.violations],
        }


@dataclass
class Group:
    """The sends of one message, with the same content and message id, and its ledger rows."""

    sends: list[Sent] = field(default_factory=list)
    rows: list[TurnRow] = field(default_factory=list)

    @property
    def first(self) -> Sent:
        return self.sends[0]

    @property
    def lost_answers(self) -> int:
        return sum(sent.lost_answers for sent in self.sends)


class Case:
    """The evidence, indexed for the rules."""

    def __init__(self, evidence: Evidence) -> None:
        self.evidence = evidence
        self.by_turn = {row.turn_id: row for row in evidence.rows}
        self.notes: dict[tuple[str, str], list[str]] = defaultdict(list)
        for note in evidence.notes:
            if note.entry_id is not None:
                self.notes[note.source, note.entry_id].append(note.kind)
        self.seen: dict[str, list[Seen]] = defaultdict(list)
        for seen in sorted(evidence.seen, key=lambda seen: entry_order(seen.outbox_id)):
            self.seen[seen.turn_id].append(seen)
        self.effects: dict[str, list[Effect]] = defaultdict(list)
        for effect in sorted(evidence.effects, key=lambda effect: effect.at_ms):
            self.effects[effect.turn].append(effect)
        self.strangers: list[TurnRow] = []  # turns that match no recorded send
        self.groups = self._group()
        self.group_of = {row.turn_id: group for group in self.groups for row in group.rows}

    def _group(self) -> list[Group]:
        """Group the sends by message, and add each ledger row to its group or to `strangers`."""
        groups: dict[tuple[str, str, str], Group] = {}
        owner: dict[tuple[str, str], Group] = {}
        for sent in self.evidence.sent:
            if sent.binding.message_id:
                key = (sent.source, sent.binding.message_id, sent.said)
            else:
                key = (sent.source, sent.entry_id, "")
            group = groups.setdefault(key, Group())
            group.sends.append(sent)
            owner[sent.source, sent.entry_id] = group
        for row in self.evidence.rows:
            known = owner.get((row.source, row.entry_id)) or self._find_retried_send(row, groups)
            if known is None:
                self.strangers.append(row)
            else:
                known.rows.append(row)
        return list(groups.values())

    @staticmethod
    def _find_retried_send(row: TurnRow, groups: dict[tuple[str, str, str], Group]) -> Group | None:
        """Find the message of a row that came from a send whose response was lost."""
        for (source, name, _), group in groups.items():
            ours = source == row.source and name == row.message_id
            if ours and group.lost_answers and not group.rows:
                return group
        return None

    def policy(self, source: str) -> Policy:
        return self.evidence.policies.get(source, Policy())

    def finals(self, turn_id: str) -> list[Seen]:
        """Return a turn's outbox entries, except `held` notices."""
        return [seen for seen in self.seen.get(turn_id, []) if seen.outcome != "held"]

    def starts(self, turn_id: str) -> list[Effect]:
        return [effect for effect in self.effects.get(turn_id, []) if effect.ev == "start"]

    @cached_property
    def runner_deaths_ms(self) -> list[int]:
        """The times at which the runner was killed or crashed."""
        deaths_ms = []
        for happening in self.evidence.happenings:
            crashed = happening.what == "ended" and bool(happening.code)
            if happening.process == "runner" and (happening.lethal or crashed):
                deaths_ms.append(happening.at_ms)
        return deaths_ms

    def runner_died_during(self, row: TurnRow) -> bool:
        """Whether a runner died between the arrival of a turn's entry and its last outbox entry."""
        answers = [entry.added_ms for entry in self.seen.get(row.turn_id, [])]
        until_ms = max(answers, default=math.inf)
        from_ms, _ = entry_order(row.entry_id)
        return any(from_ms <= at_ms <= until_ms for at_ms in self.runner_deaths_ms)

    @cached_property
    def cancel_names(self) -> set[tuple[str, str]]:
        return {(sent.source, sent.cancels) for sent in self.evidence.sent if sent.cancels}


Rule = Callable[[Case], Iterator[Violation]]


def check_one_turn(case: Case) -> Iterator[Violation]:
    """Every confirmed `XADD` is accounted for exactly once, and a message has one turn."""
    for group in case.groups:
        if len(group.rows) > 1:
            ids = tuple(row.turn_id for row in group.rows)
            yield Violation("duplicated_turn", ids, "one message has several turns")
        for sent in group.sends:
            at = (sent.source, sent.entry_id)
            notes = set(case.notes.get(at, []))
            has_turn = any((row.source, row.entry_id) == at for row in group.rows)
            is_duplicate = bool(group.rows) and "duplicate" in notes
            was_removed = bool(notes & REMOVED) and "/".join(at) in case.evidence.removed
            if not (has_turn or is_duplicate or was_removed):
                recorded = ", ".join(sorted(notes)) or "nothing"
                message = f"no turn, and the ledger recorded {recorded} for it"
                yield Violation("lost", ("/".join(at),), message, provisional=True)
    for row in case.strangers:
        # A send that is cut short is not recorded.
        yield Violation(
            "invented_turn", (row.turn_id,), "its entry has no sender", provisional=True
        )


def check_terminal(case: Case) -> Iterator[Violation]:
    """Every turn is terminal, or held under `on_interrupt = hold`."""
    for row in case.evidence.rows:
        waits = row.state == "held" and case.policy(row.source).on_interrupt == "hold"
        if row.state not in TERMINAL and not waits:
            yield Violation("not_terminal", (row.turn_id,), f"still {row.state}", provisional=True)


def check_one_reply(case: Case) -> Iterator[Violation]:
    """Each turn has one reply or notice, and the ledger agrees with the outbox."""
    for row in case.evidence.rows:
        seen = case.seen.get(row.turn_id, [])
        finals = case.finals(row.turn_id)
        ids = (row.turn_id, *(entry.outbox_id for entry in seen))
        if sum(entry.slot == "reply" for entry in seen) > 1:
            yield Violation("reply_twice", ids, "two replies for one turn")
        elif len(finals) > 1:
            yield Violation("answered_twice", ids, "several answers for one turn")
        wanted = 0 if row.state in {"empty", "held"} else 1
        if len(finals) < wanted:
            yield Violation(
                "unanswered",
                ids,
                f"{row.state} ({row.outcome}), but the sender got no reply or notice",
                provisional=True,
            )
        elif wanted == 0 and finals:
            yield Violation("answered_twice", ids, f"an answer although it is {row.state}")
        held_notices = len(seen) - len(finals)
        if row.state == "held" and held_notices == 0:
            yield Violation(
                "unanswered", ids, "held, but the sender got no notice", provisional=True
            )
        if held_notices > max(1, row.starts):
            yield Violation("answered_twice", ids, "several notices for one hold")
        if finals and row.state in TERMINAL and finals[-1].outcome != row.outcome:
            message = f"the outbox has {finals[-1].outcome}, the ledger {row.outcome}"
            yield Violation("outcome_differs", ids, message)
        for entry in seen:
            in_reply_slot = entry.slot == "reply"
            is_reply = entry.outcome in REPLIES
            if in_reply_slot != is_reply:
                yield Violation("slot_wrong", ids, f"{entry.outcome} in slot {entry.slot}")


def check_bindings(case: Case) -> Iterator[Violation]:
    """Each outbox entry replies to an entry that was sent, and echoes its fields."""
    for turn_id, entries in case.seen.items():
        group = case.group_of.get(turn_id)
        row = case.by_turn.get(turn_id)
        for entry in entries:
            ids = (turn_id, entry.outbox_id)
            if group is None or row is None:
                yield Violation("invented_answer", ids, "no such turn", provisional=row is not None)
                continue
            if entry.source != row.source or entry.in_reply_to != row.entry_id:
                yield Violation("binding_wrong", ids, f"in reply to {entry.in_reply_to}")
            for name in Binding.__dataclass_fields__:
                sent = getattr(group.first.binding, name)
                echoed = getattr(entry.binding, name)
                may_be_dropped = group.first.label == "metadata" and echoed is None
                if echoed != sent and not may_be_dropped:
                    yield Violation("binding_wrong", ids, f"{name}: {echoed!r} for {sent!r}")


def check_outcomes(case: Case) -> Iterator[Violation]:
    """The outcome is possible for this message, and the reply is the expected one."""
    for group in case.groups:
        for row in group.rows:
            allowed = _allowed_outcomes(case, group, row)
            if row.state in TERMINAL and row.outcome not in allowed:
                message = f"{row.outcome}, expected {' or '.join(sorted(allowed))}"
                yield Violation("outcome_wrong", (row.turn_id,), message)
            for entry in case.finals(row.turn_id):
                if entry.outcome == "completed" and not _is_answer(case, group, row, entry):
                    yield Violation("answer_wrong", (row.turn_id, entry.outbox_id), entry.content)
    yield from _check_cancels(case)


def _allowed_outcomes(case: Case, group: Group, row: TurnRow) -> set[str]:
    """Return the outcomes that the message, its cancels and the runner's deaths can explain."""
    policy = case.policy(row.source)
    fixed = {
        "empty": {"empty"},
        "large": {"content_too_large"},
        "metadata": {"metadata_invalid"},
        "unknown": {"kind_unknown"},
        "cancel": {"cancel_applied", "cancel_too_late", "cancel_unknown"},
    }
    if group.first.label in fixed:
        return fixed[group.first.label]
    names = {row.entry_id, row.turn_id, row.message_id or row.entry_id}
    allowed = set()
    if any((row.source, name) in case.cancel_names for name in names):
        allowed.add("cancelled")
    if policy.runner == "echo":
        return allowed | {"completed", "reply_too_large"}
    allowed.add(OUTCOME_OF_ACTION[group.first.action])
    # An unfinished run ends with a stop of the runner, which interrupts its turns too.
    if case.runner_died_during(row) or case.evidence.unfinished:
        given_up = {"notify": {"interrupted"}, "resume": {"poisoned"}}
        allowed |= given_up.get(policy.on_interrupt, set())
        if row.turn_id in case.evidence.abandoned:
            allowed.add("abandoned")
    return allowed


def _is_answer(case: Case, group: Group, row: TurnRow, entry: Seen) -> bool:
    """Whether the entry holds the reply that the agent gives to this message."""
    if case.policy(row.source).runner == "echo":
        return entry.content_sha == group.first.content
    return entry.content == f"answer {group.first.content[:32]} {row.turn_id}"


def _check_cancels(case: Case) -> Iterator[Violation]:
    """An applied cancel has a cancelled target, and a known target is never reported unknown."""
    for row in case.evidence.rows:
        group = case.group_of.get(row.turn_id)
        if group is None or group.first.label != "cancel" or row.outcome is None:
            continue
        name = group.first.cancels
        targets = [
            target
            for target in case.evidence.rows
            if target.source == row.source
            and name in {target.entry_id, target.message_id, target.turn_id}
        ]
        any_cancelled = any(target.outcome == "cancelled" for target in targets)
        if row.outcome == "cancel_applied" and not any_cancelled:
            yield Violation("cancel_wrong", (row.turn_id,), "applied, but nothing is cancelled")
        earlier = [
            target for target in targets if entry_order(target.entry_id) < entry_order(row.entry_id)
        ]
        if row.outcome == "cancel_unknown" and earlier:
            yield Violation("cancel_wrong", (row.turn_id,), f"{earlier[0].turn_id} was known")
