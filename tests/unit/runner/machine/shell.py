"""A shell for the state machine that has no I/O: a clock, timers and slow effects that wait."""

from collections import deque

from corral.core.wire.status_facts import Failure
from corral.runner.acp.machine import effects, events
from corral.runner.acp.machine.snapshot import Draft, OpenQuestion, Scan, Snapshot
from corral.runner.acp.machine.state import State
from corral.runner.acp.machine.transitions import apply_event, needs_scan
from corral.runner.protocol.messages import RunOutcome, RunResult

START_MS = 1_700_000_000_000
AGENT_SESSIONS = frozenset({1})
QUESTION_S = 600


class Sequence:
    """The effects of one event that are not done yet. The first one is slow."""

    def __init__(self, pending, on_done):
        self.pending = pending
        self.on_done = on_done


class Shell:
    """It performs an effect by its `perform_NAME` method, and ignores those that have none."""

    def __init__(self, settings):
        self.state = State(settings)
        self.now_s = 1000.0
        self.log = []  # what has happened, for a failure's message
        self.timers = {}
        self.sequences = []
        self.draft = []  # the tasks whose text is in the late message
        self.question = None

    @property
    def now_ms(self):
        return START_MS + round(self.now_s * 1000)

    def scan(self):
        raise NotImplementedError

    def feed(self, event, on_done=lambda: None):
        self.advance(Sequence(deque([effects.Then(event)]), on_done))

    def look(self):
        self._apply(events.ClockRead())
        return self.state

    def advance(self, sequence):
        pending = sequence.pending
        while pending:
            effect = pending[0]
            if isinstance(effect, effects.SlowEffect):
                self.sequences.append(sequence)
                return
            pending.popleft()
            if isinstance(effect, effects.Then):
                self.log.append(f"{self.now_s:9.2f}     {type(effect.event).__name__}")
                pending.extendleft(reversed(self._apply(effect.event)))
            else:
                self._perform(effect, pending)
        sequence.on_done()

    def resume(self, sequence):
        """Perform the sequence's slow effect, and go on."""
        self.sequences.remove(sequence)
        self._perform(sequence.pending.popleft(), sequence.pending)
        self.advance(sequence)

    def fire_timers(self, until_s):
        """Let time pass, and fire the timers that become due."""
        while self.timers:
            timer = min(self.timers, key=lambda one: self.timers[one][0])
            due_s, event = self.timers[timer]
            if due_s > until_s:
                break
            del self.timers[timer]
            self.now_s = max(self.now_s, due_s)
            self.feed(event)
        self.now_s = until_s

    def _apply(self, event):
        scan = None
        if needs_scan(self.state, event):
            commands, has_died = self.scan()
            scan = Scan(commands, AGENT_SESSIONS, has_died)
        draft = Draft(is_growing=True, has_output=True, has_answer=True) if self.draft else None
        now = Snapshot(self.now_s, self.now_ms, scan, draft, self.question)
        return apply_event(self.state, event, now)

    def _perform(self, effect, pending):
        method = getattr(self, f"perform_{type(effect).__name__}", None)
        result = method(*effect) if method else None
        if result is not None:
            pending.appendleft(effects.Then(result))

    def open_question(self, *, is_late):
        self.question = OpenQuestion(self.now_s + QUESTION_S, is_late, is_requests=not is_late)

    # ruff: noqa: N802

    def perform_SetTimer(self, timer, delay_s, event):
        self.timers[timer] = (self.now_s + max(delay_s, 0.01), event)

    def perform_ClearTimer(self, timer):
        self.timers.pop(timer, None)

    def perform_DropQuestion(self, _erases_record):
        self.question = None

    def perform_ExplainError(self, _error, task):
        safe_stop_ms = self.now_ms if self.state.settings.auto_continue else 0
        failure = Failure(kind="server", task=task, safe_stop_ms=safe_stop_ms)
        notice = RunResult(RunOutcome.AGENT_ERROR, b"", "", went=True, failure=failure)
        return events.FailureExplained(notice)
