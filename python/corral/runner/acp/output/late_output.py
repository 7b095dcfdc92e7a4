"""Collect what an ACP agent does between turns, and post it as messages of their own.

ACP does not mark the end of such output, so a message ends when the agent falls silent, unless
its vendor has a mark for that.
"""

import asyncio
import contextlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from corral.core.clock import mono_s
from corral.core.wire.costs import TaskCost
from corral.core.wire.run_facts import RunFacts
from corral.runner.acp.driver import Driver
from corral.runner.acp.machine import effects, events
from corral.runner.acp.machine.items import Item
from corral.runner.acp.machine.snapshot import Draft
from corral.runner.acp.output.transcript import Transcript
from corral.runner.acp.work.descriptions import describe_endings, describe_lost
from corral.runner.protocol.late import RateLimit, Route
from corral.runner.protocol.messages import Late, PrepareRequest, RunOutcome, RunResult
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.outcome import AgentError, notice, with_attachments
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.storage.spool import Spool
from corral.runner.vendors.default import Mark
from corral.runner.vendors.registry import has_mark

QUIET_S = 3.0
LONG_QUIET_S = 15.0  # if the end will be marked, or the text may have stopped inside a secret
MESSAGE_MAX_S = 300.0
PROMPT_DELAY_MAX_S = 15.0  # for a message in progress to end

_OUTPUT_KINDS = ("agent_message_chunk", "agent_thought_chunk", "tool_call", "tool_call_update")


def is_output(update: Mapping[str, Any]) -> bool:
    return update.get("sessionUpdate") in _OUTPUT_KINDS and not has_mark(update, Mark.NO_OUTPUT)


class LateOutput:
    """The messages that one agent process sends outside its turns.

    While it has work there, the spool has a reserved notice that the work was stopped.
    """

    def __init__(
        self,
        plan: AcpPlan,
        spool: Spool,
        new_transcript: Callable[[], Transcript],
        driver: Driver,
    ) -> None:
        self._driver = driver
        self._plan = plan
        self._spool = spool
        self._new_transcript = new_transcript
        self.transcript = new_transcript()
        self.complete_message: Callable[[Transcript], None] = lambda _: None
        self.add_cost: Callable[[RunResult], RunResult] = lambda result: result
        self._route = Route()
        self._after_turn = ""
        self._after_attempt = 0
        self._rate = RateLimit(plan.late_per_hour_max)
        self._reserved: Path | None = None
        self._reserved_result: RunResult | None = None
        self._began_s: float | None = None  # of the message in progress, on the monotonic clock
        self._timer: asyncio.TimerHandle | None = None
        self._silent = asyncio.Event()
        self._silent.set()

    @property
    def enabled(self) -> bool:
        return self._driver.state.has_late_output

    @property
    def working(self) -> bool:
        """Whether the agent is writing, or has tools or commands running, as of the last scan."""
        return self._driver.look().has_background_work

    def describe_draft(self) -> Draft | None:
        if self._began_s is None:
            return None
        transcript = self.transcript
        return Draft(not self._silent.is_set(), transcript.has_output, transcript.has_answer)

    def follow(self, request: PrepareRequest) -> None:
        """Place further output after this turn. It goes to the starter's latest turn."""
        if request.sender == self._driver.state.background_origin.sender:
            self._route = _find_route(request)
        self._after_turn = request.turn
        self._after_attempt = request.attempt
        self._driver.feed(events.TurnEnded())

    def perform(self, effect: effects.QuickEffect) -> None:
        """Perform an effect if it is about late output."""
        match effect:
            case effects.AddToMessage(update):
                self.update(update)
            case effects.AddNotice(update):
                self.transcript.update(update)
            case effects.DropEcho(error):
                self._drop_echo(error)
            case effects.EndMessage():
                self.end_message()
            case effects.FlushMessage():
                self.flush()
            case effects.PostQuietReply():
                self.post_nothing()
            case effects.PostNotice(result):
                self.post(self._spool.new_id(), result)
            case effects.PostEndings(ended, request, remark):
                text = f"{describe_endings(ended)} {remark}".strip()
                self._post_to(request, self._build_reply(text))
            case effects.RouteOutput(request):
                self._route = _find_route(request)
            case effects.UpdateKillNotice():
                self.update_reservation()

    def _drop_echo(self, error: str | AgentError) -> None:
        if isinstance(error, str):
            self.transcript.remove_ending(error)
            return
        written = self.transcript.text.decode(errors="replace").strip().rpartition("\n\n")[2]
        if written in error.diagnosis:
            self.transcript.remove_ending(written)

    def _post_to(self, request: PrepareRequest | None, result: RunResult) -> None:
        """Post a note of the runner's to the sender of the request, if that is known."""
        route = self._route
        if request is not None:
            self._route = _find_route(request)
        self._store(self._spool.new_id(), result)
        self._route = route
        self.update_reservation()

    def reserve_for(self, request: PrepareRequest | None, result: RunResult) -> Path:
        """Store a notice for the request's sender. Only the next runner would send it."""
        return self._spool.reserve(self._build_event_for(request, result))

    def post_for(
        self, request: PrepareRequest | None, result: RunResult, reserved: Path | None
    ) -> None:
        """Post a notice to the request's sender, in place of the one that was `reserved`."""
        self._spool.add(self._build_event_for(request, self.add_cost(result)), reserved)

    def post_nothing_for(self, request: PrepareRequest) -> None:
        """Like `post_nothing`, to the request's sender. It is shown if it gets a push's line."""
        self._spool.add(self._build_event_for(request, self._build_reply(QUIET_REPLY)))

    def post_cost(self, cost: TaskCost, request: PrepareRequest | None) -> None:
        """Post a task's total alone. It is no message, and no turn of the agent's."""
        result = replace(self._build_reply(QUIET_REPLY), task_cost=cost)
        result = result.with_facts(RunFacts(is_cost_report=True))
        self._spool.add(self._build_event_for(request, result))

    def post_stop(self, item: Item, reason: str) -> None:
        """Post the notice that the runner has ended one piece of the work."""
        if self.enabled:
            self.post(self._spool.new_id(), _describe_stop([item], reason))

    def update(self, update: dict[str, Any]) -> None:
        """Apply a `session/update` that belongs to no prompt."""
        self.transcript.update(update)
        kind = update.get("sessionUpdate")
        if kind != "tool_call_update" and not has_mark(update, Mark.SUBAGENT):
            self._silent.clear()
        self.touch()

    def touch(self) -> None:
        """Note activity, and schedule the end of the message."""
        now_s = mono_s()
        self._began_s = self._began_s or now_s
        self.update_reservation()
        marks_end = self._driver.state.traits.starts_own_turns
        is_patient = marks_end or self.transcript.may_end_in_secret
        quiet_s = LONG_QUIET_S if is_patient else QUIET_S
        self._end_after(min(quiet_s, self._began_s + MESSAGE_MAX_S - now_s))

    def end_message(self) -> None:
        """Above the rate limit, the message's text waits and joins the next one."""
        self._silent.set()
        if delay_s := self._rate.delay_s(mono_s()):
            self._end_after(delay_s)
        else:
            self.flush()

    def flush(self) -> None:
        """Post the text and files so far."""
        if self._timer is not None:
            self._timer.cancel()
        self._silent.set()
        if self._began_s is None:
            return
        finished = self.transcript
        self.transcript = self._new_transcript()
        self._began_s = None
        self.transcript.adopt_tool_calls(finished)
        self._driver.feed(events.MessageEnded(finished.has_answer))
        self.post_transcript(finished)
        self.update_reservation()

    async def wait_until_silent(self) -> None:
        """Let a message in progress end, so that it does not become part of the next reply."""
        if not self._silent.is_set():
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._silent.wait(), PROMPT_DELAY_MAX_S)

    def post_transcript(self, transcript: Transcript) -> None:
        transcript.reload_secrets()
        if transcript.has_answer:
            self.complete_message(transcript)
        text, files = transcript.build_reply()
        result = RunResult(RunOutcome.COMPLETED, text.strip(), "", went=True)
        result = with_attachments(self._plan.output, result, files)
        if not result.blank:
            self.post(self._spool.new_id(), result)

    def post_nothing(self) -> None:
        """Post the reply that a producer does not show, so that it carries the cost so far."""
        result = RunResult(RunOutcome.COMPLETED, QUIET_REPLY.encode(), "", went=True)
        self._store(self._spool.new_id(), result)

    def post(self, turn: str, result: RunResult) -> None:
        self._rate.record(mono_s())
        self._store(turn, result, is_message=True)

    def _store(self, turn: str, result: RunResult, *, is_message: bool = False) -> None:
        """The last output of the work replaces the reserved notice."""
        state = self._driver.state
        result = self.add_cost(result)
        if result.outcome == RunOutcome.COMPLETED:
            result = result.with_facts(RunFacts(own_turns=state.unreported_turns))
        self._driver.feed(events.OutputStored(result, is_message))
        replaced = None
        if not state.has_work_to_lose:
            replaced = self._reserved
            self._reserved = None
        self._spool.add(self._build_event(turn, result), replaced)

    def would_interrupt(self, *, exited: bool) -> bool:
        """Whether the agent's end loses work. If it has exited, its commands were killed too."""
        return self._driver.scan().would_interrupt(has_exited=exited)

    def close(self, stopped_because: str = "") -> None:
        """Post what is left and, given a reason, the notice that work was stopped."""
        if not self.enabled:
            return
        reserved = None
        if stopped_because:
            reserved = self._reserved
            self._reserved = None
        self._driver.feed(events.ProcessesClosed())
        if stopped_because:
            stop = _describe_stop(self._driver.state.background, stopped_because)
            self._spool.add(self._build_event(self._spool.new_id(), stop), reserved)

    def update_reservation(self) -> None:
        """Keep the notice that a kill would leave true."""
        state = self._driver.look()
        ended = state.inventory.endings.items
        if state.has_work_to_lose:
            self._reserve(_describe_stop([*state.background, *ended], "the runner was restarted"))
        elif state.has_late_output and ended:
            self._reserve(self._build_reply(describe_endings(ended)))
        elif self._reserved is not None:
            self._spool.discard(self._reserved)
            self._reserved = None

    def _reserve(self, result: RunResult) -> None:
        if self._reserved is None or result != self._reserved_result:
            event = self._build_event(self._spool.new_id(), result)
            self._reserved = self._spool.reserve(event, self._reserved)
            self._reserved_result = result

    def _end_after(self, delay_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(delay_s, self.end_message)

    def _build_reply(self, text: str) -> RunResult:
        cut = text.encode(errors="replace")[: self._plan.output.reply_max_bytes]
        return RunResult(RunOutcome.COMPLETED, cut.decode(errors="ignore").encode(), "", went=True)

    def _build_event_for(self, request: PrepareRequest | None, result: RunResult) -> Late:
        event = self._build_event(self._spool.new_id(), result)
        if request is None:
            return event
        return replace(event, sender=request.sender, channel=request.channel, thread=request.thread)

    def _build_event(self, turn: str, result: RunResult) -> Late:
        return Late(
            turn=turn,
            result=result,
            after=self._after_turn,
            after_attempt=self._after_attempt,
            sender=self._route.sender,
            channel=self._route.channel,
            thread=self._route.thread,
        )


def _find_route(request: PrepareRequest) -> Route:
    return Route(request.sender, request.channel, request.thread)


def _describe_stop(items: Sequence[Item], reason: str) -> RunResult:
    stop = notice(RunOutcome.BACKGROUND_STOPPED, reason)
    return replace(stop, work=describe_lost(items).encode())
