"""One seeded order of events for a conversation's state machine, judged by a task's rules.

People send, retry and stop tasks, the agent works and fails, jobs end, and slow effects finish, in
any order. Then a calm follows, in which everything may end. A broken rule raises `ViolationError`.
"""

import random
from functools import partial

from corral.core.wire.chats import Chat
from corral.core.wire.status_facts import Failure
from corral.core.wire.work import Action, Fate, Query, WorkKind
from corral.runner.acp.machine import effects, events, stops, waits
from corral.runner.acp.machine.state import Informing, OwnPrompt, Settings
from corral.runner.protocol.messages import PrepareRequest, RunOutcome, RunResult
from corral.runner.replies.outcome import AgentError
from tests.unit.runner.machine.agent import CLAUDE, CODEX, ERROR, Agent, ModelTurn
from tests.unit.runner.machine.shell import Shell

STEPS = 60
CALM_ROUNDS_MAX = 40
SENDERS = (b"ada", b"ada", b"ada", b"bob")
# Each order leaves some of these out, so that the others meet more often.
OPTIONAL_STEPS = (
    *("fail", "ask", "run_command", "detach_command", "set_timer", "delegate", "dismiss_command"),
    *("end_job", "_cancel_request", "_stop_loops"),
)
MESSAGE = RunResult(RunOutcome.COMPLETED, b"text", "", went=True)
OVERLOAD = AgentError(RunOutcome.AGENT_ERROR, diagnosis=ERROR, failure=Failure(kind="server"))


class ViolationError(AssertionError):
    def __init__(self, rule, text):
        super().__init__(f"rule {rule}: {text}")
        self.rule = rule


def name_step(step):
    return getattr(step, "func", step).__name__


def build_request(turn, task, sender, *, is_retry=False):
    chat = Chat("room", task=task, retry=is_retry, start_by_ms=int(is_retry)).encode().encode()
    return PrepareRequest(turn, 1, "a2a", b"work", "", sender, b"c", "s", False, None, chat=chat)


class World(Shell):
    """The people, the producer and the turns around one conversation."""

    def __init__(self, seed):
        self.seed = seed
        self.rng = random.Random(seed)
        is_claude = self.rng.random() < 0.75
        auto_continue = self.rng.random() < 0.9
        super().__init__(Settings(True, auto_continue, 90, 86_400))
        self.agent = Agent(self, CLAUDE if is_claude else CODEX)
        self.left_out = {name for name in OPTIONAL_STEPS if self.rng.random() < 0.4}
        self.senders = {}  # by task
        self.turn_count = 0
        self.refused = None  # the request that waits at the runner
        self.failures_when_refused = 0
        self.request = None  # that a turn or its question is for
        self.has_turn = False
        self.is_cancelling = False
        self.responses = []  # that the runner has not read yet
        self.retries = set()  # the tasks that wait for one
        self.failure_count = 0  # of own turns
        self.failed_turn = None  # whose notice is due
        self.stopping = set()  # tasks
        self.stopped = set()
        self.unavoidable = set()  # the killed jobs to which the agent may react
        self.is_asking = False  # the agent waits for permission
        self.is_calm = False
        self.is_closed = False
        self.earlier = set()  # the pids that ran when the latest prompt was sent
        self.cancelled_turn = None  # whose last commands may outlast the stop by a poll

    def run(self):
        try:
            self._start_request()
            for _ in range(STEPS):
                if not self._take_step():
                    break
            self._calm_down()
            self._check_silence()
        except ViolationError as violation:
            violation.add_note("\n".join([f"World({self.seed}).run():", *self.log]))
            raise

    def scan(self):
        return self.agent.list_processes(), False

    def fire_timers(self, until_s):
        super().fire_timers(until_s)
        self.agent.drop_late_timers()

    def _take_step(self):
        outer = [step for step in self._list_outer_steps() if name_step(step) not in self.left_out]
        steps = self._list_inner_steps() * 3 + outer
        if self.is_closed:
            return False
        self._do(self.rng.choice(steps))
        return True

    def _do(self, step):
        subjects = [getattr(one, "name", "") for one in getattr(step, "args", ())]
        self.log.append(f"{self.now_s:9.2f} {name_step(step)} {' '.join(subjects)}")
        self.now_s += 0.002
        step()
        self._check_reservation()

    def _list_inner_steps(self):
        """What the agent and the runner have yet to do."""
        agent_steps = self.agent.list_steps()
        steps = [self.rng.choice(agent_steps)] if agent_steps else []
        steps += [partial(self.resume, one) for one in self.sequences if self._may_resume(one)]
        if self.responses:
            steps.append(self._read_response)
        if self.refused is not None and self._is_free():
            steps.append(partial(self._admit, self.refused))
        if self.question is not None and not self.state.is_claimed:
            steps.append(self._answer)
        return steps

    def _list_outer_steps(self):
        """What people and time can do."""
        steps = [self._pass_time]
        if endable := self.agent.list_endable():
            steps.append(partial(self.agent.end_job, self.rng.choice(endable)))
        if self._is_free() and self.refused is None:
            steps += [self._start_request, self._start_request]
            if self.retries:
                steps.append(self._retry)
        if self.rng.random() < 0.5:
            return steps
        if self.has_turn and not self.is_cancelling:
            steps.append(self._cancel_request)
        elif self.question is not None and not self.state.is_claimed:
            steps.append(self._cancel_question)
        elif self.request is None and not self.sequences and self.state.closing is None:
            steps += [self._stop_task, self._stop_loops]
            steps += [partial(self._stop_task, task) for task in sorted(self.retries)]
        return steps

    def _is_free(self):
        """Whether the pool would give this conversation to a request."""
        state = self.state
        is_open = self.agent.has_program and state.closing is None and not self.responses
        return is_open and not (state.is_claimed or self.question or self.request or self.stopping)

    def _may_resume(self, sequence):
        effect = sequence.pending[0]
        if isinstance(effect, effects.AwaitPrompt):
            return not self.state.request.is_running
        return self.is_closed or not isinstance(effect, effects.AwaitClose)

    def _pass_time(self):
        """A turn's last messages and a due turn do not take long."""
        is_urgent = self.agent.list_steps() and self.agent.turn is None
        if not (is_urgent or self.sequences or self.responses):
            self.fire_timers(self.now_s + self.rng.choice((0.1, 2.5, 2.5, 21)))

    def _calm_down(self):
        self.is_calm = True
        for _ in range(CALM_ROUNDS_MAX):
            while steps := self._list_inner_steps():
                self._do(self.rng.choice(steps))
            if self.is_closed:
                return
            self.fire_timers(self.now_s + 3)
            self._check_stopped_commands()
            for job in self.agent.list_endable()[:1]:
                self._do(partial(self.agent.end_job, job))
            if not self._list_inner_steps():
                self.fire_timers(self.now_s + (7 if self.agent.list_alive() else 130))
        raise ViolationError(5, "the conversation never became idle")

    # ------------------------------------------------------------ turns

    def _start_request(self):
        task = f"task{len(self.senders) + 1}"
        self.senders[task] = self.rng.choice(SENDERS)
        self.retries.clear()  # a later request cancels them
        self._prepare(task, is_retry=False)

    def _retry(self):
        self._prepare(min(self.retries), is_retry=True)

    def _prepare(self, task, *, is_retry):
        self.turn_count += 1
        self.failures_when_refused = self.failure_count
        self._admit(
            build_request(str(self.turn_count), task, self.senders[task], is_retry=is_retry)
        )

    def _admit(self, request):
        self.refused = None
        if request.origin.task in self.stopped:
            return
        if waits.must_wait(self.look(), request):
            self.feed(events.RequestRefused(request))
            self.refused = None if self.is_calm and not self.agent.list_steps() else request
            return
        self.retries.discard(request.origin.task)
        notice = waits.find_notice(self.state, request)
        self.feed(events.Claimed(request.turn))
        self.request = request
        self.has_turn = True
        if notice is not None:
            self._end_turn()
            return
        self._check_order(request)
        self.feed(events.RequestAccepted(request.sender, request.origin))
        if not self.state.is_watched:
            self.feed(events.WatchStarted(request.sender, self.agent.traits))
        self._end_own_prompt()
        self.perform_FlushMessage()
        self.earlier = set(self.agent.list_processes())
        self.feed(events.PromptReady(request, has_other_processes=bool(self.earlier)))
        self.feed(events.PromptSent())
        self.agent.prompts.append(ModelTurn("prompt", request.origin.task))

    def _end_own_prompt(self):
        agent = self.agent
        while isinstance(self.state.agent, OwnPrompt) and (self.responses or agent.list_steps()):
            agent.cancel()
            self._do(self._read_response if self.responses else agent.list_steps()[0])

    def _read_response(self):
        turn, stop_reason = self.responses.pop(0)
        error = None if stop_reason else OVERLOAD
        self.agent.mark_survivors()
        if turn.kind == "note":
            self.feed(events.StopNoteEnded())
            return
        if turn.kind == "report":
            if error and not self.agent.traits.starts_own_turns:
                self.expect_failure(turn)
            self.feed(events.ReportEnded(error))
            return
        self.feed(events.PromptEnded(stop_reason or OVERLOAD))
        if self.is_cancelling:
            return
        if error:
            if self.state.settings.auto_continue:
                self.retries.add(turn.task)
            self.feed(events.ErrorReturned())
        if self.has_turn:
            self._end_turn()

    def _end_turn(self):
        self.has_turn = False
        self.is_cancelling = False
        if self.question is None:
            self.request = None
        self.feed(events.TurnEnded())
        self.feed(events.Released())

    def ask_permission(self):
        if self.look().is_interrupted:
            self.agent.cancel()
            return
        self.is_asking = True
        self.feed(events.PermissionAsked())
        if self.has_turn and not self.is_cancelling:
            self.open_question(is_late=False)
            self._end_turn()

    def _answer(self):
        is_late = self.question.is_late
        self.feed(events.Claimed())
        self.question = None
        self.is_asking = False
        self.has_turn = True
        if is_late:
            self._end_turn()

    # ------------------------------------------------------------ stops

    def _cancel_request(self):
        task = self.request.origin.task
        self.is_cancelling = True
        self.stopping.add(task)

        def finish():
            self._confirm_stop(task)
            self._end_turn()

        self.feed(events.CancelRequested(events.CancelScope.REQUEST), finish)

    def _cancel_question(self):
        if self.question.is_late:
            self.feed(events.QuestionCancelled())
            return
        task = self.request.origin.task
        self.is_cancelling = True
        self.stopping.add(task)
        self.feed(events.QuestionCancelled(), partial(self._confirm_stop, task))

    def _stop_task(self, task=""):
        task = task or self.rng.choice(sorted(self.senders))
        if self.refused is not None and self.refused.origin.task == task:
            self.refused = None
        self.stopping.add(task)
        self._order_stop(Action.STOP_TASK, task, partial(self._confirm_stop, task))

    def _stop_loops(self):
        self._order_stop(Action.STOP_LOOPS, self.rng.choice(sorted(self.senders)), lambda: None)

    def _order_stop(self, action, task, on_done):
        order = events.StopOrder(Query(action, before_ms=self.now_ms), self.senders[task], task)
        self.feed(events.ProcessesScanned())
        chosen = stops.select_items(self.state.inventory.items, order)
        self._allow_reactions(task)

        def finish():
            for item in chosen:
                self._check_fate(item, stops.find_fate(self.state, item))
            on_done()

        self.feed(events.StopOrdered(order), finish)

    def _allow_reactions(self, task):
        """The program must stay if other work lives in it, or if another person needs its turns."""
        self.unavoidable -= set(self.agent.list_alive())
        spared = [job for job in self.agent.list_alive() if job.task != task]
        needs_program = any(job.kind is not WorkKind.COMMAND for job in spared)
        owners = {self.senders[job.task] for job in self.agent.list_alive()}
        if needs_program or len(owners) > 1 or self.agent.turn or self.agent.unsent:
            self.unavoidable.update(self.agent.list_alive())

    def _confirm_stop(self, task):
        self.stopping.discard(task)
        self.stopped.add(task)
        self.retries.discard(task)
        if self.state.closing is not None:
            return
        for job in self.agent.list_alive(WorkKind.COMMAND):
            if job.task == task and job.turn is not self.cancelled_turn:
                raise ViolationError(1, f"{job.name} of {task} runs after the stop")

    # ------------------------------------------------------------ effects

    # ruff: noqa: N802

    def perform_AddToMessage(self, update):
        if turn := update.get("turn"):
            if turn.serves_only(self.stopped) and not self.agent.news:
                raise ViolationError(1, f"text of {turn.task} is posted after the stop")
            self.draft.append(turn.task)

    def perform_FlushMessage(self):
        if self.draft:
            self.draft = []
            self.feed(events.MessageEnded(has_answer=True))
            self.feed(events.OutputStored(MESSAGE, is_message=True))

    perform_EndMessage = perform_FlushMessage  # noqa: N815

    def perform_PostNotice(self, notice):
        self.feed(events.OutputStored(notice, is_message=True))
        task = notice.failure.task
        if notice.failure.safe_stop_ms and task not in self.stopped:
            self.retries.add(task)

    def perform_ExplainError(self, error, task):
        turn = self.failed_turn
        self.failed_turn = None
        if turn is None:
            raise ViolationError(6, "a notice names a failure that has its notice already")
        # Any other task would get a retry that it does not need, beside this one's.
        is_mixed = bool(self.agent.prompts)  # with a prompt that was sent during it
        if task not in {turn.task, *(job.task for job in turn.causes)} and not is_mixed:
            raise ViolationError(3, f"the failed turn of {turn.task} counts for {task}")
        self.failure_count += 1
        return super().perform_ExplainError(error, task)

    def perform_NameCommand(self, item, pid):
        return events.CommandNamed(
            item, next(job.name for job in self.agent.jobs if job.pid == pid)
        )

    def perform_CheckEndings(self, ended):
        return events.EndingsChecked(ended)

    def perform_PostEndings(self, ended, _request, _remark):
        self._tell_endings(ended)

    def perform_StartReport(self, _turn, ended, request):
        self._tell_endings(ended)
        if request.origin.task in self.stopped:
            raise ViolationError(1, f"{request.origin.task} wakes the agent after its stop")
        self.agent.prompts.append(ModelTurn("report", request.origin.task))

    def perform_StartStopNote(self, _request):
        self.agent.prompts.append(ModelTurn("note", ""))

    def perform_AskLate(self):
        if self.is_asking:
            self.open_question(is_late=True)

    def perform_CancelRequests(self, _keeps_async=False):
        if self.is_asking:
            self.is_asking = False
            self.agent.cancel()

    def perform_CancelTurn(self):
        self.cancelled_turn = self.agent.turn or self.agent.last_turn
        self.agent.cancel()

    perform_InterruptTurn = perform_CancelTurn  # noqa: N815

    def perform_ClaimProcesses(self, keys):
        self.earlier -= {pid for pid, _ in keys}

    def perform_CancelPrompt(self, cancel):
        if self.state.request.is_running:
            self.agent.cancel()
        self.perform_CancelRequests()
        is_requests = cancel.scope is events.CancelScope.REQUEST
        return events.CancelSent(cancel, is_requests and bool(self._kill_requests_commands()))

    def perform_EndRequestCommands(self):
        self._kill_requests_commands()

    def _kill_requests_commands(self):
        commands = self.agent.list_alive(WorkKind.COMMAND)
        jobs = [job for job in commands if job.pid not in self.earlier]
        self.unavoidable.update(jobs)
        for job in jobs:
            self.agent.end_job(job, "killed")
        return jobs

    def perform_EndCommands(self, items):
        pids = {pid for item in items for pid, _ in item.processes}
        for job in self.agent.list_alive(WorkKind.COMMAND):
            if job.pid in pids:
                self.agent.end_job(job, "killed")

    def perform_KillProgram(self):
        self.agent.kill_program()
        self.responses = []
        self.perform_FlushMessage()  # as when the agent falls silent

    def perform_Release(self):
        self.request = None
        self.is_cancelling = False
        self.feed(events.Released())

    def perform_BeginClosing(self, _has_turn):
        self.agent.kill_program()
        self.responses = []
        self.feed(events.PromptAbandoned(), self._finish_closing)

    def _finish_closing(self):
        for job in self.agent.list_alive():
            job.end = "killed"
            is_wanted = job.task not in self.stopped | self.stopping
            if is_wanted and job.has_outlived_turn and not self.state.closing.reason:
                raise ViolationError(4, f"{job.name} was ended without a notice")
        self.feed(events.ProcessesClosed())
        self.is_closed = True

    # ------------------------------------------------------------ the rules

    def expect_failure(self, turn):
        self.failed_turn = turn if turn.kind in ("own", "report") else None

    def check_turn(self, turn):
        """Rule 1: the stop itself starts no turn, if the runner can prevent that."""
        for job in turn.causes:
            if job.end == "killed" and job not in self.unavoidable:
                raise ViolationError(1, f"the stop of {job.name} has woken the agent")

    def check_step(self, turn):
        """Rule 1: the model does nothing for a stopped task."""
        if turn.serves_only(self.stopped) and not self.look().forbids_turn:
            raise ViolationError(1, f"the model works on {turn.task} after its stop")

    def _check_stopped_commands(self):
        """Rule 1: also what a turn has started while its cancel was on the way has ended."""
        for job in self.agent.list_alive(WorkKind.COMMAND):
            if {job.task, job.turn.task} <= self.stopped and not self._list_inner_steps():
                raise ViolationError(1, f"{job.name} of {job.task} runs long after the stop")

    def _check_order(self, request):
        """Rule 2: a message waits for an own turn, and for that turn's retry."""
        if not self.state.settings.auto_continue:
            return
        turn = self.agent.turn
        has_subagent = self.agent.list_alive(WorkKind.SUBAGENT)
        is_muted = isinstance(self.state.agent, Informing)
        if turn is not None and not (turn.is_cancelled or has_subagent or is_muted):
            raise ViolationError(2, f"{request.origin.task} runs during a turn of {turn.task}")
        if self.failure_count > self.failures_when_refused and not request.origin.retry:
            raise ViolationError(2, f"{request.origin.task} runs before an own turn's retry")

    def _check_reservation(self):
        """Rule 4: a kill of the runner would leave a notice."""
        if self.request is not None or self.state.closing is not None:
            return
        lasting = [job for job in self.agent.list_alive() if job.has_outlived_turn]
        lasting = [job for job in lasting if not 0 < job.due_s < self.now_s]  # late timers expire
        if lasting and not self.look().has_work_to_lose:
            raise ViolationError(4, f"a kill would end {lasting[0].name} without a notice")

    def _check_silence(self):
        """Rule 4: somebody has learnt of each end."""
        if self.state.closing.reason:
            return  # its notice lists the work
        for job in self.agent.jobs:
            is_news = job.end == "finished" and job.has_outlived_turn and not job.due_s
            if is_news and job.task not in self.stopped and not (job.is_heard or job.times_told):
                raise ViolationError(4, f"nobody has learnt that {job.name} has ended")

    def _find_job(self, item):
        jobs = self.agent.jobs
        if item.kind is WorkKind.COMMAND:
            return next(job for job in jobs if job.session in item.sessions)
        return next((job for job in jobs if job.name == item.text), None)

    def _tell_endings(self, ended):
        """Rule 6: what is called ended has ended, and that is said once."""
        for job in map(self._find_job, ended):
            job.times_told += 1
            if not job.end or job.times_told > 1:
                raise ViolationError(6, f"{job.name} is called ended, wrongly or again")

    def _check_fate(self, item, fate):
        """Rule 6: the report on a stop is true."""
        job = self._find_job(item)
        if job is not None and fate is Fate.ENDED and not job.end:
            raise ViolationError(6, f"{job.name} is called stopped, and runs")
