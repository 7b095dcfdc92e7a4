"""Take one prompt from its request to its end: run commands, start the agent, and send the text."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Protocol

from corral.core.chat.commands import NOT_RUN
from corral.core.crashpoints import crashpoint
from corral.core.wire.work import WorkKind
from corral.runner import crashpoints
from corral.runner.acp import errors, update_router
from corral.runner.acp.content import explain_unheard_audio, is_slash_command
from corral.runner.acp.output import retry_notes
from corral.runner.acp.prompt import Prompt
from corral.runner.acp.questions.open_questions import Questions, is_async
from corral.runner.acp.session.command_handlers import run_calls
from corral.runner.acp.session.plan_modes import PlanModes
from corral.runner.acp.shared_commands import CommandGuard
from corral.runner.acp.tools.schedule_tool import ScheduleTool
from corral.runner.acp.waker import Waker
from corral.runner.acp.work.record import WorkRecord
from corral.runner.protocol.messages import PrepareRequest, RunOutcome
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.outcome import AgentError
from corral.runner.replies.redaction import Secrets
from corral.runner.tasks import report_errors
from corral.runner.vendors.work_signs import read_goal_command

if TYPE_CHECKING:
    from corral.runner.acp.host_access import HostAccess

CORRECTION_LOST = "The work was interrupted, so your correction may not have reached the agent."
GOAL_REFUSED = "The goal ends here, because this agent's source has no `late_output`."


class Parts(update_router.Parts, Protocol):
    """What the driver needs of a `Conversation`."""

    questions: Questions
    record: WorkRecord
    schedules: ScheduleTool
    secrets: Secrets
    waker: Waker
    changed: asyncio.Event
    closing: asyncio.Task[None] | None

    async def connect(self, request: PrepareRequest) -> None: ...

    def post_reply_late(self) -> None: ...


class PromptDriver:
    """The sender of one conversation's prompts. `failures` counts consecutive failed ones."""

    def __init__(
        self, conversation: Parts, plan: AcpPlan, plan_modes: PlanModes, hosts: "HostAccess | None"
    ) -> None:
        self._conversation = conversation
        self._connection = conversation.connection
        self._session = conversation.session
        self._workplace = conversation.workplace
        self._account = conversation.account
        self._late = conversation.late
        self._questions = conversation.questions
        self._stopper = conversation.stopper
        self._waker = conversation.waker
        self._record = conversation.record
        self._schedules = conversation.schedules
        self._secrets = conversation.secrets
        self._plan = plan
        self._plan_modes = plan_modes
        self._hosts = hosts
        self.failures = 0

    def start_prompt(self, request: PrepareRequest, room: Callable[[], Awaitable[None]]) -> None:
        """Run the conversation's current prompt in the background."""
        task = asyncio.create_task(self._run_prompt(request, room))
        self._conversation.current.task = report_errors(task)

    async def _run_prompt(
        self, request: PrepareRequest, room: Callable[[], Awaitable[None]]
    ) -> None:
        prompt = self._conversation.current
        try:
            if await self._prepare_request(request, room):
                prompt.result = await self._send_request(request)
            else:
                prompt.result = "end_turn"
        except AgentError as error:
            is_sandboxed = self._connection.is_sandboxed
            prompt.result = errors.adapt_to_sandbox(error) if is_sandboxed else error
        except ConnectionError:
            prompt.result = AgentError(RunOutcome.EXIT_NONZERO)
        except OSError as error:
            outcome = RunOutcome.AGENT_ERROR if prompt.is_running else RunOutcome.START_FAILED
            prompt.result = AgentError(outcome, error.strerror or "", str(error))
        finally:
            self._end_prompt()
            self._conversation.changed.set()

    def _end_prompt(self) -> None:
        prompt = self._conversation.current
        if self._hosts is not None and prompt.is_running:
            self._hosts.end_request(prompt.transcript)
        self._workplace.end_request(prompt)
        if prompt.is_running and self._conversation.closing is None:
            self._late.end_prompt(prompt.transcript)
        # An agent may also report `cancelled` when it stops at a denial, which is a regular end.
        was_aborted = prompt.is_cancelled or (prompt.result == "cancelled" and not prompt.denied)
        self._account.log.end_prompt(finished=prompt.has_stop_reason and not was_aborted)
        if isinstance(prompt.result, AgentError):
            self.failures += 1
            self._late.has_failed = True
            self._late.held_failure = None  # the request's own notice says enough
        elif prompt.is_running:
            self.failures = 0
        prompt.mark_ended()
        self._conversation.report_activity()
        self._settle_open_requests(prompt)

    def _settle_open_requests(self, prompt: Prompt) -> None:
        """Cancel an ended prompt's requests, except async forms and those of background work."""
        question = self._questions.shown
        if prompt.is_cancelled or not prompt.has_stop_reason:
            self._questions.cancel_pending()
        elif prompt.result == "end_turn" and self._questions.list_async():
            self._questions.cancel_pending(keep_async=True)
            if self._late.enabled and question is not None and is_async(question.permission):
                self._late.post_transcript(self._conversation.take_transcript())
        elif not self._late.enabled:
            self._questions.cancel_pending()
        elif question is None:
            return  # the pool asks any open request as late output
        elif question.permission.outlives_prompt and not question.permission.allowed.done():
            question.late = True
            self._conversation.post_reply_late()
        else:
            self._questions.cancel_pending()

    async def _prepare_request(
        self, request: PrepareRequest, room: Callable[[], Awaitable[None]]
    ) -> bool:
        """Run the request's commands, and return whether it has a prompt for the started agent."""
        order = request.order
        settings = self._session.settings
        transcript = self._conversation.current.transcript
        await self._plan_modes.settle()
        settings.set_sender(request)
        if not await self._workplace.apply_order(request, transcript, room, settings.locks.lift):
            return False
        if order.needs_process or not order.calls:
            await self._workplace.follow_merge(request, transcript, is_warm=True)
            if self._connection.process is None:
                await room()
                await self._start_agent(request)
            await self._session.enforce_mode(transcript)
        if order.calls:
            reply = await run_calls(settings, order.calls)
            transcript.add_paragraph(reply.text)
            transcript.settings_reply = reply.text
            if order.needs_process:  # the model decides whether there is an automatic mode
                await self._session.enforce_mode(transcript)
            if not order.text:
                return False
            if not reply.has_succeeded:
                transcript.add_paragraph(NOT_RUN)
                return False
        accepted = self._connection.read_capabilities("promptCapabilities")
        remark, has_more = explain_unheard_audio(request, accepted, self._plan.voice)
        if remark:
            transcript.add_remark(remark)
        return has_more

    async def _start_agent(self, request: PrepareRequest) -> None:
        await self._workplace.prepare_start(request, self._conversation.current.transcript)
        for note in self._record.load():
            self._workplace.add_note(note)
        if self._record.are_timers_off:
            self._connection.has_timers = False
        chat = request.origin
        if chat.place and not chat.group and self._workplace.channel.session_id() is None:
            self._session.settings.locks.lift()  # in a direct chat, `!new` was the sender's own
        self._session.settings.restore_usage()
        await self._conversation.connect(request)
        self._connection.script.report(self._conversation.current.transcript, self._secrets)
        await self._session.open(self._schedules, self._conversation.current.transcript)

    async def _send_request(self, request: PrepareRequest) -> str:
        """Send the prompt and any follow-ups, and return the last stop reason."""
        prompt = self._conversation.current
        text = request.order.text
        await self._session.settings.leave_unchosen_model(self._workplace.directory)
        self._watch_background(request)
        await self._session.commands.wait_for_list(text)
        text = self._session.commands.escape_sentence(text, self._connection.vendor.name)
        selectors = self._session.settings.selectors
        guard = CommandGuard(
            self._connection, selectors, self._questions, self._account.log, self._secrets
        )
        if not await guard.admit(prompt, text):
            if prompt.follow_up is None:
                return "cancelled" if prompt.is_cancelled else "end_turn"
            request = prompt.follow_up  # the words of the denial
            text = request.prompt
            prompt.follow_up = None
        await self._waker.cancel()
        await self._late.wait_until_silent()
        if prompt.is_cancelled:
            return "cancelled"
        prompt.set_expectations(self._connection.vendor, is_command=is_slash_command(text))
        self._begin_prompt(prompt, request)
        if self._connection.vendor.has_goals:
            self._account.apply(read_goal_command(text.decode(errors="replace")))
        stop_reason = await self._exchange_prompts(prompt, request, text)
        if self._account.list_items(WorkKind.SUBAGENT) and self._conversation.has_died():
            # An adapter that holds its response for a subagent still sends it then.
            self._connection.kill_adapter()
            raise ConnectionError
        if not self._late.enabled and await self._stopper.end_unseen_goal():
            self._conversation.current.transcript.note(GOAL_REFUSED)
        return stop_reason

    def _watch_background(self, request: PrepareRequest) -> None:
        """Before the first prompt, record the agent's own processes. Later ones may be commands."""
        if self._plan.late_output and not self._late.enabled:
            self._late.start(None, self._connection.vendor.name, request)
        if self._connection.process is not None and not self._account.processes.is_attached:
            list_processes = self._connection.list_processes
            self._account.processes.attach(list_processes)
            argument = self._connection.vendor.program_argument
            self._connection.program.attach(list_processes, argument, self._session.id)

    def _begin_prompt(self, prompt: Prompt, request: PrepareRequest) -> None:
        """Count the agent's output, processes and tool calls as this prompt's from now on."""
        self._late.flush()
        self._record.is_open = True
        retry_notes.store_unseen(self._workplace.channel, prompt.transcript)
        self._late.begin_prompt(request.sender, request.origin.task)
        self._stopper.allow_tools()
        self._waker.begin_prompt(request)
        may_continue = self._plan.auto_continue and self._connection.vendor.keeps_interrupted_calls
        self._account.log.begin_prompt(self._workplace.interruptions, may_continue=may_continue)
        if self._plan.schedule_tool:
            prompt.schedule_context = request.schedule_context or prompt.schedule_context
            self._schedules.open(prompt.schedule_context)

    async def _exchange_prompts(self, prompt: Prompt, request: PrepareRequest, text: bytes) -> str:
        """Send the text, and then each follow-up that arrives while the agent works."""
        while True:
            prompt.own_cycle = "possible" if self._late.enabled else "none"
            if self._hosts is not None:
                self._hosts.accept_requests()
            stop_reason = await self._session.send_prompt(prompt, request, text)
            if self._hosts is not None and stop_reason == "end_turn":
                stop_reason = await self._hosts.follow_up(prompt, request)
            if prompt.is_steered and stop_reason == "cancelled":
                prompt.transcript.note(CORRECTION_LOST)
            prompt.is_steered = False
            if prompt.follow_up is None:
                crashpoint(crashpoints.PROMPT_ENDED)
                return stop_reason
            request = prompt.follow_up
            text = request.prompt
            prompt.follow_up = None
            prompt.denied = False
            self._account.expect_turn()
            prompt.transcript.add_paragraph("")
