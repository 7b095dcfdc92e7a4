"""The warm conversations of one source, bounded in number and idle time."""

import asyncio
import secrets
from collections.abc import Callable, Coroutine
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from corral.core import logs
from corral.core.clock import mono_s, wall_ms
from corral.core.wire.decisions import EXPIRED
from corral.core.wire.work import Fate
from corral.runner.acp.conversation import Conversation
from corral.runner.acp.output.retry_notes import ShownNotes
from corral.runner.acp.questions import approvals, open_questions
from corral.runner.acp.questions.open_questions import Question
from corral.runner.acp.questions.unanswered import (
    EVICTED,
    EXITED,
    RESTARTED,
    Record,
    Unanswered,
)
from corral.runner.acp.retention import SWEEP_INTERVAL_S, Retention
from corral.runner.acp.session import forks
from corral.runner.acp.start_queue import StartQueue
from corral.runner.acp.stopper import Method
from corral.runner.acp.work.items import Item
from corral.runner.acp.work.work_log import WorkStore
from corral.runner.acp.workplace import Workplace
from corral.runner.projects.checkouts import Checkouts
from corral.runner.projects.projects import Projects
from corral.runner.projects.provenance import Activity
from corral.runner.protocol.messages import (
    AGENT_BUSY,
    CHANNEL_BUSY,
    QUESTIONS_OPEN,
    Clone,
    Late,
    PrepareRequest,
    RunOutcome,
    RunResult,
    RunState,
)
from corral.runner.protocol.names import session_id
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.markdown import format_duration
from corral.runner.storage.directories import Channel
from corral.runner.storage.spool import Spool
from corral.runner.supervision.launcher import Launcher
from corral.runner.tasks import report_errors

if TYPE_CHECKING:
    from corral.runner.forge.push_reports import PushReports

BACKGROUND_SCAN_S = 2.0
FIRST_SCAN_S = 0.05
QUESTION_SAFE_S = 600.0  # until then, no other conversation takes its process
REPLACED = "a new conversation has taken over its clone"
JOINED = "another person has come into this chat"
WORK_STOPPED = "its background work was stopped"

_log = logs.get("cowboy.runner")


class Pool:
    """A conversation is claimed by a turn, waits for an answer, has background work, or is idle."""

    def __init__(
        self,
        agent: str,
        plan: AcpPlan,
        channels: Path,
        launcher: Launcher,
        source: str = "",
        activity: Activity | None = None,
    ) -> None:
        self.plan = plan
        self.is_restarting = False  # so the runner's shutdown counts as a kill
        self.is_switching = False  # likewise, unless the agent may have started the switch
        self.is_rebooting = False  # likewise, also in the next boot
        self.limits = launcher.limits
        self.spool = Spool(agent, source, channels)
        self.unanswered = Unanswered(channels, channels / f"questions-{agent}" / source, self.spool)
        self.shown_notes = ShownNotes()
        self.agent = agent
        self._channels = channels
        self._launcher = launcher
        self.work = WorkStore(channels / f"work-{agent}" / source)
        self._open: dict[str, Conversation] = {}  # by session
        self._unclaimed: dict[Conversation, asyncio.TimerHandle] = {}  # least recently used first
        self._closing: set[Conversation] = set()
        self._tasks: set[asyncio.Task[object]] = set()
        self.is_in_terminal: Callable[[Path], bool] = lambda _: False
        self.on_background_work: Callable[[], None] = lambda: None
        self._starts = StartQueue()
        self._scope = f"{agent}.{source}"
        self._activity = activity or Activity()
        directory = channels / f"checkouts-{agent}" / source
        self._checkouts = Checkouts(plan, directory, launcher, self._is_busy, self._vacate)
        self.git = self._checkouts.git
        self.projects = Projects(plan, self._checkouts, agent)
        self._retention = Retention(
            agent, source, channels, self.has_process, self._has_work, launcher.homes
        )
        self._sweeper: asyncio.Task[None] | None = None
        self._source = source
        self.pushes: PushReports | None = None
        if plan.forges:
            from corral.runner.forge import push_reports

            self.pushes = push_reports.PushReports(plan, self.git)
            self.spool.complete = self._complete_late

    def start_sweeping(self) -> None:
        """Delete expired files now, and at intervals until `close`."""

        async def sweep() -> None:
            while True:
                self.work.purge()
                await self._retention.sweep()
                await asyncio.sleep(SWEEP_INTERVAL_S)

        if self._sweeper is None:
            self._sweeper = report_errors(asyncio.create_task(sweep()))

    @property
    def leaders(self) -> set[int]:
        """Pids that only their own conversation may reap."""
        processes = [conversation.agent_process for conversation in self._list_live()]
        return self._checkouts.leaders | {process.pid for process in processes if process}

    def find_conversation(self, session: str) -> Conversation | None:
        return self._open.get(session)

    def list_open(self) -> list[Conversation]:
        return list(self._open.values())

    def find_channel(self, session: str) -> Channel:
        return Channel(self._channels, session, self._scope)

    def has_turn(self, conversation: Conversation) -> bool:
        """Whether a request is running there, or waits for an answer."""
        return conversation not in self._unclaimed or conversation.question is not None

    def locate_workplace(self, request: PrepareRequest) -> Workplace:
        """Return where the request would run. Nothing is created."""
        channel = self.find_channel(request.session)
        return Workplace(self.plan, channel, self.projects.locate(channel, request))

    def refusal(self, request: PrepareRequest) -> str | None:
        """Return the refusal if the channel is occupied or no process can be freed, else None."""
        if self._is_stale_answer(request):
            return None  # it needs no process, and gets its notice at once
        # A predecessor must give up its clone, which it cannot do during a turn.
        predecessors = self._list_predecessors(request)
        if any(other not in self._unclaimed for other in predecessors):
            return AGENT_BUSY
        conversation = self._open.get(request.session)
        if conversation is None:
            return self._refuse_new_process(request, predecessors)
        if conversation not in self._unclaimed:
            return CHANNEL_BUSY
        is_woken = conversation.waker.is_waking and conversation.question is None
        if is_woken and not request.order.clears:
            return CHANNEL_BUSY
        # While a question is open, other messages wait for its answer.
        if conversation.question is None or request.approval is not None:
            return None
        # A yes without the id decides nothing, but its sender should be told at once.
        is_from_asker = request.sender == conversation.question.asker
        if is_from_asker and approvals.is_bare(request.prompt, self.agent):
            return None
        return CHANNEL_BUSY

    def _refuse_new_process(
        self, request: PrepareRequest, predecessors: list[Conversation]
    ) -> str | None:
        """Return the refusal if no place is free, and `claim` could not free one."""
        replaceable = {*self._list_stoppable(), *predecessors}
        if len(self._open) - len(replaceable) < self.plan.processes_max:
            return None
        surplus = self._list_surplus_questions()
        if not surplus:
            return AGENT_BUSY
        if _needs_agent(request) and any(self._is_protected(other) for other in surplus):
            return QUESTIONS_OPEN
        return None

    def claim(self, request: PrepareRequest) -> Conversation | None:
        """Reserve the conversation of a turn that need not wait. None for a stale answer."""
        if self._is_stale_answer(request):
            return None
        channel = self.find_channel(request.session)
        if request.approval is None:
            self._retention.register(channel, request)
        if warm := self._open.get(request.session):
            if warm.question is not None or not self._needs_new_process(warm, channel, request):
                self._unclaimed.pop(warm).cancel()
                if warm.question is not None:  # from here on, it may have been approved
                    self.unanswered.remove(warm.question.approval_id)
                return warm
            self.retire(warm)
        self._retire_predecessors(request)
        if _needs_agent(request):
            for oldest in self._list_surplus_questions():
                if not self._is_protected(oldest):
                    self.end_question(oldest, EVICTED)
        self._make_room()
        conversation = self._create_conversation(channel, request)
        self._open[request.session] = conversation
        return conversation

    def _retire_predecessors(self, request: PrepareRequest) -> None:
        for predecessor in self._list_predecessors(request):
            if predecessor.question is None and predecessor.has_background_work:
                self.retire(predecessor, REPLACED)
            else:
                self.end_question(predecessor, REPLACED)

    def _create_conversation(self, channel: Channel, request: PrepareRequest) -> Conversation:
        location = self.projects.locate(channel, request)
        workplace = Workplace(self.plan, channel, location, self.projects, self._activity)
        workplace.is_busy = lambda: self._has_writers(workplace.directory)
        return Conversation(
            agent=self.agent,
            plan=self.plan,
            channel=channel,
            launcher=self._launcher,
            on_exit=self._on_exit,
            spool=self.spool,
            on_activity=self._on_activity,
            workplace=workplace,
            starts=self._starts,
        )

    def release(self, conversation: Conversation) -> None:
        """End a claim and start the approval timeout or the idle timeout."""
        if conversation.closing or conversation.agent_process is None or conversation.has_exited:
            self.retire(conversation)
        else:
            self._set_timer(conversation)
            if self._is_idle(conversation):
                conversation.workplace.uploads.trim()
            self._end_deferred(conversation)

    def _end_deferred(self, conversation: Conversation) -> None:
        deferred = [item for item in conversation.account.items if item.is_stop_deferred]
        if deferred and conversation.stopper.choose_method(deferred) is not Method.IN_PLACE:
            self.start_ending(conversation, deferred)

    def start_ending(self, conversation: Conversation, chosen: list[Item]) -> None:
        self._start_task(self.end_work(conversation, chosen))

    async def end_work(
        self, conversation: Conversation, chosen: list[Item], *, forbids_wakes: bool = False
    ) -> dict[Item, Fate]:
        """End some of a conversation's background work, and spare the rest."""
        for item in chosen:
            item.is_stopped = True
        question = conversation.question
        is_busy = conversation not in self._unclaimed or bool(question and not question.late)
        stopper = conversation.stopper
        method = Method.IN_PLACE
        if not is_busy:
            method = stopper.choose_method(chosen, forbids_wakes=forbids_wakes)
        if method is Method.EXIT:
            conversation.expect_stop()
            self.end_question(conversation, WORK_STOPPED)
            await conversation.close()
            return dict.fromkeys(chosen, Fate.ENDED)
        if method is Method.PROGRAM and question is None:
            self._set_aside(conversation)
        fates = await stopper.end_in_place(chosen, is_busy=is_busy)
        if conversation.has_only_commands:
            stopper.allow_tools()  # no reaction will come, and notices would wait for it
        if not conversation.current.is_running:
            conversation.late.review()
        self._on_activity(conversation)
        return fates

    def _set_aside(self, conversation: Conversation) -> None:
        """Free the session for a new process, while the old one's commands go on."""
        conversation.keep_only_commands()
        session = self._find_session(conversation)
        self._open[f"{session} {secrets.token_hex(8)}"] = self._open.pop(session)

    def _find_session(self, conversation: Conversation) -> str:
        """Return nothing if the conversation is not open."""
        return next((key for key, other in self._open.items() if other is conversation), "")

    def _start_task(self, work: Coroutine[object, object, object]) -> None:
        task = report_errors(asyncio.create_task(work))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def cancel(self, conversation: Conversation) -> None:
        """Close the open question and cancel its prompt. An agent that stops in time stays warm."""
        question = conversation.question
        conversation.question = None
        if question is not None:
            _log.info("approval_closed", approval=question.id)
            self.unanswered.remove(question.approval_id)
        was_reply_posted = question is not None and question.late
        if isinstance(conversation.prompt_result, str) and not was_reply_posted:
            conversation.hand_over_reply()
        if timer := self._unclaimed.pop(conversation, None):
            timer.cancel()
        # A question of background work belongs to no request whose commands could be ended.
        ends_commands = question is None or question.is_requests
        self._start_task(self._cancel_and_release(conversation, ends_commands=ends_commands))

    async def _cancel_and_release(self, conversation: Conversation, *, ends_commands: bool) -> None:
        stopped = await conversation.cancel(ends_commands=ends_commands)
        if stopped:
            conversation.post_leftovers(has_ended_commands=ends_commands)
        conversation.post_cost()
        conversation.work.clear(erase=True)
        if stopped:
            self.release(conversation)
        else:
            self.retire(conversation)

    def end_question(self, conversation: Conversation, reason: str) -> None:
        """Retire a conversation. If a question waits, its asker and the model get the reason."""
        if conversation.question is not None:
            self.unanswered.close(conversation.question.approval_id, reason)
        self.retire(conversation)

    def retire(self, conversation: Conversation, stopped_because: str = "") -> None:
        """Close a conversation, denying its open question. The session id stays on disk."""
        if conversation.question is not None:
            _log.info("approval_closed", approval=conversation.question.id)
        session = self._find_session(conversation)
        if session:
            del self._open[session]
        if timer := self._unclaimed.pop(conversation, None):
            timer.cancel()
        self._closing.add(conversation)
        closing = conversation.close(stopped_because)
        closing.add_done_callback(lambda _: self._closing.discard(conversation))
        if timer and conversation.has_late_output:  # otherwise a turn has a notice to send
            closing.add_done_callback(lambda _: self._post_pushes(conversation))
        if session:
            closing.add_done_callback(lambda _: self._retention.expire(session))

    async def stop(self, conversation: Conversation) -> None:
        """Retire a conversation and wait until its processes are gone."""
        self.retire(conversation)
        await conversation.close()

    def refuse_continuation(self, request: PrepareRequest, *, is_in_terminal: bool) -> str | None:
        """Return the reply to an automatic continuation, if a cause known only here prevents it."""
        channel = self.find_channel(request.session)
        if is_in_terminal or forks.is_lent(channel, channel.session_id() or ""):
            because = "this conversation was opened in a terminal"
        elif self._launcher.homes and self._launcher.homes.has_moved(channel, request):
            because = "this conversation has moved to another home, without the old home's files"
        elif not self.plan.auto_continue:
            because = "the operator has turned that off"
        elif wall_ms() > request.origin.start_by_ms:
            because = "that is over an hour late"
        else:
            return None
        return f"I did not continue your request, because {because}. Write to me if I should go on."

    def withdraw(self, turn: str) -> None:
        """Deny the open question that was this turn's reply, if there is one."""
        self.unanswered.cancel(turn)
        for conversation in self._open.values():
            question = conversation.question
            if question is not None and turn in (question.id, question.turn):
                if conversation in self._unclaimed:
                    self.cancel(conversation)
                else:  # an answer has claimed it, and must now fail
                    self.retire(conversation)
                return

    def forget_work(self, turn: str) -> None:
        """Erase a turn's list of tool calls, unless its prompt goes on after a question."""
        self.shown_notes.erase_turn(turn)
        questions = (conversation.question for conversation in self._open.values())
        if not any(question and question.id == turn for question in questions):
            self.work.remove(turn)

    def send_lost_state(self, state: RunState, send: Callable[[RunState], None]) -> None:
        """Send the state of a dead runner's turn, with what it has pushed."""

        async def complete() -> None:
            lost = RunResult(RunOutcome.KILLED, b"", "", went=True, failure=state.failure)
            lost = await self._add_pushes(session, state.turn, replace(lost, work=state.work))
            send(replace(state, failure=lost.failure))

        if session := self.work.read_session(state.turn):
            self._start_task(complete())
        else:
            send(state)

    async def _complete_late(self, event: Late) -> Late:
        session = session_id(self.agent, self._source, event.channel or b"")
        return replace(event, result=await self._add_pushes(session, event.turn, event.result))

    async def _add_pushes(self, session: str, turn: str, result: RunResult) -> RunResult:
        if self.pushes is None:
            return result
        return await self.pushes.add_line(self.find_channel(session), turn, result)

    def _post_pushes(self, conversation: Conversation) -> None:
        """Give a message to the pushes of work that has ended without one."""
        if self.pushes and self.pushes.has_news(conversation.workplace.channel):
            conversation.late.post_nothing()

    async def wait_for_closing(self) -> None:
        """Wait for closing processes, so that a new one overlaps with none of them."""
        if self._closing:
            await asyncio.wait([conversation.close() for conversation in self._closing])

    async def close(self) -> None:
        if self._sweeper is not None:
            self._sweeper.cancel()
        for conversation in list(self._open.values()):
            self.end_question(conversation, RESTARTED)
        await self.wait_for_closing()
        if self.is_rebooting:
            self.work.flush_marks()

    async def list_clones(self, *, sizes: bool = False) -> list[Clone]:
        return await self._checkouts.list_clones(sizes=sizes)

    def _list_predecessors(self, request: PrepareRequest) -> list[Conversation]:
        """Return the other conversations that are in the clone which this request will enter."""
        if not self.plan.projects or request.approval is not None:
            return []
        order = request.order
        if order.project is None:
            enters = _needs_agent(request)
        else:
            enters = bool(self.projects.find_name(order.project))
        channel = self.find_channel(request.session)
        location = self.projects.locate(channel, request)
        if not (enters and location.branch):
            return []
        return [
            other
            for other in self._open.values()
            if other.workplace.channel.directory != channel.directory
            and other.directory == location.directory
        ]

    def _is_stale_answer(self, request: PrepareRequest) -> bool:
        """Whether the request answers a question that is no longer open."""
        if request.approval is None:
            return False
        conversation = self._open.get(request.session)
        if conversation is None or conversation.question is None:
            return True
        return request.approval != conversation.question.approval_id.encode()

    def _needs_new_process(
        self, warm: Conversation, channel: Channel, request: PrepareRequest
    ) -> bool:
        if warm.is_outdated():
            return True
        order = request.order
        if order.clears:
            return True
        if not order.project:
            return False
        return self.projects.locate(channel, request) != warm.workplace.location

    def _is_idle(self, conversation: Conversation) -> bool:
        is_waiting = conversation.question is not None or conversation.has_background_work
        return conversation in self._unclaimed and not is_waiting

    def _list_live(self) -> list[Conversation]:
        """Return every conversation that may have a process."""
        return [*self._open.values(), *self._closing]

    def _list_conversations(self, channel: Channel) -> list[Conversation]:
        return [
            conversation
            for conversation in self._list_live()
            if conversation.workplace.channel.directory == channel.directory
        ]

    def leave_home(self, channel: Channel) -> None:
        """Stop a channel's processes, but let a turn finish."""
        for conversation in self._list_conversations(channel):
            if not self.has_turn(conversation):
                self.retire(conversation, JOINED if conversation.has_background_work else "")

    def has_process(self, channel: Channel) -> bool:
        return bool(self._list_conversations(channel))

    def _has_work(self, channel: Channel) -> bool:
        conversations = self._list_conversations(channel)
        return any(not self._is_idle(conversation) for conversation in conversations)

    def _is_busy(self, directory: Path) -> bool:
        """Whether a terminal, or a conversation that is not idle, uses the directory."""
        if self.is_in_terminal(directory):
            return True
        return any(
            conversation.directory == directory and not self._is_idle(conversation)
            for conversation in self._open.values()
        )

    def _has_writers(self, directory: Path) -> bool:
        """Whether a terminal or background work uses the directory."""
        if self.is_in_terminal(directory):
            return True
        present = [other for other in self._list_live() if other.directory == directory]
        return any(other.account.has_work() or other.late.may_change_files for other in present)

    async def _vacate(self, directory: Path) -> None:
        """Stop the idle agent that works in a directory, and wait until it is gone."""
        for conversation in list(self._open.values()):
            if conversation.directory == directory:
                self.retire(conversation)
        await self.wait_for_closing()

    def _list_stoppable(self) -> list[Conversation]:
        return [conversation for conversation in self._unclaimed if conversation.question is None]

    def _is_protected(self, conversation: Conversation) -> bool:
        """Whether its question is too recent to be closed for another conversation's sake."""
        if conversation.question is None:
            return False
        asked_s = conversation.question.expires_at_s - self.plan.approval_timeout_s
        return mono_s() < asked_s + QUESTION_SAFE_S

    def _list_surplus_questions(self) -> list[Conversation]:
        """If waiting questions fill `processes_max`, return the oldest, enough to free a place."""
        deadlines = {
            conversation: conversation.question.expires_at_s
            for conversation in self._unclaimed
            if conversation.question
        }
        newest_first = sorted(deadlines, key=lambda waiting: deadlines[waiting], reverse=True)
        return newest_first[self.plan.processes_max - 1 :]

    def _make_room(self) -> None:
        """Stop idle agents first, then those with background work beyond `background_max`."""
        while stoppable := self._list_stoppable():
            idle = [other for other in stoppable if not other.has_background_work]
            spared = min(len(stoppable) - len(idle), self.plan.background_max)
            if len(self._open) - spared < self.plan.processes_max:
                return
            if idle:
                self.retire(idle[0])
            else:
                reason = "other conversations needed its place; see background_max"
                self.retire(stoppable[0], reason)

    def _set_timer(self, conversation: Conversation) -> None:
        """Ask a question that no turn will ask, and set the conversation's one timer."""
        if conversation.question is None and conversation.has_late_output:
            self._ask_late(conversation)
        conversation.report_activity()
        if conversation.has_background_work:
            self.on_background_work()
        if timer := self._unclaimed.get(conversation):
            timer.cancel()
        plan = self.plan
        now_s = mono_s()
        if question := conversation.question:
            self._record_question(conversation, question)
            delay_s = question.expires_at_s - now_s
            expire = self._expire_question
        elif conversation.has_background_work:
            # Scan often at first. An agent's own helper may outlive a turn by a moment, and
            # until its end is seen, other people's edits count as this conversation's.
            idle_s = now_s - conversation.late.turn_ended_s
            interval_s = min(max(idle_s, FIRST_SCAN_S), BACKGROUND_SCAN_S)
            delay_s = min(plan.background_timeout_s - idle_s, interval_s)
            expire = self._check_background
        else:
            delay_s = plan.idle_timeout_s
            expire = self._expire
            if conversation.has_late_output:
                self._post_pushes(conversation)
        timer = asyncio.get_running_loop().call_later(delay_s, expire, conversation)
        self._unclaimed[conversation] = timer

    def _record_question(self, conversation: Conversation, question: Question) -> None:
        session = self._find_session(conversation)
        record = Record(question.approval_id, question.turn, session, question.expires_at_ms)
        self.unanswered.add(record)

    def _expire_question(self, conversation: Conversation) -> None:
        if conversation.question is not None:
            self.unanswered.close(conversation.question.approval_id, EXPIRED)
        self.cancel(conversation)

    def _ask_late(self, conversation: Conversation) -> None:
        late = conversation.late
        while conversation.question is None and (request := conversation.find_open_request()):
            late.flush()  # the agent's explanation comes first, and outlives the question
            turn = self.spool.new_id()
            question = conversation.open_question(request, turn, self.spool.send, late=True)
            result = open_questions.show_question(self.plan, question)
            if result.approval:
                self._record_question(conversation, question)
            else:  # it is too large to show, so nobody can approve it
                conversation.question = None
                request.allowed.set_result(False)
            late.post(turn, result)

    def _expire(self, conversation: Conversation) -> None:
        """End an idle agent, unless it has started a command without saying so."""
        conversation.late.review()
        if conversation.has_background_work:
            self._set_timer(conversation)
        else:
            self.retire(conversation)

    def _check_background(self, conversation: Conversation) -> None:
        late = conversation.late
        limit_s = self.plan.background_timeout_s
        late.review()
        if conversation.has_died():
            self.retire(conversation)
        elif late.working and late.idle_s >= limit_s:
            after = format_duration(limit_s)
            self.retire(conversation, f"its limit is {after}; see background_timeout_s")
        else:
            conversation.waker.report_endings(has_program=not conversation.has_only_commands)
            self._set_timer(conversation)
            self._end_deferred(conversation)

    def _on_activity(self, conversation: Conversation) -> None:
        if conversation in self._unclaimed:
            self._set_timer(conversation)

    def _on_exit(self, conversation: Conversation) -> None:
        conversation.changed.set()
        if conversation in self._unclaimed:
            self.end_question(conversation, EXITED)


def _needs_agent(request: PrepareRequest) -> bool:
    order = request.order
    return order.needs_process or bool(request.files and not order.calls)
