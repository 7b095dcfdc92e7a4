"""The ACP client for one channel: one agent process, one session, one prompt at a time."""

import asyncio
import contextlib
import logging
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Literal

from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.core.system.mounts import is_usable_folder
from corral.core.wire import chats
from corral.core.wire.decisions import FORM_SUFFIX
from corral.cowboy.quiet import QUIET_REPLY
from corral.cowboy.redaction import Secrets
from corral.cowboy.runner.acp import (
    approvals,
    crashpoints,
    errors,
    gemini,
    late_output,
    logins,
    mcp,
    memory,
    session,
)
from corral.cowboy.runner.acp.allowances import Allowances
from corral.cowboy.runner.acp.approvals import Permission as Permission  # noqa: PLC0414  re-exported
from corral.cowboy.runner.acp.approvals import as_object
from corral.cowboy.runner.acp.background import Background
from corral.cowboy.runner.acp.choices import Choice
from corral.cowboy.runner.acp.content import (
    Transcript,
    explain_unheard_audio,
    is_slash_command,
    prompt_blocks,
)
from corral.cowboy.runner.acp.errors import AgentError as AgentError  # noqa: PLC0414  re-exported
from corral.cowboy.runner.acp.errors import LoginRequiredError, NotFoundError
from corral.cowboy.runner.acp.forms import Form
from corral.cowboy.runner.acp.opening import SessionOpener
from corral.cowboy.runner.acp.process import AgentProcess
from corral.cowboy.runner.acp.schedule_tool import SERVER_NAME, ScheduleTool, split_context
from corral.cowboy.runner.acp.session import MODE, USAGE
from corral.cowboy.runner.acp.settings import SessionSettings
from corral.cowboy.runner.acp.slash_commands import SlashCommands
from corral.cowboy.runner.acp.start_queue import StartQueue
from corral.cowboy.runner.acp.work_log import WorkLog
from corral.cowboy.runner.acp.workplace import Workplace
from corral.cowboy.runner.acp.workspaces import workspace
from corral.cowboy.runner.acp.workspaces.projects import Order, parse_order
from corral.cowboy.runner.directories import Channel, remove_tree
from corral.cowboy.runner.outcome import FOLDER_MISSING, End
from corral.cowboy.runner.plan import AcpPlan, agent_environment
from corral.cowboy.runner.protocol import PrepareRequest, RunOutcome
from corral.cowboy.runner.spool import Spool
from corral.cowboy.runner.supervision.launcher import Launcher
from corral.cowboy.runner.supervision.store import RecordPhase, RunRecord
from corral.cowboy.runner.tasks import report_errors

# The SDK is slow to import and slows every fork, so only runners that need it load it.
if TYPE_CHECKING:
    from acp.connection import Connection, StreamEvent

ACP_VERSION = 1
AUTH_REQUIRED = -32000
RESOURCE_NOT_FOUND = -32002
CANCEL_GRACE_S = 3.0
COST_DELAY_MAX_S = 1.0  # Claude may report a cancelled prompt's cost after its response
PERMISSIONS_PENDING_MAX = 1024
DENIAL_SETTLE_S = 0.1  # for the agent to read a denial before the cancel that follows it
CODEX = "@agentclientprotocol/codex-acp"
_CODEX_ERRORS = ("{", "unexpected status", "stream disconnected", "exceeded retry", "Codex ran out")

_log = logs.get("cowboy.runner")
# The SDK's tracebacks quote the agent's messages.
logging.getLogger("acp").setLevel(logging.CRITICAL)


@dataclass(slots=True)
class Question:
    """An open permission request or form field. `turn` is the last turn whose reply showed it."""

    id: str
    turn: str
    permission: Permission | Form
    expires_at_s: float  # monotonic
    expires_at_ms: int
    explanation: str = ""
    late: bool = False  # no prompt waits for the answer
    reporter: asyncio.Task[None] | None = None
    asker: bytes | None = None  # the only sender who may answer

    @property
    def approval_id(self) -> str:
        """The id that an answer must name."""
        return self.id + FORM_SUFFIX if isinstance(self.permission, Form) else self.id


class Conversation:
    """A prompt outlives the turn that sent it while a question is open.

    `changed` is set whenever the prompt may need its turn's attention. `on_exit` is called when
    the agent exits, and `on_activity` when it writes or asks without a prompt.
    """

    def __init__(
        self, agent: str, plan: AcpPlan, channel: Channel, launcher: Launcher,
        on_exit: Callable[["Conversation"], None], spool: Spool | None = None,
        on_activity: Callable[["Conversation"], None] = lambda _: None,
        workplace: Workplace | None = None, starts: StartQueue | None = None,
    ) -> None:  # fmt: skip
        self.secrets = Secrets(plan.environment, mcp.list_secret_files(plan), plan.mcp_servers)
        self.transcript = Transcript(plan.output, self.secrets)
        self.permissions: list[Permission | Form] = []
        self.undelivered = False  # the prompt has finished, but no turn has collected its reply
        self.question: Question | None = None
        self.asker: bytes | None = None
        self.denied = False
        self.result: str | AgentError | None = None  # the stop reason, once the prompt has ended
        self.changed = asyncio.Event()
        self.process: AgentProcess | None = None
        self.exit = End()
        self.closing: asyncio.Task[None] | None = None
        self._agent, self._plan, self._channel, self._launcher = agent, plan, channel, launcher
        self._on_exit, self._on_activity = on_exit, on_activity
        self.workplace = workplace or Workplace(plan, channel)
        self._starts = starts or StartQueue()
        self._cwd = self.workplace.directory
        self.work = WorkLog(self.secrets, self._cwd)
        self.updates = 0  # during prompts, thoughts included
        self._attachments = channel.directory / "corral-attachments"
        self._connection: Connection | None = None
        self._session_id = ""
        self._prompt_capabilities: dict[str, object] = {}
        self._task: asyncio.Task[None] | None = None
        self._prompting = False
        self._cancelled = False
        self._updates_ignored = 0
        self._agent_name = ""
        self._gemini = gemini.Translator()
        self._last_chunk: dict[str, Any] = {}
        self._signs = errors.ErrorSigns()
        self._commands = SlashCommands()
        self._follow_up: PrepareRequest | None = None
        self._instructed = plan.linked_files != "offer"
        self._mcp_servers: list[dict[str, object]] = []
        self._mcp_capabilities: dict[str, Any] = {}
        self._mcp_missing: list[str] = []
        self._directory_id: tuple[int, int, bool] | None = None  # when the process started
        self._variables = dict(plan.environment)
        self.schedules = ScheduleTool(channel, is_sandboxed=launcher.sandbox is not None)
        self._settings = SessionSettings(plan, channel, self._call_in_session)
        self._chat = chats.Chat()
        self._allowances = Allowances()
        self._resets_cost: bool | None = None
        self._cost_reported = asyncio.Event()
        self._record: RunRecord | None = None
        self._own_cycle: Literal["possible", "ended", "none"] = "none"  # see `_note_cycle_end`
        spool = spool or Spool(agent, "", channel.directory.parent)
        self.late = late_output.LateOutput(plan, spool, self._new_transcript, self.take_cost_micros)

    def is_outdated(self) -> bool:
        """Whether a new process would get another directory, other variables or more servers."""
        if self._directory_id != self.workplace.identify_directory():
            return True
        if self.late.working or self.undelivered:  # the rest is not worth losing work
            return False
        if self._variables != self._plan.environment:
            return True
        capabilities = self._mcp_capabilities
        return any(mcp.is_available(self._plan, name, capabilities) for name in self._mcp_missing)

    def take_cost_micros(self) -> int:
        return self._settings.take_cost_micros()

    def is_payer(self, request: PrepareRequest) -> bool:
        """Whether the cost that is not yet reported was caused by this request's sender."""
        return self._settings.is_payer(request)

    def post_cost(self) -> None:
        """Report the cost of a prompt that was cancelled between turns, without a message."""
        if self.late.enabled and self._settings.usage.get("unreported"):
            self.late.post_nothing()

    def report_activity(self) -> None:
        working = self.closing is None and (self._prompting or self.late.working)
        self.workplace.provenance.set_working(working=working)

    def prompt(self, request: PrepareRequest, room: Callable[[], Awaitable[None]]) -> None:
        """Send a prompt in the background. A new process starts only after `room` returns."""
        earlier = self.transcript.read_end(self._plan.output.reply_max_bytes // 2 + 1)
        request = self._complete_chat(request)
        self.secrets.reload()
        self.transcript = self._new_transcript()
        self.transcript.may_be_quiet = QUIET_REPLY.encode() in request.prompt
        if self.undelivered and earlier:
            self.transcript.note("The agent finished the previous request with this text.")
            self.transcript.add_paragraph(f"{earlier}\n\n---")
        if not (request.resumed or (self.undelivered and self.asker == request.sender)):
            self.schedules.discard()
        self.asker, self.denied, self.result = request.sender, False, None
        self.undelivered, self._cancelled, self._follow_up = False, False, None
        self._task = report_errors(asyncio.create_task(self._prompt(request, room)))

    async def redirect(self, request: PrepareRequest) -> None:
        """After a denial, end the prompt and send the person's words as the next one."""
        self._follow_up = request = self._complete_chat(request)
        self._cancel_pending()
        await asyncio.sleep(DENIAL_SETTLE_S)
        if self._follow_up is request:
            with contextlib.suppress(OSError):
                await self._send_cancel()

    async def cancel(self) -> bool:
        """Cancel the prompt. Return whether the agent has stopped in time and can be used again."""
        self.question, self._follow_up, self._cancelled = None, None, True
        self.late.flush()  # a prompt may be waiting for that
        expects_cost = self._prompting and self._agent_name == late_output.CLAUDE
        self._cost_reported.clear()
        if self._task is not None and (self._prompting or self.late.enabled):
            with contextlib.suppress(OSError):  # includes the timeout
                async with asyncio.timeout(CANCEL_GRACE_S):
                    await self._send_cancel()
                    self._cancel_pending()
                    await asyncio.wait([self._task])
        if expects_cost and self.result == "cancelled":
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._cost_reported.wait(), COST_DELAY_MAX_S)
        return isinstance(self.result, str)

    def close(self, stopped_because: str = "") -> asyncio.Task[None]:
        """Cancel the prompt and stop the agent. The task ends when its processes are gone.

        The channel gets a notice if there is a reason, or if this interrupts background work.
        """
        if self.closing is None:
            exited = self.process is not None and self.process.exited.is_set()
            if not stopped_because and self.late.would_interrupt(exited=exited):
                stopped_because = "the agent exited" if exited else "the agent was shut down"
            self.question = None
            self.closing = report_errors(asyncio.create_task(self._close(stopped_because)))
        return self.closing

    def post_reply_late(self) -> None:
        """Post a finished prompt's reply that no turn will collect."""
        self.transcript.add_schedule_requests(self.schedules.collect())
        self.late.post_transcript(self.transcript)

    def _complete_chat(self, request: PrepareRequest) -> PrepareRequest:
        """An answer need not describe its chat again. It inherits no admin's rank."""
        if request.chat is None and request.approval is not None:
            return replace(request, chat=self._chat.encode().encode())
        self._chat = replace(chats.decode(request.chat), admin=False, retry=False)
        return request

    def _new_transcript(self) -> Transcript:
        transcript = Transcript(self._plan.output, self.secrets, self.workplace.workspace)
        transcript.may_be_quiet = True  # as late output
        return transcript

    async def _close(self, stopped_because: str) -> None:
        if self._task is not None:
            if not self._cancelled:
                await self.cancel()
            self._task.cancel()
            await asyncio.wait([self._task])
        if self.process is not None:
            self.exit = await self.process.close()
        if self._connection is not None:
            with contextlib.suppress(OSError):
                await self._connection.close()
        self.late.close(stopped_because)
        self.report_activity()
        self.schedules.close()
        remove_tree(self._attachments)
        self._channel.remove_if_empty()

    # ------------------------------------------------------------ requests to the agent

    async def _prompt(self, request: PrepareRequest, room: Callable[[], Awaitable[None]]) -> None:
        try:
            self.result = await self._serve(request, room)
        except AgentError as error:
            self.result = errors.adapt_to_sandbox(error) if self._launcher.sandbox else error
        except ConnectionError:
            self.result = AgentError(RunOutcome.EXIT_NONZERO)
        except OSError as error:
            outcome = RunOutcome.AGENT_ERROR if self._prompting else RunOutcome.START_FAILED
            self.result = AgentError(outcome, error.strerror or "", str(error))
        finally:
            self._end_prompt()
            self.changed.set()

    def _end_prompt(self) -> None:
        """With late output, open requests stay open: they may come from background work.

        Only Claude does that with a request that was already shown. Others have abandoned it.
        """
        prompted, self._prompting, question = self._prompting, False, self.question
        if prompted and self.closing is None:
            self.late.end_prompt(self.transcript)
        self.report_activity()
        keeps = self.late.enabled and isinstance(self.result, str) and not self._cancelled
        if keeps and question is not None:
            keeps = (
                self._agent_name == late_output.CLAUDE and not question.permission.allowed.done()
            )
        if not keeps:
            self._cancel_pending()
        elif question is not None:
            question.late = True
            self.post_reply_late()

    async def _serve(self, request: PrepareRequest, room: Callable[[], Awaitable[None]]) -> str:
        """Run a command or a prompt, and return the stop reason."""
        request, schedule_context = split_context(request)
        order = parse_order(request.prompt)
        command, argument = session.parse_command(order.text)
        self._settings.set_sender(request)
        if not await self._apply_order(request, order, room):
            return "end_turn"
        if command == USAGE:
            self.transcript.add_paragraph(session.format_usage(self._channel.read_record(USAGE)))
            return "end_turn"
        if self.process is None:
            await room()
            await self.workplace.enter(self.transcript)
            chat = chats.decode(request.chat)
            if chat.place and not chat.group and self._channel.session_id() is None:
                self._settings.locks.lift()  # in a direct chat, `!new` was the sender's own
            async with self._starts.take_turn():
                await self._launch(request)
                hello = await self._initialize_agent()
            await self._open_session(hello)
        await self._settings.enforce_mode()
        if note := await self._settings.enforce_locks():
            self.transcript.note(note)
        if command:
            self.transcript.add_paragraph(await self._settings.run_command(command, argument))
            return "end_turn"
        remark, has_more = explain_unheard_audio(
            request, self._prompt_capabilities, self._plan.voice
        )
        if remark:
            self.transcript.add_remark(remark)
        if not has_more:
            return "end_turn"
        if self._plan.late_output and self._record is not None and not self.late.enabled:
            self.late.start(Background(self._record), self._agent_name, request)
        await self._commands.wait_for_list(order.text)
        await self.late.wait_until_silent()
        if self._cancelled and self.late.enabled:
            return "cancelled"
        self.late.flush()
        self.late.begin_prompt(request.sender)
        if self._plan.schedule_tool:
            self.schedules.open(schedule_context)
        stop_reason = await self._send_prompt(replace(request, prompt=order.text))
        while (follow_up := self._follow_up) is not None:
            self._follow_up, self.denied = None, False
            self.transcript.add_paragraph("")
            stop_reason = await self._send_prompt(follow_up)
        crashpoint(crashpoints.PROMPT_ENDED)
        return stop_reason

    async def _apply_order(
        self, request: PrepareRequest, order: Order, room: Callable[[], Awaitable[None]]
    ) -> bool:
        """Run `/clear` and `!project`, and return whether the request asks for more.

        If they end the session, the pool has already retired its process.
        """
        if order.clears:
            await room()
            self._channel.clear_session()
            self._settings.locks.lift()
            self.transcript.add_paragraph("Started a new conversation.")
        await self.workplace.refresh_branch(order)
        if listing := self.workplace.list_projects(order):
            self.transcript.add_paragraph(listing)
            return False
        if order.project:
            await room()
            if await self.workplace.enter(self.transcript):
                self._settings.locks.lift()
            await self.workplace.refresh_branch(order)  # the clone may be new
            self.workplace.confirm_choice(request, order, self.transcript)
        return bool(order.text or request.attachments) or not (order.clears or order.project)

    async def _send_prompt(self, request: PrepareRequest) -> str:
        self.workplace.provenance.set_working(working=True)
        self._settings.start_spending(request)
        self._signs = errors.ErrorSigns(self._variables.get("TZ", ""))
        text = self._commands.escape_sentence(request.prompt, self._agent_name)
        request = replace(request, prompt=text)
        blocks = prompt_blocks(
            request, self._prompt_capabilities, self._attachments, self._plan.voice
        )
        if not is_slash_command(request.prompt) and (note := self.workplace.take_notes()):
            blocks.insert(0, {"type": "text", "text": note})
        if not (self._instructed or is_slash_command(request.prompt)):
            blocks.insert(0, {"type": "text", "text": workspace.INSTRUCTIONS})
            self._instructed = True
        self._prompting, self._last_chunk = True, {}
        self._allowances = Allowances()
        self._own_cycle = "possible" if self.late.enabled else "none"
        try:
            response = await self._call_in_session("session/prompt", prompt=blocks)
            session.add_usage(self._settings.usage, as_object(response.get("usage")))
        except AgentError as error:
            if (last := self._last_text()) and last in error.diagnosis:
                self.transcript.remove_ending(last)
            raise
        finally:
            with contextlib.suppress(OSError):  # a full disk must not cost the reply
                self._settings.save()
        self._check_codex_error()
        return str(response.get("stopReason"))

    def _last_text(self) -> str:
        return str(as_object(self._last_chunk.get("content")).get("text") or "").strip()

    def _check_codex_error(self) -> None:
        """Codex reports a model's error as a last chunk without an id, and a clean stop."""
        text = "" if "messageId" in self._last_chunk else self._last_text()
        has_failed = self._signs.has_failed or text.startswith(_CODEX_ERRORS)
        if self._agent_name != CODEX or not has_failed:
            return
        self.transcript.remove_ending(text)
        cause = self._signs.describe(text, None, CODEX) or _describe_failure("session/prompt")
        raise AgentError(RunOutcome.AGENT_ERROR, cause, text)

    async def _send_cancel(self) -> None:
        if self._prompting and self._connection is not None:
            params = {"sessionId": self._session_id}
            await self._connection.send_notification("session/cancel", params)

    async def _launch(self, request: PrepareRequest) -> None:
        from acp.connection import Connection

        self._channel.create()
        if not is_usable_folder(self._cwd):
            raise AgentError(RunOutcome.START_FAILED, FOLDER_MISSING)
        self._directory_id = self.workplace.identify_directory()
        self.workplace.provenance.restore()
        self._settings.restore_usage()
        token = secrets.token_hex(16)
        # The variables that `secrets` knows, even if a file has changed since.
        plan = replace(self._plan, environment=self._variables)
        environment = agent_environment(plan, self._agent, request, token)
        environment[b"CORRAL_CHANNEL_DIR"] = bytes(self._channel.directory)
        memory.configure(environment, shared=self._plan.shared_memory)
        logins.configure_codex(plan.command, environment, self._channel.directory.parent)
        environment[b"PWD"] = bytes(self._cwd)
        record = self._launcher.record(f"acp-{token}", 1, token).at(RecordPhase.WENT)
        grant = self.workplace.prepare_grant(self._launcher.sandbox, self._attachments)
        with self.workplace.share_new_files():
            launched = self._launcher.launch(record, plan.command, environment, self._cwd, grant)
        self._record = launched.record
        self.process = AgentProcess(launched, self._launcher.store, lambda: self._on_exit(self))
        writer, reader = await self.process.start()
        self._connection = Connection(self._handle, writer, reader, observers=[self._observe])

    async def _initialize_agent(self) -> dict[str, Any]:
        # Where the operator denies everything, nobody expects a question.
        offered: object = {} if self._plan.permissions == "deny" else {"elicitation": {"form": {}}}
        return await self._call(
            "initialize", protocolVersion=ACP_VERSION, clientCapabilities=offered
        )

    async def _open_session(self, hello: dict[str, Any]) -> None:
        self._agent_name = str(as_object(hello.get("agentInfo")).get("name") or "")
        self._resets_cost = session.is_cost_reset(as_object(hello.get("agentInfo")))
        if hello.get("protocolVersion") != ACP_VERSION:
            raise AgentError(RunOutcome.START_FAILED, f"it does not speak ACP {ACP_VERSION}")
        capabilities = as_object(hello.get("agentCapabilities"))
        self._prompt_capabilities = as_object(capabilities.get("promptCapabilities"))
        self._describe_mcp_servers(as_object(capabilities.get("mcpCapabilities")))
        opener = SessionOpener(
            call=self._call,
            channel=self._channel,
            selectors=self._settings.selectors,
            params={"cwd": str(self._cwd), "mcpServers": self._mcp_servers},
            count_replayed=lambda: self._updates_ignored,
        )
        self._session_id, lost = await opener.open(hello, self._variables)
        if lost:
            _log.warning("session_not_restored", session=self._channel.directory.name)
            self.transcript.note("The agent could not restore the earlier conversation.")
        for sentence in await self._settings.restore():
            self.transcript.note(sentence)

    def _describe_mcp_servers(self, capabilities: dict[str, Any]) -> None:
        self._mcp_capabilities = capabilities
        if self._plan.schedule_tool and SERVER_NAME not in self._plan.mcp_servers:
            self._mcp_servers.append(self.schedules.describe_server())
        for name in self._plan.mcp_servers:
            try:
                self._mcp_servers.append(mcp.describe_server(self._plan, name, capabilities))
            except mcp.ServerError as error:
                self._mcp_missing.append(name)
                why = str(error.__cause__ or error)
                _log.warning("mcp_server_unavailable", server=name, why=why)
                self.transcript.note(f"The MCP server {name} is not available: {error}.")

    async def _call_in_session(self, method: str, **params: object) -> dict[str, Any]:
        return await self._call(method, sessionId=self._session_id, **params)

    async def _call(self, method: str, **params: object) -> dict[str, Any]:
        from acp import RequestError

        if self._connection is None or self.closing is not None:
            raise ConnectionError
        try:
            return as_object(await self._connection.send_request(method, params))
        except RequestError as error:
            outcome = RunOutcome.AGENT_ERROR if self._prompting else RunOutcome.START_FAILED
            diagnosis = f"{method}: {error} {error.data or ''}"
            if error.code == AUTH_REQUIRED:
                cause = errors.describe_login(self._agent_name)
                raise LoginRequiredError(outcome, cause, diagnosis) from error
            kind = NotFoundError if error.code == RESOURCE_NOT_FOUND else AgentError
            text = f"{error.code} {error} {error.data or ''}"
            known = self._signs.describe(text, error.data, self._agent_name)
            raise kind(outcome, known or _describe_failure(method), diagnosis) from error

    # ------------------------------------------------------------ messages from the agent

    def _observe(self, event: "StreamEvent") -> None:
        """Read updates here: the SDK calls observers in wire order, but runs handlers as tasks."""
        match event.message:
            case {"method": "session/update", "params": {"sessionId": its, "update": dict(update)}}:
                if self._agent_name == gemini.NAME:
                    update = self._gemini.translate_update(update)
                kind, ours = str(update.get("sessionUpdate")), its == self._session_id
                if ours:
                    self._signs.update(update)
                if kind == "available_commands_update":  # it may precede the session's id
                    self._commands.update(update.get("availableCommands"))
                elif ours and kind in ("current_mode_update", "config_option_update"):
                    self._settings.selectors.apply(update)
                elif ours and kind == "usage_update":
                    session.add_usage(self._settings.usage, update, resets=self._resets_cost)
                    if "cost" in update:
                        self._cost_reported.set()
                    self._note_cycle_end(update)
                elif ours and self._prompting:
                    self._apply_to_prompt(kind, update)
                elif ours and self.late.enabled and late_output.is_output(update):
                    self.late.update(update)
                    self.report_activity()
                    self._on_activity(self)
                elif kind.endswith(("_chunk", "tool_call")):
                    self._updates_ignored += 1

    def _note_cycle_end(self, usage: dict[str, Any]) -> None:
        """Claude may finish a cycle of its own before it starts on the prompt that we have sent."""
        if not late_output.ends_own_cycle(usage):
            if "cost" in usage and self.transcript.has_answer:  # the prompt's own cycle has ended
                self._own_cycle = "none"
        elif not self._prompting:
            self.late.end_message()
            self._on_activity(self)
        elif self._own_cycle == "possible":
            self._own_cycle = "ended"

    def _apply_to_prompt(self, kind: str, update: dict[str, Any]) -> None:
        # Split only once more text follows: that cycle may have answered the prompt too.
        if self._own_cycle == "ended" and kind in ("agent_message_chunk", "tool_call"):
            may_be_quiet, self.transcript.may_be_quiet = self.transcript.may_be_quiet, True
            self.late.post_transcript(self.transcript)
            self.transcript, self._own_cycle = self._new_transcript(), "possible"
            self.transcript.may_be_quiet = may_be_quiet
        self._last_chunk = update if kind == "agent_message_chunk" else self._last_chunk
        self.transcript.update(update)
        self._allowances.observe(update)
        self.updates += 1
        if not self._is_interrupted:  # agents report a call that they abort as failed or completed
            self.work.update(update)

    async def _handle(self, method: str, params: object, is_notification: bool) -> object:
        from acp import RequestError

        if is_notification:
            return None
        self.secrets.reload()
        request = as_object(self.secrets.redact_json(params))
        if method == "session/request_permission":
            return await self._request_permission(request)
        if method != "elicitation/create":
            raise RequestError.method_not_found(method)
        form = Form(request)
        if self._is_interrupted:
            return form.response
        if not (self._can_ask and form.can_be_asked):
            return {"action": "decline"}
        await self._ask(form)
        return form.response

    async def _request_permission(self, request: dict[str, Any]) -> object:
        is_late = self.late.enabled and not self._prompting
        transcript = self.late.transcript if is_late else self.transcript
        tool_call = self._gemini.add_plan(transcript.tool_call(as_object(request.get("toolCall"))))
        modes = {choice.value for choice in self._settings.selectors[MODE].choices}

        def is_offered(option: Choice) -> bool:
            if option.kind.endswith("_once"):
                return True
            # To leave a plan with "always" is to choose a mode that asks less.
            is_mode = tool_call.get("kind") == "switch_mode" or option.value in modes
            return self._plan.allow_always and (not is_mode or option.value in self._plan.modes)

        options = [*filter(is_offered, approvals.list_options(request.get("options")))]
        permission = Permission(self.secrets.redact_json(tool_call), asyncio.Future(), options)
        permission.cwd = self._cwd
        call = self.work.block(str(as_object(request.get("toolCall")).get("toolCallId")), tool_call)
        if self._is_interrupted:
            return permission.response
        if not self._can_ask:
            permission.select(None)
        elif refusal := self._find_refusal(permission):
            plan = approvals.find_plan(permission.tool_call).strip()
            if plan.encode(errors="replace") not in transcript.text:
                transcript.add_paragraph(approvals.close_fence(plan))
            transcript.note(refusal)
            if is_late:
                self.late.touch()
            permission.select(None)
        elif self._is_allowed(permission, request) and (option := permission.only("allow_once")):
            permission.select(option)
        else:
            await self._ask(permission)
        if permission.allowed.result():
            self.work.approve(call)
        self.denied |= not (is_late or permission.allowed.result())
        return permission.response

    def _is_allowed(self, permission: Permission, request: dict[str, Any]) -> bool:
        """Whether the operator or the asker has allowed the call beforehand."""
        if self._plan.permissions == "allow":
            return True
        is_askers = self._prompting and self.late.starter == self.asker
        is_prompted = is_askers and not self._chat.unprompted
        return is_prompted and self._allowances.offer(permission, request)

    def _find_refusal(self, permission: Permission) -> str:
        """Return why a request is denied without a question, or nothing."""
        call, plan = permission.tool_call, self._plan
        if not any(option.kind.startswith("allow") for option in permission.options):
            return "A request was denied because it could not be allowed just once."
        if plan.shared_memory is False and memory.edits_notes(call, plan.environment, self._cwd):
            return memory.REFUSAL
        if call.get("kind") == "switch_mode" or gemini.is_plan_request(call):
            return self._settings.find_objection()
        return ""

    @property
    def _is_interrupted(self) -> bool:
        cancelled = self._cancelled and (self._prompting or not self.late.enabled)
        return cancelled or self._follow_up is not None or self.closing is not None

    @property
    def _can_ask(self) -> bool:
        has_room = len(self.permissions) < PERMISSIONS_PENDING_MAX
        has_asker = self._prompting or self.late.enabled
        return has_asker and has_room and self._plan.permissions != "deny"

    async def _ask(self, request: Permission | Form) -> None:
        self.permissions.append(request)
        self.changed.set()
        self._on_activity(self)
        try:
            await request.allowed
        finally:
            self.permissions.remove(request)

    def _cancel_pending(self) -> None:
        """Respond `cancelled` to every open request, as ACP requires after a cancel."""
        for permission in self.permissions:
            if not permission.allowed.done():
                permission.allowed.set_result(False)


def _describe_failure(method: str) -> str:
    return f"{method} failed; send this again, or ask the operator, who can see the cause"
