"""Perform the effects that concern the agent: requests to it, and signals to its processes."""

import asyncio
import contextlib
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from corral.runner.acp.connection import Connection
from corral.runner.acp.driver import Driver
from corral.runner.acp.errors import add_progress, allow_retry
from corral.runner.acp.machine import effects, events, process_trees
from corral.runner.acp.machine.events import CancelScope, Event
from corral.runner.acp.machine.items import Command, Item, ReportedItem
from corral.runner.acp.machine.state import OwnPrompt, Request
from corral.runner.acp.prompt import Prompt
from corral.runner.acp.replies import Replies
from corral.runner.acp.session import unfinished_tasks
from corral.runner.acp.session.live_session import Session
from corral.runner.acp.work.descriptions import ENDINGS_NOTE, describe_endings
from corral.runner.acp.work.request_processes import RequestProcesses
from corral.runner.acp.work.work_log import WorkLog
from corral.runner.protocol.messages import PrepareRequest, RunResult
from corral.runner.replies.outcome import AgentError, add_facts
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.supervision import termination
from corral.runner.supervision.process_table import Process, Table
from corral.runner.supervision.processes import read_arguments
from corral.runner.tasks import report_errors

CANCEL_GRACE_S = 3.0
COST_DELAY_MAX_S = 1.0  # for an agent that reports a cancelled prompt's cost after its response
SUBAGENT_GRACE_S = 2.0  # for the agent to confirm a subagent's stop
SUBAGENT_POLL_S = 0.02
REPORT: Final = (
    f"{ENDINGS_NOTE} Check the result, and do what you had planned to do then, such as report on "
    f"it. Repeat no finished step. If you have dealt with it already, reply only {QUIET_REPLY}."
)
STOP_NOTE: Final = (
    f"{unfinished_tasks.NOTE} Your other background work and timers still apply. "
    f"Use no tool now, and reply only {QUIET_REPLY}."
)


class AgentControl:
    """One conversation's requests and signals to its agent, apart from a person's prompts."""

    def __init__(
        self,
        *,
        driver: Driver,
        connection: Connection,
        session: Session,
        processes: RequestProcesses,
        replies: Replies,
        log: WorkLog,
    ) -> None:
        self._driver = driver
        self._connection = connection
        self._session = session
        self._processes = processes
        self._replies = replies
        self._log = log
        self._own_prompt: asyncio.Task[None] | None = None
        self._interruption: asyncio.Task[None] | None = None

    def perform(self, effect: effects.AgentEffect) -> Event | None:
        match effect:
            case effects.CountReplay():
                self._session.replayed += 1
            case effects.NameCommand(item, pid):
                text = self._log.summarise_text(" ".join(read_arguments(pid)))
                return events.CommandNamed(item, text)
            case effects.ClaimProcesses(keys):
                self._processes.add_to_request(keys)
            case effects.ExplainError(error, task):
                return events.FailureExplained(self._explain_error(error, task))
            case effects.CheckReviews():
                if review_error := self._connection.signs.take_review_error():
                    return events.ReviewFailed(review_error)
            case effects.DiscardReviews():
                self._connection.signs.reviews.take_failure()
            case effects.CheckEndings(ended):
                unread = [item for item in ended if not self._has_read(item)]
                return events.EndingsChecked(unread, self._session.ends_in_terminal())
            case effects.StartReport(turn, ended, request):
                text = REPORT.format(ended=describe_endings(ended))
                report = self._send_report(turn, request, text)
                self._own_prompt = report_errors(asyncio.create_task(report))
            case effects.StartStopNote(request):
                self._own_prompt = report_errors(asyncio.create_task(self._send_stop_note(request)))
            case effects.InterruptTurn():
                self._interruption = report_errors(asyncio.create_task(self.cancel_turn()))
            case effects.ExpectCost():
                self._session.cost_reported.clear()
            case effects.KillProgram():
                self._kill_program()
        return None

    async def perform_slow(self, effect: effects.SlowEffect) -> Event | None:
        match effect:
            case effects.ClearGoal(cancels_turn):
                return await self._clear_goal(cancels_turn=cancels_turn)
            case effects.CancelSubagents(items):
                await self._cancel_subagents(items)
            case effects.CancelTurn():
                await self.cancel_turn()
            case effects.CancelPrompt(cancel):
                await self._cancel_prompt(cancel.scope)
                return events.CancelSent(cancel, self._processes.has_ended_any)
            case effects.AwaitPrompt():
                if task := self._replies.current.task:
                    await asyncio.wait([task], timeout=CANCEL_GRACE_S)
            case effects.AwaitCost():
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(self._session.cost_reported.wait(), COST_DELAY_MAX_S)
            case effects.EndRequestCommands():
                await self._processes.end_request()
            case effects.EndCommands(items):
                await self._processes.end_commands(lambda table: list_processes(items, table))
            case effects.KillAllWork(has_goal):
                await self._kill_all_work(has_goal=has_goal)
        return None

    async def cancel_turn(self) -> None:
        with contextlib.suppress(OSError):
            await self._connection.cancel_turn(self._session.id)

    async def end_own_prompt(self) -> None:
        """End a prompt of the runner's own, because a session takes one prompt at a time."""
        task = self._own_prompt
        if task is None or task.done() or not isinstance(self._driver.state.agent, OwnPrompt):
            return
        await self.cancel_turn()
        await asyncio.wait([task], timeout=CANCEL_GRACE_S)
        task.cancel()
        await asyncio.wait([task])

    async def _send_report(self, turn: Item, request: PrepareRequest, text: str) -> None:
        error = None
        try:
            if not turn.is_stopped:
                error = await self._send_own_prompt(request, text)
        finally:
            self._driver.feed(events.ReportEnded(error))

    async def _send_stop_note(self, request: PrepareRequest) -> None:
        try:
            await self._send_own_prompt(request, STOP_NOTE)
        finally:
            self._driver.feed(events.StopNoteEnded())

    async def _send_own_prompt(self, request: PrepareRequest, text: str) -> AgentError | None:
        status = Request(sender=request.sender, chat=request.origin)
        prompt = Prompt(self._replies.late.transcript, status)
        plain = replace(request, chat=None)  # without the notes about a person's message
        try:
            await self._session.send_prompt(prompt, plain, text.encode(errors="replace"))
        except AgentError as error:
            return error
        except OSError:
            pass  # the agent is gone, which has its own notice
        return None

    def _has_read(self, item: Item) -> bool:
        return isinstance(item, Command) and self._session.has_read(item.call_id)

    def _explain_error(self, error: str | AgentError, task: str) -> RunResult:
        if isinstance(error, str):
            error = self._connection.read_error(error)
        result = replace(error.build_notice(), stderr_tail=error.diagnosis.encode(errors="replace"))
        result = add_progress(result, has_ended_call=self._log.has_progress)
        result = add_facts(result, task=task)
        return allow_retry(result) if self._connection.plan.auto_continue else result

    async def _clear_goal(self, *, cancels_turn: bool) -> Event | None:
        if not (self._session.id and await self._connection.end_goal(self._session.id)):
            return None
        if cancels_turn:
            await self.cancel_turn()
        return events.GoalCleared()

    async def _cancel_subagents(self, items: Sequence[ReportedItem]) -> None:
        inventory = self._driver.state.inventory
        with contextlib.suppress(OSError):  # includes the timeout
            async with asyncio.timeout(SUBAGENT_GRACE_S):
                for item in items:
                    await self._connection.cancel_turn(item.sign.key)
                while any(item in inventory.items for item in items):  # noqa: ASYNC110
                    await asyncio.sleep(SUBAGENT_POLL_S)

    async def _cancel_prompt(self, scope: CancelScope) -> None:
        if scope is CancelScope.REQUEST:
            with self._processes.suspend_parents():
                await self._ask_agent_to_stop()
                await self._processes.end_request()
        else:
            await self._ask_agent_to_stop()

    async def _ask_agent_to_stop(self) -> None:
        if self._replies.current.is_running:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CANCEL_GRACE_S):
                    await self.cancel_turn()
        self._replies.questions.cancel_pending()

    def _kill_program(self) -> None:
        if self._own_prompt is not None:  # its error would pass for the death of the whole agent
            self._own_prompt.cancel()
        self._connection.program.kill()

    async def _kill_all_work(self, *, has_goal: bool) -> None:
        if has_goal:
            await self._connection.end_goal(self._session.id)
        program = self._connection.program
        with termination.suspend(program.processes):
            await self._processes.end_commands()
            program.kill()


def list_processes(items: Sequence[Command], table: Table) -> list[Process]:
    """Return the processes in the table that belong to these commands."""
    return [
        process
        for process in table.values()
        if any(process_trees.belongs_to(item, process, table) for item in items)
    ]
