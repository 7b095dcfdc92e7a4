"""Tell the chat what an agent's signs mean for it: a failed turn, or a timer that will not fire."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from corral.core.clock import wall_ms
from corral.core.wire.work import WorkKind
from corral.runner.acp.connection import Connection
from corral.runner.acp.errors import add_progress, allow_retry
from corral.runner.acp.output.late_output import LateOutput
from corral.runner.acp.prompt import Prompt
from corral.runner.acp.session import unfinished_tasks
from corral.runner.acp.work.account import WorkAccount
from corral.runner.acp.work.record import SCHEDULES
from corral.runner.acp.workplace import Workplace
from corral.runner.protocol.messages import RunResult
from corral.runner.replies.markdown import format_duration
from corral.runner.replies.outcome import AgentError, add_facts
from corral.runner.vendors.work_signs import Sign, Started, Turn, TurnFailed

USE_SCHEDULES = "Use `!schedule` for later work."


@dataclass(frozen=True, slots=True)
class Reactions:
    connection: Connection
    account: WorkAccount
    late: LateOutput
    workplace: Workplace

    def react(self, signs: Sequence[Sign], prompt: Prompt) -> None:
        """Call it once the account and the transcripts have the message."""
        is_late = self.late.enabled and not prompt.is_running
        for sign in signs:
            if isinstance(sign, TurnFailed):
                self.connection.signs.provider_code = sign.code
            elif is_late and sign in (Turn.STARTED, Turn.ENDED):
                prompt.is_end_reported = True
            match sign:
                case Started(kind=WorkKind.TIMER):
                    self._check_timer(sign, prompt)
                case TurnFailed(error, is_own=False) if prompt.expects_failure:
                    prompt.is_end_reported = True  # the request's own notice says it
                    self.late.transcript.remove_ending(error)
                case TurnFailed(error) if is_late:
                    self.connection.signs.reviews.take_failure()  # one notice is enough
                    unfinished_tasks.store_task(self.workplace.channel, self.account.cause.task)
                    self.late.post_failure(error, self._build_failure(error))
                case TurnFailed(error, is_own=True) if self.late.enabled:
                    prompt.transcript.remove_ending(error)
                    self.late.held_failure = self._build_failure(error)
                case Turn.STARTED if is_late:
                    self.late.report_silent_turns()
                case Turn.ENDED if is_late and self.connection.vendor.marks_own_cycles:
                    self.late.end_message()
        if is_late and Turn.ENDED in signs:
            self._report_review_error()
        if is_late:
            self.late.update_reservation()

    def post_error(self, error: AgentError) -> None:
        """Post the notice of a wake that has failed."""
        written = self.late.transcript.text.decode(errors="replace").strip().rpartition("\n\n")[2]
        echo = written if written in error.diagnosis else ""
        self.late.post_failure(echo, self._describe_error(error))

    def _report_review_error(self) -> None:
        if error := self.connection.signs.take_review_error():
            unfinished_tasks.store_task(self.workplace.channel, self.account.cause.task)
            self.late.post_failure("", self._describe_error(error))

    def _check_timer(self, timer: Started, prompt: Prompt) -> None:
        limit_s = self.connection.plan.background_timeout_s
        if not self.connection.has_timers:
            because = "timers are off in this conversation"
            self.account.remove(self.account.list_items(WorkKind.TIMER))
        elif timer.due_ms > wall_ms() + self._find_time_left_s(prompt) * 1000:
            because = f"background work ends {format_duration(limit_s)} after the last request"
        else:
            return
        sentence = f"timer will not fire, because {because}."
        self.workplace.add_note(f"Note from the chat system: your {sentence} {SCHEDULES}")
        transcript = prompt.transcript if prompt.is_running else self.late.transcript
        transcript.note(f"The agent's {sentence} {USE_SCHEDULES}")

    def _find_time_left_s(self, prompt: Prompt) -> float:
        limit_s = self.connection.plan.background_timeout_s
        return limit_s if prompt.is_running else limit_s - self.late.idle_s

    def _build_failure(self, error: str) -> RunResult:
        return self._describe_error(self.connection.read_error(error))

    def _describe_error(self, error: AgentError) -> RunResult:
        result = replace(error.build_notice(), stderr_tail=error.diagnosis.encode(errors="replace"))
        result = add_progress(result, has_ended_call=self.account.log.has_progress)
        result = add_facts(result, task=self.account.cause.task)
        return allow_retry(result) if self.connection.plan.auto_continue else result
