"""Add the line about pushes to the messages that no running turn sends."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from corral.core.wire import run_facts
from corral.runner.acp.work.work_log import WorkStore
from corral.runner.protocol.messages import Late, RunOutcome, RunResult, RunState
from corral.runner.protocol.names import session_id
from corral.runner.storage.directories import Channel
from corral.runner.tasks import report_errors

if TYPE_CHECKING:
    from corral.runner.forge.push_reports import PushReports


class PushLines:
    """The pushes in one source's late output, and in the turns that a dead runner has left."""

    def __init__(
        self,
        agent: str,
        source: str,
        pushes: PushReports | None,
        work: WorkStore,
        find_channel: Callable[[str], Channel],
    ) -> None:
        self._agent = agent
        self._source = source
        self._pushes = pushes
        self._work = work
        self._find_channel = find_channel
        self._tasks: set[asyncio.Task[None]] = set()

    def send_lost_state(
        self, state: RunState, send: Callable[[RunState], None], *, is_stop: bool
    ) -> None:
        """Send the state of a dead runner's turn, with what it has pushed.

        `is_stop` means that the state confirms a stop.
        """

        async def complete() -> None:
            lost = RunResult(RunOutcome.KILLED, b"", "", went=True, failure=state.failure)
            lost = replace(lost, work=state.work, task_cost=state.task_cost)
            lost = await self._add_line(session, state.turn, lost, is_stop=is_stop)
            issue_result = run_facts.read(lost.facts).issue_result
            send(replace(state, failure=lost.failure, issue_result=issue_result))

        if session := self._work.read_session(state.turn):
            task = report_errors(asyncio.create_task(complete()))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        else:
            send(state)

    async def complete_late(self, event: Late) -> Late:
        if event.result.facts.keys() & run_facts.EVENTS:  # Corral's own words
            return event
        session = session_id(self._agent, self._source, event.channel or b"")
        return replace(event, result=await self._add_line(session, event.turn, event.result))

    async def _add_line(
        self, session: str, turn: str, result: RunResult, *, is_stop: bool = False
    ) -> RunResult:
        if self._pushes is None:
            return result
        channel = self._find_channel(session)
        return await self._pushes.add_line(channel, turn, result, is_stop=is_stop)
