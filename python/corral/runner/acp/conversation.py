"""Serve one channel's requests with one agent process, one prompt at a time."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from corral.core.failures import texts
from corral.core.failures.kinds import Kind, Leftover, is_model_error
from corral.runner.acp.agent_requests import Responder
from corral.runner.acp.connection import Connection
from corral.runner.acp.output import late_output
from corral.runner.acp.output.transcript import Transcript
from corral.runner.acp.prompt import Prompt, State
from corral.runner.acp.prompt_driver import CORRECTION_LOST, PromptDriver
from corral.runner.acp.questions.approvals import Permission
from corral.runner.acp.questions.forms import Form
from corral.runner.acp.questions.open_questions import Question, Questions, is_async
from corral.runner.acp.session.live_session import Session
from corral.runner.acp.session.plan_modes import PlanModes
from corral.runner.acp.start_queue import StartQueue
from corral.runner.acp.stopper import Stopper
from corral.runner.acp.tools import mcp
from corral.runner.acp.tools.schedule_tool import ScheduleTool
from corral.runner.acp.update_router import UpdateRouter
from corral.runner.acp.waker import Waker
from corral.runner.acp.work.account import WorkAccount
from corral.runner.acp.work.record import WorkRecord
from corral.runner.acp.workplace import Workplace
from corral.runner.protocol.messages import PrepareRequest, Progress, RunOutcome
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.outcome import AgentError
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.replies.redaction import Secrets
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.storage.spool import Spool
from corral.runner.supervision.agent_process import AgentProcess
from corral.runner.supervision.launcher import Launcher
from corral.runner.tasks import report_errors

if TYPE_CHECKING:
    from corral.runner.acp.host_access import HostAccess

CANCEL_GRACE_S = 3.0
COST_DELAY_MAX_S = 1.0  # for an agent that reports a cancelled prompt's cost after its response
DENIAL_SETTLE_S = 0.1  # for the agent to read a denial before the cancel that follows it


class Conversation:
    """One channel's session with an agent process.

    `current` is the latest prompt. It outlives the turn that sent it while a question is open.
    `changed` is set whenever the prompt may need its turn's attention. `on_exit` is called when
    the agent exits, and `on_activity` when it writes or asks without a prompt.
    """

    def __init__(
        self,
        agent: str,
        plan: AcpPlan,
        channel: Channel,
        launcher: Launcher,
        on_exit: Callable[["Conversation"], None],
        spool: Spool | None = None,
        on_activity: Callable[["Conversation"], None] = lambda _: None,
        workplace: Workplace | None = None,
        starts: StartQueue | None = None,
    ) -> None:
        plan, launcher = launcher.enter_home(plan, channel)
        self._plan = plan
        self._starts = starts or StartQueue()
        self._on_exit = on_exit
        self._on_activity = on_activity
        self.secrets = Secrets(plan.environment, mcp.list_secret_files(plan), plan.mcp_servers)
        self.workplace = workplace or Workplace(plan, channel)
        self.connection = Connection(agent, plan, self.workplace, launcher)
        self.session = Session(self.connection, self.workplace)
        self.current = Prompt(self._new_transcript(), state=State.ENDED)
        self.questions = Questions(plan, self._announce_request)
        self._plan_modes = PlanModes(self.session.settings, self._add_note)
        self.record = WorkRecord(channel)
        self.account = WorkAccount(
            self.secrets,
            self.directory,
            self.has_died,
            lambda: self.record.store(self.account.items),
        )
        self.work = self.account.log
        self.processes = self.account.processes
        self.schedules = ScheduleTool(channel, is_sandboxed=self.connection.is_sandboxed)
        spool = spool or Spool(agent, "", channel.directory.parent)
        self.late = late_output.LateOutput(
            plan, spool, self._new_transcript, self.take_cost_micros, self.account
        )
        hosts: HostAccess | None = None
        if launcher.network:
            from corral.runner.acp import host_access

            hosts = host_access.HostAccess(
                launcher.network, plan, channel, self.questions, self.secrets
            )
            self.session.own_servers.append(hosts.describe_server())
            self.late.complete_message = hosts.name_refusals
        self.stopper = Stopper(self.connection, self.session, self.account)
        self.waker = Waker(self)
        self._router = UpdateRouter(self, self._plan_modes, partial(on_activity, self))
        self._driver = PromptDriver(self, plan, self._plan_modes, hosts)
        self.channel_name: bytes | None = None  # as its producer knows it
        self.has_only_commands = False  # its program was ended
        self._is_stop_wanted = False  # so its end needs no notice
        self.changed = asyncio.Event()
        self.closing: asyncio.Task[None] | None = None

    @property
    def question(self) -> Question | None:
        return self.questions.shown

    @question.setter
    def question(self, question: Question | None) -> None:
        self.questions.shown = question

    @property
    def prompt_transcript(self) -> Transcript:
        """The latest prompt's output. Read it again after an await, since it can be replaced."""
        return self.current.transcript

    @property
    def prompt_result(self) -> str | AgentError | None:
        """The latest prompt's stop reason or error, or None until it has ended."""
        return self.current.result

    @property
    def update_count(self) -> int:
        """How many updates the agent has sent for the latest prompt."""
        return self.current.updates

    @property
    def agent_process(self) -> AgentProcess | None:
        return self.connection.process

    @property
    def has_exited(self) -> bool:
        return self.connection.has_exited

    def has_died(self) -> bool:
        """Whether the agent has exited by itself, or the program behind its adapter has."""
        if self.has_only_commands:
            return self.has_exited
        has_died = self.connection.has_died()
        self.processes.adopt(self.connection.program.processes)
        return has_died

    @property
    def has_background_work(self) -> bool:
        return self.late.working

    @property
    def has_late_output(self) -> bool:
        """Whether what the agent writes or asks between turns is posted."""
        return self.late.enabled

    @property
    def directory(self) -> Path:
        return self.workplace.directory

    def find_open_request(self) -> Permission | Form | None:
        """Return the oldest permission request or form that has no response yet."""
        return self.questions.find_next()

    def ends_in_error_text(self) -> bool:
        """Whether the prompt's latest chunk is an error that the agent wrote as a message."""
        return bool(self.connection.vendor.find_hidden_error(self.current.last_chunk))

    def is_payer(self, request: PrepareRequest) -> bool:
        return self.session.settings.is_payer(request)

    def is_outdated(self) -> bool:
        """Whether a new process would get another directory or sandbox, variables or servers."""
        if self.has_died():
            return True
        if self.connection.directory_id != self.workplace.identify_directory():
            return True
        if self.late.has_open_work() or self.current.is_uncollected:
            return False  # the rest is not worth losing work
        if self.session.ends_in_terminal() and not self.account.has_work():
            return True
        has_lost_server = self.processes.has_ended_server and self.connection.can_restore
        if self._driver.failures or has_lost_server:
            return not self.account.has_work()
        if self.connection.has_outdated_sandbox() or self.connection.script.is_outdated():
            return True
        has_new_variables = self.connection.plan != self._plan  # or a new token
        return has_new_variables or self.session.lacks_available_server()

    def stays_after_error(self) -> bool:
        """Whether the failed prompt leaves work, for whose sake the agent keeps running.

        A second failure in a row ends it, if a new process or login could be the cure.
        """
        error = self.current.result
        if not isinstance(error, AgentError) or error.outcome != RunOutcome.AGENT_ERROR:
            return False
        kind = error.failure.kind
        may_need_restart = kind == Kind.LOGIN or not is_model_error(kind)
        return (self._driver.failures == 1 or not may_need_restart) and self.account.has_work()

    def take_cost_micros(self) -> int:
        return self.session.settings.take_cost_micros()

    def post_cost(self) -> None:
        """Report the cost of a prompt that was cancelled between turns, without a message."""
        if self.late.enabled and self.session.settings.usage.get("unreported"):
            self.late.post_nothing()

    def report_activity(self) -> None:
        is_busy = self.current.is_running or self.late.may_change_files
        self.workplace.provenance.set_working(working=self.closing is None and is_busy)

    def prompt(self, request: PrepareRequest, room: Callable[[], Awaitable[None]]) -> None:
        """Send a prompt in the background. A new process starts only after `room` returns."""
        previous = self.current
        self.channel_name = request.channel
        request = previous.complete_chat(request)
        self.secrets.reload()
        transcript = self._new_transcript()
        transcript.may_be_quiet = QUIET_REPLY.encode() in request.prompt
        previous.pass_on_reply(transcript, self._plan.output.reply_max_bytes // 2 + 1)
        collects_own_reply = previous.is_uncollected and previous.asker == request.sender
        if not (request.resumed or collects_own_reply):
            self.schedules.discard()
        channel = self.workplace.channel
        if request.resumed and channel.read_record(records.STEERING).get("turn") == request.turn:
            transcript.note(CORRECTION_LOST)
        self.processes.begin_request()
        self.current = Prompt(transcript, request.sender, request.origin, turn=request.turn)
        self._driver.start_prompt(request, room)

    async def connect(self, request: PrepareRequest) -> None:
        """Start the agent, without a session."""
        on_exit = partial(self._on_exit, self)
        router = self._router
        await self.connection.start(
            request, self._respond, router.route_update, on_exit, router.route_signs, self._starts
        )
        self.account.vendor = self.connection.vendor
        self.account.cwd = self.work.cwd = self.directory

    def record_steering(self) -> None:
        """Remember that the prompt gets a correction, which a repeat of its turn would lack."""
        channel = self.workplace.channel
        channel.write_record(records.STEERING, {"turn": self.current.turn}, flush=True)
        self.current.is_steered = True

    def open_question(
        self,
        request: Permission | Form,
        turn: str,
        on_progress: Callable[[Progress], None],
        *,
        late: bool = False,
    ) -> Question:
        """Make the request the conversation's question. A `late` one belongs to no prompt."""
        question = self.questions.open(request, turn, on_progress, self._add_note)
        question.late = late
        question.is_requests = not late
        question.asker = self.late.starter if late else self.current.asker
        if late:
            return question
        if isinstance(request, Permission):
            request.known_instructions = self.current.instructions
        transcript = self.prompt_transcript
        for form in self.questions.list_async():
            transcript.remove_paragraph(form.echo)
        # A secret that is cut in two here would be redacted in neither part.
        if is_async(request) and not (self.current.is_running and transcript.may_end_in_secret):
            question.explanation, question.files = self.take_transcript().build_explanation()
        else:
            question.explanation = transcript.take_explanation()
        return question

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
            prompt.follow_up = request
        elif prompt.has_stop_reason:  # no turn has collected the rest of its reply
            prompt.transcript.add_paragraph("")
            self.current = Prompt(prompt.transcript, request.sender, request.origin)
            self.current.schedule_context = prompt.schedule_context
            self._driver.start_prompt(request, room)

    async def redirect(self, request: PrepareRequest) -> None:
        """After a denial, end the prompt and send the person's words as the next one."""
        prompt = self.current
        request = prompt.complete_chat(request)
        prompt.follow_up = request
        prompt.chat = request.origin
        self.questions.cancel_pending()
        await asyncio.sleep(DENIAL_SETTLE_S)
        if prompt.follow_up is request:
            with contextlib.suppress(OSError):
                await self._send_cancel()

    async def cancel(self, *, ends_commands: bool = True) -> bool:
        """Cancel the prompt, and end the commands that its request has started.

        Return whether the agent has stopped in time and can be used again.
        """
        prompt = self.current
        prompt.mark_cancelled()
        self.question = None
        self.late.flush()  # a prompt may be waiting for that
        expects_cost = prompt.is_running and self.connection.vendor.reports_cost_after_cancel
        self.session.cost_reported.clear()
        if self.closing is None or prompt.is_running:
            origin = self.account.prompter if ends_commands else self.account.own_origin
            await self.stopper.prepare_cancel(origin, is_own_turn=not ends_commands)
        if ends_commands:
            with self.processes.suspend_parents():
                await self._ask_agent_to_stop()
                await self.processes.end_request()
        else:
            await self._ask_agent_to_stop()
        if self.processes.has_ended_any:
            self.stopper.forbid_tools([self.account.prompter])

        if prompt.task is not None and self.processes.is_attached:
            await asyncio.wait([prompt.task], timeout=CANCEL_GRACE_S)
        self.questions.cancel_pending()  # an async form outlives its prompt
        if ends_commands:
            await self.processes.end_request()  # those that began before the agent had stopped
        if expects_cost and prompt.result == "cancelled":
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self.session.cost_reported.wait(), COST_DELAY_MAX_S)

        if not prompt.has_stop_reason:
            return False
        await self.stopper.end_goal_after_cancel()
        may_go_on = prompt.has_delegated or self.account.has_work_inside
        if ends_commands and may_go_on and self.connection.can_restore:
            # Only the agent's exit ends its subagents and timers for certain. It stays if earlier
            # requests' work goes on, because that would end with it.
            if self.closing is None and self.account.list_earlier_work():
                return True
            self.expect_stop()
            return False
        return True

    async def _ask_agent_to_stop(self) -> None:
        with contextlib.suppress(OSError):  # includes the timeout
            async with asyncio.timeout(CANCEL_GRACE_S):
                await self._send_cancel()
        self.questions.cancel_pending()

    async def _send_cancel(self) -> None:
        if self.current.is_running:
            await self.connection.cancel_turn(self.session.id)

    def list_leftovers(self) -> list[Leftover]:
        return self.stopper.list_leftovers(self.current, is_closed=self.closing is not None)

    def expect_stop(self) -> None:
        """A person has asked for its end, or gets another notice, so `close` posts none."""
        self._is_stop_wanted = True

    def keep_only_commands(self) -> None:
        """End the agent's program, with its subagents and timers. Only its commands go on."""
        self.record.is_open = False  # it belongs to the channel's next process
        self.has_only_commands = True
        self.late.ignore_updates()
        self.stopper.end_program()

    def close(self, stopped_because: str = "") -> asyncio.Task[None]:
        """Cancel the prompt and stop the agent. The task ends when its processes are gone.

        The channel gets a notice if there is a reason, or if this interrupts background work.
        """
        if self.closing is None:
            exited = self.has_died()
            is_news = not (stopped_because or self._is_stop_wanted)
            if is_news and self.late.would_interrupt(exited=exited):
                stopped_because = "the agent exited" if exited else "the agent was shut down"
            self.account.freeze()
            self.question = None
            self.connection.is_closing = True
            self.closing = report_errors(asyncio.create_task(self._close(stopped_because)))
        return self.closing

    def attach_schedule_requests(self) -> None:
        """Add to the reply what the agent has asked of the schedule tool."""
        self.prompt_transcript.add_schedule_requests(self.schedules.collect())

    def post_reply_late(self) -> None:
        """Post a finished prompt's reply that no turn will collect."""
        self.attach_schedule_requests()
        self.late.post_transcript(self.prompt_transcript)

    def hand_over_reply(self) -> None:
        """Post a finished prompt's reply late if possible, or else keep it for the next reply."""
        if self.late.enabled:
            self.post_reply_late()
        else:
            self.current.state = State.UNCOLLECTED

    def post_leftovers(self, *, has_ended_commands: bool) -> None:
        """Say what outlives a stop at a question, where no turn has a notice to say it in."""
        if has_ended_commands:
            leftovers = self.list_leftovers()
        else:
            leftovers = self.stopper.list_background(self.current)
        if leftovers and self.late.enabled:
            transcript = self._new_transcript()
            transcript.add_paragraph(texts.describe_leftovers(leftovers))
            self.late.post_transcript(transcript)

    def _new_transcript(self) -> Transcript:
        place = self.workplace
        transcript = Transcript(place.output, self.secrets, place.workspace, place.roots)
        transcript.may_be_quiet = True  # as late output
        return transcript

    def take_transcript(self) -> Transcript:
        """Return the prompt's output so far, which its reply will then not repeat."""
        taken = self.prompt_transcript
        fresh = self._new_transcript()
        fresh.may_be_quiet = taken.may_be_quiet
        fresh.todo = taken.todo
        fresh.adopt_tool_calls(taken)
        self.current.transcript = fresh
        return taken

    def _add_note(self, sentence: str) -> None:
        self.prompt_transcript.note(sentence)

    async def _close(self, stopped_because: str) -> None:
        if (task := self.current.task) is not None:
            if not self.current.is_cancelled:
                await self.cancel(ends_commands=self.current.is_running)
            task.cancel()
            await asyncio.wait([task])
        if (stopped_because or self._is_stop_wanted) and self.account.items and not self.has_exited:
            # The agent would take the end of its work for a result, and report on it.
            self.late.ignore_updates()
            await self.stopper.end_all()
        await self.processes.end_commands()
        await self.connection.close()
        await self.workplace.close()
        self.late.close(stopped_because)
        self.report_activity()
        if not self.has_only_commands:  # the channel may have a new process by now
            self.schedules.close()
            self.workplace.uploads.remove_empty_directories()

    # ------------------------------------------------------------ requests from the agent

    async def _respond(self, method: str, params: object) -> object:
        responder = Responder(
            connection=self.connection,
            settings=self.session.settings,
            prompt=self.current,
            questions=self.questions,
            plan_modes=self._plan_modes,
            late=self.late,
            work=self.work,
            secrets=self.secrets,
            cwd=self.directory,
            is_interrupted=self.is_interrupted,
            uploads=self.workplace.uploads,
        )
        return await responder.respond(method, params)

    def _announce_request(self) -> None:
        self.changed.set()
        self._on_activity(self)

    @property
    def is_interrupted(self) -> bool:
        """Whether the agent is being stopped, so that its requests are cancelled, not asked."""
        prompt = self.current
        # Once a cancelled prompt has ended, a request may come from background work.
        if prompt.is_cancelled and (prompt.is_running or not self.late.enabled):
            return True
        if self.stopper.forbids_tools:
            return True
        return prompt.follow_up is not None or self.closing is not None
