"""Turn an agent's notifications into events, and the clock and /proc into snapshots."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from corral.core.clock import mono_s, wall_ms
from corral.runner.acp.connection import Connection
from corral.runner.acp.driver import Driver
from corral.runner.acp.machine import events
from corral.runner.acp.machine.items import CallUpdate
from corral.runner.acp.machine.restarts import ProcessChanges
from corral.runner.acp.machine.snapshot import OpenQuestion, Snapshot
from corral.runner.acp.machine.state import CommandsOnly
from corral.runner.acp.output import late_output
from corral.runner.acp.questions.open_questions import is_async
from corral.runner.acp.replies import Replies
from corral.runner.acp.session.live_session import Session
from corral.runner.acp.session.plan_modes import PlanModes
from corral.runner.acp.tools import tool_calls
from corral.runner.acp.work.request_processes import RequestProcesses
from corral.runner.acp.work.work_log import WorkLog
from corral.runner.acp.workplace import Workplace
from corral.runner.protocol.plan import AcpPlan
from corral.runner.vendors.default import Mark
from corral.runner.vendors.registry import has_mark
from corral.runner.vendors.work_signs import Sign, Started, TurnFailed


@dataclass(frozen=True, slots=True, kw_only=True)
class Observer:
    """The source of one conversation's snapshots, and of the events that its agent sends."""

    driver: Driver
    connection: Connection
    session: Session
    workplace: Workplace
    processes: RequestProcesses
    replies: Replies
    plan_modes: PlanModes
    log: WorkLog

    def take_snapshot(self, *, with_scan: bool) -> Snapshot:
        scan = self.processes.scan(self.has_died) if with_scan else None
        return Snapshot(
            mono_s=mono_s(),
            wall_ms=wall_ms(),
            scan=scan,
            draft=self.replies.late.describe_draft(),
            question=self._describe_question(),
            listed_calls=self.log.calls,
            is_clearing_goal=self.connection.is_ending_goal,
        )

    def has_died(self) -> bool:
        """Whether the agent has exited by itself, or the program behind its adapter has."""
        if isinstance(self.driver.state.agent, CommandsOnly):
            return self.connection.has_exited
        has_died = self.connection.has_died()
        self.processes.adopt(self.connection.program.processes)
        return has_died

    def describe_changes(self, plan: AcpPlan) -> ProcessChanges:
        """Compare the running process with one that would start now, from this plan."""
        connection = self.connection
        has_new_settings = (
            connection.has_outdated_sandbox()
            or connection.script.is_outdated()
            or connection.plan != plan
            or self.session.lacks_available_server()
        )
        return ProcessChanges(
            has_died=self.has_died(),
            has_lost_directory=connection.directory_id != self.workplace.identify_directory(),
            has_terminal_messages=self.session.ends_in_terminal(),
            has_lost_server=self.processes.has_ended_server,
            has_new_settings=has_new_settings,
        )

    def read_update(self, session_id: object, update: dict[str, Any]) -> None:
        """Pass a `session/update` to the session or to the machine. Count any replay."""
        session = self.session
        vendor = self.connection.vendor
        if has_mark(update, Mark.MODE_FALLBACK) and session.settings.reports_fallback:
            return  # every new process would repeat it
        is_ours = session_id == session.id
        if of_child := vendor.translate_child_update(session_id, update):
            update = of_child
            is_ours = True
        if is_ours:
            update = vendor.translate_update(update)
            self.connection.signs.update(update)
            self.plan_modes.observe(update)
        kind = str(update.get("sessionUpdate"))
        if kind == "available_commands_update":  # it may precede the session's id
            session.commands.update(update.get("availableCommands"))
        elif not is_ours:
            if kind.endswith(("_chunk", "tool_call")):
                session.replayed += 1
        elif kind in ("current_mode_update", "config_option_update"):
            session.settings.selectors.apply(update)
        elif kind == "usage_update":
            session.add_usage(update)
            self.driver.feed(self._describe_usage(update))
        else:
            self.driver.feed(self._describe_update(kind, update))

    def read_signs(self, session_id: object, signs: list[Sign]) -> None:
        if signs and session_id == self.session.id:
            self.driver.feed(events.SignsArrived(self.prepare_signs(signs)))

    def prepare_signs(self, signs: Sequence[Sign]) -> list[Sign]:
        """Keep secrets out of their texts, and keep a provider's code for the error's notice."""
        prepared: list[Sign] = []
        for sign in signs:
            if isinstance(sign, TurnFailed):
                self.connection.signs.provider_code = sign.code
            if isinstance(sign, Started) and sign.text:
                prepared.append(sign._replace(text=self.log.summarise_text(sign.text)))
            else:
                prepared.append(sign)
        return prepared

    def _describe_usage(self, update: dict[str, Any]) -> events.UsageArrived:
        return events.UsageArrived(
            signs=self.prepare_signs(self.connection.vendor.read_work(update)),
            ends_own_cycle=has_mark(update, Mark.OWN_CYCLE_END),
            has_cost="cost" in update,
            has_answer=self.replies.current.transcript.has_answer,
        )

    def _describe_update(self, kind: str, update: dict[str, Any]) -> events.UpdateArrived:
        call = None
        if kind in ("tool_call", "tool_call_update"):
            call = CallUpdate(
                id=str(update.get("toolCallId")),
                facts=self.log.summarise(update),
                command=tool_calls.read_command(update),
                is_start=kind == "tool_call",
                status=str(update.get("status") or ""),
                exit_status=_read_exit_status(update),
                is_subagents=has_mark(update, Mark.SUBAGENT),
            )
        return events.UpdateArrived(
            update=update,
            kind=kind,
            call=call,
            signs=self.prepare_signs(self.connection.vendor.read_work(update)),
            is_output=not self.driver.state.request.is_running and late_output.is_output(update),
            is_delegation=has_mark(update, Mark.DELEGATION),
        )

    def _describe_question(self) -> OpenQuestion | None:
        question = self.replies.questions.shown
        if question is None:
            return None
        pending = question.permission
        return OpenQuestion(
            expires_at_s=question.expires_at_s,
            is_late=question.late,
            is_requests=question.is_requests,
            is_async=is_async(pending),
            outlives_prompt=pending.outlives_prompt and not pending.allowed.done(),
        )


def _read_exit_status(update: Mapping[str, Any]) -> int | None:
    match update:
        case {"_meta": {"terminal_exit": {"exit_code": int(status)}}} if status >= 0:
            return status
        case {"rawOutput": {"exit_code": int(status)}} if status >= 0:
            return status
    return None
