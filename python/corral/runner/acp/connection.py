"""One process of an agent: its start, its capabilities, its vendor, and requests to it."""

import asyncio
import contextlib
import secrets
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from corral.core.clock import LOCAL_ZONE
from corral.core.failures.kinds import Kind
from corral.core.shapes import as_object
from corral.core.system.mounts import is_usable_folder
from corral.core.wire.status_facts import Failure
from corral.runner.acp import errors, quotas
from corral.runner.acp.errors import LoginRequiredError, NotFoundError
from corral.runner.acp.machine.events import AgentTraits
from corral.runner.acp.rpc import RequestError, RequestHandler, RpcPeer
from corral.runner.acp.script_run import ScriptRun
from corral.runner.acp.start_queue import StartQueue
from corral.runner.acp.work.program import Program
from corral.runner.acp.workplace import Workplace
from corral.runner.protocol.messages import PrepareRequest, RunOutcome
from corral.runner.protocol.plan import AcpPlan, agent_environment
from corral.runner.replies.outcome import FOLDER_MISSING, AgentError, End
from corral.runner.storage import records
from corral.runner.supervision.agent_process import AgentProcess
from corral.runner.supervision.launcher import Launched, Launcher
from corral.runner.supervision.processes import Process
from corral.runner.supervision.store import RecordPhase
from corral.runner.vendors.default import Vendor
from corral.runner.vendors.registry import VENDORS, find_command_vendor, find_vendor
from corral.runner.vendors.work_signs import Sign

ACP_VERSION = 1
AUTH_REQUIRED = -32000
RESOURCE_NOT_FOUND = -32002
STEERING_TIMEOUT_S = 5.0
GOAL_TIMEOUT_S = 3.0


class Connection:
    """The ACP connection to one process of an agent.

    `process` is None until `start`. Methods raise `AgentError` and `OSError`.
    """

    def __init__(self, agent: str, plan: AcpPlan, workplace: Workplace, launcher: Launcher) -> None:
        self.process: AgentProcess | None = None
        self.program = Program()
        self.script = ScriptRun(workplace)
        self.has_outlived_program = False  # so the runner has killed the adapter too
        self.has_timers = plan.late_output  # otherwise nobody would see their turns
        self.is_ending_goal = False
        self.exit = End()
        self.hello: dict[str, Any] = {}  # the response to `initialize`
        self.vendor = Vendor()
        zone = plan.environment.get("TZ", LOCAL_ZONE) or "UTC"
        self.signs = errors.ErrorSigns(zone, workplace.channel.locate_record(records.API_ERRORS))
        self.is_closing = False
        self.is_sandboxed = launcher.sandbox is not None
        # The variables whose secrets the conversation knows, even if a file changes later.
        self.plan = replace(plan, environment=dict(plan.environment), forges=dict(plan.forges))
        self.directory_id: tuple[int, ...] | None = None  # when the process started
        self._sandbox_files: object = None  # likewise
        self._agent = agent
        self._workplace = workplace
        self._launcher = launcher
        self._rpc: RpcPeer | None = None

    @property
    def has_exited(self) -> bool:
        return self.process is not None and self.process.exited.is_set()

    def has_died(self) -> bool:
        """Whether the adapter is exiting or has exited, or the program behind it has.

        The kernel closes a dying process's output before it reports the exit.
        """
        if self.process is not None and self.process.has_output_ended:
            return True
        return self.has_exited or self.has_outlived_program or self.program.check()

    def list_processes(self) -> list[Process]:
        """Return the agent's live processes, with all that it has started."""
        if self.process is None:
            return []
        return self.script.drop_servers(self.process.list_processes())

    def kill_adapter(self) -> None:
        """After its program's death, end the rest as the adapter's own death would."""
        if self.process is not None and not self.has_exited:
            self.has_outlived_program = True
            self.process.kill()

    def has_outdated_sandbox(self) -> bool:
        """Whether a new process would get other sandbox rules or nameservers."""
        sandbox = self._launcher.sandbox
        return sandbox is not None and sandbox.identify_files() != self._sandbox_files

    @property
    def can_restore(self) -> bool:
        """Whether a new process of the agent could continue the session."""
        can_load = as_object(self.hello.get("agentCapabilities")).get("loadSession")
        return bool(can_load) or "resume" in self.read_capabilities("sessionCapabilities")

    def describe_traits(self) -> AgentTraits:
        vendor = self.vendor
        return AgentTraits(
            starts_own_turns=vendor.marks_own_cycles,
            reports_all_calls=vendor.reports_all_calls,
            reports_cost_after_cancel=vendor.reports_cost_after_cancel,
            pursues_goals_alone=vendor.pursues_goals_alone,
            can_restore=self.can_restore,
            can_end_program=vendor.commands_outlive_program and bool(self.program.processes),
            has_timers=self.has_timers,
        )

    def read_capabilities(self, group: str) -> dict[str, Any]:
        return as_object(as_object(self.hello.get("agentCapabilities")).get(group))

    async def start(
        self,
        request: PrepareRequest,
        on_request: RequestHandler,
        on_update: Callable[[object, dict[str, Any]], None],
        on_exit: Callable[[], None],
        on_signs: Callable[[object, list[Sign]], None],
        starts: StartQueue,
    ) -> None:
        """Start and initialise the agent. `on_update` gets a session's id and its update."""

        def read_update(method: str, params: object) -> None:
            match method, params:
                case "session/update", {"sessionId": session_id, "update": dict(update)}:
                    on_update(session_id, update)
                case quotas.STATUS_UPDATE, _:
                    self.signs.quota = params
                case _, {"sessionId": session_id}:
                    signs = self.vendor.translate_notification(method, as_object(params))
                    on_signs(session_id, signs)

        async def start_process() -> None:
            self.process = AgentProcess(self._launch(request), self._launcher.store, on_exit)
            if self.plan.auto_continue:
                self.process.tether()
            writer, reader = await self.process.start()
            if self._workplace.script:
                await self.script.wait(self.process, reader)
            self._rpc = RpcPeer(writer, reader, on_request, read_update)

        if self._workplace.script:  # a slow one must not hold up other conversations
            await start_process()
        async with starts.take_turn():
            if self.process is None:
                await start_process()
            await self._initialize()

    async def _initialize(self) -> None:
        offered: dict[str, object] = {"session": {"notices": {}}}
        # Where the operator denies everything, nobody expects a question.
        if self.plan.permissions != "deny":
            offered["elicitation"] = {"form": {}}
        if find_command_vendor(self.plan.command).wants_subagent_sessions:
            offered["subagents"] = {}
        self.hello = await self.call(
            "initialize", protocolVersion=ACP_VERSION, clientCapabilities=offered
        )
        info = as_object(self.hello.get("agentInfo"))
        self.vendor = find_vendor(str(info.get("name") or ""), str(info.get("version")))
        if self.hello.get("protocolVersion") != ACP_VERSION:
            raise AgentError(RunOutcome.START_FAILED, f"it does not speak ACP {ACP_VERSION}")

    async def call(self, method: str, **params: object) -> dict[str, Any]:
        if self._rpc is None or self.is_closing:
            raise ConnectionError
        try:
            return as_object(await self._rpc.send_request(method, params))
        except RequestError as error:
            has_run = method == "session/prompt"
            outcome = RunOutcome.AGENT_ERROR if has_run else RunOutcome.START_FAILED
            words = self.vendor.find_error_text(as_object(error.data))
            diagnosis = f"{method}: {words or error} {error.data or ''}"
            if error.code == AUTH_REQUIRED:
                cause = errors.describe_login(self.vendor.name)
                failure = Failure(kind=Kind.LOGIN)
                raise LoginRequiredError(outcome, cause, diagnosis, failure) from error
            error_type = NotFoundError if error.code == RESOURCE_NOT_FOUND else AgentError
            text = words or f"{error.code} {error} {error.data or ''}"
            if self.vendor.is_program_lost(text, as_object(error.data)) or self.has_died():
                self.kill_adapter()
                raise ConnectionError from error
            if not has_run:
                self.signs.drop_api_errors()
            cause, failure = self.signs.explain(text, error.data, self.vendor.name)
            if failure.kind == Kind.UNKNOWN and not has_run:
                cause = f"it refused to set up the conversation; {cause}"
            raise error_type(outcome, cause, diagnosis, failure) from error

    @property
    def can_steer(self) -> bool:
        extensions = as_object(self.hello.get("_meta"))
        return bool(as_object(extensions.get("steering")).get("supported"))

    async def steer(self, session_id: str, text: str) -> bool | None:
        """Add a message to the running prompt. Return whether the agent took it, if it says so."""
        response = {}
        if self.can_steer:
            with contextlib.suppress(AgentError, OSError):  # includes the timeout
                async with asyncio.timeout(STEERING_TIMEOUT_S):
                    response = await self.call(
                        "_session/steering",
                        sessionId=session_id,
                        prompt=[{"type": "text", "text": text}],
                        _meta={"steering": {"idleBehavior": "promptRequired"}},
                    )
        match response.get("outcome"):
            case "injected":
                return True
            case "promptRequired":
                return False
        return None

    async def end_goal(self, session_id: str, action: str = "clear") -> bool:
        """Clear or pause the session's goal, even while closing. Return whether the agent did."""
        if self._rpc is None or not self.vendor.has_goals or self.has_died():
            return False
        self.is_ending_goal = True
        try:
            async with asyncio.timeout(GOAL_TIMEOUT_S):
                params = {"sessionId": session_id, "action": action}
                await self._rpc.send_request("_session/goal", params)
        except RequestError, OSError:  # includes the timeout
            return False
        finally:
            self.is_ending_goal = False
        return True

    async def pause_restored_goal(self, session_id: str) -> None:
        """The goal ended with its process, and the chat was told so. The agent would revive it."""
        if self.vendor.pursues_goals_alone and await self.end_goal(session_id, "pause"):
            await self.cancel_turn(session_id)

    def read_error(self, text: str) -> AgentError:
        """Return the error that the agent has written as a message."""
        cause, failure = self.signs.explain(text, None, self.vendor.name)
        return AgentError(RunOutcome.AGENT_ERROR, cause, text, failure)

    async def cancel_turn(self, session_id: str) -> None:
        self.signs.reviews.cancel()
        if self._rpc is not None:
            await self._rpc.send_notification("session/cancel", {"sessionId": session_id})

    async def close(self) -> None:
        """Stop the agent, and wait until its processes are gone."""
        if self.process is not None:
            self.exit = await self.process.close()
        if self._rpc is not None:
            await self._rpc.close()

    def _launch(self, request: PrepareRequest) -> Launched:
        plan = self.plan
        workplace = self._workplace
        cwd = workplace.directory
        workplace.channel.create()
        if not is_usable_folder(cwd):
            raise AgentError(RunOutcome.START_FAILED, FOLDER_MISSING)
        self.directory_id = workplace.identify_directory()
        workplace.provenance.restore()
        token = secrets.token_hex(16)
        environment = agent_environment(plan, self._agent, request, token)
        environment |= workplace.list_variables()
        for vendor in VENDORS:
            vendor.prepare_launch(plan.command, environment, workplace.channel.directory.parent)
            if plan.shared_memory is not None:
                vendor.configure_memory(environment, shared=plan.shared_memory)
            try:
                variables = vendor.configure_permissions(plan.environment, cwd)
            except ValueError as error:
                raise AgentError(RunOutcome.START_FAILED, str(error)) from error
            environment |= {name.encode(): text.encode() for name, text in variables.items()}
        record = self._launcher.record(f"acp-{token}", 1, token).at(RecordPhase.WENT)
        grant = workplace.prepare_grant(self._launcher.sandbox)
        if self._launcher.sandbox is not None:
            self._sandbox_files = self._launcher.sandbox.identify_files()
        wrapper = workplace.build_wrapper(plan)
        with workplace.share_new_files():
            return self._launcher.launch(record, plan.command, environment, cwd, grant, wrapper)
