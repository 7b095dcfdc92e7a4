"""Take one prompt from its request to its end: run commands, start the agent, and send the text."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from corral.core.chat.commands import NOT_RUN
from corral.core.crashpoints import crashpoint
from corral.runner import crashpoints
from corral.runner.acp import errors
from corral.runner.acp.agent_control import AgentControl
from corral.runner.acp.connection import Connection
from corral.runner.acp.content import explain_unheard_audio, is_slash_command
from corral.runner.acp.driver import Driver
from corral.runner.acp.machine import events, prompts
from corral.runner.acp.machine.state import PromptResult
from corral.runner.acp.observers import Observer
from corral.runner.acp.output import retry_notes
from corral.runner.acp.prompt import Expectations, Prompt
from corral.runner.acp.recorder import Recorder
from corral.runner.acp.replies import Replies
from corral.runner.acp.session import unfinished_tasks
from corral.runner.acp.session.command_handlers import run_calls
from corral.runner.acp.session.live_session import Session
from corral.runner.acp.shared_commands import CommandGuard
from corral.runner.acp.spending import Spending
from corral.runner.acp.workplace import Workplace
from corral.runner.protocol.messages import PrepareRequest, RunOutcome
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.outcome import AgentError
from corral.runner.replies.redaction import Secrets
from corral.runner.tasks import report_errors
from corral.runner.vendors.work_signs import read_goal_command

if TYPE_CHECKING:
    from corral.runner.acp.host_access import HostAccess

Room = Callable[[], Awaitable[None]]  # returns once a new process may start


@dataclass(frozen=True, slots=True, kw_only=True)
class PromptSender:
    """The I/O of one conversation's prompts. `connect` starts the agent."""

    plan: AcpPlan
    driver: Driver
    connection: Connection
    session: Session
    workplace: Workplace
    secrets: Secrets
    replies: Replies
    observer: Observer
    control: AgentControl
    recorder: Recorder
    hosts: HostAccess | None
    spending: Spending
    connect: Callable[[PrepareRequest], Awaitable[None]]
    on_end: Callable[[], None]

    def start_prompt(self, request: PrepareRequest, room: Room) -> None:
        """Run the conversation's current prompt in the background."""
        prompt = self.replies.current
        prompt.task = report_errors(asyncio.create_task(self._run_prompt(prompt, request, room)))

    async def _run_prompt(self, prompt: Prompt, request: PrepareRequest, room: Room) -> None:
        result: PromptResult = None
        try:
            if await self._prepare_request(prompt, request, room):
                result = await self._send_request(prompt, request)
            else:
                result = "end_turn"
        except AgentError as error:
            result = errors.adapt_to_sandbox(error) if self.connection.is_sandboxed else error
        except ConnectionError:
            result = AgentError(RunOutcome.EXIT_NONZERO)
        except OSError as error:
            outcome = RunOutcome.AGENT_ERROR if prompt.is_running else RunOutcome.START_FAILED
            result = AgentError(outcome, error.strerror or "", str(error))
        finally:
            self._end_prompt(prompt, result)

    def _end_prompt(self, prompt: Prompt, result: PromptResult) -> None:
        if self.hosts is not None and prompt.is_running:
            self.hosts.end_request(prompt.transcript)
        has_reply = isinstance(result, str) and not prompt.is_cancelled
        self.workplace.end_request(prompt, has_reply=has_reply)
        self.driver.feed(events.PromptEnded(result, bool(self.replies.questions.list_async())))
        self.on_end()

    async def _prepare_request(self, prompt: Prompt, request: PrepareRequest, room: Room) -> bool:
        """Run the request's commands, and return whether it has a prompt for the started agent."""
        order = request.order
        settings = self.session.settings
        transcript = prompt.transcript
        await self.observer.plan_modes.settle()
        settings.set_sender(request)
        if not await self.workplace.apply_order(request, transcript, room, settings.locks.lift):
            return False
        if order.needs_process or not order.calls:
            await self.workplace.follow_merge(request, transcript, is_warm=True)
            if self.connection.process is None:
                await room()
                await self._start_agent(prompt, request)
            if request.origin.issue and not order.calls:
                await settings.take_task_model(request.origin.issue)
            await self.session.enforce_mode(transcript)
        if order.calls:
            reply = await run_calls(settings, order.calls)
            transcript.add_paragraph(reply.text)
            transcript.settings_reply = reply.text
            if order.needs_process:  # the model decides whether there is an automatic mode
                await self.session.enforce_mode(transcript)
            if not reply.has_succeeded:
                self.workplace.record_refused_choice(request)
            if not order.text:
                return False
            if not reply.has_succeeded:
                transcript.add_paragraph(NOT_RUN)
                return False
        accepted = self.connection.read_capabilities("promptCapabilities")
        remark, has_more = explain_unheard_audio(request, accepted, self.plan.voice)
        if remark:
            transcript.add_remark(remark)
        return has_more

    async def _start_agent(self, prompt: Prompt, request: PrepareRequest) -> None:
        await self.workplace.prepare_start(request, prompt.transcript)
        for note in self.recorder.record.load():
            self.workplace.add_note(note)
        if self.recorder.record.are_timers_off:
            self.connection.has_timers = False
        chat = request.origin
        is_direct_chat = bool(chat.place) and not (chat.group or chat.issue)  # a task keeps locks
        if is_direct_chat and self.workplace.channel.session_id() is None:
            self.session.settings.locks.lift()  # there, `!new` was the sender's own
        self.session.settings.restore_usage()
        await self.spending.charge_turn()
        await self.connect(request)
        self.connection.script.report(prompt.transcript, self.secrets)
        await self.session.open(self.replies.schedules, prompt.transcript)

    async def _send_request(self, prompt: Prompt, request: PrepareRequest) -> str:
        """Send the prompt and any follow-ups, and return the last stop reason."""
        text = request.order.text
        await self.session.settings.leave_unchosen_model(self.workplace.directory)
        if not self.driver.state.is_watched:
            self._start_watch(request)
        await self.session.commands.wait_for_list(text)
        text = self.session.commands.escape_sentence(text, self.connection.vendor.name)
        guard = CommandGuard(
            driver=self.driver,
            connection=self.connection,
            selectors=self.session.settings.selectors,
            questions=self.replies.questions,
            work=self.recorder.log,
            secrets=self.secrets,
        )
        if not await guard.admit(prompt, text):
            if prompt.follow_up is None:
                return "cancelled" if prompt.is_cancelled else "end_turn"
            request = self._take_follow_up(prompt.follow_up)  # the words of the denial
            text = request.prompt
        await self.control.end_own_prompt()
        await self.session.end_hidden_turn()
        await self.replies.late.wait_until_silent()
        await self.spending.charge_turn()
        if prompt.is_cancelled:
            return "cancelled"
        self._begin_prompt(prompt, request, text)
        if not is_slash_command(text):
            request = self._add_own_progress(prompt, request)
        stop_reason = await self._exchange_prompts(prompt, request, text)
        if prompts.is_response_void(self.driver.state, has_died=self.observer.has_died()):
            self.connection.kill_adapter()
            raise ConnectionError
        await self.driver.run(events.PromptAnswered())
        return stop_reason

    def _start_watch(self, request: PrepareRequest) -> None:
        """Before the first prompt, record the agent's own processes. Later ones may be commands."""
        connection = self.connection
        self.observer.processes.attach(connection.list_processes)
        argument = connection.vendor.program_argument
        connection.program.attach(connection.list_processes, argument, self.session.id)
        self.driver.feed(events.WatchStarted(request.sender, connection.describe_traits()))
        self.replies.late.follow(request)

    def _begin_prompt(self, prompt: Prompt, request: PrepareRequest, text: bytes) -> None:
        """Count the agent's output, processes and tool calls as this prompt's from now on."""
        vendor = self.connection.vendor
        processes = self.observer.processes
        is_command = is_slash_command(text)
        prompt.expectations = Expectations(is_command, may_work_unseen=not vendor.reports_all_calls)
        self.replies.late.flush()
        retry_notes.store_unseen(self.workplace.channel, prompt.transcript)
        processes.mark_sent()
        signs = read_goal_command(text.decode(errors="replace")) if vendor.has_goals else []
        ready = events.PromptReady(
            request=replace(request, prompt=b"", attachments=None, resumed=False),
            is_command=is_command,
            has_other_processes=processes.had_others,
            signs=self.observer.prepare_signs(signs),
            charged_task=self.spending.task,
        )
        self.driver.feed(ready)
        may_continue = self.plan.auto_continue and vendor.keeps_interrupted_calls
        self.recorder.log.begin_prompt(self.workplace.interruptions, may_continue=may_continue)
        if self.plan.schedule_tool:
            prompt.schedule_context = request.schedule_context or prompt.schedule_context
            self.replies.schedules.open(prompt.schedule_context)

    def _add_own_progress(self, prompt: Prompt, request: PrepareRequest) -> PrepareRequest:
        """Tell a retry what the agent has done by itself since the failure."""
        channel = self.workplace.channel
        chat = request.origin
        progress = unfinished_tasks.read_progress(channel)
        if progress is None:
            return request
        if not chat.retry:
            unfinished_tasks.erase_progress(channel)
            return request
        may_be_quiet = progress.replied and bool(chat.start_by_ms)  # no person has asked
        prompt.transcript.may_be_quiet |= may_be_quiet
        self.workplace.add_note(progress.compose_note(may_be_quiet=may_be_quiet))
        # The usual note about a retry says that the work did not finish.
        return replace(request, chat=replace(chat, retry=False).encode().encode())

    async def _exchange_prompts(self, prompt: Prompt, request: PrepareRequest, text: bytes) -> str:
        """Send the text, and then each follow-up that arrives while the agent works."""
        while True:
            if self.hosts is not None:
                self.hosts.accept_requests()
            stop_reason = await self.session.send_prompt(prompt, request, text, self._mark_sent)
            if self.hosts is not None and stop_reason == "end_turn":
                stop_reason = await self.hosts.follow_up(prompt, request, self.driver)
            self.driver.feed(events.AgentResponded(stop_reason))
            if prompt.follow_up is None:
                crashpoint(crashpoints.PROMPT_ENDED)
                return stop_reason
            request = self._take_follow_up(prompt.follow_up)
            text = request.prompt
            prompt.transcript.add_paragraph("")

    def _mark_sent(self) -> None:
        self.driver.feed(events.PromptSent())

    def _take_follow_up(self, follow_up: PrepareRequest) -> PrepareRequest:
        self.driver.feed(events.FollowUpTaken())
        return follow_up
