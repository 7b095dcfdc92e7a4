"""Refuse or ask about a command that changes the agent for all of its conversations.

An agent runs such a command, as Claude's `/plugin install`, without a permission request.
"""

import asyncio
from dataclasses import dataclass
from typing import Final

from corral.runner.acp.connection import Connection
from corral.runner.acp.driver import Driver
from corral.runner.acp.machine import events
from corral.runner.acp.prompt import Prompt
from corral.runner.acp.questions.approvals import YES_OR_NO, Permission
from corral.runner.acp.questions.open_questions import Questions
from corral.runner.acp.session.selectors import MODE, Selectors
from corral.runner.acp.work.work_log import WorkLog
from corral.runner.replies.redaction import Secrets
from corral.runner.vendors.modes import is_read_only
from corral.runner.vendors.registry import is_shared_command

HEADING: Final = (
    "This command needs your permission. It changes the agent's installation, login or remote "
    "access, so all conversations are affected, in other rooms too:"
)
NOT_RUN: Final = "The command was not run."
REFUSAL: Final = f"{NOT_RUN} It changes the agent's installation, login or remote access, and {{}}."


@dataclass(frozen=True, slots=True)
class CommandGuard:
    """The check of one prompt before it is sent."""

    driver: Driver
    connection: Connection
    selectors: Selectors
    questions: Questions
    work: WorkLog
    secrets: Secrets

    async def admit(self, prompt: Prompt, text: bytes) -> bool:
        """Return whether the text may go to the agent. If not, the transcript says so."""
        command = text.decode(errors="replace")
        if prompt.is_cancelled or not is_shared_command(command, self.connection.vendor):
            return True
        if objection := self._find_objection(prompt):
            prompt.transcript.add_paragraph(REFUSAL.format(objection))
            return False
        if self.connection.plan.permissions == "allow" or await self._ask(command):
            return True
        if not prompt.is_cancelled:
            prompt.transcript.add_paragraph(NOT_RUN)
        return False

    def _find_objection(self, prompt: Prompt) -> str:
        """Return why the command is refused without a question, or nothing."""
        is_planning = self.connection.vendor.is_planning(self.selectors.others)
        if prompt.chat.unprompted:
            return "a schedule or webhook may not do that"
        if self.connection.plan.permissions == "deny":
            return "the operator does not permit that"
        if is_planning or is_read_only(self.selectors[MODE].current):
            return "this conversation is in a read-only or plan mode"
        return ""

    async def _ask(self, command: str) -> bool:
        line = command.strip()
        tool_call = {"kind": "execute", "title": line, "rawInput": {"command": line}}
        shown = self.secrets.redact_json(tool_call)
        permission = Permission(shown, asyncio.Future(), YES_OR_NO, heading=HEADING)
        call = self.work.block("command", tool_call)
        self.driver.feed(events.ConfirmationAsked())
        await self.questions.wait_for_answer(permission)
        self.driver.feed(events.ConfirmationEnded())
        if permission.allowed.result():
            self.work.approve(call)
        return permission.allowed.result()
