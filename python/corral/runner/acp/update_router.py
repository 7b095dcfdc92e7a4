"""Pass an agent's notifications to the parts of its conversation that they concern."""

import asyncio
from collections.abc import Callable
from typing import Any, Protocol

from corral.runner.acp.connection import Connection
from corral.runner.acp.output import late_output
from corral.runner.acp.output.transcript import Transcript
from corral.runner.acp.prompt import Prompt
from corral.runner.acp.session.live_session import Session
from corral.runner.acp.session.plan_modes import PlanModes
from corral.runner.acp.stopper import Stopper
from corral.runner.acp.work.account import WorkAccount
from corral.runner.acp.work_reactions import Reactions
from corral.runner.acp.workplace import Workplace
from corral.runner.tasks import report_errors
from corral.runner.vendors.default import Mark
from corral.runner.vendors.registry import has_mark
from corral.runner.vendors.work_signs import Sign, Turn


class Parts(Protocol):
    """What the router needs of a `Conversation`."""

    connection: Connection
    session: Session
    account: WorkAccount
    late: late_output.LateOutput
    stopper: Stopper
    workplace: Workplace
    current: Prompt

    @property
    def is_interrupted(self) -> bool: ...

    def has_died(self) -> bool: ...

    def report_activity(self) -> None: ...

    def take_transcript(self) -> Transcript: ...


class UpdateRouter:
    """`on_activity` is called when the agent does something without a prompt."""

    def __init__(
        self, conversation: Parts, plan_modes: PlanModes, on_activity: Callable[[], None]
    ) -> None:
        self._conversation = conversation
        self._connection = conversation.connection
        self._session = conversation.session
        self._account = conversation.account
        self._late = conversation.late
        self._stopper = conversation.stopper
        self._plan_modes = plan_modes
        self._on_activity = on_activity
        self._reactions = Reactions(
            self._connection, self._account, self._late, conversation.workplace
        )
        self._interruption: asyncio.Task[None] | None = None

    def route_update(self, session_id: object, update: dict[str, Any]) -> None:
        """Pass an update to the session, the running prompt or late output. Count any replay."""
        if has_mark(update, Mark.MODE_FALLBACK) and self._session.settings.reports_fallback:
            return  # every new process would repeat it
        is_ours = session_id == self._session.id
        if of_child := self._connection.vendor.translate_child_update(session_id, update):
            update = of_child
            is_ours = True
        if is_ours:
            update = self._connection.vendor.translate_update(update)
            self._connection.signs.update(update)
            self._plan_modes.observe(update)
        kind = str(update.get("sessionUpdate"))
        if kind == "available_commands_update":  # it may precede the session's id
            self._session.commands.update(update.get("availableCommands"))
        elif is_ours and kind in ("current_mode_update", "config_option_update"):
            self._session.settings.selectors.apply(update)
        elif is_ours and kind == "usage_update":
            self._session.add_usage(update)
            self._account.apply(self._connection.vendor.read_work(update))
            self._note_cycle_end(update)
        elif is_ours and self._conversation.current.is_running:
            self._apply_to_prompt(kind, update)
        elif is_ours and kind == "tool_call" and self._stopper.forbids_tools:
            self._interruption = report_errors(asyncio.create_task(self._stopper.cancel_turn()))
        elif is_ours and kind == "agent_message_chunk" and self._stopper.forbids_turn:
            pass  # its comment on the stop was faster than the cancel
        elif is_ours and self._account.processes.is_attached and not self._stopper.is_confirming:
            self._apply_between_prompts(update)
        elif kind.endswith(("_chunk", "tool_call")):
            self._session.replayed += 1

    def _apply_between_prompts(self, update: dict[str, Any]) -> None:
        if update.get("sessionUpdate") == "notice" and self._late.working:
            self._late.transcript.update(update)  # it is no reason for a message of its own
        signs = self._account.update(update, is_logged=False)
        if self._late.enabled and late_output.is_output(update):
            self._late.update(update)
        elif not signs:
            return
        self._react(signs)

    def route_signs(self, session_id: object, signs: list[Sign]) -> None:
        is_ours = session_id == self._session.id and self._account.processes.is_attached
        if signs and is_ours and not self._stopper.is_confirming:
            self._account.apply(signs)
            self._react(signs)

    def _react(self, signs: list[Sign]) -> None:
        is_own_turn = Turn.STARTED in signs and not self._conversation.current.is_running
        if is_own_turn and self._stopper.forbids_turn:
            self._interruption = report_errors(asyncio.create_task(self._stopper.cancel_turn()))
        self._reactions.react(signs, self._conversation.current)
        if self._late.enabled and not self._conversation.current.is_running:
            self._conversation.report_activity()
            self._on_activity()

    def _note_cycle_end(self, update: dict[str, Any]) -> None:
        """Use a `usage_update` to tell the end of the agent's own work from the prompt's."""
        prompt = self._conversation.current
        if not has_mark(update, Mark.OWN_CYCLE_END):
            if "cost" in update and prompt.transcript.has_answer:  # the prompt's cycle has ended
                prompt.own_cycle = "none"
        elif not prompt.is_running:
            self._stopper.allow_tools()
            self._late.end_message()
            self._on_activity()
        elif prompt.own_cycle == "possible":
            prompt.own_cycle = "ended"

    def _apply_to_prompt(self, kind: str, update: dict[str, Any]) -> None:
        prompt = self._conversation.current
        # Split only once more text follows: that cycle may have answered the prompt too.
        if prompt.own_cycle == "ended" and kind in ("agent_message_chunk", "tool_call"):
            finished = self._conversation.take_transcript()
            prompt.own_cycle = "possible"
            finished.may_be_quiet = True
            self._late.post_transcript(finished)
        prompt.apply_update(update)
        # Agents report a call that they abort as failed or completed, and a lost one as failed.
        is_lost = update.get("status") == "failed" and self._conversation.has_died()
        is_logged = not (self._conversation.is_interrupted or is_lost)
        self._react(self._account.update(update, is_logged=is_logged))
