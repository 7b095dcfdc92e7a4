"""Decide whether a task in `input-required` is asking a new question. No I/O.

An agent can keep its old status for any time after it has received an answer, and some servers
remove the status message meanwhile. An agent can also ask the same words twice in a row.
"""

from collections.abc import Sequence
from enum import Enum, auto
from typing import Final

from corral.bridge.a2a import content
from corral.bridge.domain import ControlKind, ControlState, State
from corral.bridge.ledger.queue.jobs import Control, Job
from corral.bridge.ports import TaskView

STILL_WAITING: Final = "\n\nThe agent is still waiting. Your answer may not have reached it."


class Verdict(Enum):
    NEW = auto()
    UNCHANGED = auto()
    DOUBTFUL = auto()  # ask again if the status persists


def compare_status(job: Job, controls: Sequence[Control], view: TaskView) -> Verdict:
    """Compare the task's status with the job's latest question."""
    if job.resumed_generation == job.input_generation:
        return Verdict.NEW
    current = [control for control in controls if control.input_generation == job.input_generation]
    same_text = _was_posted(content.question_text(view), current)
    if not same_text and content.status_text(view):
        return Verdict.NEW
    if job.state is State.AWAITING_INPUT:
        return Verdict.UNCHANGED
    answers = {control.state for control in current if control.kind is ControlKind.CONTINUATION}
    may_have_answer = ControlState.APPLIED in answers or ControlState.AMBIGUOUS in answers
    if not may_have_answer or _is_other_status(job, view):
        return Verdict.NEW
    return _compare_after_answer(
        job, view, same_text=same_text, applied=ControlState.APPLIED in answers
    )


def _compare_after_answer(job: Job, view: TaskView, *, same_text: bool, applied: bool) -> Verdict:
    """The status is not known to be another one, although the agent may have the answer."""
    same_time = view.status_time == (job.question_time or "")
    if job.question_time and content.partial_output(view) and not (same_text or same_time):
        return Verdict.NEW  # a later status without a message: the question is in an artifact
    identified = bool(view.status_id or view.status_time)
    certain = applied and identified and same_time
    return Verdict.DOUBTFUL if same_text and not certain else Verdict.UNCHANGED


def _was_posted(text: str, controls: Sequence[Control]) -> bool:
    questions = [control for control in controls if control.kind is ControlKind.QUESTION]
    return any(
        question.has_text(text) or question.has_text(text + STILL_WAITING) for question in questions
    )


def _is_other_status(job: Job, view: TaskView) -> bool:
    """Whether the status has another id than the question, or without ids another timestamp."""
    if job.question_id:
        return view.status_id not in {"", job.question_id}
    return bool(job.question_time) and view.status_time not in {"", job.question_time}
