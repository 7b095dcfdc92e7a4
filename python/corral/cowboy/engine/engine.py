"""The event loop of one source.

A tick applies the queued events (entries, run results, Redis responses, operator commands) in one
transaction. Nothing leaves the process before the commit. If a tick fails, the engine discards its
in-memory state and reloads the ledger, so errors and restarts share one recovery path.
"""

import asyncio
import math
import sqlite3
from collections import deque
from collections.abc import Sequence
from itertools import islice

from corral.core import logs
from corral.core.backoff import Backoff
from corral.core.crashpoints import crashpoint
from corral.core.errors import CorralError, StorageError, UnavailableError, UsageError
from corral.core.wire.run_facts import RunFacts
from corral.core.wire.waits import STARTED, Wait
from corral.cowboy import crashpoints
from corral.cowboy.config import EchoRunner, SourceConfig
from corral.cowboy.domain import ZERO_ID, State, next_id, parse_turn_id, previous_id
from corral.cowboy.engine import late_turns
from corral.cowboy.engine.intake import Intake
from corral.cowboy.engine.machine import TurnMachine
from corral.cowboy.engine.open_turns import CONTENT_MAX_BYTES
from corral.cowboy.engine.outgoing import Outgoing
from corral.cowboy.engine.phases import Phases
from corral.cowboy.engine.store import Note, Position, SourceLedger
from corral.cowboy.engine.tick import Command, Event, Shared, Tick
from corral.cowboy.streams.connection import RedisFault
from corral.cowboy.turn import Turn
from corral.runner.protocol.messages import (
    Finished,
    Late,
    Prepared,
    Progress,
    Refused,
    RunnerEvent,
    RunState,
)

PURGE_ROWS = 1_000  # rows scanned per purge
PURGE_INTERVAL_MS = 1_000
PURGE_PASS_INTERVAL_MS = 60_000
UNSENT_MAX_BYTES = 16 * 1024 * 1024  # of large replies that wait for Redis; then no run starts
PREPARE_MAX_BYTES = 4 * 1024 * 1024  # sent to the runner by one tick, plus one turn
PREPARE_DELAY_MS = 200  # for the turns beyond that
PAUSE_CHECK_MS = 500
TIMER_MIN_MS = 10
TIMER_MAX_MS = 30_000  # a clock that jumped back must not delay a retry for ever
NOTES_SHOWN = 20
SCAN_INTERVAL_MAX_S = 5.0  # between two scans of the pending list
TRIM_MARKS = 64  # resolution of the watermark history
STORAGE_RETRY_INITIAL_S = 0.2
STORAGE_RETRY_MAX_S = 5.0
STORAGE_PROBATION_S = 2.0  # after the drain, while the runner resends its results

_log = logs.get("cowboy.engine")


class Engine:
    """Owns the turns of one source. `run` applies events; other methods only post them."""

    def __init__(self, shared: Shared, name: str, config: SourceConfig) -> None:
        self.shared = shared
        self.name = name
        self.config = config
        self.ledger = SourceLedger(name, shared.rows)
        self.outgoing = Outgoing(self)
        self.tallies: dict[str, int] = {}
        self._failure: CorralError | None = None
        self._failure_until_s = 0.0  # monotonic
        self.loaded = asyncio.Event()
        self.started = asyncio.Event()  # running, or failed for a known reason
        self._marks: deque[tuple[float, bytes]] = deque()  # committed watermarks and when (s)
        self.sequence = 0  # of the last commit that changed one of this source's turns
        # Redis has confirmed that the streams belong to this ledger and that it is not an older
        # copy. Until then no turn changes state, because an old copy may be wrong.
        self.verified = False
        self.drained = False  # our pending list is fully read, so the watermark may advance
        self.offered = 0  # entries read but not yet ingested
        self.ticked = asyncio.Event()  # set after each tick: there may be room to read again
        self._events: list[Event] = []
        self._urgent: list[Event] = []  # run even before the source is verified
        self._posted = asyncio.Event()
        self._purge_at_ms = 0
        self._purge_row = 0
        self._timer: asyncio.TimerHandle | None = None
        self._commands: list[Command] = []  # awaiting completion
        self._runner_there = False  # unlike `machine.runner_up`, this survives a reload
        self._is_paused = False  # by a pending restart, as of the last tick
        self._reset_state()

    def _reset_state(self) -> None:
        self.machine = TurnMachine(
            self.shared.agent, self.name, self.config, slots_left=self._slots_left
        )
        self.intake = Intake(self.machine)
        self._phases = Phases(self.machine.turns)

    def _slots_left(self) -> int:
        """Return the slots that the agent's limit leaves to this source.

        While other sources wait, this one gives up slots beyond its fair share as its runs end.
        """
        shared = self.shared
        machine = self.machine
        if machine.turns.reply_bytes >= UNSENT_MAX_BYTES or self._is_paused:
            return 0
        used_by_others = shared.count_used_slots() - machine.turns.slots_used
        sources_waiting = 0
        for other in shared.machines:
            if other is not machine and other.runner_up and other.turns.ready:
                sources_waiting += 1
        share = max(shared.turns_concurrent_max // (sources_waiting + 1), 1)
        remaining = shared.turns_concurrent_max - used_by_others
        return min(remaining, share) if sources_waiting else remaining

    @property
    def needs_runner(self) -> bool:
        return not isinstance(self.config.runner, EchoRunner)

    @property
    def storage_error(self) -> CorralError | None:
        """The last tick failure, kept until its work is redone: a full disk still serves reads."""
        return self._failure if self.shared.clock.mono_s() < self._failure_until_s else None

    # ------------------------------------------------------------ posting

    def post(self, event: Event) -> None:
        self._events.append(event)
        self._posted.set()

    def schedule_tick(self) -> None:
        """Schedule a tick without an event, for a freed slot or a due retry."""
        self._posted.set()

    def on_runner_connected(self) -> None:
        """Query every dispatched turn, and resume dispatching."""
        self._runner_there = True
        self.post(self._query_runner)

    def _query_runner(self) -> None:
        self.machine.runner_up = True
        turns = self.machine.turns
        for turn in turns.dispatched.values():
            turns.orders.query.append((turn.id, turn.attempt))
            # The query of a lost ACP turn waits for the forge, and its kill does not.
            if turn.id in turns.cancels and self.machine.asks_permission:
                turns.orders.kill.append((turn.id, turn.attempt))
        for turn in turns.open.values():
            if turn.attempt and turn.state is not State.DISPATCHED:
                turns.ended_runs.append((turn.id, turn.attempt))
        self.machine.release_ended_runs()

    def on_runner_lost(self) -> None:
        self._runner_there = False

        def mark_runner_down() -> None:
            self.machine.runner_up = self.machine.echoes

        self.post(mark_runner_down)

    def on_runner_event(self, event: RunnerEvent) -> None:
        match event:
            case Prepared(turn, attempt, _):
                crashpoint(crashpoints.PREPARED)
                self.post(lambda: self.machine.on_prepared(turn, attempt))
            case Refused(turn, attempt, reason):
                self.post(lambda: self.machine.on_refused(turn, attempt, reason))
            case Finished(turn, attempt, result):
                crashpoint(crashpoints.RESULT)
                self.post(lambda: self.machine.on_finished(turn, attempt, result))
            case Progress(turn, withdrawn=approval) if approval and self.verified:
                self.post(lambda: self._report_withdrawal(turn, approval))
            case Progress(turn, attempt, task_cost=cost) if cost:
                if self.verified:  # the runner repeats it
                    self.post(lambda: self.machine.on_cost(turn, attempt, cost))
            case Progress(turn, attempt, phase=wake_phase) if wake_phase:
                if self.verified or wake_phase == STARTED:  # the runner repeats a wait
                    self.post(lambda: self.machine.on_wake_phase(turn, attempt, wake_phase))
            case Progress(turn, attempt, text, activity, facts=facts) if self.verified:
                self.post(lambda: self.machine.on_progress(turn, attempt, text, activity, facts))
            case Late() if self.verified:  # the runner repeats it
                crashpoint(crashpoints.LATE_RECEIVED)
                self.post(lambda: late_turns.accept_from_runner(self.machine, self.ledger, event))
            case RunState(turn, attempt, phase, held_result, work, failure, lost_cost, of_issue):
                if lost_cost:
                    self.post(lambda: self.machine.on_cost(turn, attempt, lost_cost))
                if of_issue:
                    found = RunFacts(issue_result=of_issue).to_json()
                    self.post(lambda: self.machine.on_lost_facts(turn, attempt, found))
                self.post(
                    lambda: self.machine.on_run_state(
                        turn, attempt, phase, held_result, work, failure
                    )
                )

    def _report_withdrawal(self, turn_id: str, approval: bytes) -> None:
        _, _, epoch, entry = parse_turn_id(turn_id)
        self.machine.on_withdrawn(self.ledger.by_entries(epoch, [entry]).get(entry), approval)

    async def run_command(self, action: Event, *, urgent: bool = False) -> None:
        """Run a command in a tick and wait for the commit. Its exception is re-raised.

        Until the source is verified, only `urgent` commands (those that verify it) are accepted.
        """
        if not (urgent or self.verified):
            raise UnavailableError(
                f"source {self.name} is not ready yet", hint="see 'cowboy status'"
            )
        command = Command(action, asyncio.get_running_loop().create_future())
        (self._urgent if urgent else self._events).append(command)
        self._commands.append(command)
        self._posted.set()
        await command.done
        if command.failure is not None:
            raise command.failure

    def _complete_commands(self, error: CorralError | None = None) -> None:
        """Complete the commands that ran in a committed tick, or fail all with `error`."""
        commands = self._commands
        self._commands = []
        for command in commands:
            if error is None and not command.ran:
                self._commands.append(command)
            else:
                command.complete(error)

    # ------------------------------------------------------------ lifecycle

    async def run(self) -> None:
        """Load the ledger and run ticks until cancelled. Reload after a failure."""
        backoff = Backoff(STORAGE_RETRY_INITIAL_S, STORAGE_RETRY_MAX_S)
        while True:
            try:
                await self._load_ledger()
                self.loaded.set()
                while True:
                    await self._posted.wait()
                    await self._run_tick()
                    if self.storage_error is None:
                        backoff.reset()
            except CorralError as error:
                self._on_tick_failed(error)
            except Exception as error:  # an internal error must not lose a turn
                _log.exception("tick_failed", source=self.name)
                self._on_tick_failed(CorralError(f"a tick failed: {type(error).__name__}"))
            await self.shared.clock.sleep(backoff.next_s())

    def _on_tick_failed(self, error: CorralError) -> None:
        self._failure = error
        self._failure_until_s = math.inf  # until a tick commits after the drain
        self.loaded.clear()
        self.drained = False
        self.verified = False
        self.started.set()
        self.outgoing.restart_session()
        self._complete_commands(error)
        _log.error(
            "ledger_unusable" if isinstance(error, StorageError) else "tick_failed",
            source=self.name,
            code=error.code,
            error=str(error),
        )

    async def _load_ledger(self) -> None:
        """Load the open turns from the ledger, as after a crash."""
        self._reset_state()
        self._events.clear()
        self._urgent.clear()
        self._marks.clear()
        self._complete_commands(
            UnavailableError("the ledger was reloaded", hint="retry the command")
        )
        self.offered = 0
        self.outgoing.restart.clear()
        position, waiting, tallies = await self.shared.writer.submit(self._read_open_turns)
        self._restore(position, waiting, tallies)

    def _restore(self, position: Position, waiting: list[Turn], tallies: dict[str, int]) -> None:
        """Resume at the stored position. `waiting` holds the cancel entries to reapply."""
        self.intake.stream_epoch = position.incarnation
        self.intake.watermark = position.watermark
        self.intake.last_taken = position.last_taken
        self.tallies = tallies
        self.sequence = position.sequence
        machines = self.shared.machines
        machines[:] = [m for m in machines if m.source != self.name] + [self.machine]
        for order in waiting:
            self.post(lambda order=order: self.intake.resume_cancel(order, self.ledger))  # type: ignore[misc]
        if self._runner_there:  # runner events were discarded, so query again
            self.post(self._query_runner)
        self.schedule_tick()

    def _read_open_turns(
        self, conn: sqlite3.Connection
    ) -> tuple[Position, list[Turn], dict[str, int]]:
        ledger = self.ledger
        ledger.bind(conn)
        position = ledger.load_position()
        waiting = self.intake.load_open_turns(ledger.open_turns(), ledger.parked_counts())
        self.machine.turns.measure(self.machine.turns.open.values())
        return position, waiting, ledger.read_tallies()

    # ------------------------------------------------------------ the tick

    def _take_events(self) -> list[Event]:
        """Dequeue the events for a tick. Only urgent ones run until the source is verified."""
        self._posted.clear()
        events = self._urgent
        self._urgent = []
        if self.verified:
            events += self._events
            self._events = []
        return events

    async def _run_tick(self) -> None:
        events = self._take_events()
        offered = self.offered
        tick = await self.shared.writer.submit(lambda conn: self._apply_events(conn, events))
        self.offered -= offered
        self._perform_side_effects(tick)
        self._complete_commands()

    def _apply_events(self, conn: sqlite3.Connection, events: Sequence[Event]) -> Tick:
        """Run in the writer's transaction, while the event loop leaves in-memory state alone."""
        machine = self.machine
        turns = self.machine.turns
        intake = self.intake
        ledger = self.ledger
        ledger.bind(conn)
        old_epoch = intake.stream_epoch
        old_watermark = intake.watermark
        old_last_taken = intake.last_taken
        old_slots_used = turns.slots_used
        self._is_paused = self.shared.is_restart_pending()

        batch = turns.begin_tick(self.shared.clock.wall_ms())
        turns.requeue_due(batch.now_ms)
        for event in events:
            event()
        turns.measure((*batch.created, *batch.changed.values()))
        if self.verified:
            machine.dispatch_waiting()
        batch.phases = self._phases.collect_changes(self._find_obstacle())
        self._purge_expired(batch.now_ms)

        sequence = 0
        if batch.created or batch.changed or batch.notes or batch.tallies:
            ledger.write_batch(batch)
            sequence = ledger.raise_sequence()
        # The steps below read the ledger, so they follow the write.
        self._load_prepares(batch.now_ms)
        ledger.load_attachments([turn for turn in turns.effects.values() if turn.dead_copy])

        if self.drained:
            first_open = ledger.first_open_entry(intake.stream_epoch)
            closed_up_to = intake.last_taken if first_open is None else previous_id(first_open)
            intake.watermark = max(intake.watermark, closed_up_to)
        has_moved = (
            intake.stream_epoch != old_epoch
            or intake.watermark != old_watermark
            or intake.last_taken != old_last_taken
        )
        if has_moved:
            ledger.save_position(
                intake.stream_epoch, intake.watermark, intake.last_taken, before=old_epoch
            )

        fetch: dict[bytes, list[bytes]] = {}
        for channel_key in self._list_channels_to_fetch():
            parked = ledger.read_parked(channel_key, intake.fetch_count(channel_key))
            fetch[channel_key] = [turn.entry for turn in parked]
        has_freed_slot = turns.slots_used < old_slots_used
        return Tick(sequence, turns.orders, batch.points, fetch, has_freed_slot)

    def _find_obstacle(self) -> Wait | None:
        """Return what keeps every turn from starting, or None."""
        if self._is_paused:
            return Wait.RESTART
        return None if self.machine.runner_up else Wait.AGENT

    def _list_channels_to_fetch(self) -> list[bytes]:
        """An ACP source also parks what exceeds its backlog, so that must return gradually."""
        turns = self.machine.turns
        fetching = self.outgoing.fetching
        due = (key for key in turns.parked if key not in fetching and self.intake.fetch_count(key))
        if not self.machine.asks_permission:
            return list(due)
        has_free_slot = not turns.ready and turns.slots_used < self.config.turns_concurrent_max
        if fetching or not (has_free_slot or self._measure_room() > 0):
            return []
        return list(islice(due, 1))

    def _find_pause_end_ms(self, turn: Turn, now_ms: int) -> int | None:
        if turn.id in self.machine.turns.cancels:
            return None
        return self.machine.budget_pause.find_end_ms(turn, now_ms)

    def _load_prepares(self, now_ms: int) -> None:
        """Load the attachments of the turns to prepare, and delay those that must wait."""
        turns = self.machine.turns
        size = 0
        turns.order_prepares()
        due = turns.orders.prepare
        turns.orders.prepare = []
        for turn in due:
            if size >= PREPARE_MAX_BYTES or self._waits_for_restart(turn):
                turns.prepare_again.append((now_ms + PREPARE_DELAY_MS, turn))
                continue
            self.ledger.load_attachments([turn])
            if end_ms := self._find_pause_end_ms(turn, now_ms):
                turn.attachments = None
                turns.waits.setdefault(turn.row, Wait.BUSY)
                turns.prepare_again.append((end_ms, turn))
                continue
            turns.orders.prepare.append(turn)
            size += len(turn.content or b"") + len(turn.attachments or b"")

    def _waits_for_restart(self, turn: Turn) -> bool:
        """Answers and cancellations pass, and so does the repeated wake of a live session."""
        is_new = turn.approval is None and turn.started_at_ms is None
        return self._is_paused and is_new and turn.id not in self.machine.turns.cancels

    def _purge_expired(self, now_ms: int) -> None:
        """Periodically delete a limited batch of expired tombstones and output tails."""
        # A longer wait means that the clock has gone back, so the purge runs now.
        if 0 < self._purge_at_ms - now_ms <= PURGE_PASS_INTERVAL_MS:
            return
        position = Position(
            source_id=self.ledger.source_id,
            incarnation=self.intake.stream_epoch,
            watermark=self.intake.watermark,
            last_taken=ZERO_ID,
            sequence=0,
        )
        cutoff_ms = now_ms - self.config.retention_h * 3_600_000
        last_row = self._purge_row + PURGE_ROWS
        purged = self.ledger.purge_expired(position, self._purge_row, last_row, cutoff_ms)
        past_end = last_row >= self.ledger.last_row()
        self._purge_row = 0 if past_end else last_row
        if not purged:  # otherwise more may have expired, so the next tick continues
            self._purge_at_ms = now_ms + (PURGE_PASS_INTERVAL_MS if past_end else PURGE_INTERVAL_MS)
        elif self.verified:  # a count raises the sequence, by which an older copy is recognised
            self.machine.batch.increment("purged", purged)

    def _perform_side_effects(self, tick: Tick) -> None:
        """Perform the tick's side effects. Runs in the event loop, after the commit."""
        shared = self.shared
        batch = self.machine.batch
        crashpoint(crashpoints.TICK)
        for point in crashpoints.COMMITTED:
            if point in tick.points:
                crashpoint(point)
        self.sequence = max(self.sequence, tick.sequence)
        for name, count in batch.tallies.items():
            self.tallies[name] = self.tallies.get(name, 0) + count
        for kind, entry, detail in batch.notes:
            self.outgoing.log_note(kind, entry, detail)
        self._sample_watermark(self.intake.watermark)
        if self.drained and self._failure_until_s == math.inf:
            self._failure_until_s = shared.clock.mono_s() + STORAGE_PROBATION_S
        shared.send(self.machine, tick.orders)
        self.outgoing.queue_writes(tick.fetch)
        for turn in tick.orders.prepare:
            turn.attachments = None  # the runner has them now
        self.ticked.set()
        if tick.freed:
            shared.slot_freed()
        self._arm_timer()

    def _sample_watermark(self, watermark: bytes) -> None:
        """Sample a committed tick's watermark into the history that `trim_boundary` reads."""
        now_s = self.shared.clock.mono_s()
        marks = self._marks
        step_s = self.trim_delay_s / TRIM_MARKS
        # A mark is (time, watermark). Replacing the newest within a step keeps the history short.
        if len(marks) > 1 and now_s - marks[-2][0] < step_s:
            marks[-1] = (now_s, watermark)
        elif not marks or marks[-1][1] != watermark:
            marks.append((now_s, watermark))

    @property
    def trim_delay_s(self) -> float:
        """The time needed to reclaim entries that another consumer of the group left pending."""
        idle_s = self.config.reclaim_idle_ms / 1000
        return idle_s * 1.2 + min(idle_s, SCAN_INTERVAL_MAX_S) + self.config.block_ms / 1000

    @property
    def trim_boundary(self) -> bytes:
        """The inbox trim boundary: the id just after the watermark of `trim_delay_s` ago."""
        until_s = self.shared.clock.mono_s() - self.trim_delay_s
        marks = self._marks
        while len(marks) > 1 and marks[1][0] <= until_s:  # the next mark is old enough too
            marks.popleft()
        if not marks:
            return ZERO_ID
        sampled_s, watermark = marks[0]
        return next_id(watermark) if sampled_s <= until_s else ZERO_ID

    def _arm_timer(self) -> None:
        """Schedule a tick for the earliest retry, report or purge, or the end of a pause."""
        if self._timer is not None:
            self._timer.cancel()
        due_ms = self._purge_at_ms
        if retry_ms := self.machine.turns.next_due_ms():
            due_ms = min(due_ms, retry_ms)
        if report_ms := self._phases.due_ms:
            due_ms = min(due_ms, report_ms)
        wait_ms = due_ms - self.shared.sleep_log.observe()
        if self._is_paused:
            wait_ms = min(wait_ms, PAUSE_CHECK_MS)
        wait_ms = min(max(wait_ms, TIMER_MIN_MS), TIMER_MAX_MS)
        self._timer = asyncio.get_running_loop().call_later(wait_ms / 1000, self.schedule_tick)

    # ------------------------------------------------------------ interface for the Redis session

    def read_capacity(self) -> int:
        """How many entries may be read now."""
        room = self._measure_room()
        if self.intake.expects_answers and not self.offered:
            return max(room, 1)  # the answer that frees the backlog may be the next entry
        return room

    def _measure_room(self) -> int:
        """Return how many more turns fit in the backlog. It is negative beyond the limit."""
        turns = self.machine.turns
        echoes_waiting = self.machine.echoes and turns.reply_bytes >= UNSENT_MAX_BYTES
        if echoes_waiting or turns.content_bytes >= CONTENT_MAX_BYTES:
            return 0
        return self.config.backlog_max - len(turns.open) - self.offered

    def mark_drained(self) -> None:
        """Record that this consumer's pending list has been read to its end."""

        def set_drained() -> None:
            self.drained = True

        self.post(set_drained)

    def on_fetched(
        self, channel_key: bytes, contents: dict[bytes, bytes | None] | RedisFault
    ) -> None:
        """Accept fetched content for parked turns, and allow the channel's next fetch."""
        self.outgoing.fetching.discard(channel_key)
        if isinstance(contents, RedisFault):
            self.schedule_tick()
            return
        self.post(lambda: self.intake.unpark_fetched(contents, self.ledger))

    def mark_verified(self) -> None:
        """Allow state changes, now that Redis has confirmed the ledger."""
        self.verified = True
        self.schedule_tick()

    def read_notes(self, conn: sqlite3.Connection) -> list[Note]:
        """The last anomalies, newest first (for `status`)."""
        self.ledger.bind(conn)
        return self.ledger.read_notes(NOTES_SHOWN)

    def read_turn(self, conn: sqlite3.Connection, incarnation: int, entry: bytes) -> Turn | None:
        """Read a turn from the ledger."""
        self.ledger.bind(conn)
        return self.ledger.by_entries(incarnation, [entry]).get(entry)

    async def find_turn(self, turn_id: str) -> Turn:
        """Return an open or closed turn. Raises `UsageError` if there is none."""
        return self.machine.turns.by_id.get(turn_id) or await self.find_committed_turn(turn_id)

    async def find_committed_turn(self, turn_id: str) -> Turn:
        """Return a turn as the ledger has it. Raises `UsageError` if there is none.

        Confirm a change only from this: memory is ahead during a tick, and after one that failed.
        """
        _, _, epoch, entry = parse_turn_id(turn_id)
        turn = await self.shared.writer.submit(lambda conn: self.read_turn(conn, epoch, entry))
        if turn is None:
            raise UsageError(f"no turn {turn_id}", hint="ended turns are purged after retention_h")
        return turn

    def require_held(self, turn: Turn | None) -> Turn:
        """Return the turn if it is held, as release and abandon require. Otherwise raise."""
        if turn is not None and turn.state is State.REPLYING and turn.intent is State.HELD:
            raise UnavailableError(
                "this turn is about to be held: its notice is being sent", hint="try again"
            )
        if turn is None or turn.state is not State.HELD:
            raise UsageError(
                "this turn is not held", hint="cowboy turns list AGENT --state held lists them"
            )
        return turn
