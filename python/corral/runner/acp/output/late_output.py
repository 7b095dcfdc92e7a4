"""Collect what an ACP agent does between turns, and post it as messages of their own.

ACP does not mark the end of such output, so a message ends when the agent falls silent, unless
its vendor has a mark for that.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from corral.core.clock import mono_s
from corral.runner.acp.output.background import Background
from corral.runner.acp.output.transcript import Transcript
from corral.runner.acp.work.account import WorkAccount
from corral.runner.acp.work.endings import describe_endings
from corral.runner.acp.work.items import Item, Origin, describe_lost
from corral.runner.protocol.late import RateLimit, Route
from corral.runner.protocol.messages import Late, PrepareRequest, RunOutcome, RunResult
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.outcome import notice, with_attachments
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.storage.spool import Spool
from corral.runner.vendors.default import Mark
from corral.runner.vendors.registry import find_vendor, has_mark

QUIET_S = 3.0
LONG_QUIET_S = 15.0  # if the end will be marked, or the text may have stopped inside a secret
MESSAGE_MAX_S = 300.0
PROMPT_DELAY_MAX_S = 15.0  # for a message in progress to end
REPORT_GRACE_S = 30.0  # after its last command has ended, for the agent to react
SILENT_TURNS_MAX_S = 15.0  # the producer then hears of them, so that it can check its limits

_OUTPUT_KINDS = ("agent_message_chunk", "agent_thought_chunk", "tool_call", "tool_call_update")


def is_output(update: Mapping[str, Any]) -> bool:
    return update.get("sessionUpdate") in _OUTPUT_KINDS and not has_mark(update, Mark.NO_OUTPUT)


class LateOutput:
    """One agent process's work outside its turns. It does nothing until `start` is called.

    While there is such work, the spool has a reserved notice that it was stopped. Times are on
    the monotonic clock.
    """

    def __init__(
        self,
        plan: AcpPlan,
        spool: Spool,
        new_transcript: Callable[[], Transcript],
        take_cost_micros: Callable[[], int],
        account: WorkAccount | None = None,
    ) -> None:
        self._account = account or WorkAccount()
        self._take_cost_micros = take_cost_micros
        self._plan = plan
        self._spool = spool
        self._new_transcript = new_transcript
        self.transcript = new_transcript()
        self.turn_ended_s = 0.0
        self.complete_message: Callable[[Transcript], None] = lambda _: None
        self._is_enabled = False
        self._marks_end = False
        self._route = Route()
        self._after_turn = ""
        self._after_attempt = 0
        self.held_failure: RunResult | None = None  # of its own turn; it follows the next reply
        self.has_failed = False  # a turn has, and only commands have followed it
        self._posted_s = 0.0
        self._failure = ("", 0)  # the cause of the last post, if that was a failure
        self._rate = RateLimit(plan.late_per_hour_max)
        self._reserved: Path | None = None
        self._reserved_result: RunResult | None = None
        self._began_s: float | None = None  # of the message in progress
        self._ignores_updates = False
        self._timer: asyncio.TimerHandle | None = None
        self._silent = asyncio.Event()
        self._silent.set()

    @property
    def enabled(self) -> bool:
        return self._is_enabled

    @property
    def starter(self) -> bytes | None:
        """Whose request started the work, as far as is known."""
        return self._account.starter.sender

    @property
    def idle_s(self) -> float:
        """The time since the last turn."""
        return mono_s() - self.turn_ended_s

    @property
    def working(self) -> bool:
        """Whether the agent is writing, or has tools or commands running, as of the last scan."""
        return self.enabled and (self._account.is_working or self._began_s is not None)

    @property
    def _has_work_to_lose(self) -> bool:
        """Whether a kill would cost work, a report on it, or text that is not posted yet."""
        is_writing = self.transcript.has_output or not self._silent.is_set()
        account = self._account
        return self.working and (account.has_running_work or account.owes_report or is_writing)

    @property
    def may_change_files(self) -> bool:
        """Like `working`, without the time that the agent gets to react to a command's end."""
        return self.enabled and (self._account.may_change_files or self._began_s is not None)

    def start(
        self, background: Background | None, agent_name: str, request: PrepareRequest
    ) -> None:
        """Call it before the first prompt. Earlier output is the replay of a loaded session."""
        if background is not None:  # release 0.3's callers have no account
            self._account.processes = background.processes
        self._is_enabled = True
        self._marks_end = find_vendor(agent_name).marks_own_cycles
        self._account.starter = Origin(request.sender)
        self.follow(request)

    def follow(self, request: PrepareRequest) -> None:
        """Place further output after this turn. It goes to the starter's latest turn."""
        if request.sender == self.starter:
            self._route = Route(request.sender, request.channel, request.thread)
        self._after_turn = request.turn
        self._after_attempt = request.attempt
        self.turn_ended_s = mono_s()
        if self.held_failure is not None:
            self.post(self._spool.new_id(), self.held_failure)
            self.held_failure = None

    def begin_prompt(self, sender: bytes | None, task: str = "") -> None:
        """Raises `OSError`."""
        has_older_work = self.working
        self._failure = ("", 0)
        self._account.begin_prompt(sender, task)
        if not has_older_work:
            self._account.starter = self._account.prompter

    def end_prompt(self, transcript: Transcript) -> None:
        """Take over from a prompt. The agent has had the chance to report on earlier work."""
        account = self._account
        self.transcript.adopt_tool_calls(transcript)
        account.end_prompt()
        self.update_reservation()
        # Older work stays its starter's, unless this prompt has left work of its own.
        if any(item.origin is account.prompter for item in account.items):
            account.starter = account.prompter

    def begin_wake(self, origin: Origin, request: PrepareRequest) -> Item:
        """Send further output to this request's sender, and return the turn that begins."""
        self.flush()
        self._route = Route(request.sender, request.channel, request.thread)
        turn = self._account.begin_wake(origin)
        self.update_reservation()
        return turn

    def end_wake(self, turn: Item) -> None:
        self._account.end_wake(turn)
        self.flush()
        if self._account.unreported_turns and not self.has_failed:
            self.post_nothing()
        self.update_reservation()

    def post_ending(self, text: str, request: PrepareRequest | None) -> None:
        """Tell the sender of the request, if that is known, that its work has ended."""
        route = self._route
        if request is not None:
            self._route = Route(request.sender, request.channel, request.thread)
        self._store(self._spool.new_id(), self._build_reply(text))
        self._route = route
        self.update_reservation()

    def report_silent_turns(self) -> None:
        """Budgets and access are checked at each post, so silent turns post nothing visible."""
        is_due = mono_s() >= self._posted_s + SILENT_TURNS_MAX_S
        if is_due and self._account.unreported_turns > 1:  # the newest may yet post
            self.post_nothing()

    def post_failure(self, error: str, failure: RunResult) -> None:
        """Post a notice in place of the `error` that the agent wrote. A repeat is left out."""
        self.transcript.remove_ending(error)
        self.flush()
        if (failure.failure.kind, failure.failure.resets_at_ms) != self._failure:
            self.post(self._spool.new_id(), failure)

    def post_stop(self, item: Item, reason: str) -> None:
        """Post the notice that the runner has ended one piece of the work."""
        if self.enabled:
            stop = notice(RunOutcome.BACKGROUND_STOPPED, reason)
            self.post(self._spool.new_id(), replace(stop, work=describe_lost([item]).encode()))

    def review(self) -> None:
        """Look for background commands. Call it only between turns."""
        self._account.scan(REPORT_GRACE_S)
        self.update_reservation()

    def ignore_updates(self) -> None:
        """Keep the output so far, but add nothing to it before `close`."""
        self._ignores_updates = True

    def update(self, update: dict[str, Any]) -> None:
        """Apply a `session/update` that belongs to no prompt."""
        if self._ignores_updates:
            return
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
        patient = self._marks_end or self.transcript.may_end_in_secret
        quiet_s = LONG_QUIET_S if patient else QUIET_S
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
        self._account.scan(0.0 if finished.has_answer else REPORT_GRACE_S)
        if finished.has_answer and not self._account.vendor.reports_all_calls:
            self._account.endings.take()  # an unknown agent may have woken itself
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
        if result.outcome == RunOutcome.AGENT_ERROR:
            self.has_failed = True
        self._failure = (result.failure.kind, result.failure.resets_at_ms)
        self._store(turn, result)

    def _store(self, turn: str, result: RunResult) -> None:
        """The last output of the work replaces the reserved notice."""
        self._posted_s = mono_s()
        result = replace(result, cost_micros=self._take_cost_micros())
        if result.outcome == RunOutcome.COMPLETED:
            result = replace(result, own_turns=self._account.unreported_turns)
            self._account.unreported_turns = 0
        replaced = None
        if not self._has_work_to_lose:
            replaced = self._reserved
            self._reserved = None
        self._spool.add(self._build_event(turn, result), replaced)

    def has_open_work(self) -> bool:
        """Like `working`, without the time to react to a process on which no report is owed."""
        if not self.working:
            return False
        account = self._account
        account.scan(math.inf)
        is_writing = self._began_s is not None
        return is_writing or bool(account.list_unreported()) or self._has_work_to_lose

    def would_interrupt(self, *, exited: bool) -> bool:
        """Whether the agent's end loses work. If it has exited, its commands were killed too."""
        account = self._account
        account.scan(math.inf)
        if not self.working:
            return False
        if account.has_running_work or (self._marks_end and not self._silent.is_set()):
            return True
        return account.owes_report and (exited or not self.transcript.has_answer)

    def close(self, stopped_because: str = "") -> None:
        """Post what is left and, given a reason, the notice that work was stopped."""
        if not self.enabled:
            return
        self._is_enabled = False
        reserved = None
        if stopped_because:
            reserved = self._reserved
            self._reserved = None
        self.flush()
        if ended := self._account.endings.take():
            self.post_ending(describe_endings(ended), None)
        self.update_reservation()
        if stopped_because:
            stop = self._describe_stop(stopped_because)
            self._spool.add(self._build_event(self._spool.new_id(), stop), reserved)

    def update_reservation(self) -> None:
        """Keep the notice that a kill would leave true."""
        ended = self._account.endings.items
        if self._has_work_to_lose:
            self._reserve(self._describe_stop("the runner was restarted"))
        elif self.enabled and ended:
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

    def _describe_stop(self, reason: str) -> RunResult:
        work = describe_lost([*self._account.list_background(), *self._account.endings.items])
        return replace(notice(RunOutcome.BACKGROUND_STOPPED, reason), work=work.encode())

    def _build_reply(self, text: str) -> RunResult:
        cut = text.encode(errors="replace")[: self._plan.output.reply_max_bytes]
        return RunResult(RunOutcome.COMPLETED, cut.decode(errors="ignore").encode(), "", went=True)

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
