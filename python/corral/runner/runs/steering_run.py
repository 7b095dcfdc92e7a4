"""A turn that hands a message or an instant command to the prompt that runs in its channel."""

import asyncio
from collections.abc import Callable

from corral.core.crashpoints import crashpoint, register
from corral.runner.acp.content import is_slash_command
from corral.runner.acp.conversation import Conversation
from corral.runner.acp.machine.state import Confirming, Preparing, Running
from corral.runner.acp.session.command_handlers import run_calls
from corral.runner.acp.source import AcpSource
from corral.runner.protocol.messages import PrepareRequest, RunOutcome, RunPhase, RunResult
from corral.runner.replies.outcome import Cause, notice
from corral.runner.runs.base_run import BaseRun
from corral.runner.tasks import report_errors
from corral.runner.vendors.registry import is_shared_command

STEERED = register("steering.agent.responded", "the agent has a correction; no result is held")

START_POLL_S = 0.05
COMMAND_TIMEOUT_S = 10.0
_ACCEPTED = RunResult(RunOutcome.COMPLETED, b"Handed to the running turn.", "", went=True)
_UNCONFIRMED = RunResult(RunOutcome.FAILED, b"This message may not have arrived.", "", went=True)


class SteeringRun(BaseRun):
    """It claims no conversation, starts no process, and never touches a question."""

    def __init__(
        self, source: AcpSource, request: PrepareRequest, on_over: Callable[[], None]
    ) -> None:
        super().__init__(on_over)
        self._source = source
        self._request = request
        self._task: asyncio.Task[None] | None = None

    def go(self) -> None:
        self.phase = RunPhase.RUNNING
        self._task = report_errors(asyncio.create_task(self._run()))

    def end(self, cause: Cause, note: str) -> None:
        self._cause = cause
        if self._task is not None:
            self._task.cancel()
        self._finish(notice(RunOutcome.KILLED, note, went=self._task is not None))

    async def _run(self) -> None:
        conversation = self._source.find_conversation(self._request.session)
        if conversation is None:
            self._finish(notice(RunOutcome.NOT_STEERED, "no turn is running"))
            return
        state = conversation.driver.state
        while isinstance(state.request.phase, Preparing):  # noqa: ASYNC110  its turn has a timeout
            await asyncio.sleep(START_POLL_S)
        if obstacle := self._find_obstacle(conversation):
            result = notice(RunOutcome.NOT_STEERED, obstacle)
        elif self._request.order.calls:
            result = await self._run_command(conversation)
        else:
            result = await self._send_text(conversation)
        self._finish(result)

    def _find_obstacle(self, conversation: Conversation) -> str:
        """Return why the running prompt cannot take this message, or nothing if it can."""
        request = self._request
        order = request.order
        prompt = conversation.current
        call = order.only_call
        is_instant = call is not None and call.command.is_instant
        text = order.text.decode(errors="replace")
        is_shared = is_shared_command(text, conversation.connection.vendor)
        is_plain = not (order.has_move or order.calls or is_slash_command(order.text) or is_shared)
        if request.files or not (is_instant or is_plain):
            return "files and commands need a turn of their own"
        is_open = isinstance(prompt.status.phase, Running | Confirming)
        if not is_open or prompt.follow_up or conversation.closing:
            return "no turn is running"
        if call and call.command.is_for_any_sender:
            return ""
        if request.sender != prompt.asker:
            return "the running turn is another sender's"
        if conversation.question or conversation.questions.find_next():
            return "a question is open"
        return ""

    async def _send_text(self, conversation: Conversation) -> RunResult:
        if not conversation.connection.can_steer:
            return notice(RunOutcome.NOT_STEERED, "this agent cannot be steered")
        try:
            conversation.record_steering()
        except OSError as error:
            return notice(RunOutcome.NOT_STEERED, f"not recorded: {error.strerror}")
        text = self._request.prompt.decode(errors="replace")
        accepted = await conversation.connection.steer(conversation.session.id, text)
        crashpoint(STEERED)
        if accepted is None:
            return _UNCONFIRMED
        return _ACCEPTED if accepted else notice(RunOutcome.NOT_STEERED, "no turn is running")

    async def _run_command(self, conversation: Conversation) -> RunResult:
        calls = self._request.order.calls
        settings = conversation.session.settings
        if not calls[0].command.is_for_any_sender:  # the turn stays its own sender's
            settings.set_sender(self._request)
        try:
            async with asyncio.timeout(COMMAND_TIMEOUT_S):
                reply = await run_calls(settings, calls)
        except OSError:  # includes the timeout
            return _UNCONFIRMED
        return RunResult(RunOutcome.COMPLETED, reply.text.encode(errors="replace"), "", went=True)
