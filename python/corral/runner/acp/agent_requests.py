"""Respond to an agent's permission request or form: allow it, deny it, or ask a person."""

import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from corral.core.shapes import as_object
from corral.runner.acp.connection import Connection
from corral.runner.acp.driver import Driver
from corral.runner.acp.machine import events
from corral.runner.acp.output import late_output
from corral.runner.acp.output.transcript import Transcript
from corral.runner.acp.prompt import Prompt
from corral.runner.acp.questions import approvals, memory
from corral.runner.acp.questions.approvals import Permission
from corral.runner.acp.questions.forms import Form
from corral.runner.acp.questions.open_questions import Questions
from corral.runner.acp.rpc import METHOD_NOT_FOUND, RequestError
from corral.runner.acp.session.plan_modes import PlanModes, changes_mode
from corral.runner.acp.session.selectors import MODE
from corral.runner.acp.session.settings import SessionSettings
from corral.runner.acp.tools.tool_calls import list_read_files
from corral.runner.acp.work.work_log import WorkLog
from corral.runner.replies.choices import Choice
from corral.runner.replies.markdown import close_fence
from corral.runner.replies.redaction import Secrets
from corral.runner.storage.uploads import Uploads
from corral.runner.vendors.default import CommandFacts


@dataclass(frozen=True, slots=True)
class Responder:
    """The parts of a conversation at the moment when a request arrives."""

    driver: Driver
    connection: Connection
    settings: SessionSettings
    prompt: Prompt
    questions: Questions
    plan_modes: PlanModes
    late: late_output.LateOutput
    work: WorkLog
    secrets: Secrets
    cwd: Path
    is_interrupted: bool
    uploads: Uploads | None = None

    async def respond(self, method: str, params: object) -> object:
        self.secrets.reload()
        request = as_object(self.secrets.redact_json(params))
        if method == "session/request_permission":
            return await self._decide_permission(request)
        if method != "elicitation/create":
            raise RequestError(METHOD_NOT_FOUND, "Method not found")
        form = Form(request)
        if self.is_interrupted:
            return form.response
        if not (self._can_ask and form.can_be_asked):
            return {"action": "decline"}
        self.late.transcript.remove_paragraph(form.echo)
        await self._ask(form, request)
        return form.response

    @property
    def _can_ask(self) -> bool:
        has_asker = self.prompt.is_running or self.late.enabled
        is_denied = self.connection.plan.permissions == "deny"
        return has_asker and not (is_denied or self.questions.is_full)

    async def _ask(self, pending: Permission | Form, request: dict[str, Any]) -> None:
        pending.outlives_prompt = self.connection.vendor.outlives_prompt(request)
        await self.questions.wait_for_answer(pending)

    async def _decide_permission(self, request: dict[str, Any]) -> object:
        is_late = self.late.enabled and not self.prompt.is_running
        transcript = self.late.transcript if is_late else self.prompt.transcript
        requested_call = as_object(request.get("toolCall"))
        call_id = str(requested_call.get("toolCallId"))
        tool_call = self.connection.vendor.complete_tool_call(transcript.tool_call(requested_call))
        offered, modes = self._list_offered(request, tool_call)
        redacted = self.secrets.redact_json(tool_call)
        permission = Permission(redacted, asyncio.Future(), offered, cwd=self.cwd)
        call = self.work.block(call_id, tool_call)
        self.prompt.actions += 1
        if self.is_interrupted:
            return permission.response
        if not self._can_ask:
            permission.select(None)
        elif refusal := self._find_refusal(permission):
            _note_refusal(transcript, permission, refusal)
            if is_late:
                self.late.touch()
            permission.select(None)
        elif self._is_allowed(permission, request) and (option := permission.only("allow_once")):
            permission.select(option)
        else:
            identified = tool_call | {"toolCallId": call_id}
            permission.facts = self._explain_command(identified, request.get("sessionId"))
            await self._ask(permission, request)
        if permission.selected in modes:
            self.plan_modes.choose(call_id, modes[permission.selected])
        if permission.allowed.result():
            self.work.approve(call)
        elif not is_late and self.prompt.status is self.driver.state.request:
            self.driver.feed(events.CallDenied())
        return permission.response

    def _list_offered(
        self, request: dict[str, Any], tool_call: dict[str, Any]
    ) -> tuple[list[Choice], dict[Choice, str]]:
        """Return the options that a person may choose, and the mode that each plan option sets."""
        options = approvals.list_options(request.get("options"))
        offered = [option for option in options if self._is_offered(option, tool_call)]
        if not changes_mode(tool_call):
            return offered, {}
        modes = self.plan_modes.list_options(options, self.connection.vendor)
        names = {option.name for option in offered}
        offered += [option for option in modes if option.name not in names]
        offered.sort(key=lambda option: option.kind.startswith("reject"))  # denials come last
        return offered, modes

    def _explain_command(self, tool_call: dict[str, Any], session_id: object) -> CommandFacts:
        environment = self.connection.plan.environment
        facts = self.connection.vendor.explain_command(tool_call, environment, session_id)
        return CommandFacts(*map(self.secrets.redact_json, facts))

    def _is_offered(self, option: Choice, tool_call: dict[str, Any]) -> bool:
        """Whether a person may choose the option. A lasting one needs the operator's consent."""
        if option.kind.endswith("_once"):
            return True
        plan = self.connection.plan
        modes = {choice.value for choice in self.settings.selectors[MODE].choices}
        # To leave a plan with "always" is to choose a mode that asks less.
        is_mode = changes_mode(tool_call) or option.value in modes
        return plan.allow_always and (not is_mode or option.value in plan.modes)

    def _is_allowed(self, permission: Permission, request: dict[str, Any]) -> bool:
        """Whether the operator or the asker has allowed the call beforehand."""
        if self.connection.plan.permissions == "allow" or self._reads_upload(permission):
            return True
        # While another sender's background work runs, the request may come from that work.
        is_askers = (
            self.prompt.is_running
            and self.driver.state.background_origin.sender == self.prompt.asker
        )
        is_prompted = is_askers and not self.prompt.chat.unprompted
        inert = self.connection.vendor.list_inert_arguments(permission.tool_call)
        return is_prompted and self.prompt.allowances.offer(permission, request, inert)

    def _reads_upload(self, permission: Permission) -> bool:
        """Whether the call only reads files that this conversation was sent."""
        paths = list_read_files(permission.tool_call)
        return bool(paths and self.uploads and all(map(self.uploads.has_file, paths)))

    def _find_refusal(self, permission: Permission) -> str:
        """Return why a request is denied without a question, or nothing."""
        call = permission.tool_call
        plan = self.connection.plan
        if not any(option.kind.startswith("allow") for option in permission.options):
            return "A request was denied because it could not be allowed just once."
        if plan.shared_memory is False and memory.edits_notes(call, plan.environment, self.cwd):
            return memory.REFUSAL
        if changes_mode(call):
            return self.settings.find_objection()
        return ""


def _note_refusal(transcript: Transcript, permission: Permission, refusal: str) -> None:
    """Add the refusal to the reply, after the request's plan, which no question will show."""
    plan = approvals.find_plan(permission.tool_call).strip()
    if plan.encode(errors="replace") not in transcript.text:
        transcript.add_paragraph(close_fence(plan))
    transcript.note(refusal)
