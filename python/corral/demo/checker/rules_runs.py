"""Checker rules for agent runs and for state left behind."""

import signal
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise

from corral.demo.checker.evidence import Effect, TurnRow, entry_order
from corral.demo.checker.rules import (
    CERTAINLY_RAN,
    CLOCK_TOLERANCE_MS,
    NEVER_RAN,
    TERMINAL,
    Case,
    Rule,
    Violation,
    check_bindings,
    check_one_reply,
    check_one_turn,
    check_outcomes,
    check_terminal,
)


@dataclass
class Run:
    """One start of the agent, with the times of its first and last sign of life."""

    row: TurnRow
    start: Effect
    last_ms: float


def runs_of(case: Case) -> list[Run]:
    """Every run that the effect log shows, in the order of their starts."""
    runs: dict[tuple[str, int], Run] = {}
    for effect in sorted(case.evidence.effects, key=lambda effect: effect.at_ms):
        row = case.by_turn.get(effect.turn)
        if row is None:
            continue
        run = runs.setdefault((effect.turn, effect.run), Run(row, effect, effect.at_ms))
        run.last_ms = max(run.last_ms, effect.at_ms)
    return list(runs.values())


def check_start_counts(case: Case) -> Iterator[Violation]:
    """An entry starts the agent at most once, unless the operator chose to resume."""
    for turn_id, effects in case.effects.items():
        row = case.by_turn.get(turn_id)
        starts = sum(effect.ev == "start" for effect in effects)
        if row is None:
            yield Violation("invented_run", (turn_id,), "a run of a turn that the ledger lacks")
            continue
        policy = case.policy(row.source)
        if policy.on_interrupt == "resume":
            most = policy.dispatch_attempts_max
        elif policy.on_interrupt == "hold":
            most = 1 + case.evidence.released.get(turn_id, 0)
        else:
            most = 1
        if starts > most:
            yield Violation("started_again", (turn_id,), f"{starts} starts, at most {most} allowed")
        if starts > row.starts:
            message = f"{starts} starts, the ledger committed {row.starts}"
            yield Violation("start_not_recorded", (turn_id,), message)
        if row.outcome in NEVER_RAN and starts:
            yield Violation("ran_although", (turn_id,), f"{row.outcome}, but it was started")
    for row in case.evidence.rows:
        policy = case.policy(row.source)
        if policy.runner != "exec" or row.outcome not in CERTAINLY_RAN:
            continue
        if not case.starts(row.turn_id):
            yield Violation("no_run", (row.turn_id,), f"{row.outcome} without any run")


def check_resumed_flag(case: Case) -> Iterator[Violation]:
    """Each run receives the message's fields, and each rerun is marked as resumed."""
    for row in case.evidence.rows:
        starts = case.starts(row.turn_id)
        group = case.group_of.get(row.turn_id)
        if len(starts) > 1 and not case.runner_died_during(row):
            message = f"{len(starts)} starts, although no runner died meanwhile"
            yield Violation("started_again", (row.turn_id,), message)
        for number, start in enumerate(starts):
            if number > 0 and start.resumed != "1":
                yield Violation("resumed_wrong", (row.turn_id,), f"CORRAL_RESUMED={start.resumed}")
            if start.entry_id != row.entry_id:
                yield Violation("binding_wrong", (row.turn_id,), f"ran for {start.entry_id}")
            if group is not None:
                received = (start.sender, start.channel)
                sent = (group.first.binding.sender, group.first.binding.channel)
                if received != sent:
                    yield Violation(
                        "binding_wrong", (row.turn_id,), f"told {received}, sent {sent}"
                    )


def check_order(case: Case) -> Iterator[Violation]:
    """Within a channel runs start in the order of their entries and never overlap."""
    channels: dict[tuple[str, str], list[Run]] = defaultdict(list)
    for run in runs_of(case):
        channels[run.row.source, run.row.channel or ""].append(run)
    for runs in channels.values():
        # A held turn that an operator releases starts out of its order, by design.
        ordered = [run for run in runs if run.row.turn_id not in case.evidence.released]
        for earlier, later in pairwise(ordered):
            if entry_order(later.row.entry_id) < entry_order(earlier.row.entry_id):
                ids = (earlier.row.turn_id, later.row.turn_id)
                yield Violation("order", ids, "a later entry of the channel started first")
        for earlier, later in pairwise(runs):
            if earlier.last_ms > later.start.at_ms:
                ids = (earlier.row.turn_id, later.row.turn_id)
                late_ms = earlier.last_ms - later.start.at_ms
                message = f"the first still worked {late_ms:.0f} ms into the second"
                yield Violation("overlap", ids, message)


def check_exit_before_reply(case: Case) -> Iterator[Violation]:
    """A run and its children have exited before the sender gets the outcome."""
    last: dict[str, float] = {}
    for effect in case.evidence.effects:
        last[effect.turn] = max(last.get(effect.turn, 0.0), effect.at_ms)
    for turn_id, last_ms in last.items():
        finals = case.finals(turn_id)
        if not finals:
            continue
        entry = finals[0]
        late_ms = last_ms - (entry.added_ms + 1)  # the id's time is rounded down
        if late_ms > CLOCK_TOLERANCE_MS:
            message = f"a process of the run was active {late_ms:.0f} ms after the reply"
            yield Violation("still_working", (turn_id, entry.outbox_id), message)


def check_content_erased(case: Case) -> Iterator[Violation]:
    """A terminal row keeps no content; no log has content or secrets."""
    for row in case.evidence.rows:
        if row.state in TERMINAL and not row.scrubbed:
            yield Violation("content_kept", (row.turn_id,), f"{row.state}, content still there")
    for where in case.evidence.leftovers.words_in_logs:
        yield Violation("words_in_log", (where,), "content or a secret is in a log")


def _held(case: Case, source: str) -> int:
    """Count the entries that stay pending: those of held turns under `ack = reply`."""
    if case.policy(source).ack != "reply":
        return 0
    return sum(row.source == source and row.state == "held" for row in case.evidence.rows)


def check_leftovers(case: Case) -> Iterator[Violation]:
    """After the faults, all services become idle and leave nothing behind."""
    left = case.evidence.leftovers
    if not case.evidence.quiet:
        yield Violation("not_quiet", (), "did not become idle before the timeout", provisional=True)
    for what, counts in (
        ("pending", left.pending),
        ("undelivered", left.undelivered),
        ("deduplication keys", left.markers),
    ):
        for source, count in counts.items():
            allowed = _held(case, source) if what == "pending" else 0
            if count > allowed:
                yield Violation("left_behind", (source,), f"{count} {what}", provisional=True)
    for line in left.acl_log:
        yield Violation("acl_log", (), line)
    for line in left.processes:
        # An unfinished run may stop a starting runner, whose child still reads the settings.
        yield Violation("left_behind", (line,), "a process outlived its runner", provisional=True)
    for line in left.ledger_faults:
        yield Violation("ledger_fault", (), line)


ENDED = (None, 0, -signal.SIGTERM)


def check_exits(case: Case) -> Iterator[Violation]:
    """No process exited with an error, and each stopped on request."""
    for happening in case.evidence.happenings:
        ids = (happening.process,)
        if happening.what == "overdue":
            yield Violation("process_failed", ids, "did not stop on request", provisional=True)
        # Death by SIGTERM is allowed: a process that is still starting has no handler yet.
        elif happening.what == "ended" and not happening.lethal and happening.code not in ENDED:
            yield Violation("process_failed", ids, f"exit status {happening.code}")
    if case.evidence.blocked_loop:
        yield Violation("blocked_loop", ("daemon",), "a blocking call in the event loop")
    for line in case.evidence.trouble:
        yield Violation("harness", (), line)


RULES: tuple[Rule, ...] = (
    check_one_turn,
    check_terminal,
    check_one_reply,
    check_bindings,
    check_outcomes,
    check_start_counts,
    check_resumed_flag,
    check_order,
    check_exit_before_reply,
    check_content_erased,
    check_leftovers,
    check_exits,
)
