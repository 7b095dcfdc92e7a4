"""The state machine for the turns of one source.

No I/O. Each method changes turns, records the changes in the tick's batch, and queues side effects:
runner orders, acknowledgements and outbox entries. The caller commits the batch first.
"""

from collections.abc import Callable

from corral.core.errors import UsageError
from corral.cowboy import attachments, crashpoints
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
    EXPIRES_FIELD,
    REPLY_OUTCOMES,
    TERMINAL,
    Ack,
    Kind,
    Outcome,
    Slot,
    State,
)
from corral.cowboy.engine.open_turns import Batch, Book, retry_delay_ms
from corral.cowboy.runner.protocol import AGENT_BUSY, CHANNEL_BUSY, RunOutcome, RunPhase, RunResult
from corral.cowboy.turn import Turn

# Temporary reasons for which the runner refuses to start a run.
NO_ROOM = (
    "system_refused", "runs_max", "results_held_max", "other_attempt_not_over",
    AGENT_BUSY, CHANNEL_BUSY,
)  # fmt: skip
NO_ROOM_RETRY_MS = 1_000


class Machine:
    """Applies the state transitions of `domain` to one source's turns."""

    def __init__(
        self, agent: str, source: str, config: SourceConfig,
        slots_left: Callable[[], int] = lambda: 1_000_000,
    ) -> None:  # fmt: skip
        """`slots_left` returns how many runs the agent's limit leaves to this source."""
        self.agent = agent
        self.source = source
        self.config = config
        self.wakes = isinstance(config.runner, TamqRunner)
        self.asks_permission = isinstance(config.runner, AcpRunner)
        self.book = Book(repeats=self.wakes)
        self.instant = isinstance(config.runner, EchoRunner)
        self.runner_up = self.instant
        self.slots_left = slots_left
        self.acks_at_dispatch = config.ack is AckPolicy.DISPATCH

    # ------------------------------------------------------------ transitions shared by all events

    @property
    def batch(self) -> Batch:
        return self.book.batch

    def reply(
        self, turn: Turn, intent: State, outcome: Outcome, *, body: bytes | None = None,
        detail: str | None = None, dead_copy: bool = False,
    ) -> None:  # fmt: skip
        """Persist a reply or notice. `intent` is the turn's state after the outbox confirms it."""
        book = self.book
        book.touch(turn)
        if turn.state in (State.RECEIVED, State.HELD):
            book.unqueue(turn)
        turn.move(State.REPLYING)
        book.vacate(turn)
        turn.intent = intent
        turn.outcome = outcome
        turn.slot = Slot.REPLY if outcome in REPLY_OUTCOMES else Slot.NOTICE
        if body is not None:
            turn.body = body
        turn.detail = detail
        turn.dead_copy = dead_copy
        turn.effect += 1
        turn.effect_attempts = 0
        turn.outbox_id = None
        turn.release = False
        book.effects[turn.row] = turn
        book.batch.points.add(crashpoints.REPLYING)
        self.want_ack(turn)

    def want_ack(self, turn: Turn) -> None:
        """Under `ack = dispatch`, queue the acknowledgement of a turn that has left `received`."""
        if self.acks_at_dispatch and turn.ack is Ack.UNACKED and turn.ack_attempts == 0:
            turn.ack_attempts = 1
            self.book.acks[turn.row] = turn

    def dispatch(self, turn: Turn) -> None:
        """Mark the turn dispatched. The prepare order is sent after the commit."""
        book = self.book
        book.touch(turn)
        turn.move(State.DISPATCHED)
        turn.attempt += 1
        turn.started_at_ms = None
        turn.release = False
        book.occupy(turn)
        book.orders.prepare.append(turn)
        book.batch.points.add(crashpoints.DISPATCHED)
        self.want_ack(turn)

    def dispatch_waiting(self) -> None:
        """Dispatch waiting turns, round-robin by channel, while slots are free."""
        book = self.book
        # Answers need no slot: they start no process, and every slot may be waiting for one.
        while self.runner_up and self.asks_permission and (answer := book.next_answer()):
            self.dispatch(answer)
        while self.runner_up and book.slots_used < min(
            self.config.turns_concurrent_max, self.slots_left()
        ):
            turn = book.next_waiting()
            if turn is None:
                return
            self.dispatch(turn)

    def answer_now(self, turn: Turn) -> None:
        """Reply for the `echo` runner, in the tick that ingests the message."""
        content = turn.content or b""
        if len(content) > self.config.runner.reply_max_bytes:
            self.reply(turn, State.DONE, Outcome.REPLY_TOO_LARGE)
            return
        # An inlined `reply` for a new, unqueued turn. This is the hot path.
        book = self.book
        turn.move(State.REPLYING)
        turn.intent, turn.outcome, turn.slot = State.DONE, Outcome.COMPLETED, Slot.REPLY
        turn.body = content
        if turn.attachments is not None:
            self._add_reply_fields(turn, {attachments.FIELD: turn.attachments})
        turn.effect += 1
        book.effects[turn.row] = turn
        book.batch.points.add(crashpoints.REPLYING)
        if self.acks_at_dispatch:
            turn.ack_attempts = 1
            book.acks[turn.row] = turn

    # ------------------------------------------------------------ the runner's events

    def expects(self, turn_id: str, attempt: int) -> Turn | None:
        """Return the dispatched turn for a runner event, or None if the event is stale."""
        turn = self.book.by_id.get(turn_id)
        if turn is None or turn.state is not State.DISPATCHED or turn.attempt != attempt:
            return None
        return turn

    def prepared(self, turn_id: str, attempt: int) -> None:
        """The child waits at its barrier: commit the start, then send `go`."""
        turn = self.expects(turn_id, attempt)
        if turn is None:
            self.book.orders.kill.append((turn_id, attempt))
            return
        self.book.refusals.pop(turn.row, None)
        self.book.behind_question.discard(turn.row)
        if turn.id in self.book.cancels:
            if self._perhaps_woken(turn):  # only a started run withdraws its wake
                self.book.orders.go.append((turn_id, attempt))
            self.book.orders.kill.append((turn_id, attempt))
            return
        if turn.started_at_ms is None:
            self.book.touch(turn)
            turn.started_at_ms = self.batch.now_ms
            turn.starts += 1
            self.batch.count("starts")
            self.batch.points.add(crashpoints.STARTED)
        self.book.orders.go.append((turn_id, attempt))

    def refused(self, turn_id: str, attempt: int, reason: str) -> None:
        """The runner refused to prepare the turn. Retry if the reason is temporary."""
        turn = self.expects(turn_id, attempt)
        if turn is None:
            return
        if reason.startswith(NO_ROOM):
            if turn.id in self.book.cancels and not self._perhaps_woken(turn):
                self.cancelled(turn)
            else:
                at_ms = self.batch.now_ms + NO_ROOM_RETRY_MS
                self.book.prepare_again.append((at_ms, turn))
                if reason.startswith("system_refused"):
                    self.book.refusals[turn.row] = reason
                if reason == CHANNEL_BUSY:
                    self.book.behind_question.add(turn.row)
                else:
                    self.book.behind_question.discard(turn.row)
            return
        if self._perhaps_woken(turn):
            self.interrupt(turn)
            return
        self.reply(turn, State.DONE, Outcome.START_FAILED, detail=reason[:200])
        self.settle_cancels(turn, Outcome.CANCEL_TOO_LATE)

    def finished(self, turn_id: str, attempt: int, result: RunResult) -> None:
        """A run and its children have exited. The runner may drop the result after the commit."""
        self.book.orders.forget.append((turn_id, attempt))
        turn = self.expects(turn_id, attempt)
        if turn is None:
            return
        cancelled = turn.id in self.book.cancels
        if result.outcome == "killed":
            if not result.went:
                self.never_went(turn)
            elif cancelled:
                self.cancelled(turn)
            else:
                self.interrupt(turn)
            return
        if result.outcome == RunOutcome.SESSION_ENDED:
            self.interrupt(turn)
            return
        if cancelled and result.approval:  # the agent has only paused, so the cancel is in time
            self.book.orders.kill.append((turn_id, attempt))
            self.cancelled(turn)
            return
        self._record_result(turn, result)
        self.settle_cancels(turn, Outcome.CANCEL_TOO_LATE)

    def _record_result(self, turn: Turn, result: RunResult) -> None:
        outcome = Outcome.REPLY_BLANK if result.blank else Outcome(result.outcome)
        body = result.reply if outcome in REPLY_OUTCOMES else None
        self.reply(turn, State.DONE, outcome, body=body, detail=result.detail[:200] or None)
        fields = {attachments.FIELD: result.attachments} if result.attachments else {}
        if result.approval:
            fields[APPROVAL_FIELD] = result.approval.encode()
            fields[EXPIRES_FIELD] = b"%d" % result.expires_at_ms
        if fields:
            self._add_reply_fields(turn, fields)
        tails = {"stdout": result.stdout_tail, "stderr": result.stderr_tail}
        self.batch.extras += ((turn.row, name, tail) for name, tail in tails.items() if tail)

    def _add_reply_fields(self, turn: Turn, fields: dict[str, bytes]) -> None:
        turn.reply_fields = fields
        self.batch.extras += ((turn.row, name, value) for name, value in fields.items())

    def progressed(self, turn_id: str, attempt: int, text: bytes, activity: bytes) -> None:
        """Pass a running turn's progress on to the outbox, if the source has opted in."""
        turn = self.expects(turn_id, attempt)
        if turn is not None and self.config.progress:
            self.batch.progress[turn] = (text, activity)

    def run_state(
        self, turn_id: str, attempt: int, phase: RunPhase, result: RunResult | None
    ) -> None:
        """Apply the run state that the runner reports after a reconnection."""
        turn = self.expects(turn_id, attempt)
        if phase is RunPhase.FINISHED and result is not None:
            self.finished(turn_id, attempt, result)
        elif turn is None:
            return
        elif phase is RunPhase.PREPARED:
            self.prepared(turn_id, attempt)
        elif phase is RunPhase.RUNNING:
            if turn.id in self.book.cancels:
                self.book.orders.kill.append((turn_id, attempt))
        elif phase is RunPhase.NEVER_WENT:
            self.never_went(turn)
        elif turn.started_at_ms is None or self._perhaps_woken(turn):
            # Either `go` was never sent, so nothing ran, or the live session outlives the runner
            # and repeating the attempt resends the same idempotent wake.
            self.book.orders.prepare.append(turn)
        else:
            self.interrupt(turn)

    def never_went(self, turn: Turn) -> None:
        """The run executed nothing: dispatch it again, unless it was cancelled."""
        if self._perhaps_woken(turn):
            self.book.orders.prepare.append(turn)  # an earlier run may have sent the wake
            return
        self.book.touch(turn)
        if turn.started_at_ms is not None:
            turn.starts -= 1
            turn.started_at_ms = None
        if turn.id in self.book.cancels:
            self.cancelled(turn)
            return
        turn.generation += 1
        turn.attempt += 1
        self.book.orders.prepare.append(turn)

    def interrupt(self, turn: Turn) -> None:
        """The run is over and its outcome unknown: the source's policy decides."""
        self.book.touch(turn)
        turn.move(State.INTERRUPTED)
        self.batch.count("interrupted")
        self.batch.points.add(crashpoints.INTERRUPTED)
        if turn.id in self.book.cancels:
            self.cancelled(turn)
        elif self.config.on_interrupt is OnInterrupt.NOTIFY or turn.approval is not None:
            # An answer is never repeated: its permission request died with the agent.
            self.reply(turn, State.DONE, Outcome.INTERRUPTED)
        elif self.config.on_interrupt is OnInterrupt.HOLD:
            self.reply(turn, State.HELD, Outcome.HELD)
        elif turn.starts >= self.config.dispatch_attempts_max:
            self.batch.note("poisoned", turn.entry)
            self.reply(turn, State.DEAD, Outcome.POISONED, dead_copy=True)
        else:
            self.dispatch(turn)

    def _perhaps_woken(self, turn: Turn) -> bool:
        """Whether a live session may have seen this attempt, so that its number must not change."""
        return self.wakes and turn.started_at_ms is not None

    def answered(self, turn: Turn, outcome: Outcome, body: bytes, mark: str) -> None:
        """Record a live session's reply to its dispatched turn, and end the run."""
        self.batch.points.add(crashpoints.ANSWERED)
        self.reply(turn, State.DONE, outcome, body=body, detail=mark)
        self.settle_cancels(turn, Outcome.CANCEL_TOO_LATE)
        self.book.ended_runs.append((turn.id, turn.attempt))
        self.end_runs()

    def end_runs(self) -> None:
        """Release the runs of answered turns. A live session's run must be killed first."""
        book = self.book
        if not self.wakes:
            book.orders.forget += book.ended_runs
        elif self.runner_up:
            book.orders.kill += book.ended_runs
        else:
            return
        book.ended_runs.clear()

    # ------------------------------------------------------------ cancellation

    def cancel(self, order: Turn, target: Turn | None) -> None:
        """A cancel entry: end its target, now or once its run exits, and notify both senders."""
        if target is None or target.kind is Kind.CANCEL:
            self.reply(order, State.DONE, Outcome.CANCEL_UNKNOWN)
        elif self.cancel_at_once(target):
            self.reply(order, State.DONE, Outcome.CANCEL_APPLIED)
        elif target.state is State.DISPATCHED:
            self.book.cancels.setdefault(target.id, []).append(order)
            self.book.orders.kill.append((target.id, target.attempt))
        else:
            self._withdraw_question(target)
            self.reply(order, State.DONE, Outcome.CANCEL_TOO_LATE)

    def _withdraw_question(self, turn: Turn) -> None:
        """If the turn ended with a permission request, have the runner deny it."""
        if self.asks_permission and turn.outcome is Outcome.INPUT_REQUIRED:
            self.book.orders.kill.append((turn.id, turn.attempt))

    def cancel_at_once(self, turn: Turn) -> bool:
        """End a turn that is not with the runner: waiting, held, or about to be held."""
        about_to_be_held = turn.state is State.REPLYING and turn.intent is State.HELD
        if turn.state not in (State.RECEIVED, State.HELD) and not about_to_be_held:
            return False
        self.reply(turn, State.CANCELLED, Outcome.CANCELLED)
        return True

    def cancelled(self, turn: Turn) -> None:
        """Mark a turn without a live run cancelled, and persist the notices in the same commit."""
        self.reply(turn, State.CANCELLED, Outcome.CANCELLED)
        self.settle_cancels(turn, Outcome.CANCEL_APPLIED)

    def settle_cancels(self, turn: Turn, outcome: Outcome) -> None:
        for order in self.book.cancels.pop(turn.id, []):
            self.reply(order, State.DONE, outcome)

    # ------------------------------------------------------------ Redis responses

    def acked(self, turns: list[Turn], count: int) -> None:
        """Record the XACK response for these turns. A count of zero is also success."""
        book, fresh = self.book, 0
        for turn in turns:
            if turn.ack is Ack.ACKED or turn.row not in book.open:
                continue
            repeated = turn.ack_attempts > 1 or turn.row in book.repeated
            if not repeated and turn.entry not in book.lost_entries:
                fresh += 1
            book.lost_entries.discard(turn.entry)
            book.touch(turn)
            turn.ack = Ack.ACKED
            if turn.state in TERMINAL:
                book.drop(turn)
        if count < fresh:
            self.batch.note("ack_short", None, f"{count} of {fresh}")

    def ack_refused(self, turns: list[Turn]) -> None:
        """Redis refused an XACK: retry it up to `ack_attempts_max` times."""
        for turn in turns:
            if turn.ack is not Ack.UNACKED or turn.row not in self.book.open:
                continue
            self.book.touch(turn)
            if turn.ack_attempts >= self.config.ack_attempts_max:
                self.book.forget_ack(turn)
                self.batch.note("ack_forgotten", turn.entry)
                continue
            turn.ack_attempts += 1
            delay = retry_delay_ms(turn.ack_attempts)
            self.book.retries.append((self.batch.now_ms + delay, turn))

    def settled(
        self, turn: Turn, field: str, outbox_id: bytes | None, dead_id: bytes | None,
        *, acked: bool,
    ) -> None:  # fmt: skip
        """Record that the outbox entry (and dead letter) keyed by `field` was written."""
        book = self.book
        book.forget.append(field)
        if turn.dead_copy or turn.dead_id is not None or dead_id is not None:
            book.forget.append(f"{field}:dead")
        if turn.state is not State.REPLYING or turn.effect_field != field or turn.intent is None:
            return  # superseded by a newer outbox entry
        book.touch(turn)
        turn.outbox_id = outbox_id
        turn.dead_id = dead_id or turn.dead_id
        intent = turn.intent
        turn.move(intent)
        turn.intent = None
        batch = book.batch
        batch.points.add(crashpoints.HELD if intent is State.HELD else crashpoints.SETTLED)
        if acked:
            turn.ack = Ack.ACKED
        if turn.terminal:
            turn.terminal_at_ms = batch.now_ms
            turn.content = turn.body = turn.attachments = None
            batch.count(intent)
            if turn.ack is Ack.UNACKED and turn.ack_attempts == 0:
                turn.ack_attempts = 1
                book.acks[turn.row] = turn
        self.close(turn)

    def effect_refused(self, turn: Turn, field: str, dead_id: bytes | None, code: str) -> None:
        """The outbox refused an entry: retry, then dead-letter it, then drop the notice."""
        if turn.state is not State.REPLYING or turn.effect_field != field:
            return
        self.book.touch(turn)
        turn.effect_attempts += 1
        turn.dead_id = dead_id or turn.dead_id
        if turn.effect_attempts >= self.config.outbox_attempts_max:
            if turn.intent is not State.DEAD:
                self.batch.note("outbox_refused", turn.entry, code)
                self.reply(turn, State.DEAD, Outcome.OUTBOX_REFUSED, dead_copy=True)
                return
            if turn.dead_id is not None:
                self.batch.note("notice_undelivered", turn.entry, code)
                self.settled(turn, field, None, turn.dead_id, acked=False)
                return
        delay = retry_delay_ms(turn.effect_attempts)
        self.book.retries.append((self.batch.now_ms + delay, turn))

    def close(self, turn: Turn) -> None:
        if turn.closed:
            self.book.drop(turn)

    # ------------------------------------------------------------ the operator

    def release(self, turn: Turn) -> None:
        """Queue a held turn at the front of its channel, and record the release."""
        if turn.release:
            return  # already queued: it must not run twice
        self.book.touch(turn)
        turn.release = True
        turn.generation += 1
        self.book.enqueue(turn, front=True)

    def cancel_by_operator(self, turn: Turn) -> None:
        """Cancel a turn, now or once its run has ended. Only its sender is notified.

        A turn that has a reply is unchanged. Raises UsageError for a cancel entry.
        """
        if turn.kind is Kind.CANCEL:
            raise UsageError(f"{turn.id} is itself a request to cancel")
        self._withdraw_question(turn)
        if self.cancel_at_once(turn) or turn.state is not State.DISPATCHED:
            return
        self.book.cancels.setdefault(turn.id, [])
        self.book.orders.kill.append((turn.id, turn.attempt))

    def abandon(self, turn: Turn) -> None:
        """Dead-letter a held turn and notify its sender."""
        self.reply(turn, State.DEAD, Outcome.ABANDONED, dead_copy=True)
