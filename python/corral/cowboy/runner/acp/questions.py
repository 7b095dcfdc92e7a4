"""Open a question for an agent's permission request or form, and word it as a reply."""

import asyncio
from collections.abc import Callable
from dataclasses import replace

from corral.core.clock import mono_s, wall_ms
from corral.cowboy.runner.acp.approvals import parse_decision
from corral.cowboy.runner.acp.conversation import Conversation, Permission, Question
from corral.cowboy.runner.acp.forms import Form
from corral.cowboy.runner.outcome import with_attachments
from corral.cowboy.runner.plan import AcpPlan
from corral.cowboy.runner.protocol import PrepareRequest, Progress, RunOutcome, RunResult
from corral.cowboy.runner.tasks import report_errors

WITHDRAWN = "The agent withdrew its request before your answer."
FILE_REFUSED = (
    "A file cannot answer this question, so the agent did not get your message. Nor can a voice "
    "note. Type your answer, and send the file afterwards."
)
WITHDRAWAL_REPEAT_INITIAL_S = 1.0
WITHDRAWAL_REPEAT_MAX_S = 30.0


def next_permission(conversation: Conversation) -> Permission | Form | None:
    return next((one for one in conversation.permissions if not one.allowed.done()), None)


def open_question(
    plan: AcpPlan, conversation: Conversation, permission: Permission | Form, turn: str,
    on_progress: Callable[[Progress], None], *, late: bool = False,
) -> Question:  # fmt: skip
    """Make the request the conversation's question. A `late` one belongs to no prompt."""
    timeout_s = plan.approval_timeout_s
    deadlines = mono_s() + timeout_s, wall_ms() + round(timeout_s * 1000)
    explanation = "" if late else conversation.transcript.take_explanation()
    question = Question(turn, turn, permission, *deadlines, explanation, late)
    question.asker = conversation.late.starter if late else conversation.asker
    conversation.question = question

    async def report_withdrawal() -> None:
        """Ask the producer for a turn that collects the reply. Progress can be lost, so repeat."""
        delay_s = WITHDRAWAL_REPEAT_INITIAL_S
        while plan.progress and conversation.question is question:
            on_progress(Progress(question.turn, 1, b"", b"", question.approval_id.encode()))
            await asyncio.sleep(delay_s)
            delay_s = min(delay_s * 2, WITHDRAWAL_REPEAT_MAX_S)

    def on_done(_: object) -> None:
        if conversation.question is question:  # nobody answered or cancelled it
            conversation.transcript.note(WITHDRAWN)
            question.reporter = report_errors(asyncio.create_task(report_withdrawal()))

    permission.allowed.add_done_callback(on_done)
    return question


def apply_answer(pending: Permission | Form, request: PrepareRequest, agent: str) -> str | None:
    """Apply an answer, or return the sentence that says why not. Only a denial can carry files."""
    if not request.attachments:
        return pending.answer(request.prompt, agent)
    if isinstance(pending, Form) or parse_decision(request.prompt, agent) is not False:
        return FILE_REFUSED
    pending.select(None)
    pending.has_advice = True  # the message becomes the agent's next prompt
    return None


def show_question(plan: AcpPlan, question: Question, preface: str = "") -> RunResult:
    """Return an `input_required` result, or `reply_too_large`, which has no `approval`."""
    left_s = question.expires_at_s - mono_s()
    text, attached = question.permission.describe(left_s, "" if preface else question.explanation)
    reply = (preface + text).encode(errors="replace")
    result = RunResult(RunOutcome.INPUT_REQUIRED, reply, "", went=True)
    result = replace(result, approval=question.approval_id, expires_at_ms=question.expires_at_ms)
    result = with_attachments(plan.output, result, attached)
    if result.approval:
        return result
    return replace(result, detail="a permission request exceeded attachments_max_bytes")
