"""Serve one channel's requests with one agent process, one prompt at a time.

This module joins a state machine with its shell. The rules are in `machine`.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from corral.core.failures.kinds import Leftover
from corral.runner.acp.agent_control import AgentControl
from corral.runner.acp.agent_requests import Responder
from corral.runner.acp.connection import Connection
from corral.runner.acp.driver import Driver
from corral.runner.acp.machine import cancels, effects, events, restarts
from corral.runner.acp.machine.events import CancelScope, Event
from corral.runner.acp.machine.prompts import CORRECTION_LOST
from corral.runner.acp.machine.snapshot import Snapshot
from corral.runner.acp.machine.state import CommandsOnly
from corral.runner.acp.observers import Observer
from corral.runner.acp.prompt import Prompt
from corral.runner.acp.prompt_sender import PromptSender
from corral.runner.acp.questions.forms import Form
from corral.runner.acp.questions.open_questions import Question, Questions
from corral.runner.acp.questions.unanswered import Unanswered
from corral.runner.acp.recorder import Recorder
from corral.runner.acp.replies import Replies
from corral.runner.acp.session.live_session import Session
from corral.runner.acp.session.plan_modes import PlanModes
from corral.runner.acp.spending import Spending
from corral.runner.acp.start_queue import StartQueue
from corral.runner.acp.tools import mcp
from corral.runner.acp.tools.schedule_tool import ScheduleTool
from corral.runner.acp.work.record import WorkRecord
from corral.runner.acp.work.request_processes import RequestProcesses
from corral.runner.acp.work.work_log import WorkLog
from corral.runner.acp.workplace import Workplace
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.replies.redaction import Secrets
from corral.runner.spending.countable import find_obstacle
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.storage.spool import Spool
from corral.runner.supervision.launcher import Launcher
from corral.runner.tasks import report_errors

if TYPE_CHECKING:
    from corral.runner.acp.host_access import HostAccess
    from corral.runner.spending.counting import Counting

DENIAL_SETTLE_S = 0.1  # for the agent to read a denial before the cancel that follows it


class Membership(NamedTuple):
    """What a conversation shares with the others in its pool, and what it tells that pool."""

    starts: StartQueue | None = None
    unanswered: Unanswered | None = None
    counting: Counting | None = None
    on_background_work: Callable[[], None] = lambda: None
    on_idle: Callable[[Conversation], None] = lambda _: None
    on_session_freed: Callable[[Conversation], None] = lambda _: None
    on_close: Callable[[Conversation, bool], None] = lambda _conversation, _has_turn: None


class Conversation:
    """One channel's session with an agent process.

    `changed` is set whenever the prompt may need its turn's attention. `on_exit` is called when
    the agent exits, and `on_activity` when it writes or asks without a prompt.
    """

    def __init__(
        self,
        agent: str,
        plan: AcpPlan,
        channel: Channel,
        launcher: Launcher,
        on_exit: Callable[[Conversation], None],
        spool: Spool | None = None,
        on_activity: Callable[[Conversation], None] = lambda _: None,
        workplace: Workplace | None = None,
        membership: Membership | None = None,
    ) -> None:
        plan, launcher = launcher.enter_home(plan, channel)
        self._plan = plan
        self._on_exit = on_exit
        self._on_activity = on_activity
        self._membership = membership or Membership()
        self.channel_name: bytes | None = None  # as its producer knows it
        self.changed = asyncio.Event()
        self.closing: asyncio.Task[None] | None = None
        self.driver = Driver(plan, self._take_snapshot, self._perform, self._perform_slow)
        self.secrets = Secrets(plan.environment, mcp.list_secret_files(plan), plan.mcp_servers)
        self.workplace = workplace or Workplace(plan, channel)
        self.connection = Connection(agent, plan, self.workplace, launcher)
        self.session = Session(self.connection, self.workplace)
        self.processes = RequestProcesses()
        self.work = WorkLog(self.secrets, self.directory)
        self.recorder = Recorder(self.connection, self.workplace, self.work, WorkRecord(channel))
        self.questions = Questions(plan, self._announce_request)
        self.replies = Replies(
            plan=plan,
            driver=self.driver,
            workplace=self.workplace,
            secrets=self.secrets,
            spool=spool or Spool(agent, "", channel.directory.parent),
            questions=self.questions,
            unanswered=self._membership.unanswered,
            schedules=ScheduleTool(channel, is_sandboxed=self.connection.is_sandboxed),
        )
        self.late = self.replies.late
        self.spending = self._open_spending(launcher)
        self._join_shell(launcher)

    def _open_spending(self, launcher: Launcher) -> Spending:
        """Choose the source of this conversation's costs: its proxy, or the agent's reports."""
        counting = self._membership.counting
        obstacle = find_obstacle(launcher.network, self._plan.command, self._plan.environment)
        spending = Spending(
            counting=None if obstacle else counting,
            obstacle=obstacle if self._plan.task_cost_max else "",
            driver=self.driver,
            settings=self.session.settings,
            late=self.late,
            changed=self.changed,
        )
        self.late.add_cost = spending.add_cost
        if spending.meter is None:
            self.session.on_cost = spending.add_reported
        else:
            self.workplace.meter = spending.meter.spec
        return spending

    def _join_shell(self, launcher: Launcher) -> None:
        hosts: HostAccess | None = None
        if launcher.network:
            from corral.runner.acp import host_access

            hosts = host_access.HostAccess(
                launcher.network, self._plan, self.workplace, self.questions, self.secrets
            )
            self.session.own_servers.append(hosts.describe_server())
            self.late.complete_message = hosts.name_refusals
        self._observer = Observer(
            driver=self.driver,
            connection=self.connection,
            session=self.session,
            workplace=self.workplace,
            processes=self.processes,
            replies=self.replies,
            plan_modes=PlanModes(self.session.settings, self.replies.add_note),
            log=self.work,
        )
        self._control = AgentControl(
            driver=self.driver,
            connection=self.connection,
            session=self.session,
            processes=self.processes,
            replies=self.replies,
            log=self.work,
        )
        self._sender = PromptSender(
            plan=self._plan,
            driver=self.driver,
            connection=self.connection,
            session=self.session,
            workplace=self.workplace,
            secrets=self.secrets,
            replies=self.replies,
            observer=self._observer,
            control=self._control,
            recorder=self.recorder,
            hosts=hosts,
            spending=self.spending,
            connect=self.connect,
            on_end=self.changed.set,
        )

    @property
    def current(self) -> Prompt:
        """The latest prompt. Read its transcript again after an await, since it can be replaced."""
        return self.replies.current

    @property
    def question(self) -> Question | None:
        return self.questions.shown

    @question.setter
    def question(self, question: Question | None) -> None:
        self.questions.shown = question

    @property
    def directory(self) -> Path:
        return self.workplace.directory

    @property
    def has_turn(self) -> bool:
        """Whether a request is running, or waits for an answer."""
        return self.driver.state.is_claimed or self.question is not None

    @property
    def is_idle(self) -> bool:
        return not (self.has_turn or self.late.working)

    def is_outdated(self) -> bool:
        """Whether the next request needs a new process."""
        changes = self._observer.describe_changes(self._plan)
        if restarts.needs_scan(self.driver.look(), changes):
            self.driver.scan(adopts=True)
        return restarts.needs_restart(self.driver.state, changes)

    def has_work(self) -> bool:
        """Look at the processes, and return whether anything but a turn goes on."""
        return bool(self.driver.scan(adopts=True).inventory.lasting)

    # ------------------------------------------------------------ requests

    def prompt(self, request: PrepareRequest, room: Callable[[], Awaitable[None]]) -> None:
        """Send a prompt in the background. A new process starts only after `room` returns."""
        previous = self.current
        self.channel_name = request.channel
        request = previous.complete_chat(request)
        self.secrets.reload()
        transcript = self.replies.create_transcript()
        transcript.may_be_quiet = QUIET_REPLY.encode() in request.prompt
        previous.pass_on_reply(transcript, self._plan.output.reply_max_bytes // 2 + 1)
        collects_own_reply = previous.is_uncollected and previous.asker == request.sender
        if not (request.resumed or collects_own_reply):
            self.replies.schedules.discard()
        channel = self.workplace.channel
        if request.resumed and channel.read_record(records.STEERING) == request.turn:
            transcript.note(CORRECTION_LOST)
        self.processes.begin_request()
        self.driver.feed(events.RequestAccepted(request.sender, request.origin))
        self.replies.current = Prompt(transcript, self.driver.state.request, turn=request.turn)
        self._sender.start_prompt(request, room)

    async def connect(self, request: PrepareRequest) -> None:
        """Start the agent, without a session."""
        await self.connection.start(
            request=request,
            on_request=self._respond,
            on_update=self._observer.read_update,
            on_exit=self._note_exit,
            on_signs=self._observer.read_signs,
            starts=self._membership.starts or StartQueue(),
        )
        self.work.cwd = self.directory
        self.driver.feed(events.AgentStarted(self.connection.describe_traits()))

    def record_steering(self) -> None:
        """Remember that the prompt gets a correction, which a repeat of its turn would lack."""
        channel = self.workplace.channel
        channel.write_record(records.STEERING, self.current.turn, flush=True)
        self.driver.feed(events.PromptSteered())

    async def send_answers(
        self,
        form: Form,
        request: PrepareRequest,
        room: Callable[[], Awaitable[None]],
        *,
        late: bool,
    ) -> None:
        """Add an async form's answers to the running prompt, or send them as the next one."""
        prompt = self.current
        text = form.format_answers()
        request = prompt.complete_chat(replace(request, prompt=text.encode(errors="replace")))
        if prompt.is_running and await self.connection.steer(self.session.id, text):
            return
        if late:
            self.prompt(request, room)
        elif prompt.result is None:
            self.driver.feed(events.FollowUpQueued(request))
        elif prompt.status.has_stop_reason:  # no turn has collected the rest of its reply
            prompt.transcript.add_paragraph("")
            accepted = events.RequestAccepted(
                request.sender, request.origin, continues_previous=True
            )
            self.driver.feed(accepted)
            self.replies.current = Prompt(prompt.transcript, self.driver.state.request)
            self.current.schedule_context = prompt.schedule_context
            self._sender.start_prompt(request, room)

    async def redirect(self, request: PrepareRequest) -> None:
        """After a denial, end the prompt and send the person's words as the next one."""
        prompt = self.current
        request = prompt.complete_chat(request)
        self.driver.feed(events.FollowUpQueued(request, request.origin))
        self.questions.cancel_pending()
        await asyncio.sleep(DENIAL_SETTLE_S)
        if prompt.follow_up is request and prompt.is_running:
            await self._control.cancel_turn()

    async def cancel(self) -> bool:
        """Cancel the prompt, and end the commands that its request has started.

        Return whether the agent has stopped in time and can be used again. Otherwise it is closing.
        """
        await self.driver.run(events.CancelRequested(CancelScope.REQUEST))
        return self.closing is None

    def list_leftovers(self) -> list[Leftover]:
        """After `cancel`, say what goes on, and how to end that too."""
        state = self.driver.state
        found = self.processes.list_leftovers(has_delegated=cancels.may_go_on_unseen(state))
        self.driver.feed(events.LeftoversFound(found))
        return cancels.list_leftovers(state, found)

    def release(self) -> None:
        """End a turn's claim."""
        connection = self.connection
        has_process = connection.process is not None and not connection.has_exited
        self.driver.feed(events.Released(has_process))
        if self.is_idle:
            self.workplace.uploads.trim()

    def close(self, stopped_because: str = "") -> asyncio.Task[None]:
        """Cancel the prompt and stop the agent. The task ends when its processes are gone.

        The channel gets a notice if there is a reason, or if this interrupts background work.
        """
        self.retire(stopped_because)
        return self._start_closing()

    def retire(self, stopped_because: str = "") -> None:
        """Like `close`, for a caller that does not wait."""
        self.driver.feed(events.CloseRequested(stopped_because))

    def retire_at_question(self, reason: str) -> None:
        """Like `retire`. If a question waits, its asker and the model get the reason."""
        self.replies.change_question(effects.CloseQuestion(reason))
        self.retire()

    def _start_closing(self) -> asyncio.Task[None]:
        if self.closing is None:
            self.connection.is_closing = True
            self.closing = report_errors(asyncio.create_task(self._close()))
        return self.closing

    async def _close(self) -> None:
        state = self.driver.state
        if (task := self.current.task) is not None:
            await self.driver.run(events.CloseStarted())
            task.cancel()
            await asyncio.wait([task])
        await self.driver.run(events.PromptAbandoned(self.connection.has_exited))
        await self.processes.end_commands()
        await self.connection.close()
        await self.workplace.close()
        await self.spending.settle()
        self.late.close(state.closing.reason if state.closing else "")
        await self.spending.close()
        self.workplace.provenance.set_working(working=False)
        if not isinstance(state.agent, CommandsOnly):  # else the channel may have a new process
            self.replies.schedules.close()
            self.workplace.uploads.remove_empty_directories()

    # ------------------------------------------------------------ events

    def _take_snapshot(self, with_scan: bool) -> Snapshot:
        return self._observer.take_snapshot(with_scan=with_scan)

    async def _respond(self, method: str, params: object) -> object:
        responder = Responder(
            driver=self.driver,
            connection=self.connection,
            settings=self.session.settings,
            prompt=self.current,
            questions=self.questions,
            plan_modes=self._observer.plan_modes,
            late=self.late,
            work=self.work,
            secrets=self.secrets,
            cwd=self.directory,
            is_interrupted=self.driver.look().is_interrupted,
            uploads=self.workplace.uploads,
        )
        return await responder.respond(method, params)

    def _announce_request(self) -> None:
        self.changed.set()
        self.driver.feed(events.PermissionAsked())

    def _note_exit(self) -> None:
        self.changed.set()
        self.driver.feed(events.AgentExited())
        self._on_exit(self)

    # ------------------------------------------------------------ effects

    def _perform(self, effect: effects.QuickEffect) -> Event | None:
        if isinstance(effect, effects.ReplyEffect):
            self.replies.change_reply(effect)
        elif isinstance(effect, effects.RecordEffect):
            self.recorder.perform(effect)
        elif isinstance(effect, effects.OutputEffect):
            self.late.perform(effect)
        elif isinstance(effect, effects.QuestionEffect):
            self.replies.change_question(effect)
        elif isinstance(effect, effects.AgentEffect):
            return self._control.perform(effect)
        elif isinstance(effect, effects.SpendingEffect):
            self.spending.perform(effect)
        else:
            self._change_membership(effect)
        return None

    async def _perform_slow(self, effect: effects.SlowEffect) -> Event | None:
        if isinstance(effect, effects.AwaitClose):
            await self._start_closing()
            return None
        return await self._control.perform_slow(effect)

    def _change_membership(self, effect: effects.PoolEffect) -> None:
        match effect:
            case effects.AnnounceActivity():
                self._on_activity(self)
            case effects.WatchDisk():
                self._membership.on_background_work()
            case effects.PostPushes():
                self._membership.on_idle(self)
            case effects.PostLeftovers(CancelScope.REQUEST):
                self.replies.post_leftovers(self.list_leftovers())
            case effects.PostLeftovers():
                self.replies.post_leftovers(cancels.list_background(self.driver.scan(adopts=True)))
            case effects.PostCost() if self.session.settings.usage.get("unreported"):
                self.late.post_nothing()
            case effects.Release():
                self.release()
            case effects.FreeSession():
                self._membership.on_session_freed(self)
            case effects.BeginClosing(has_turn):
                self.closing = self._start_closing()
                self._membership.on_close(self, has_turn)
