"""The ACP client for one channel: one agent process, one session, one prompt at a time."""

import asyncio
import contextlib
import logging
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.cowboy.runner.acp import approvals, crashpoints
from corral.cowboy.runner.acp.content import Transcript, prompt_blocks
from corral.cowboy.runner.acp.process import AgentProcess
from corral.cowboy.runner.directories import Channel, remove_tree
from corral.cowboy.runner.outcome import End
from corral.cowboy.runner.plan import AcpPlan, agent_environment
from corral.cowboy.runner.protocol import PrepareRequest, RunOutcome
from corral.cowboy.runner.supervision.launcher import Launcher
from corral.cowboy.runner.supervision.store import RecordPhase
from corral.cowboy.runner.tasks import report_errors

# The SDK is slow to import and slows every fork, so only runners that need it load it.
if TYPE_CHECKING:
    from acp.connection import Connection, StreamEvent

ACP_VERSION = 1
AUTH_REQUIRED = -32000
RESOURCE_NOT_FOUND = -32002
CANCEL_GRACE_S = 3.0
REPLAY_QUIET_S = 0.3
REPLAY_LATE_QUIET_S = 2.0
LOAD_RETRY_DELAYS_S = (0.5, 2.0)
PERMISSIONS_PENDING_MAX = 64
# Codex and Gemini CLI use a key from their environment only after `authenticate` selects it.
API_KEY_METHODS = {
    "api-key": ("CODEX_API_KEY", "OPENAI_API_KEY"),
    "gemini-api-key": ("GEMINI_API_KEY",),
}

_log = logs.get("cowboy.runner")
# The SDK's tracebacks quote the agent's messages.
logging.getLogger("acp").setLevel(logging.CRITICAL)


class AgentError(Exception):
    """A prompt failed. `detail` goes to the sender, `diagnosis` only to the operator."""

    def __init__(self, outcome: RunOutcome, detail: str = "", diagnosis: str = "") -> None:
        super().__init__(detail)
        self.outcome, self.detail, self.diagnosis = outcome, detail, diagnosis


class LoginRequiredError(AgentError):
    """The agent has no usable credentials."""


class NotFoundError(AgentError):
    """The agent does not have the session or file that a request names."""


@dataclass(slots=True, eq=False)
class Permission:
    """A request that the agent is waiting on. `allowed` is cancelled if the agent withdraws it."""

    tool_call: dict[str, Any]
    allowed: asyncio.Future[bool]


@dataclass(slots=True)
class Question:
    """An open permission request. `turn` is the last turn whose reply showed it."""

    id: str
    turn: str
    permission: Permission
    expires_at_s: float  # monotonic
    expires_at_ms: int


class Conversation:
    """A prompt outlives the turn that sent it while a question is open.

    `changed` is set whenever the prompt may need its turn's attention.
    """

    def __init__(
        self, agent: str, plan: AcpPlan, channel: Channel, launcher: Launcher,
        on_exit: Callable[["Conversation"], None],
    ) -> None:  # fmt: skip
        self.transcript = Transcript(plan.output)
        self.permissions: list[Permission] = []
        self.question: Question | None = None
        self.asker: bytes | None = None
        self.denied = False
        self.result: str | AgentError | None = None  # the stop reason, once the prompt has ended
        self.changed = asyncio.Event()
        self.process: AgentProcess | None = None
        self.exit = End()
        self.closing: asyncio.Task[None] | None = None
        self._agent, self._plan, self._channel, self._launcher = agent, plan, channel, launcher
        self._on_exit = on_exit
        self._cwd = Path(plan.working_directory or channel.directory)
        self._attachments = channel.directory / "corral-attachments"
        self._connection: Connection | None = None
        self._session_id = ""
        self._prompt_capabilities: dict[str, object] = {}
        self._task: asyncio.Task[None] | None = None
        self._prompting = False
        self._updates_ignored = 0

    def prompt(self, request: PrepareRequest, room: Callable[[], Awaitable[None]]) -> None:
        """Send a prompt in the background. A new process starts only after `room` returns."""
        self.transcript = Transcript(self._plan.output)
        self.asker, self.denied, self.result = request.sender, False, None
        self._task = report_errors(asyncio.create_task(self._prompt(request, room)))

    def close(self) -> asyncio.Task[None]:
        """Cancel the prompt and stop the agent. The task ends when its processes are gone."""
        if self.closing is None:
            self.question = None
            self._deny_pending()
            self.closing = report_errors(asyncio.create_task(self._close()))
        return self.closing

    async def _close(self) -> None:
        if self._task is not None:
            if self._prompting and self._connection is not None:
                with contextlib.suppress(OSError):  # includes the timeout
                    async with asyncio.timeout(CANCEL_GRACE_S):
                        session = {"sessionId": self._session_id}
                        await self._connection.send_notification("session/cancel", session)
                        await asyncio.wait([self._task])
            self._task.cancel()
            await asyncio.wait([self._task])
        if self.process is not None:
            self.exit = await self.process.close()
        if self._connection is not None:
            with contextlib.suppress(OSError):
                await self._connection.close()
        remove_tree(self._attachments)
        self._channel.remove_if_empty()

    # ------------------------------------------------------------ requests to the agent

    async def _prompt(self, request: PrepareRequest, room: Callable[[], Awaitable[None]]) -> None:
        try:
            if self.process is None:
                await room()
                await self._launch(request)
                await self._open_session()
            blocks = prompt_blocks(request, self._prompt_capabilities, self._attachments)
            self._prompting = True
            response = await self._call("session/prompt", sessionId=self._session_id, prompt=blocks)
            crashpoint(crashpoints.PROMPT_ENDED)
            self.result = str(response.get("stopReason"))
        except AgentError as error:
            self.result = error
        except ConnectionError:
            self.result = AgentError(RunOutcome.EXIT_NONZERO)
        except OSError as error:
            self.result = AgentError(RunOutcome.START_FAILED, error.strerror or "", str(error))
        finally:
            self._prompting = False
            self._deny_pending()
            self.changed.set()

    async def _launch(self, request: PrepareRequest) -> None:
        from acp.connection import Connection

        self._channel.create()
        if not self._cwd.is_dir():
            raise AgentError(RunOutcome.START_FAILED, "working_directory does not exist")
        token = secrets.token_hex(16)
        environment = agent_environment(self._plan, self._agent, request, token)
        environment[b"CORRAL_CHANNEL_DIR"] = bytes(self._channel.directory)
        environment[b"PWD"] = bytes(self._cwd)
        record = self._launcher.record(f"acp-{token}", 1, token).at(RecordPhase.WENT)
        launched = self._launcher.launch(record, self._plan.command, environment, self._cwd)
        self.process = AgentProcess(launched, self._launcher.store, lambda: self._on_exit(self))
        writer, reader = await self.process.start()
        self._connection = Connection(self._handle, writer, reader, observers=[self._observe])

    async def _open_session(self) -> None:
        hello = await self._call("initialize", protocolVersion=ACP_VERSION, clientCapabilities={})
        if hello.get("protocolVersion") != ACP_VERSION:
            raise AgentError(RunOutcome.START_FAILED, f"it does not speak ACP {ACP_VERSION}")
        capabilities = _object(hello.get("agentCapabilities"))
        self._prompt_capabilities = _object(capabilities.get("promptCapabilities"))
        try:
            await self._load_or_create(capabilities)
        except LoginRequiredError:
            method = self._api_key_method(hello.get("authMethods"))
            if method is None:
                raise
            await self._call("authenticate", methodId=method)
            await self._load_or_create(capabilities)
        if self._plan.mode is not None:
            await self._call("session/set_mode", sessionId=self._session_id, modeId=self._plan.mode)

    def _api_key_method(self, offered: object) -> str | None:
        """Return an offered login method whose key is in the agent's environment."""
        for method in offered if isinstance(offered, list) else ():
            name = str(_object(method).get("id"))
            if any(map(self._plan.environment.get, API_KEY_METHODS.get(name, ()))):
                return name
        return None

    async def _load_or_create(self, capabilities: dict[str, Any]) -> None:
        stored = self._channel.session_id()
        if stored and await self._restore(stored, capabilities):
            self._session_id = stored
        else:
            self._session_id = await self._new_session()
            if stored:
                _log.warning("session_not_restored", session=self._channel.directory.name)
                self.transcript.note("The agent could not restore the earlier conversation.")

    async def _new_session(self) -> str:
        created = await self._call("session/new", cwd=str(self._cwd), mcpServers=[])
        session_id = created.get("sessionId")
        if not session_id or not isinstance(session_id, str):
            raise AgentError(RunOutcome.START_FAILED, "session/new returned no session id")
        crashpoint(crashpoints.SESSION_CREATED)
        self._channel.commit_session_id(session_id)
        crashpoint(crashpoints.SESSION_COMMITTED)
        return session_id

    async def _restore(self, stored: str, capabilities: dict[str, Any]) -> bool:
        if capabilities.get("loadSession"):
            if loaded := await self._reopen("session/load", stored):
                await self._skip_replay()
            return loaded
        can_resume = _object(capabilities.get("sessionCapabilities")).get("resume") is not None
        return can_resume and await self._reopen("session/resume", stored)

    async def _reopen(self, method: str, stored: str) -> bool:
        """Retry transient errors, such as a locked database: a new session loses the history."""
        for delay_s in (0, *LOAD_RETRY_DELAYS_S):
            await asyncio.sleep(delay_s)
            try:
                await self._call(method, sessionId=stored, cwd=str(self._cwd), mcpServers=[])
            except LoginRequiredError:
                raise  # the session may be intact, so keep its id
            except NotFoundError:
                break
            except AgentError:
                continue
            return True
        return False

    async def _skip_replay(self) -> None:
        """ACP puts the replay before the response. Wait out an agent that sends it afterwards."""
        quiet_s = REPLAY_QUIET_S if self._updates_ignored else REPLAY_LATE_QUIET_S
        while True:
            seen = self._updates_ignored
            await asyncio.sleep(quiet_s)
            if seen == self._updates_ignored:
                return
            quiet_s = REPLAY_LATE_QUIET_S

    async def _call(self, method: str, **params: object) -> dict[str, Any]:
        from acp import RequestError

        if self._connection is None or self.closing is not None:
            raise ConnectionError
        try:
            return _object(await self._connection.send_request(method, params))
        except RequestError as error:
            outcome = RunOutcome.AGENT_ERROR if self._prompting else RunOutcome.START_FAILED
            diagnosis = f"{method}: {error} {error.data or ''}"
            if error.code == AUTH_REQUIRED:
                raise LoginRequiredError(
                    outcome, "it needs a login or an API key", diagnosis
                ) from error
            kind = NotFoundError if error.code == RESOURCE_NOT_FOUND else AgentError
            raise kind(outcome, f"{method} failed", diagnosis) from error

    # ------------------------------------------------------------ messages from the agent

    def _observe(self, event: "StreamEvent") -> None:
        """Read updates here: the SDK calls observers in wire order, but runs handlers as tasks."""
        match event.message:
            case {"method": "session/update", "params": {"sessionId": its, "update": dict(update)}}:
                if self._prompting and its == self._session_id:
                    self.transcript.update(update)
                    self.changed.set()
                elif str(update.get("sessionUpdate")).endswith(("_chunk", "tool_call")):
                    self._updates_ignored += 1

    async def _handle(self, method: str, params: object, is_notification: bool) -> object:
        from acp import RequestError

        if is_notification:
            return None
        if method != "session/request_permission":
            raise RequestError.method_not_found(method)
        request = _object(params)
        options = request.get("options")
        # Never `allow_always`: it would approve later requests that nobody was shown.
        chosen = approvals.find_option(options, "allow_once")
        if chosen is None and self._plan.permissions != "deny":
            self.transcript.note("A request was denied because it could not be allowed just once.")
        if chosen is None or not await self._is_allowed(_object(request.get("toolCall"))):
            self.denied = True
            chosen = approvals.find_option(options, "reject_once")
        if chosen is None:
            return {"outcome": {"outcome": "cancelled"}}
        return {"outcome": {"outcome": "selected", "optionId": chosen}}

    async def _is_allowed(self, tool_call: dict[str, Any]) -> bool:
        if not self._prompting or self.closing or len(self.permissions) >= PERMISSIONS_PENDING_MAX:
            return False
        if self._plan.permissions != "ask":
            return self._plan.permissions == "allow"
        permission = Permission(self.transcript.tool_call(tool_call), asyncio.Future())
        self.permissions.append(permission)
        self.changed.set()
        try:
            return await permission.allowed
        finally:
            self.permissions.remove(permission)

    def _deny_pending(self) -> None:
        for permission in self.permissions:
            if not permission.allowed.done():
                permission.allowed.set_result(False)


def _object(value: object) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}
