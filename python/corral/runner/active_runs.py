"""The table of this runner's runs, and the handlers of the daemon's requests.

There is one entry per turn. It keeps its result until the daemon sends ``forget`` or prepares a
later attempt.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from corral.core import logs
from corral.core.clock import mono_s
from corral.core.crashpoints import crashpoint, register
from corral.runner.protocol.messages import (
    AGENT_BUSY,
    CHANNEL_BUSY,
    Event,
    Finished,
    Forget,
    Go,
    Kill,
    ListClones,
    Prepared,
    PrepareRequest,
    Query,
    Refused,
    RunPhase,
    RunResult,
    RunState,
)
from corral.runner.protocol.names import source_of
from corral.runner.replies.outcome import Cause
from corral.runner.starter import RefusedError, Started, Starter
from corral.runner.supervision.store import RecordPhase, RecordStore, RunRecord

if TYPE_CHECKING:
    from corral.runner.runs.kinds import Run

PREPARE_RECEIVED = register("runner.prepare.received", "a prepare arrived, nothing was forked")
PREPARED_RECORDED = register("runner.prepared.recorded", "the child waits, its record is written")
PREPARED_SENT = register("runner.prepared.sent", "the event prepared is sent")
GO_RECORDED = register(
    "runner.go.recorded", "the start is recorded; the barrier's byte is not written"
)
GO_WRITTEN = register("runner.go.written", "the barrier's byte is written")
RESULT_HELD = register("runner.result.held", "the result is held, but not sent")
RESULT_SENT = register("runner.result.sent", "the result is sent")
FORGET_DONE = register("runner.forget.done", "the result and its record are dropped")

RESULTS_HELD_MAX = 4096

RunRequest = PrepareRequest | Go | Query | Kill | Forget | ListClones

_log = logs.get("cowboy.runner")


@dataclass(slots=True)
class _Entry:
    attempt: int
    source: str
    run: Run
    record: RunRecord
    since_s: float

    @property
    def finished(self) -> bool:
        return self.run.phase is RunPhase.FINISHED

    @property
    def result(self) -> RunResult | None:
        """The result to report. A run ended by the runner's shutdown has none."""
        return None if self.run.stopped else self.run.result

    @property
    def state(self) -> RunPhase:
        """The phase to report. Without a result, it depends on whether the run started."""
        if not self.finished or self.result is not None:
            return self.run.phase
        went = self.record.phase is RecordPhase.WENT
        return RunPhase.UNKNOWN if went else RunPhase.NEVER_WENT


class RunTable:
    """The run table. ``send`` passes an event to the live connection, or drops it if none.

    ``on_change`` is called whenever `unfinished` or `held` may have changed.
    """

    def __init__(
        self,
        starter: Starter,
        store: RecordStore,
        never_went: Mapping[str, int],
        send: Callable[[Event], None],
        on_change: Callable[[], None],
    ) -> None:
        self._starter = starter
        self._store = store
        self._never_went = dict(never_went)
        self._send = send
        self._on_change = on_change
        self._entries: dict[str, _Entry] = {}
        self._stopping = False

    @property
    def unfinished(self) -> int:
        return sum(1 for entry in self._entries.values() if not entry.finished)

    @property
    def held(self) -> int:
        """Results that wait for the daemon's ``forget``."""
        return sum(1 for entry in self._entries.values() if entry.result is not None)

    @property
    def leaders(self) -> frozenset[int]:
        """Pids that only their own run may reap."""
        pids = frozenset(
            entry.run.identity.pid for entry in self._entries.values() if not entry.finished
        )
        return pids | self._starter.warm_leaders

    def handle(self, request: RunRequest) -> None:
        match request:
            case PrepareRequest():
                self._prepare(request)
            case Go(turn, attempt):
                self._go(turn, attempt)
            case Query(turns):
                for turn, attempt in turns:
                    self._send_state(turn, attempt)
            case Kill(turn, attempt, reason):
                self._kill(turn, attempt, reason)
            case Forget(turn, attempt):
                self._forget(turn, attempt)
            case ListClones(sizes):
                self._starter.send_clones(self._send, sizes=sizes)

    def stop(self) -> None:
        """Ignore further prepares and kill all runs. Their outcomes stay unknown."""
        self._stopping = True
        for entry in list(self._entries.values()):
            if not entry.finished:
                entry.run.end(Cause.STOP, "the runner stopped")

    def _find(self, turn: str, attempt: int) -> _Entry | None:
        entry = self._entries.get(turn)
        return entry if entry is not None and entry.attempt == attempt else None

    def _prepare(self, request: PrepareRequest) -> None:
        if self._stopping:
            return  # not refused: the daemon retries after its next hello
        entry = self._find(request.turn, request.attempt)
        if entry is None:
            crashpoint(PREPARE_RECEIVED)
            try:
                entry = self._start(request)
            except RefusedError as error:
                self._refuse(request, str(error))
                return
            except OSError as error:
                self._refuse(request, f"system_refused: {error.strerror}")
                return
            crashpoint(PREPARED_RECORDED)
        self._send(Prepared(request.turn, request.attempt, entry.run.identity))
        crashpoint(PREPARED_SENT)

    def _start(self, request: PrepareRequest) -> _Entry:
        turn = request.turn
        attempt = request.attempt
        former = self._entries.get(turn)
        self._check_admission(attempt, former)
        started: Started = self._starter.start(request, lambda: self._on_finished(turn), self._send)
        if former is not None:
            self._drop(turn, former)
        self._never_went.pop(turn, None)
        entry = _Entry(attempt, request.source, started.run, started.record, mono_s())
        self._entries[turn] = entry
        return entry

    def _check_admission(self, attempt: int, former: _Entry | None) -> None:
        if former is not None and not former.finished:
            raise RefusedError("other_attempt_not_over")
        if former is not None and former.attempt > attempt:
            raise RefusedError("later_attempt_known")
        if self.unfinished >= self._starter.runs_max:
            raise RefusedError("runs_max")
        if self.held >= RESULTS_HELD_MAX:
            raise RefusedError("results_held_max")

    def _refuse(self, request: PrepareRequest, reason: str) -> None:
        log = _log.debug if reason.startswith((AGENT_BUSY, CHANNEL_BUSY)) else _log.warning
        log("run_refused", turn_id=request.turn, source=request.source, reason=reason)
        self._send(Refused(request.turn, request.attempt, reason))

    def _go(self, turn: str, attempt: int) -> None:
        entry = self._find(turn, attempt)
        if entry is None:
            self._send_state(turn, attempt)
        elif entry.finished:
            self._send_result(turn, entry)
        elif entry.run.phase is RunPhase.PREPARED and not entry.run.ending:
            entry.run.prepare_input(lambda: self._release_barrier(entry))

    def _release_barrier(self, entry: _Entry) -> None:
        """Record the start before the run goes, so that the next runner knows of it."""
        went = entry.record.at(RecordPhase.WENT)
        try:
            self._store.save(went)
        except OSError as error:
            entry.run.end(Cause.KILL, f"not recorded: {error.strerror}")
            return
        entry.record = went
        crashpoint(GO_RECORDED)
        self._starter.watch_disk()
        entry.run.go()
        crashpoint(GO_WRITTEN)

    def _kill(self, turn: str, attempt: int, reason: str) -> None:
        self._starter.withdraw_question(turn)
        entry = self._find(turn, attempt) or self._adopt_wake(turn, attempt)
        if entry is None:
            self._send_state(turn, attempt, is_stop=True)
        elif entry.finished:
            self._send_result(turn, entry)
        else:
            entry.run.end(Cause.KILL, reason)

    def _adopt_wake(self, turn: str, attempt: int) -> _Entry | None:
        """Create a run only to withdraw a wake that a dead runner may have sent."""
        if turn in self._entries:
            return None
        try:
            started = self._starter.adopt_wake(turn, attempt, lambda: self._on_finished(turn))
        except OSError as error:
            _log.warning("wake_not_withdrawn", turn_id=turn, why=f"system: {error.strerror}")
            return None
        if started is None:
            return None
        self._never_went.pop(turn, None)
        entry = _Entry(attempt, source_of(turn), started.run, started.record, mono_s())
        self._entries[turn] = entry
        entry.run.go()
        return entry

    def _forget(self, turn: str, attempt: int) -> None:
        entry = self._find(turn, attempt)
        if entry is None:
            self._starter.forget_late_output(turn)
            if self._never_went.get(turn) == attempt:
                del self._never_went[turn]
        elif entry.finished:
            self._drop(turn, entry)
            crashpoint(FORGET_DONE)
        else:
            _log.warning("forget_ignored", turn_id=turn, attempt=attempt, why="it is not over")
        if turn not in self._entries:
            self._starter.forget_work(turn)

    def _drop(self, turn: str, entry: _Entry) -> None:
        del self._entries[turn]
        self._store.remove(entry.record)
        self._on_change()

    def _on_finished(self, turn: str) -> None:
        entry = self._entries[turn]
        self._on_change()
        result = entry.result
        if result is None:
            return
        _log.info(
            "run_over",
            turn_id=turn,
            attempt=entry.attempt,
            source=entry.source,
            outcome=result.outcome,
            detail=result.detail,
            went=result.went,
            reply_bytes=len(result.reply),
            stderr_bytes=entry.run.stderr_bytes,
            seconds=round(mono_s() - entry.since_s, 3),
        )
        crashpoint(RESULT_HELD)
        self._send_result(turn, entry)

    def _send_result(self, turn: str, entry: _Entry) -> None:
        result = entry.result
        if result is None:
            self._send_state(turn, entry.attempt)
        else:
            self._send(Finished(turn, entry.attempt, result))
            crashpoint(RESULT_SENT)

    def _send_state(self, turn: str, attempt: int, *, is_stop: bool = False) -> None:
        entry = self._find(turn, attempt)
        if entry is not None and entry.state is not RunPhase.UNKNOWN:
            self._send(RunState(turn, attempt, entry.state, entry.result))
            if entry.result is not None:
                crashpoint(RESULT_SENT)
        elif self._never_went.get(turn) == attempt:
            self._send(RunState(turn, attempt, RunPhase.NEVER_WENT, None))
        else:
            work = self._starter.read_work(turn)
            failure = self._starter.read_failure(turn)
            state = RunState(turn, attempt, RunPhase.UNKNOWN, None, work, failure)
            self._starter.send_lost_state(state, self._send, is_stop=is_stop)
