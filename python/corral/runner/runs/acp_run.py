"""One turn of an ACP agent.

A permission request or a form ends the turn with an `input_required` reply while the agent waits.
The answer arrives as a new turn, which takes over the same prompt. Questions and answers are
therefore as durable as any other message.
"""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from dataclasses import replace
from functools import partial
from pathlib import PurePath
from typing import Any, NamedTuple

from corral.core import logs
from corral.core.clock import mono_s
from corral.core.crashpoints import crashpoint
from corral.core.failures import texts
from corral.core.failures.kinds import COST_STOPS, Kind, Leftover, RetryObstacle
from corral.core.text import join_paragraphs
from corral.core.wire.decisions import FORM_SUFFIX
from corral.core.wire.run_facts import RunFacts
from corral.core.wire.status_facts import StatusFacts
from corral.runner import crashpoints
from corral.runner.acp.connection import Connection
from corral.runner.acp.conversation import DENIAL_SETTLE_S, Conversation
from corral.runner.acp.errors import add_progress, allow_retry, explain_missing_program
from corral.runner.acp.machine import events, waits
from corral.runner.acp.output import retry_notes
from corral.runner.acp.questions import open_questions
from corral.runner.acp.questions.approvals import Permission
from corral.runner.acp.questions.forms import Form
from corral.runner.acp.questions.open_questions import Question
from corral.runner.acp.session.selectors import MODEL
from corral.runner.acp.session.task_terms import name_model
from corral.runner.acp.source import AcpSource
from corral.runner.protocol.messages import (
    REPLY_OUTCOMES,
    PrepareRequest,
    Progress,
    RunOutcome,
    RunPhase,
    RunResult,
)
from corral.runner.replies.choices import escape
from corral.runner.replies.outcome import (
    AgentError,
    Cause,
    add_diagnostics,
    add_facts,
    notice,
    with_attachments,
)
from corral.runner.runs.base_run import BaseRun
from corral.runner.spending.task_costs import report_running_cost
from corral.runner.supervision.agent_process import MESSAGE_MAX_BYTES
from corral.runner.tasks import report_errors

ASYNC_FORM_DELAY_S = 10.0  # for the prompt to end, so that its reply comes before the question
PROGRESS_INTERVAL_S = 1.0
PROGRESS_SLOWDOWN = 1.06  # per report
PROGRESS_INTERVAL_MAX_S = 15.0
PROGRESS_REPORTS_MAX = 6000  # enough for a day

COMPACTED = "The agent compacted the conversation."
NO_REPLY = "The agent ended without a reply."
_STOP_NOTES = {
    "max_tokens": "The agent stopped at the model's output limit. "
    "Ask it to continue, or to work in smaller parts.",
    "max_turn_requests": "The agent stopped at its limit of model requests.",
    "refusal": "The agent refused to continue.",
    "cancelled": "The agent stopped before it finished.",
}
_KEEP_TEXT = (RunOutcome.AGENT_ERROR, RunOutcome.EXIT_NONZERO, RunOutcome.TIMEOUT)


_log = logs.get("cowboy.runner")


class _Report(NamedTuple):
    """What a progress report shows."""

    text: bytes = b""
    activity: bytes = b""
    facts: bytes = b""


class AcpRun(BaseRun):
    """One turn in a conversation: a request, or the answer to its question.

    A cancel or a timeout ends the request's commands, and the agent stays if it confirms.
    After a failure the agent is gone when the run finishes, unless it has commands running.
    """

    def __init__(
        self,
        source: AcpSource,
        request: PrepareRequest,
        on_over: Callable[[], None],
        on_progress: Callable[[Progress], None],
    ) -> None:
        super().__init__(on_over)
        self._source = source
        self._plan = source.plan
        self._request = request
        self._on_progress = on_progress
        warm = source.find_conversation(request.session)
        self._own_turns_notice = waits.find_notice(warm.driver.state, request) if warm else None
        self._conversation = source.pool.claim(request)
        # The pool gives no conversation to an answer whose question has been closed.
        self._is_answer = self._conversation is None or self._conversation.question is not None
        self._is_from_corral = False  # the reply has no text of the agent's
        self._issue_note = ""  # what the look before a task's start has for the reply
        self._owes_pushes = False  # a late message must report them
        self._task: asyncio.Task[None] | None = None
        self._consultation: asyncio.Task[Any] | None = None
        if self._conversation is not None:
            if not self._is_answer:
                self._conversation.work.clear(erase=True)
            self._conversation.work.assign(source.work, request.turn)

    @property
    def is_answer(self) -> bool:
        """Whether the turn is meant for a question, and is no prompt."""
        return self._is_answer

    @property
    def conversation(self) -> Conversation | None:
        return self._conversation

    def replace_prompt(self, prompt: bytes) -> None:
        """Call before the prompt is sent."""
        self._request = replace(self._request, prompt=prompt)

    def go(self) -> None:
        self.phase = RunPhase.RUNNING
        if self._conversation is None:
            approval = (self._request.approval or b"").decode(errors="replace")
            reason = self._source.unanswered.collect(approval)
            if reason:
                self._source.work.move(approval.removesuffix(FORM_SUFFIX), self._request.turn)
            work = self._source.work.read(self._request.turn)
            self._finish(replace(notice(RunOutcome.APPROVAL_EXPIRED, reason), work=work))
        elif self._own_turns_notice is not None:
            self._conversation.work.clear()
            self._finish(self._own_turns_notice)
        else:
            self._task = report_errors(asyncio.create_task(self._run(self._conversation)))

    def end(self, cause: Cause, note: str) -> None:
        if self.ending:
            return
        self._cause = cause
        self._note = note
        if self._consultation is not None:
            self._consultation.cancel()
        if self._conversation is not None:
            self._conversation.changed.set()
        if self.phase is RunPhase.PREPARED:
            if self._conversation is not None and self._is_answer:
                self._conversation.retire()
            self._finish(notice(RunOutcome.KILLED, note, went=False))

    def _finish(self, result: RunResult | None) -> None:
        if self._conversation is not None:
            if self.phase is RunPhase.RUNNING:
                self._conversation.late.follow(self._request)
            if self._owes_pushes:  # stored before the result, so that no kill can part them
                self._conversation.late.post_nothing_for(self._request)
            self._conversation.release()
        super()._finish(result)

    async def _run(self, conversation: Conversation) -> None:
        if refusal := await self._admit(conversation):
            conversation.work.clear()
            self._finish(refusal)
            return
        exceeded = self._source.limits.watch()
        self._source.shown_notes.erase_channel(conversation.workplace.channel)
        if conversation.workplace.location.project in self._plan.forges:
            self._source.work.store_session(self._request.turn, self._request.session)
        if process := conversation.connection.process:  # a warm process has earlier turns' output
            process.stderr_bytes = 0
            process.stdout.tail = b""
        result = await self._begin(conversation)
        if result is None:
            result = await self._follow(conversation)

        obstacle = conversation.work.find_obstacle()
        conversation.work.drop_mark()
        leftovers = await self._settle_processes(conversation, result)
        await conversation.spending.settle()
        if result.failure.kind in COST_STOPS:
            result = conversation.spending.describe_stop()  # with the calls that were cut off
        is_shut_down = self._cause is Cause.STOP and result.outcome == RunOutcome.KILLED
        if is_shut_down:
            of_shutdown = conversation.recorder.history.find_obstacle(
                self._source.shutdown, is_sandboxed=conversation.connection.is_sandboxed
            )
            conversation.work.leave_mark(of_shutdown or obstacle)
        if missing := _find_missing_program(conversation.connection, result):
            result = notice(RunOutcome.START_FAILED, missing)
        elif result.outcome == RunOutcome.EXIT_NONZERO:
            result = self._explain_exit(conversation.connection)
        result = self._add_shared_cause(conversation, result)
        stdout, stderr = self._collect_output(conversation)
        result = self._complete_result(conversation, result)
        work = join_paragraphs(texts.describe_leftovers(leftovers), result.work.decode())
        result = add_facts(replace(result, work=work.encode()), leftovers=" ".join(leftovers))
        result = add_diagnostics(result, stdout, stderr, exceeded)
        if not is_shut_down:
            result = await self._add_pushes(conversation, result)
        self._finish(result)

    async def _admit(self, conversation: Conversation) -> RunResult | None:
        """Return a notice if the request's task may spend nothing."""
        spending = conversation.spending
        if (question := conversation.question) is not None:
            await spending.admit_answer(self._request, is_for_prompt=question.is_requests)
        elif self._is_answer:
            await spending.admit_answer(self._request, is_for_prompt=True)
        elif refusal := await spending.admit(self._request):
            return spending.end_turn(refusal)
        return None

    async def _add_pushes(self, conversation: Conversation, result: RunResult) -> RunResult:
        """Add the line about pushes. A stop does not wait for the forge, and ends such a wait."""
        pushes = self._source.pushes
        if pushes is None:
            return result
        channel = conversation.workplace.channel
        turn = self._request.turn
        add_line = partial(
            pushes.add_line, channel, turn, result, is_from_corral=self._is_from_corral
        )
        is_stopped = self.ending or result.failure.kind in COST_STOPS
        if not is_stopped and (completed := await self._consult(add_line())):
            return completed
        if conversation.late.enabled and (bare := pushes.postpone_line(channel, turn, result)):
            self._owes_pushes = True
            return bare
        return await add_line(is_stop=True)

    def _collect_output(self, conversation: Conversation) -> tuple[bytes, bytes]:
        """Return the ends of the agent's stdout and stderr, for the operator."""
        stdout = stderr = b""
        if process := conversation.connection.process:
            stdout = process.stdout.tail
            stderr = process.stderr_tail
            self.stderr_bytes = process.stderr_bytes
        if isinstance(conversation.current.result, AgentError):
            stderr += conversation.current.result.diagnosis.encode(errors="replace")
        return stdout, stderr

    def _complete_result(self, conversation: Conversation, result: RunResult) -> RunResult:
        """Add the cost, and what a failed turn has written and done."""
        prompt = conversation.current
        if result.outcome in _KEEP_TEXT and prompt.transcript.has_answer:
            notes, text = prompt.transcript.split_notes()
            result = replace(result, heard=notes, reply=text)
        if conversation.session.settings.is_payer(self._request):
            result = replace(result, cost_micros=conversation.session.settings.take_cost_micros())
        if result.outcome != RunOutcome.START_FAILED:
            result = result.with_facts(RunFacts(issue_model=self._name_task_model(conversation)))
        result = conversation.spending.end_turn(result)
        result = self._add_retry_facts(conversation, result)
        self._settle_notes(conversation, result)
        result = replace(result, work=self._settle_work(conversation, result))
        is_early = prompt.has_failed_before_work and not (self._is_answer or result.work)
        if result.outcome == RunOutcome.AGENT_ERROR and is_early:
            result = add_facts(result, nothing_ran=True)
        return result

    def _settle_notes(self, conversation: Conversation, result: RunResult) -> None:
        """Keep the runner's notes for a later turn, unless the chat gets them now."""
        channel = conversation.workplace.channel
        transcript = conversation.current.transcript
        if result.failure.safe_stop_ms:
            notes = result.heard or transcript.split_notes()[0]
            retry_notes.store_notes(channel, notes, transcript.settings_reply)
        elif result.outcome in REPLY_OUTCOMES or result.heard:
            self._source.shown_notes.add(self._request.turn, channel)

    async def _settle_processes(
        self, conversation: Conversation, result: RunResult
    ) -> list[Leftover]:
        """Stop what must not outlive the turn. Return what its notice says about the rest."""
        if result.outcome in REPLY_OUTCOMES or result.failure.kind == Kind.EMPTY_RESPONSE:
            return []
        if result.failure.kind in COST_STOPS:
            return await self._stop_at_cap(conversation)
        is_cancelled = result.outcome == RunOutcome.KILLED and self._cause is Cause.KILL
        if is_cancelled or result.outcome == RunOutcome.TIMEOUT:
            if not await conversation.cancel():
                await conversation.close()
            return conversation.list_leftovers()
        if result.outcome == RunOutcome.AGENT_ERROR:
            conversation.driver.feed(events.ErrorReturned())
            if conversation.closing is None:
                return [Leftover.KEPT]
        await conversation.close()
        return []

    async def _stop_at_cap(self, conversation: Conversation) -> list[Leftover]:
        """Stop the task as a person would, with all its background work."""
        has_failed = isinstance(conversation.current.result, AgentError)  # at a refused call
        if not has_failed and not await conversation.cancel():
            await conversation.close()
        await conversation.driver.run(events.TurnCapped(conversation.spending.task))
        if has_failed:
            conversation.driver.feed(events.ErrorReturned())
        if conversation.closing is not None:
            await conversation.close()
        return conversation.list_leftovers()

    def _add_retry_facts(self, conversation: Conversation, result: RunResult) -> RunResult:
        """Only a kill needs proof. After an error, the agent is alive and knows what still runs."""
        if result.outcome not in (RunOutcome.AGENT_ERROR, RunOutcome.EXIT_NONZERO):
            return result
        is_final = self.ending or result.failure.kind in COST_STOPS
        may_retry = self._plan.auto_continue and not is_final
        result = add_progress(result, has_ended_call=conversation.work.has_progress)
        if result.outcome == RunOutcome.AGENT_ERROR:
            retried = allow_retry(result) if may_retry else result
            sent = conversation.current.expectations
            is_unseen_command = sent is not None and sent.is_command and sent.may_work_unseen
            if retried.failure.safe_stop_ms and is_unseen_command:
                # A command is repeated without a note that part of it may be done.
                return add_facts(result, obstacle=RetryObstacle.NO_PROOF)
            return retried
        result = add_facts(result, kind=Kind.KILLED)
        if not may_retry:
            return result
        if obstacle := conversation.work.find_obstacle():
            return add_facts(result, obstacle=obstacle)
        return allow_retry(result)

    def _settle_work(self, conversation: Conversation, result: RunResult) -> bytes:
        """Return the list of tool calls for a notice. After a question, the list goes on."""
        work = conversation.work
        if conversation.question is not None:
            work.assign(self._source.work, conversation.question.id)
            work.commit()
            return b""
        listed = b"" if result.outcome in REPLY_OUTCOMES else work.commit()
        work.clear()
        return listed

    async def _begin(self, conversation: Conversation) -> RunResult | None:
        """Send the prompt or apply the answer. Returns a result if the turn ends here."""
        if self.ending:
            return notice(RunOutcome.KILLED, self._note)
        if not self._is_answer:
            if result := await self._consult_issue(conversation):
                return result
            if result := await self._consult_follower(conversation):
                return result
            conversation.prompt(self._request, self._source.roster.wait_for_closing)
            is_retry = bool(self._request.origin.start_by_ms)
            notes = retry_notes.read_notes(conversation.workplace.channel, is_retry=is_retry)
            if is_retry or not self._request.order.has_move:
                conversation.current.transcript.carry_notes(notes)
            if self._issue_note:
                conversation.current.transcript.add_endnote(self._issue_note, is_news=False)
            return None
        question = conversation.question
        if question is None or conversation.connection.has_exited:
            return notice(RunOutcome.APPROVAL_EXPIRED)
        if mono_s() >= question.expires_at_s:
            return notice(RunOutcome.APPROVAL_EXPIRED)
        return await self._apply_answer(conversation, question)

    async def _consult[Answer](self, question: Coroutine[None, None, Answer]) -> Answer | None:
        """Return the answer, or None if the run ends first. A stop does not wait for the forge."""
        consultation = asyncio.create_task(question)
        self._consultation = consultation
        await asyncio.wait([consultation])
        return None if self.ending else consultation.result()

    async def _consult_issue(self, conversation: Conversation) -> RunResult | None:
        """Give an issue task its prompt. Return a result if it must not start."""
        assignment = self._request.origin.issue
        if assignment is None:
            return None
        if self._plan.auto_continue:  # nobody is there to retry it
            conversation.work.mark_preparation()
        channel = conversation.workplace.channel
        try:
            start = await self._consult(
                self._source.issues.begin_request(channel, self._request, assignment)
            )
        except OSError as error:
            return notice(RunOutcome.START_FAILED, error.strerror or "")
        if start is None:
            return notice(RunOutcome.KILLED, self._note)
        if start.refusal:
            self._is_from_corral = True
            return start.refusal
        self.replace_prompt(start.prompt)
        self._issue_note = start.note
        return None

    def _add_shared_cause(self, conversation: Conversation, result: RunResult) -> RunResult:
        """Say why an issue task could not start, if other tasks would fail likewise."""
        assignment = self._request.origin.issue
        if assignment is None or not assignment.starts or self.ending or self._is_answer:
            return result
        has_exited = result.outcome in (RunOutcome.EXIT_NONZERO, RunOutcome.OUTPUT_INVALID)
        if has_exited and conversation.current.expectations is None:  # before it got the prompt
            return add_facts(result, nothing_ran=True)
        if result.outcome != RunOutcome.START_FAILED:
            return result
        from corral.runner.issues.setbacks import add_cause

        result = add_cause(result, conversation.current.result)
        self._is_from_corral = result.outcome == RunOutcome.COMPLETED
        return result

    async def _consult_follower(self, conversation: Conversation) -> RunResult | None:
        """Return a result if a follow-up has nothing to do."""
        follower = self._source.follower
        if follower is None:
            return None
        if self._request.origin.pull and self._plan.auto_continue:  # nobody is there to retry it
            conversation.work.mark_preparation()
        channel = conversation.workplace.channel
        verdict = await self._consult(follower.begin_request(channel, self._request))
        if verdict is None:
            return notice(RunOutcome.KILLED, self._note)
        if verdict.reply:
            return self._reply_without_agent(verdict.reply)
        self.replace_prompt(verdict.prompt)
        return None

    async def _apply_answer(
        self, conversation: Conversation, question: Question
    ) -> RunResult | None:
        """Give the answer to the agent, or show the question again if it is no valid answer."""
        request = self._request
        pending = question.permission
        if request.sender != question.asker:
            return self._show(question, "Only the person who made the request can answer.\n\n")
        if pending.allowed.done():  # the agent no longer waits for an answer
            conversation.question = None
            return self._reply_without_agent(open_questions.WITHDRAWN) if question.late else None
        if request.approval is None:
            return self._show(question, "Please answer by replying to this question.\n\n")
        conversation.current.mark_read(question)
        if problem := open_questions.apply_answer(pending, request, self._source.agent):
            return self._show(question, f"{problem}\n\n")

        conversation.question = None
        if request.origin.issue and isinstance(pending, Form):
            self._source.issues.record_answer(conversation.workplace.channel)
        crashpoint(crashpoints.DECIDED)  # the agent gets the response in a later step of the loop
        if pending.allowed.done():
            _log.info("approval_decided", approval=question.id, allowed=pending.allowed.result())
        if open_questions.is_async(pending):
            return await self._continue_async_form(conversation, pending, late=question.late)
        if question.late:
            return await self._confirm_late_answer(conversation, pending)
        if isinstance(pending, Permission) and pending.has_advice:
            await conversation.redirect(request)
        return None

    async def _continue_async_form(
        self, conversation: Conversation, form: Form, *, late: bool
    ) -> RunResult | None:
        """Ask the next field or send the answers. What the agent does with them is the reply."""
        if not form.allowed.done():
            return self._ask(conversation, form, late=late)
        if form.allowed.result():
            room = self._source.roster.wait_for_closing
            await conversation.send_answers(form, self._request, room, late=late)
        elif late:
            return self._reply_without_agent(open_questions.SKIPPED)
        elif not conversation.current.is_running:
            conversation.current.transcript.note(open_questions.SKIPPED)
        return None

    async def _confirm_late_answer(
        self, conversation: Conversation, pending: Permission | Form
    ) -> RunResult | None:
        """No prompt will end, so reply at once. What the agent does next is late output again."""
        if not pending.allowed.done():
            return self._ask(conversation, pending, late=True)  # the form's next field
        if isinstance(pending, Form):
            return self._reply_without_agent("The agent has your answer.")
        if not pending.has_advice:
            return self._reply_without_agent("Approved." if pending.allowed.result() else "Denied.")
        await asyncio.sleep(DENIAL_SETTLE_S)
        conversation.prompt(self._request, self._source.roster.wait_for_closing)
        return None

    async def _follow(self, conversation: Conversation) -> RunResult:
        """Wait until the prompt ends, needs permission, or must be stopped."""
        questions = conversation.questions
        reporter = report_errors(asyncio.create_task(self._report_progress(conversation)))
        costs = report_running_cost(
            self._request, conversation.spending.read_cost, self._on_progress
        )
        cost_reporter = report_errors(asyncio.create_task(costs))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._plan.turn_timeout_s):
                await self._wait_for_attention(conversation, conversation.questions.find_next)
                # This returns at once, unless the only open requests are async forms.
                async with asyncio.timeout(ASYNC_FORM_DELAY_S):
                    await self._wait_for_attention(conversation, lambda: questions.blocks_agent)
        reporter.cancel()
        cost_reporter.cancel()
        conversation.secrets.reload()
        if conversation.connection.has_exited:
            await conversation.close()  # its last response may still be in the pipe
        if conversation.current.result == "end_turn" and (forms := questions.list_async()):
            if not self.ending:
                return self._ask(conversation, forms[0])
            questions.cancel_pending()
        return self._choose_result(conversation)

    def _choose_result(self, conversation: Conversation) -> RunResult:
        """Several things may have ended the wait at once. A finished reply counts first."""
        ended_with = conversation.current.result
        if isinstance(ended_with, str):
            return self._reply(conversation)
        if self.ending:
            return notice(RunOutcome.KILLED, self._note)
        if conversation.spending.must_stop:
            return conversation.spending.describe_stop()
        if isinstance(ended_with, AgentError):
            return ended_with.build_notice()
        if conversation.connection.has_exited:
            return notice(RunOutcome.EXIT_NONZERO)
        if permission := conversation.questions.find_next():
            return self._ask(conversation, permission)
        return notice(RunOutcome.TIMEOUT, f"after {self._plan.turn_timeout_s:g} s")

    async def _wait_for_attention(
        self, conversation: Conversation, has_question: Callable[[], object]
    ) -> None:
        def needs_attention() -> bool:
            if self.ending or conversation.spending.must_stop or has_question():
                return True
            return conversation.current.result is not None or conversation.connection.has_exited

        while True:
            if needs_attention():
                await conversation.spending.refresh()  # the last response may have reached the cap
                if needs_attention():
                    return
            conversation.changed.clear()
            await conversation.changed.wait()

    async def _report_progress(self, conversation: Conversation) -> None:
        """An unchanged report means that the agent is active, as when it thinks."""
        report_count = 0
        previous = _Report()
        updates_reported = conversation.current.updates
        started_s = reported_s = mono_s()
        while self._plan.progress and report_count < PROGRESS_REPORTS_MAX:
            delay_s = PROGRESS_INTERVAL_S * PROGRESS_SLOWDOWN**report_count
            await asyncio.sleep(min(delay_s, PROGRESS_INTERVAL_MAX_S))
            if conversation.connection.vendor.find_hidden_error(conversation.current.last_chunk):
                continue  # only the operator may see an error's own text
            report = _build_report(conversation, elapsed_s=mono_s() - started_s)
            is_due = mono_s() - reported_s >= PROGRESS_INTERVAL_MAX_S
            is_active = conversation.current.updates != updates_reported
            if report != previous or (is_due and is_active):
                report_count += 1
                previous = report
                updates_reported = conversation.current.updates
                reported_s = mono_s()
                self._send_report(report)

    def _send_report(self, report: _Report) -> None:
        progress = Progress(
            turn=self._request.turn,
            attempt=self._request.attempt,
            text=report.text,
            activity=report.activity,
            facts=report.facts,
        )
        self._on_progress(progress)

    def _ask(
        self, conversation: Conversation, permission: Permission | Form, *, late: bool = False
    ) -> RunResult:
        question = conversation.replies.open_question(
            permission, self._request.turn, self._on_progress, late=late
        )
        crashpoint(crashpoints.ASKED)
        return self._show(question)

    def _show(self, question: Question, preface: str = "") -> RunResult:
        question.turn = self._request.turn
        return open_questions.show_question(self._plan, question, preface)

    def _reply_without_agent(self, text: str) -> RunResult:
        self._is_from_corral = True
        return RunResult(RunOutcome.COMPLETED, text.encode(), "", went=True)

    def _reply(self, conversation: Conversation) -> RunResult:
        prompt = conversation.current
        self._is_from_corral = prompt.is_answered_by_corral
        transcript = prompt.transcript
        rules = self._plan.output
        has_text = transcript.has_answer and bool(transcript.text.strip())
        has_failed = prompt.result == "refusal"
        compaction = transcript.compaction.get("status")
        if prompt.status.denied and (prompt.result == "cancelled" or not has_text):
            transcript.note("Permission was denied, and the agent stopped.")
        elif note := _STOP_NOTES.get(str(prompt.result)):
            transcript.note(note)
        elif compaction == "failed" and not has_text:
            transcript.note_failed_compaction()
            has_failed = True
        elif compaction == "completed" and not has_text:
            transcript.add_paragraph(COMPACTED)
        conversation.replies.attach_schedule_requests()
        if self._has_returned_nothing(conversation):
            for warning in transcript.notices:
                transcript.add_paragraph(warning)
            notes, _ = transcript.split_notes()
            failure = notice(RunOutcome.AGENT_ERROR, texts.CAUSES[Kind.EMPTY_RESPONSE])
            failure = add_facts(failure, kind=Kind.EMPTY_RESPONSE, nothing_ran=True)
            return replace(failure, heard=notes)
        if (model := self._name_task_model(conversation)) and transcript.has_answer:
            transcript.add_endnote(f"Model: {escape(model)}.", is_news=False)
        text, files = transcript.build_reply()
        if not (text.strip() or files):  # a clean stop does not show that anything was done
            text = "\n\n".join([NO_REPLY, *transcript.notices]).encode()
            text = text[: rules.reply_max_bytes].decode(errors="ignore").encode()
        outcome = RunOutcome.FAILED if has_failed else RunOutcome.COMPLETED
        return with_attachments(rules, RunResult(outcome, text, "", went=True), files)

    def _name_task_model(self, conversation: Conversation) -> str:
        """Return nothing unless this is an issue task's turn, and its agent names its model."""
        if self._request.origin.issue is None or self._is_from_corral:
            return ""
        return name_model(conversation.session.settings.selectors[MODEL])

    def _has_returned_nothing(self, conversation: Conversation) -> bool:
        """Whether the model owed a reply, and has neither written nor done anything."""
        prompt = conversation.current
        if self._is_answer or prompt.result != "end_turn" or not prompt.expects_reply:
            return False
        return not (prompt.transcript.has_output or prompt.transcript.may_be_quiet)

    def _explain_exit(self, connection: Connection) -> RunResult:
        end = connection.exit
        if end.start_error is not None:
            program = PurePath(self._plan.command[0]).name
            return notice(RunOutcome.START_FAILED, f"{program}: {end.start_error}")
        if connection.has_outlived_program:
            return notice(RunOutcome.EXIT_NONZERO, texts.CAUSES[Kind.KILLED])
        process = connection.process
        if process is not None and process.stdout.overflowed:
            detail = f"an ACP message of more than {MESSAGE_MAX_BYTES} bytes"
            return notice(RunOutcome.OUTPUT_INVALID, detail)
        if end.exit_status == 0:
            return notice(RunOutcome.OUTPUT_INVALID, "it exited without an ACP response")
        how = f"signal {end.signal}" if end.signal else f"exit status {end.exit_status}"
        return notice(RunOutcome.EXIT_NONZERO, how)


def _find_missing_program(connection: Connection, result: RunResult) -> str:
    """An adapter may name the program only on stderr, and then exit or return another error."""
    has_failed = result.outcome in (RunOutcome.EXIT_NONZERO, RunOutcome.START_FAILED)
    has_initialised = bool(connection.hello)
    if not has_failed or has_initialised or connection.process is None:
        return ""
    return explain_missing_program(connection.process.stderr_tail.decode(errors="replace"))


def _build_report(conversation: Conversation, *, elapsed_s: float) -> _Report:
    conversation.secrets.reload()
    transcript = conversation.current.transcript
    text, activity = transcript.progress()
    if not activity and elapsed_s >= PROGRESS_INTERVAL_MAX_S:  # most calls end between reports
        activity = conversation.work.latest.encode()
    facts_json = StatusFacts(todo=transcript.todo).encode()
    return _Report(text, activity, facts_json.encode())
