"""The state machine for the turns of one source.

No I/O. Each method changes turns, records the changes in the tick's batch, and queues side effects:
runner orders, acknowledgements and outbox entries. The caller commits the batch first.
"""

from collections.abc import Callable, Mapping
from typing import Any

from corral.core.errors import UsageError
from corral.core.wire import attachments, costs, push_line, waits
from corral.core.wire.status_facts import FACTS_FIELD, NO_FAILURE, Failure
from corral.core.wire.steering import STEER_ID
from corral.core.wire.waits import Wait
from corral.cowboy import crashpoints
from corral.cowboy.config import (
    AckPolicy,
    AcpRunner,
    EchoRunner,
    OnInterrupt,
    SourceConfig,
    TamqRunner,
)
from corral.cowboy.domain import (
    APPROVAL_FIELD,
    COST_FIELD,
    EXPIRES_FIELD,
    HEARD_FIELD,
    REPLY_OUTCOMES,
    TERMINAL,
    WORK_FIELD,
    Ack,
    Kind,
    Outcome,
    Slot,
    State,
)
from corral.cowboy.engine.budget_pause import BudgetPause
from corral.cowboy.engine.failure_fields import encode_facts, encode_failure
from corral.cowboy.engine.open_turns import Batch, OpenTurns, retry_delay_ms
from corral.cowboy.turn import Turn
from corral.runner.protocol.messages import (
    AGENT_BUSY,
    CHANNEL_BUSY,
    IN_TERMINAL,
    QUESTIONS_OPEN,
    TRANSCRIPTION_OK,
    RunOutcome,
    RunPhase,
    RunResult,
)

# Temporary reasons for which the runner refuses to start a run.
TRANSIENT_REFUSALS = (
    "system_refused",
    "runs_max",
    "results_held_max",
    "other_attempt_not_over",
    AGENT_BUSY,
    CHANNEL_BUSY,
)
REFUSAL_RETRY_MS = 1_000
DETAIL_MAX_CHARS = 200
_WAIT_OF_REFUSAL = {
    AGENT_BUSY: Wait.BUSY,
    QUESTIONS_OPEN: Wait.QUESTIONS,
    CHANNEL_BUSY: Wait.CONVERSATION,
    IN_TERMINAL: Wait.TERMINAL,
    "runs_max": Wait.BUSY,
}
BEHIND_TERMINAL = waits.TEXTS[Wait.TERMINAL].encode()
BEHIND_QUESTION = b"Waiting until the agent's open question in this conversation has ended."


class TurnMachine:
    """Applies the state transitions of `domain` to one source's turns."""

    def __init__(
        self,
        agent: str,
        source: str,
        config: SourceConfig,
        slots_left: Callable[[], int] = lambda: 1_000_000,
    ) -> None:
        """`slots_left` returns how many runs the agent's limit leaves to this source."""
        self.agent = agent
        self.source = source
        self.config = config
        self.wakes_session = isinstance(config.runner, TamqRunner)
        self.asks_permission = isinstance(config.runner, AcpRunner)
        self.reports_progress = isinstance(config.runner, AcpRunner) and config.progress
        self.auto_continue = isinstance(config.runner, AcpRunner) and config.runner.auto_continue
        self.turns = OpenTurns(repeats=self.wakes_session)
        self.echoes = isinstance(config.runner, EchoRunner)
        self.runner_up = self.echoes
        self.slots_left = slots_left
        self.acks_at_dispatch = config.ack is AckPolicy.DISPATCH
        self.budget_pause = BudgetPause()

    # ------------------------------------------------------------ transitions shared by all events

    @property
    def batch(self) -> Batch:
        return self.turns.batch

    def queue_reply(
        self,
        turn: Turn,
        intent: State,
        outcome: Outcome,
        *,
        body: bytes | None = None,
        detail: str | None = None,
        dead_copy: bool = False,
    ) -> None:
        """Persist a reply or notice. `intent` is the turn's state after the outbox confirms it."""
        turns = self.turns
        turns.mark_changed(turn)
        if turn.state in (State.RECEIVED, State.HELD):
            turns.remove_from_queue(turn)
        turn.transition(State.REPLYING)
        turns.free_channel(turn)
        turn.intent = intent
        turn.outcome = outcome
        turn.slot = Slot.REPLY if outcome in REPLY_OUTCOMES else Slot.NOTICE
        if body is not None:  # otherwise keep an earlier reply, which a dead letter includes
            turn.body = body
        turn.detail = detail
        turn.dead_copy = dead_copy
        turn.effect += 1  # a new outbox entry needs a new deduplication key
        turn.effect_attempts = 0
        turn.outbox_id = None
        turn.release = False
        turns.effects[turn.row] = turn
        turns.batch.points.add(crashpoints.REPLYING)
        self.queue_ack(turn)

    def queue_ack(self, turn: Turn) -> None:
        """Under `ack = dispatch`, queue the acknowledgement of a turn that has left `received`."""
        if self.acks_at_dispatch and turn.ack is Ack.UNACKED and turn.ack_attempts == 0:
            turn.ack_attempts = 1
            self.turns.acks[turn.row] = turn

    def dispatch(self, turn: Turn) -> None:
        """Mark the turn dispatched. The prepare order is sent after the commit."""
        turns = self.turns
        turns.mark_changed(turn)
        turn.transition(State.DISPATCHED)
        turn.attempt += 1
        turn.started_at_ms = None
        turn.release = False
        turns.occupy_channel(turn)
        turns.orders.prepare.append(turn)
        turns.batch.points.add(crashpoints.DISPATCHED)
        self.queue_ack(turn)

    def dispatch_waiting(self) -> None:
        """Dispatch waiting turns, round-robin by channel, while slots are free."""
        if not self.runner_up:
            return
        turns = self.turns
        # Answers need no slot: they start no process, and every slot may be waiting for one.
        if self.asks_permission:
            while answer := turns.pop_answer():
                self.dispatch(answer)
        while turns.slots_used < min(self.config.turns_concurrent_max, self.slots_left()):
            turn = turns.pop_waiting()
            if turn is None:
                return
            self.dispatch(turn)

    def reply_with_echo(self, turn: Turn) -> None:
        """Reply for the `echo` runner, in the tick that ingests the message."""
        content = turn.content or b""
        if len(content) > self.config.runner.reply_max_bytes:
            self.queue_reply(turn, State.DONE, Outcome.REPLY_TOO_LARGE)
            return
        # An inlined `queue_reply` for a new, unqueued turn. This is the hot path.
        turns = self.turns
        turn.transition(State.REPLYING)
        turn.intent = State.DONE
        turn.outcome = Outcome.COMPLETED
        turn.slot = Slot.REPLY
        turn.body = content
        if turn.attachments is not None:
            self._add_reply_fields(turn, {attachments.FIELD: turn.attachments})
        turn.effect += 1
        turns.effects[turn.row] = turn
        turns.batch.points.add(crashpoints.REPLYING)
        if self.acks_at_dispatch:
            turn.ack_attempts = 1
            turns.acks[turn.row] = turn

    # ------------------------------------------------------------ the runner's events

    def find_dispatched(self, turn_id: str, attempt: int) -> Turn | None:
        """Return the dispatched turn for a runner event, or None if the event is stale."""
        turn = self.turns.by_id.get(turn_id)
        if turn is None or turn.state is not State.DISPATCHED or turn.attempt != attempt:
            return None
        return turn

    def on_prepared(self, turn_id: str, attempt: int) -> None:
        """The child waits at its barrier: commit the start, then send `go`."""
        turn = self.find_dispatched(turn_id, attempt)
        if turn is None:  # the event is stale, so its child must never start
            self.turns.orders.kill.append((turn_id, attempt))
            return
        self.turns.end_wait(turn)
        if turn.id in self.turns.cancels:
            if self._possibly_woke_session(turn):  # only a started run withdraws its wake
                self.turns.orders.go.append((turn_id, attempt))
            self.turns.orders.kill.append((turn_id, attempt))
            return
        if turn.started_at_ms is None:
            self.turns.mark_changed(turn)
            turn.started_at_ms = self.batch.now_ms
            turn.starts += 1
            self.batch.increment("starts")
            self.batch.points.add(crashpoints.STARTED)
        self.turns.orders.go.append((turn_id, attempt))

    def on_refused(self, turn_id: str, attempt: int, reason: str) -> None:
        """The runner refused to prepare the turn. Retry if the reason is temporary."""
        turn = self.find_dispatched(turn_id, attempt)
        if turn is None:
            return
        if reason.startswith(TRANSIENT_REFUSALS):
            if turn.id in self.turns.cancels and not self._possibly_woke_session(turn):
                self.finish_cancellation(turn)
            else:
                self._delay_prepare(turn, reason)
            return
        if self._possibly_woke_session(turn):
            self.apply_interrupt_policy(turn)
            return
        self.queue_reply(turn, State.DONE, Outcome.START_FAILED, detail=reason[:DETAIL_MAX_CHARS])
        self.reply_to_cancel_entries(turn, Outcome.CANCEL_TOO_LATE)

    def _delay_prepare(self, turn: Turn, reason: str) -> None:
        """Retry later. Turns that need a process are retried together, to keep their order."""
        turns = self.turns
        at_ms = self.batch.now_ms + REFUSAL_RETRY_MS
        turns.waits[turn.row] = _WAIT_OF_REFUSAL.get(reason, Wait.AGENT)
        if turns.needs_process(turn):
            others = (due_ms for due_ms, other in turns.prepare_again if turns.needs_process(other))
            at_ms = max(others, default=at_ms)
        turns.prepare_again.append((at_ms, turn))
        if reason.startswith("system_refused"):
            turns.refusals[turn.row] = reason
        # A turn that waits for its channel uses no slot; see `OpenTurns.slots_used`.
        if not reason.startswith(CHANNEL_BUSY):
            turns.behind_question.discard(turn.row)
        elif turn.row not in turns.behind_question:
            turns.behind_question.add(turn.row)
            if not turn.wants_reports:
                text = BEHIND_TERMINAL if reason == IN_TERMINAL else BEHIND_QUESTION
                self.on_progress(turn.id, turn.attempt, b"", text)

    def on_wake_phase(self, turn_id: str, attempt: int, phase: str) -> None:
        """Record whether a started turn still waits for its live session."""
        turn = self.find_dispatched(turn_id, attempt)
        if turn is None:
            return
        if phase == waits.STARTED:
            self.turns.mark_changed(turn)
            turn.started_at_ms = self.batch.now_ms  # so the next runner does not count the wait
            self.turns.end_wait(turn)
        else:
            self.turns.waits[turn.row] = waits.parse_wait(phase)

    def on_cost(self, turn_id: str, attempt: int, cost: costs.TaskCost) -> None:
        """Keep a running turn's total. If it has grown, the turn's phase is reported with it."""
        turn = self.find_dispatched(turn_id, attempt)
        if turn is None:
            return
        known = turn.task_cost
        turn.task_cost = costs.keep_greatest(known, cost)
        if turn.task_cost != known and turn in self.turns.reported:
            self.turns.reported[turn] = ""

    def on_lost_facts(self, turn_id: str, attempt: int, facts: Mapping[str, Any]) -> None:
        """Keep an interrupted run's facts for its notice, unless the turn may run again."""
        turn = self.find_dispatched(turn_id, attempt)
        if turn is None or self.config.on_interrupt is not OnInterrupt.NOTIFY:
            return
        if fields := encode_facts(facts, is_late=False):
            self._add_reply_fields(turn, fields)

    def on_finished(self, turn_id: str, attempt: int, result: RunResult) -> None:
        """A run and its children have exited. The runner may drop the result after the commit."""
        self.turns.orders.forget.append((turn_id, attempt))
        turn = self.find_dispatched(turn_id, attempt)
        if turn is None:
            return
        if result.task_cost:
            self.on_cost(turn_id, attempt, result.task_cost)
        if result.cost_micros or (result.task_cost and turn.approval != STEER_ID):
            self.budget_pause.begin(self.batch.now_ms)
        cancelled = turn.id in self.turns.cancels
        if result.outcome == "killed":
            if not result.went:
                self.redispatch_unstarted(turn)
            elif cancelled:
                if facts := encode_facts(result.facts, is_late=False):
                    self._add_reply_fields(turn, facts)
                self.finish_cancellation(turn, result.cost_micros, result.work, result.failure)
            else:
                self.on_lost_facts(turn_id, attempt, result.facts)
                self.apply_interrupt_policy(turn, result.work, result.failure)
            return
        if result.outcome == RunOutcome.SESSION_ENDED:
            self.apply_interrupt_policy(turn)
            return
        if cancelled and result.approval:  # the agent has only paused, so the cancel is in time
            self.turns.orders.kill.append((turn_id, attempt))
            pushes = push_line.find_report(result.reply.decode(errors="replace"))
            self.finish_cancellation(turn, result.cost_micros, failure=Failure(pushes=pushes))
            return
        self.record_result(turn, result)
        self.reply_to_cancel_entries(turn, Outcome.CANCEL_TOO_LATE)

    def record_result(self, turn: Turn, result: RunResult) -> None:
        """Queue the result as the turn's reply or notice."""
        outcome = Outcome.REPLY_BLANK if result.blank else Outcome(result.outcome)
        has_body = outcome in REPLY_OUTCOMES or result.reply  # a notice may have the text so far
        self.queue_reply(
            turn,
            State.DONE,
            outcome,
            body=result.reply if has_body else None,
            detail=result.detail[:DETAIL_MAX_CHARS] or None,
        )
        fields = {attachments.FIELD: result.attachments} if result.attachments else {}
        if result.approval:
            fields[APPROVAL_FIELD] = result.approval.encode()
            fields[EXPIRES_FIELD] = b"%d" % result.expires_at_ms
        if result.cost_micros:
            fields[COST_FIELD] = b"%d" % result.cost_micros
        if result.heard:
            fields[HEARD_FIELD] = result.heard
        if result.work:
            fields[WORK_FIELD] = result.work
        fields |= encode_facts(result.facts, is_late=turn.late)
        fields |= encode_failure(result.failure)
        if result.transcription:
            is_ok = result.transcription == TRANSCRIPTION_OK
            fault = "" if is_ok else result.transcription[:DETAIL_MAX_CHARS]
            self.batch.extras.append((turn.row, "transcriber", fault.encode(errors="replace")))
            if fault and outcome is Outcome.AUDIO_NOT_UNDERSTOOD:
                fields |= encode_failure(Failure(transcriber_failed=True))
        turn.task_cost = turn.task_cost or result.task_cost  # late output has had no report
        if fields or turn.task_cost:
            self._add_reply_fields(turn, fields)
        if result.stdout_tail:
            self.batch.extras.append((turn.row, "stdout", result.stdout_tail))
        if result.stderr_tail:
            self.batch.extras.append((turn.row, "stderr", result.stderr_tail))

    def _add_reply_fields(self, turn: Turn, fields: dict[str, bytes]) -> None:
        if turn.task_cost:
            fields[costs.TASK_COST_FIELD] = turn.task_cost.encode().encode()
        turn.reply_fields = fields
        self.batch.extras += ((turn.row, name, value) for name, value in fields.items())

    def on_progress(
        self, turn_id: str, attempt: int, text: bytes, activity: bytes, facts: bytes = b""
    ) -> None:
        """Pass a running turn's progress on to the outbox, if the source has opted in."""
        turn = self.find_dispatched(turn_id, attempt)
        if turn is not None and self.config.progress:
            turn.active_at_ms = self.batch.now_ms
            self.batch.progress[turn] = (text, activity, b"", facts)

    def on_withdrawn(self, turn: Turn | None, approval: bytes) -> None:
        """Report that the agent no longer asks the question that was a finished turn's reply."""
        if turn is None or turn.outcome is not Outcome.INPUT_REQUIRED:
            return
        if turn.state is State.DONE and self.config.progress:
            self.batch.progress[turn] = (b"", b"", approval)

    def on_run_state(
        self,
        turn_id: str,
        attempt: int,
        phase: RunPhase,
        result: RunResult | None,
        work: bytes = b"",
        failure: Failure = NO_FAILURE,
    ) -> None:
        """Apply the run state that the runner reports after a reconnection."""
        turn = self.find_dispatched(turn_id, attempt)
        if phase is RunPhase.FINISHED and result is not None:
            self.on_finished(turn_id, attempt, result)
        elif turn is None:
            return
        elif phase is RunPhase.PREPARED:
            self.on_prepared(turn_id, attempt)
        elif phase is RunPhase.RUNNING:
            self.turns.end_wait(turn)
            if turn.id in self.turns.cancels:
                self.turns.orders.kill.append((turn_id, attempt))
        elif phase is RunPhase.NEVER_WENT:
            self.redispatch_unstarted(turn)
        elif turn.started_at_ms is None or self._possibly_woke_session(turn):
            # Either `go` was never sent, so nothing ran, or the live session outlives the runner
            # and repeating the attempt resends the same idempotent wake.
            self.turns.orders.prepare.append(turn)
        else:
            self.apply_interrupt_policy(turn, work, failure)
            if work or failure != NO_FAILURE:  # the runner keeps both until `forget`
                self.turns.orders.forget.append((turn_id, attempt))

    def redispatch_unstarted(self, turn: Turn) -> None:
        """The run executed nothing: dispatch it again, unless it was cancelled."""
        if self._possibly_woke_session(turn):
            self.turns.orders.prepare.append(turn)  # an earlier run may have sent the wake
            return
        self.turns.mark_changed(turn)
        if turn.started_at_ms is not None:
            turn.starts -= 1
            turn.started_at_ms = None
        if turn.id in self.turns.cancels:
            self.finish_cancellation(turn)
            return
        turn.generation += 1
        turn.attempt += 1
        self.turns.orders.prepare.append(turn)

    def apply_interrupt_policy(
        self, turn: Turn, work: bytes = b"", failure: Failure = NO_FAILURE
    ) -> None:
        """The run is over and its outcome unknown: the source's policy decides."""
        self.turns.mark_changed(turn)
        turn.transition(State.INTERRUPTED)
        # An answer is never repeated: its permission request died with the agent.
        notifies = self.config.on_interrupt is OnInterrupt.NOTIFY or turn.approval is not None
        fields = {WORK_FIELD: work} if work else {}
        if not notifies:  # the policy itself decides what follows
            failure = failure.keep_effects()
        elif facts := (turn.reply_fields or {}).get(FACTS_FIELD):  # from `on_lost_facts`
            fields[FACTS_FIELD] = facts
        fields |= encode_failure(failure)
        if fields or turn.task_cost:
            self._add_reply_fields(turn, fields)
        self.batch.increment("interrupted")
        self.batch.points.add(crashpoints.INTERRUPTED)
        if turn.id in self.turns.cancels:
            self.finish_cancellation(turn, work=work)
        elif notifies:
            self.queue_reply(turn, State.DONE, Outcome.INTERRUPTED)
        elif self.config.on_interrupt is OnInterrupt.HOLD:
            self.queue_reply(turn, State.HELD, Outcome.HELD)
        elif turn.starts >= self.config.dispatch_attempts_max:
            self.batch.note_anomaly("poisoned", turn.entry)
            self.queue_reply(turn, State.DEAD, Outcome.POISONED, dead_copy=True)
        else:
            self.dispatch(turn)

    def _possibly_woke_session(self, turn: Turn) -> bool:
        """Whether a live session may have seen this attempt, so that its number must not change."""
        return self.wakes_session and turn.started_at_ms is not None

    def record_session_reply(self, turn: Turn, outcome: Outcome, body: bytes, mark: str) -> None:
        """Record a live session's reply to its dispatched turn, and end the run."""
        self.batch.points.add(crashpoints.ANSWERED)
        self.queue_reply(turn, State.DONE, outcome, body=body, detail=mark)
        self.reply_to_cancel_entries(turn, Outcome.CANCEL_TOO_LATE)
        self.turns.ended_runs.append((turn.id, turn.attempt))
        self.release_ended_runs()

    def release_ended_runs(self) -> None:
        """Release the runs of answered turns. A live session's run must be killed first."""
        turns = self.turns
        if not self.wakes_session:
            turns.orders.forget += turns.ended_runs
        elif self.runner_up:
            turns.orders.kill += turns.ended_runs
        else:
            return  # keep them until the runner connects
        turns.ended_runs.clear()

    # ------------------------------------------------------------ cancellation

    def apply_cancel_entry(self, order: Turn, target: Turn | None) -> None:
        """A cancel entry: end its target, now or once its run exits, and notify both senders."""
        if target is None or target.kind is Kind.CANCEL:
            self.queue_reply(order, State.DONE, Outcome.CANCEL_UNKNOWN)
        elif self.cancel_if_not_running(target):
            self.queue_reply(order, State.DONE, Outcome.CANCEL_APPLIED)
        elif target.state is State.DISPATCHED:
            self.turns.cancels.setdefault(target.id, []).append(order)
            self.turns.orders.kill.append((target.id, target.attempt))
        else:
            self._withdraw_question(target)
            self.queue_reply(order, State.DONE, Outcome.CANCEL_TOO_LATE)

    def _withdraw_question(self, turn: Turn) -> None:
        """If the turn ended with a permission request, have the runner deny it."""
        if self.asks_permission and turn.outcome is Outcome.INPUT_REQUIRED:
            self.turns.orders.kill.append((turn.id, turn.attempt))

    def cancel_if_not_running(self, turn: Turn) -> bool:
        """End a turn that is not with the runner: waiting, held, or about to be held."""
        about_to_be_held = turn.state is State.REPLYING and turn.intent is State.HELD
        if turn.state not in (State.RECEIVED, State.HELD) and not about_to_be_held:
            return False
        self.queue_reply(turn, State.CANCELLED, Outcome.CANCELLED)
        return True

    def finish_cancellation(
        self, turn: Turn, cost_micros: int = 0, work: bytes = b"", failure: Failure = NO_FAILURE
    ) -> None:
        """Mark a turn without a live run cancelled, and persist the notices in the same commit."""
        self.queue_reply(turn, State.CANCELLED, Outcome.CANCELLED)
        fields = {COST_FIELD: b"%d" % cost_micros} if cost_micros else {}
        if work and turn.wants_reports:
            fields[waits.ACTIONS_FIELD] = work
        warning, _ = failure.split_work(work.decode(errors="replace"))
        if warning:
            fields[WORK_FIELD] = warning.encode()
        fields |= encode_failure(failure.keep_effects())
        if fields or turn.task_cost:
            self._add_reply_fields(turn, {**(turn.reply_fields or {}), **fields})
        self.reply_to_cancel_entries(turn, Outcome.CANCEL_APPLIED)

    def reply_to_cancel_entries(self, turn: Turn, outcome: Outcome) -> None:
        for order in self.turns.cancels.pop(turn.id, []):
            self.queue_reply(order, State.DONE, outcome)

    # ------------------------------------------------------------ Redis responses

    def on_acked(self, turns: list[Turn], count: int) -> None:
        """Record the XACK response for these turns. A count of zero is also success."""
        open_turns = self.turns
        expected = 0  # entries that must still have been pending
        for turn in turns:
            if turn.ack is Ack.ACKED or turn.row not in open_turns.open:
                continue
            repeated = turn.ack_attempts > 1 or turn.row in open_turns.possibly_acked
            if not repeated and turn.entry not in open_turns.lost_entries:
                expected += 1
            open_turns.lost_entries.discard(turn.entry)
            open_turns.mark_changed(turn)
            turn.ack = Ack.ACKED
            if turn.state in TERMINAL:
                open_turns.remove_turn(turn)
        if count < expected:
            self.batch.note_anomaly("ack_short", None, f"{count} of {expected}")

    def on_ack_refused(self, turns: list[Turn]) -> None:
        """Redis refused an XACK: retry it up to `ack_attempts_max` times."""
        for turn in turns:
            if turn.ack is not Ack.UNACKED or turn.row not in self.turns.open:
                continue
            self.turns.mark_changed(turn)
            if turn.ack_attempts >= self.config.ack_attempts_max:
                self.turns.defer_ack(turn)
                self.batch.note_anomaly("ack_forgotten", turn.entry)
                continue
            turn.ack_attempts += 1
            delay = retry_delay_ms(turn.ack_attempts)
            self.turns.retries.append((self.batch.now_ms + delay, turn))

    def on_outbox_written(
        self,
        turn: Turn,
        field: str,
        outbox_id: bytes | None,
        dead_id: bytes | None,
        *,
        acked: bool,
    ) -> None:
        """Record that the outbox entry (and dead letter) keyed by `field` was written."""
        turns = self.turns
        turns.stale_keys.append(field)
        if turn.dead_copy or turn.dead_id is not None or dead_id is not None:
            turns.stale_keys.append(f"{field}:dead")
        if (
            turn.state is not State.REPLYING
            or turn.deduplication_key != field
            or turn.intent is None
        ):
            return  # superseded by a newer outbox entry
        turns.mark_changed(turn)
        turn.outbox_id = outbox_id
        turn.dead_id = dead_id or turn.dead_id
        intent = turn.intent
        turn.transition(intent)
        turn.intent = None
        batch = turns.batch
        batch.points.add(crashpoints.HELD if intent is State.HELD else crashpoints.SETTLED)
        if acked:
            turn.ack = Ack.ACKED
        if turn.terminal:
            turn.terminal_at_ms = batch.now_ms
            turn.content = None
            turn.body = None
            turn.attachments = None
            batch.increment(intent)
            if turn.ack is Ack.UNACKED and turn.ack_attempts == 0:
                turn.ack_attempts = 1
                turns.acks[turn.row] = turn
        self.remove_if_closed(turn)

    def on_outbox_refused(self, turn: Turn, field: str, dead_id: bytes | None, code: str) -> None:
        """The outbox refused an entry: retry, then dead-letter it, then drop the notice."""
        if turn.state is not State.REPLYING or turn.deduplication_key != field:
            return
        self.turns.mark_changed(turn)
        turn.effect_attempts += 1
        turn.dead_id = dead_id or turn.dead_id
        if turn.effect_attempts >= self.config.outbox_attempts_max:
            if turn.intent is not State.DEAD:
                self.batch.note_anomaly("outbox_refused", turn.entry, code)
                self.queue_reply(turn, State.DEAD, Outcome.OUTBOX_REFUSED, dead_copy=True)
                return
            if turn.dead_id is not None:
                self.batch.note_anomaly("notice_undelivered", turn.entry, code)
                self.on_outbox_written(turn, field, None, turn.dead_id, acked=False)
                return
        delay = retry_delay_ms(turn.effect_attempts)
        self.turns.retries.append((self.batch.now_ms + delay, turn))

    def remove_if_closed(self, turn: Turn) -> None:
        if turn.closed:
            self.turns.remove_turn(turn)

    # ------------------------------------------------------------ the operator

    def release_held(self, turn: Turn) -> None:
        """Queue a held turn at the front of its channel, and record the release."""
        if turn.release:
            return  # already queued: it must not run twice
        self.turns.mark_changed(turn)
        turn.release = True
        turn.generation += 1
        self.turns.enqueue(turn, front=True)

    def cancel_by_operator(self, turn: Turn) -> None:
        """Cancel a turn, now or once its run has ended. Only its sender is notified.

        A turn that has a reply is unchanged. Raises UsageError for a cancel entry.
        """
        if turn.kind is Kind.CANCEL:
            raise UsageError(f"{turn.id} is itself a request to cancel")
        self._withdraw_question(turn)
        if self.cancel_if_not_running(turn) or turn.state is not State.DISPATCHED:
            return
        # The key marks the turn as cancelled. No cancel entry waits for a reply.
        self.turns.cancels.setdefault(turn.id, [])
        self.turns.orders.kill.append((turn.id, turn.attempt))

    def abandon_held(self, turn: Turn) -> None:
        """Dead-letter a held turn and notify its sender."""
        self.queue_reply(turn, State.DEAD, Outcome.ABANDONED, dead_copy=True)
