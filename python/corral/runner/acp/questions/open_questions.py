"""Open a question for an agent's permission request or form, and word it as a reply."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import TypeGuard

from corral.core.clock import mono_s, wall_ms
from corral.core.wire.attachments import Attachment
from corral.core.wire.decisions import FORM_SUFFIX
from corral.runner.acp.questions.approvals import Permission, parse_decision
from corral.runner.acp.questions.forms import Form
from corral.runner.protocol.messages import PrepareRequest, Progress, RunOutcome, RunResult
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.outcome import with_attachments
from corral.runner.tasks import report_errors

PERMISSIONS_PENDING_MAX = 1024
WITHDRAWN = "The agent withdrew its request before your answer."
SKIPPED = "The question was skipped."
FILE_REFUSED = (
    "A file cannot answer this question, so the agent did not get your message. Nor can a voice "
    "note. Type your answer, and send the file afterwards."
)
WITHDRAWAL_REPEAT_INITIAL_S = 1.0
WITHDRAWAL_REPEAT_MAX_S = 30.0


@dataclass(slots=True)
class Question:
    """An open permission request or form field. `turn` is the last turn whose reply showed it."""

    id: str
    turn: str
    permission: Permission | Form
    expires_at_s: float  # monotonic
    expires_at_ms: int
    explanation: str = ""
    late: bool = False  # no prompt waits for the answer
    reporter: asyncio.Task[None] | None = None
    asker: bytes | None = None  # the only sender who may answer
    files: Sequence[Attachment] = ()  # of the explanation
    is_requests: bool = False  # it was asked as a request's reply, even if it is `late` by now

    @property
    def approval_id(self) -> str:
        """The id that an answer must name."""
        return self.id + FORM_SUFFIX if isinstance(self.permission, Form) else self.id


class Questions:
    """The requests that one agent waits on. `shown` is the one that a person has been asked."""

    def __init__(self, plan: AcpPlan, on_request: Callable[[], None]) -> None:
        self.pending: list[Permission | Form] = []
        self.shown: Question | None = None
        self._plan = plan
        self._on_request = on_request

    @property
    def is_full(self) -> bool:
        return len(self.pending) >= PERMISSIONS_PENDING_MAX

    def find_next(self) -> Permission | Form | None:
        return next((request for request in self.pending if not request.allowed.done()), None)

    @property
    def blocks_agent(self) -> bool:
        return any(not (request.allowed.done() or is_async(request)) for request in self.pending)

    def list_async(self) -> list[Form]:
        return [
            request for request in self.pending if is_async(request) and not request.allowed.done()
        ]

    async def wait_for_answer(self, request: Permission | Form) -> None:
        self.pending.append(request)
        self._on_request()
        try:
            await request.allowed
        finally:
            self.pending.remove(request)

    def cancel_pending(self, *, keep_async: bool = False) -> None:
        """Respond `cancelled` to every open request, as ACP requires after a cancel."""
        for request in self.pending:
            if not (request.allowed.done() or (keep_async and is_async(request))):
                request.allowed.set_result(False)

    def open(
        self,
        request: Permission | Form,
        turn: str,
        on_progress: Callable[[Progress], None],
        add_note: Callable[[str], None],
    ) -> Question:
        """Make the request the shown question, and report it if the agent withdraws it."""
        timeout_s = self._plan.approval_timeout_s
        expires_at_ms = wall_ms() + round(timeout_s * 1000)
        question = Question(
            id=turn,
            turn=turn,
            permission=request,
            expires_at_s=mono_s() + timeout_s,
            expires_at_ms=expires_at_ms,
        )
        self.shown = question

        def on_done(_: object) -> None:
            if self.shown is question:  # nobody answered or cancelled it
                add_note(WITHDRAWN)
                reports = self._report_withdrawal(question, on_progress)
                question.reporter = report_errors(asyncio.create_task(reports))

        request.allowed.add_done_callback(on_done)
        return question

    async def _report_withdrawal(
        self, question: Question, on_progress: Callable[[Progress], None]
    ) -> None:
        """Ask the producer for a turn that collects the reply. Progress can be lost, so repeat."""
        delay_s = WITHDRAWAL_REPEAT_INITIAL_S
        while self._plan.progress and self.shown is question:
            withdrawn = question.approval_id.encode()
            on_progress(
                Progress(question.turn, attempt=1, text=b"", activity=b"", withdrawn=withdrawn)
            )
            await asyncio.sleep(delay_s)
            delay_s = min(delay_s * 2, WITHDRAWAL_REPEAT_MAX_S)


def is_async(request: Permission | Form) -> TypeGuard[Form]:
    return isinstance(request, Form) and request.is_async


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
    # Only a repeated question has a preface. The explanation and its files were sent before.
    explanation = "" if preface else question.explanation
    text, attached = question.permission.describe(left_s, explanation)
    if not preface:
        attached += question.files
    reply = (preface + text).encode(errors="replace")
    result = RunResult(RunOutcome.INPUT_REQUIRED, reply, "", went=True)
    result = replace(result, approval=question.approval_id, expires_at_ms=question.expires_at_ms)
    result = with_attachments(plan.output, result, attached)
    if result.approval:
        return result
    return replace(result, detail="a permission request exceeded attachments_max_bytes")
