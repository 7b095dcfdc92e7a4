"""A simulated agent with its model and processes, in Claude's manner or in Codex's.

Claude's starts a turn when work that it tracks has ended. Its model takes up a failed task in any
turn, unless it was told to leave that task.
"""

from dataclasses import dataclass, field
from functools import partial

from corral.core.wire.work import WorkKind
from corral.runner.acp.machine import events, work
from corral.runner.acp.machine.items import CallUpdate
from corral.runner.acp.machine.signs import GOAL_PAUSE_MS, TIMER_DELAY_MS
from corral.runner.supervision.process_table import Process
from corral.runner.vendors.work_signs import Ended, Result, Started, Turn, TurnFailed

CLAUDE = events.AgentTraits(
    starts_own_turns=True,
    reports_all_calls=True,
    can_restore=True,
    can_end_program=True,
    has_timers=True,
)
CODEX = events.AgentTraits(reports_all_calls=True, can_restore=True)
TIMER_S = 20
QUIET_S = 2.1
ERROR = "overloaded"


@dataclass(eq=False)
class Job:
    """A command, timer or subagent."""

    kind: WorkKind
    name: str
    task: str
    pid: int = 0
    turn: object = None  # that has started it
    is_detached: bool = False  # its shell has exited
    is_tracked: bool = False  # the agent starts a turn at its end
    due_s: float = 0.0
    has_outlived_turn: bool = False
    end: str = ""  # how it has ended: finished, dismissed, dropped or killed
    times_told: int = 0  # of its end, by the runner
    is_heard: bool = False  # its end, by the agent itself

    @property
    def session(self):
        return self.pid - 1 if self.is_detached else self.pid


@dataclass(eq=False)
class ModelTurn:
    """A turn of the kind prompt, report, note or own. The `causes` have started an own one."""

    kind: str
    task: str
    causes: list[Job] = field(default_factory=list)
    call: Job | None = None  # a command in the foreground
    is_cancelled: bool = False
    is_continuation: bool = False  # an own turn that has taken up the failed task

    def serves_only(self, tasks):
        if self.kind != "own" or self.is_continuation:
            return self.task in tasks
        return all({job.task, job.turn.task} <= tasks for job in self.causes)


class Agent:
    """One turn runs at a time. `world` gets its events, and judges its steps."""

    def __init__(self, world, traits):
        self.world = world
        self.traits = traits
        self.jobs = []
        self.news = []  # the ended jobs of which the model has yet to hear
        self.prompts = []  # that wait for the running turn
        self.turn = None
        self.last_turn = None
        self.busy_s = 0.0  # when that ended
        self.unsent = []  # the last messages of a turn, which can be overtaken
        self.open_task = ""  # the history ends in its error
        self.has_program = True

    def list_alive(self, *kinds):
        return [job for job in self.jobs if not job.end and (not kinds or job.kind in kinds)]

    def list_processes(self):
        return {
            job.pid: Process(job.pid, 2, job.pid, job.session, job.pid, alive=True)
            for job in self.list_alive(WorkKind.COMMAND)
        }

    def list_steps(self):
        """Return what the agent could do next."""
        if not self.has_program:
            return []
        steps = [self.send_next] if self.unsent else []
        if self.turn is None:
            if self.prompts or self.news:
                steps.append(self.begin_turn)
        elif self.world.responses:
            pass  # a model is slower than a pipe
        elif self.turn.is_cancelled:
            steps += [self.confirm_cancel, self.confirm_cancel, self.write]
        elif self.turn.call is not None:
            steps.append(self.end_call)
        elif not self.world.is_asking:
            steps += self._list_model_steps()
        return steps

    def _list_model_steps(self):
        if self.world.is_calm or self.turn.kind == "note":
            return [self.finish] if self.world.is_calm else [self.finish, self.fail]
        steps = [self.finish, self.finish, self.finish, self.fail, self.fail, self.ask]
        steps += [self.run_command, self.detach_command, self.track_command, self.track_command]
        if self.traits.starts_own_turns:
            steps += [self.set_timer, self.delegate, self.dismiss_command]
        return [step for step in steps if step.__name__ not in self.world.left_out]

    # ------------------------------------------------------------ messages

    def send_signs(self, *signs):
        self._send_unsent()
        self.world.feed(events.SignsArrived(signs))

    def send_call(self, job, *signs, command="", status=""):
        facts = {"kind": "execute", "command": job.name} if job.pid else {"kind": "other"}
        call = CallUpdate(job.name, facts, command, is_start=not status, status=status)
        kind = "tool_call_update" if status else "tool_call"
        self.world.feed(events.UpdateArrived({}, kind, call, signs))

    def write(self):
        self.world.feed(events.UpdateArrived({"turn": self.turn}, "agent_message_chunk"))

    def send_next(self):
        self.unsent.pop(0)()

    def _send_unsent(self):
        while self.unsent:
            self.send_next()

    # ------------------------------------------------------------ turns

    def begin_turn(self):
        if self.prompts:
            turn = self.prompts.pop(0)
            self.open_task = ""  # any prompt retries that task, or has the note about it
        else:
            turn = ModelTurn("own", self.open_task or self.news[-1].task, list(self.news))
            turn.is_continuation = bool(self.open_task)
        self._send_unsent()
        self.turn = turn
        self.last_turn = turn
        self.world.check_turn(turn)
        self.send_signs(Turn.STARTED)
        self._hear_news()

    def cancel(self):
        if self.turn is not None:
            self.turn.is_cancelled = True
        for turn in self.prompts:
            turn.is_cancelled = True

    def confirm_cancel(self):
        if self.turn.call is not None:
            if self.traits.starts_own_turns:  # Codex leaves it running
                self.turn.call.end = self.turn.call.end or "dismissed"
            self.send_call(self.turn.call, status="failed")
        self.open_task = ""
        self._end_turn("cancelled")

    def finish(self):
        self._call_model()
        self.write()
        self.open_task = ""
        self._end_turn("end_turn")

    def fail(self):
        turn = self.turn
        if turn.kind != "note":
            self.open_task = turn.task
        if self.traits.starts_own_turns:
            self.world.expect_failure(turn)
            self.send_signs(TurnFailed(ERROR, is_own=turn.kind == "own"))
        self._end_turn(None)

    def _end_turn(self, stop_reason):
        turn = self.turn
        self.turn = None
        if turn.kind == "own":
            is_timed = any(job.kind is WorkKind.TIMER for job in turn.causes)
            signs = [Turn.WAS_TIMED] * sum(job.kind is WorkKind.TIMER for job in turn.causes)
            self.world.feed(events.UsageArrived(signs, ends_own_cycle=not is_timed))
        else:
            self.world.responses.append((turn, stop_reason))
        self.unsent.append(partial(self._send_turn_end, turn))

    def _send_turn_end(self, turn):
        if turn.kind == "own" and not self.world.state.request.is_running:
            self.mark_survivors()
        self.busy_s = self.world.now_s
        self.world.feed(events.SignsArrived([Turn.ENDED]))

    def mark_survivors(self):
        for job in self.list_alive():
            if job.turn is not self.turn:
                job.has_outlived_turn = True

    def _hear_news(self):
        for job in self.news:
            job.is_heard = True
            if job not in self.turn.causes:
                self.turn.causes.append(job)
        self.news = []

    def _call_model(self):
        self._hear_news()
        self.world.check_step(self.turn)

    # ------------------------------------------------------------ the model's steps

    def _start_job(self, kind, command="", **fields):
        """Return the job, unless the runner has cancelled the turn at the call's start."""
        number = len(self.jobs) + 1
        pid = 10 * number if kind is WorkKind.COMMAND else 0
        # An own turn can serve several tasks, so the runner's choice among them counts.
        task = (
            work.find_origin(self.world.state).task if self.turn.kind == "own" else self.turn.task
        )
        job = Job(kind, f"{kind}{number}", task, pid, self.turn, **fields)
        self.send_call(job, command=command)
        if self.turn.is_cancelled:
            self.send_call(job, status="failed")
            return None
        self._call_model()
        self.jobs.append(job)
        return job

    def run_command(self):
        self.turn.call = self._start_job(WorkKind.COMMAND, "build")

    def end_call(self):
        job = self.turn.call
        self.turn.call = None
        job.end = job.end or "finished"
        job.is_heard = True
        self.send_call(job, status="completed")

    def detach_command(self):
        if job := self._start_job(WorkKind.COMMAND, "nohup serve &", is_detached=True):
            self.send_call(job, status="completed")

    def track_command(self):
        """Codex leaves the call open."""
        is_tracked = self.traits.starts_own_turns
        job = self._start_job(WorkKind.COMMAND, "test", is_tracked=is_tracked)
        if job and is_tracked:
            sign = Started(WorkKind.COMMAND, job.name, call_id=job.name)
            self.send_call(job, sign, status="completed")

    def set_timer(self):
        due_s = self.world.now_s + TIMER_S
        if job := self._start_job(WorkKind.TIMER, is_tracked=True, due_s=due_s):
            due_ms = self.world.now_ms + TIMER_S * 1000
            sign = Started(WorkKind.TIMER, job.name, job.name, job.name, due_ms)
            self.send_call(job, sign, status="completed")

    def delegate(self):
        if job := self._start_job(WorkKind.SUBAGENT, is_tracked=True):
            sign = Started(WorkKind.SUBAGENT, job.name, job.name, job.name)
            self.send_call(job, sign, status="completed")

    def dismiss_command(self):
        for job in self.list_alive(WorkKind.COMMAND):
            if job.is_tracked and job.task == self.turn.task:
                job.end = "dismissed"
                self.send_signs(Ended(job.name, Result.STOPPED))
                return

    def ask(self):
        self.world.ask_permission()

    # ------------------------------------------------------------ the end of jobs

    def list_endable(self):
        """Return the jobs that could end by themselves now."""
        if self.turn is not None and self.world.responses:
            return []  # the runner learns in the same moment that this turn has begun
        foreground = self.turn and self.turn.call
        alive = [job for job in self.list_alive() if job is not foreground]
        others = [job for job in alive if job.kind is not WorkKind.TIMER]
        # Nothing tells a timer's turn from one that follows other work in the same moment.
        is_quiet = self.world.now_s > self.busy_s + QUIET_S and not (self.turn or self.list_steps())
        timers = self.list_alive(WorkKind.TIMER)[:1] if is_quiet else []
        return others + [timer for timer in timers if timer.due_s <= self.world.now_s]

    def drop_late_timers(self):
        """A timer fires within its limit, or right after a turn that has delayed it, or never."""
        now_ms = self.world.now_s * 1000
        if self.turn is not None or now_ms < self.busy_s * 1000 + GOAL_PAUSE_MS:
            return
        for timer in self.list_alive(WorkKind.TIMER):
            if now_ms >= timer.due_s * 1000 + TIMER_DELAY_MS:
                timer.end = "dropped"

    def end_job(self, job, end="finished"):
        job.end = end
        if not (job.is_tracked and self.has_program):
            return
        self.news.append(job)
        if job.kind is WorkKind.TIMER:
            self.begin_turn()
        else:
            result = Result.FINISHED if end == "finished" else Result.FAILED
            self.send_signs(Ended(job.name, result))

    def kill_program(self):
        self.has_program = False
        self.turn = None
        self.unsent = []
        for job in self.list_alive(WorkKind.TIMER, WorkKind.SUBAGENT):
            job.end = "killed"
