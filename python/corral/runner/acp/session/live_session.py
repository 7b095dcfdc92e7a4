"""A channel's session while one process of the agent has it open."""

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.core.failures.kinds import Kind
from corral.core.shapes import as_object, read_text
from corral.runner import crashpoints
from corral.runner.acp import errors
from corral.runner.acp.connection import Connection
from corral.runner.acp.content import is_slash_command, prompt_blocks
from corral.runner.acp.output.transcript import Transcript
from corral.runner.acp.prompt import Prompt
from corral.runner.acp.session import forks, refusals, unfinished_tasks
from corral.runner.acp.session.opening import SessionOpener
from corral.runner.acp.session.selectors import MODE
from corral.runner.acp.session.settings import SessionSettings
from corral.runner.acp.session.slash_commands import SlashCommands
from corral.runner.acp.tools import mcp
from corral.runner.acp.tools.schedule_tool import SERVER_NAME, ScheduleTool
from corral.runner.acp.workplace import Workplace
from corral.runner.projects.attachments import workspace
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.replies.outcome import AgentError
from corral.runner.spending import task_totals, usage
from corral.runner.storage import records
from corral.runner.vendors.session_files import SESSION_ID

_SUBFOLDER = (
    "Note from the chat system: this conversation began in a terminal in {}. Your working "
    "directory is now above that folder, so earlier relative paths start there."
)

_log = logs.get("cowboy.runner")


class Session:
    """`id` is empty until `open` returns. Methods raise `AgentError` and `OSError`."""

    def __init__(self, connection: Connection, workplace: Workplace) -> None:
        self.id = ""
        self.settings = SessionSettings(
            connection.plan, workplace.channel, self.call, lambda: connection.vendor
        )
        self.own_servers: list[object] = []  # MCP servers of Corral's, besides that for schedules
        self.commands = SlashCommands()
        self.cost_reported = asyncio.Event()
        # Gets each increase of the cost that the agent reports. None if the proxy counts instead.
        self.on_cost: Callable[[float], None] | None = None
        self.replayed = 0  # updates that belonged to no prompt
        self._connection = connection
        self._plan = connection.plan
        self._workplace = workplace
        self._missing_servers: list[str] = []
        self._open_params: Mapping[str, object] = {}
        self._is_instructed = self._plan.linked_files != "offer"

    async def open(self, schedules: ScheduleTool, transcript: Transcript) -> None:
        """Load or create the session, and note in the transcript what it lacks."""
        channel = self._workplace.channel
        opener = self._create_opener(self._describe_servers(schedules, transcript))
        self._open_params = opener.params
        is_new = channel.session_id() is None
        forked, note = await self._leave_visited(opener)
        if note:
            transcript.note(note)
        if forked:
            self.id = forked
            lost = False
        else:
            self.id, lost = await opener.open(self._connection.hello, self._plan.environment)
        if lost and not self.settings.is_unused:  # agents cannot load a session without a prompt
            _log.warning("session_not_restored", session=channel.directory.name)
            transcript.note("The agent could not restore the earlier conversation.")
        if is_new or lost:
            self.settings.record_use(is_used=False)
        elif file := self._find_file(self.id):
            self.settings.usage["saved"] = self._connection.vendor.read_saved_cost(file)
        mode = self._plan.mode
        choices = channel.read_record(records.CHOICES)
        if forks.FROM_TERMINAL in choices:
            defaults = await opener.read_defaults()
            mode = mode or defaults[MODE].current
            if note := await self.settings.replace_unknown_model(defaults):
                transcript.note(note)
        if folder := choices.get(forks.TERMINAL_FOLDER):
            self._workplace.add_note(_SUBFOLDER.format(folder))
        for sentence in await self.settings.restore(mode):
            transcript.note(sentence)

    async def end_hidden_turn(self) -> None:
        """Reopen the session. In a turn that the agent does not report, nobody gets its questions.

        A prompt would wait for their answer for ever, and `session/cancel` ends only a prompt.
        """
        if self._connection.vendor.may_have_hidden_turn:
            await self.call("session/close")
            await self.call("session/resume", **self._open_params)

    async def enforce_mode(self, transcript: Transcript) -> None:
        await self.settings.enforce_mode()
        if note := await self.settings.enforce_locks():
            transcript.note(note)
        if note := self.settings.take_fallback_note():
            transcript.add_remark(f"({note})")

    async def fork(self, parent: str) -> str:
        """Return the id of a fork, which a later process can load."""
        opener = self._create_opener([])
        return await opener.fork(parent, self._connection.hello, self._plan.environment)

    async def leave_visited(self) -> str:
        """Give the chat a fork with its own turns, if that is possible. Return its id."""
        forked, _note = await self._leave_visited(self._create_opener([]), may_lose=False)
        return forked

    def ends_in_terminal(self) -> bool:
        """Whether a terminal has added messages, which this process does not know."""
        file = self._find_file(self.id)
        return file is not None and self._connection.vendor.ends_in_terminal(file)

    def has_read(self, call_id: str) -> bool:
        """Whether the model is known to have the result of this call's background command."""
        file = self._find_file(self.id)
        return file is not None and self._connection.vendor.has_read_result(file, call_id)

    async def _leave_visited(
        self, opener: SessionOpener, *, may_lose: bool = True
    ) -> tuple[str, str]:
        """Return the id of the chat's fork, and a note for the chat. Either may be empty."""
        channel = self._workplace.channel
        vendor = self._connection.vendor
        stored = channel.session_id() or ""
        file = None if forks.is_lent(channel, stored) else self._find_file(stored)
        visit = vendor.find_visit(file) if file else None
        if visit is None:
            return "", ""
        forks.distrust_mode(channel)
        hello = self._connection.hello
        try:
            forked = await opener.fork(stored, hello, self._plan.environment, **visit.fork_params)
        except errors.LoginRequiredError:
            raise
        except AgentError:
            return "", forks.describe_visit(visit, has_own_turns=not visit.own_reply)
        copy = self._find_file(forked)
        has_own_turns = copy is not None and vendor.keeps_own_turns(copy, visit)
        if not (has_own_turns or may_lose):
            return "", ""
        crashpoint(crashpoints.SESSION_CREATED)
        forks.reset_cost(channel)
        self.settings.restore_usage()
        channel.commit_session_id(forked)
        return forked, forks.describe_visit(visit, has_own_turns=has_own_turns)

    def lacks_available_server(self) -> bool:
        """Whether an MCP server that was missing when the session opened could be offered now."""
        offered = self._connection.read_capabilities("mcpCapabilities")
        return any(mcp.is_available(self._plan, name, offered) for name in self._missing_servers)

    async def call(self, method: str, **params: object) -> dict[str, Any]:
        return await self._connection.call(method, sessionId=self.id, **params)

    async def send_prompt(
        self,
        prompt: Prompt,
        request: PrepareRequest,
        text: bytes,
        on_sent: Callable[[], None] = lambda: None,
    ) -> str:
        """Send the text with the request's files, and return the stop reason."""
        channel = self._workplace.channel
        if self._plan.auto_continue and not is_slash_command(text):
            self._workplace.add_note(unfinished_tasks.compose_note(channel, prompt.chat.task))
            unfinished_tasks.store_task(channel, prompt.chat.task)
        try:
            stop_reason = await self._exchange_prompt(prompt, request, text, on_sent)
        except AgentError as error:
            if refusals.record_error(channel, self.id, error):
                refusals.mark_repeat(error, in_chat=bool(prompt.chat.place))
            raise
        if stop_reason == "end_turn" and not is_slash_command(text):
            refusals.clear_error(channel)
            unfinished_tasks.erase_task(channel)
        return stop_reason

    async def _exchange_prompt(
        self, prompt: Prompt, request: PrepareRequest, text: bytes, on_sent: Callable[[], None]
    ) -> str:
        connection = self._connection
        self._workplace.provenance.set_working(working=True)
        self.settings.start_spending(request)
        connection.signs.begin_prompt()
        connection.vendor.begin_prompt()
        blocks = self._build_blocks(request, text)
        prompt.begin_exchange()
        on_sent()
        try:
            response = await self.call("session/prompt", prompt=blocks)
            usage.add_usage(self.settings.usage, as_object(response.get("usage")))
        except AgentError as error:
            last_text = read_text(prompt.last_chunk).strip()
            if last_text and last_text in error.diagnosis:
                prompt.transcript.remove_ending(last_text)
            # After ten failed reviews, Claude ends the turn with an error of its own.
            is_vague = error.failure.kind in (Kind.SERVER, Kind.UNKNOWN)
            review_error = connection.signs.take_review_error()
            if review_error and is_vague and not error.failure.resets_at_ms:
                raise review_error from error
            raise
        finally:
            review_error = connection.signs.take_review_error()
            with contextlib.suppress(OSError):  # a full disk must not cost the reply
                self.settings.save()
        hidden = connection.vendor.find_hidden_error(prompt.last_chunk)
        if hidden is not None:
            prompt.transcript.remove_ending(hidden)
            raise connection.read_error(hidden)
        stop_reason = str(response.get("stopReason"))
        if review_error and stop_reason == "end_turn" and prompt.follow_up is None:
            raise review_error
        return stop_reason

    def add_usage(self, update: dict[str, Any]) -> None:
        record = self.settings.usage
        resets = self._connection.vendor.resets_cost
        spent = task_totals.add_report(
            record, update, resets=resets, is_counted=self.on_cost is None
        )
        if spent and self.on_cost is not None:
            self.on_cost(spent)
        if "cost" in update:
            self.cost_reported.set()

    def _create_opener(self, servers: list[object]) -> SessionOpener:
        params = self._connection.vendor.describe_session(
            self._plan.environment, has_timers=self._connection.has_timers
        )
        params |= {"cwd": str(self._workplace.directory), "mcpServers": servers}
        return SessionOpener(
            call=self._connection.call,
            channel=self._workplace.channel,
            selectors=self.settings.selectors,
            params=params,
            count_replayed=lambda: self.replayed,
            is_stored=self._is_stored,
            on_restored=self._connection.pause_restored_goal,
        )

    def _is_stored(self, session_id: str) -> bool:
        """Older adapters write a fork's file only with its first prompt."""
        return self._find_file(session_id) is not None

    def _find_file(self, session_id: str) -> Path | None:
        if not SESSION_ID.fullmatch(session_id):
            return None
        vendor = self._connection.vendor
        root = vendor.locate_sessions(self._plan.environment)
        files = vendor.list_session_files(root, session_id)
        return files[0] if files else None

    def _build_blocks(self, request: PrepareRequest, text: bytes) -> list[dict[str, object]]:
        accepted = self._connection.read_capabilities("promptCapabilities")
        uploads = self._workplace.uploads
        blocks = prompt_blocks(
            request,
            capabilities=accepted,
            directory=uploads.directory,
            voice=self._plan.voice,
            text=text,
            store=uploads.store,
        )
        if is_slash_command(text):
            return blocks
        if note := self._workplace.take_notes():
            blocks.insert(0, {"type": "text", "text": note})
        if not self._is_instructed:
            blocks.insert(0, {"type": "text", "text": workspace.INSTRUCTIONS})
            self._is_instructed = True
        return blocks

    def _describe_servers(self, schedules: ScheduleTool, transcript: Transcript) -> list[object]:
        offered = self._connection.read_capabilities("mcpCapabilities")
        servers = list(self.own_servers)
        if self._plan.schedule_tool and SERVER_NAME not in self._plan.mcp_servers:
            servers.append(schedules.describe_server())
        for name in self._plan.mcp_servers:
            try:
                servers.append(mcp.describe_server(self._plan, name, offered))
            except mcp.ServerError as error:
                self._missing_servers.append(name)
                why = str(error.__cause__ or error)
                _log.warning("mcp_server_unavailable", server=name, why=why)
                transcript.note(f"The MCP server {name} is not available: {error}.")
        return servers
