"""Tell whether an issue task's start has done work, and if not, what has kept it from that. No I/O.

A start that fails without work is a *setback*, unless the failure can only be its task's own. It
gets neither a failure's notice nor an automatic retry: `issues.pause_rules` takes it from there.
"""

from collections.abc import Mapping
from typing import Final

from corral.bridge import ports
from corral.bridge.a2a import content
from corral.bridge.chat.retry_policy import find_kind
from corral.bridge.ledger.issue_tasks.queue_pauses import Setback, read_cause
from corral.bridge.ledger.queue.jobs import Job
from corral.core.failures.kinds import Kind
from corral.core.text import without_control
from corral.core.wire.issues import PauseCause as Cause
from corral.core.wire.issues import Result
from corral.core.wire.status_facts import Failure
from corral.core.wire.values import TEXT_MAX_CHARS

# The request or the conversation causes these.
_OWN_KINDS: Final = (
    Kind.POLICY,
    Kind.LONG_CONTEXT,
    Kind.TOO_LONG,
    Kind.TOO_MANY_TOKENS,
    Kind.TOO_MANY_BYTES,
    Kind.OUTPUT_LIMIT,
    Kind.OTHER_ACCOUNT,
    Kind.SESSION_IN_USE,
    Kind.TASK_CAP,
    Kind.TASK_TERMS,
)
# Each has its detail. None stands for the runner's sentence, where that asks for no new message.
_CAUSES: Final[Mapping[str, tuple[Cause, str | None]]] = {
    Kind.KILLED: (Cause.KILLED, ""),
    Kind.SERVER: (Cause.PROVIDER_DOWN, ""),
    Kind.UNREACHABLE: (Cause.PROVIDER_DOWN, ""),
    Kind.RATE_LIMIT: (Cause.LIMIT, ""),
    Kind.USAGE_LIMIT: (Cause.LIMIT, ""),
    Kind.UNDATED_LIMIT: (Cause.LIMIT, ""),
    Kind.CREDIT: (Cause.CREDIT, ""),
    Kind.QUOTA: (Cause.CREDIT, ""),
    Kind.SPEND_CAP: (Cause.CREDIT, "It has reached a spend limit."),
    Kind.TIER_CAP: (Cause.CREDIT, "It has reached its tier's monthly spend limit."),
    Kind.NOT_IN_PLAN: (Cause.CREDIT, "Its plan does not include this use."),
    Kind.LOGIN: (Cause.KEY, None),
    Kind.FORBIDDEN: (Cause.KEY, None),
    Kind.UNVERIFIED: (Cause.KEY, None),
}


def find_setback(job: Job, view: ports.TaskView) -> Setback | None:
    """Return the setback with which an issue task's job has ended, if it has."""
    result = view.facts.issue_result or Result()
    if view.state not in ports.TASK_ENDED:
        return None
    if result.obstacle:  # release 0.11 names no cause
        cause = result.cause or result.obstacle
        return _read_stated(cause, result) if result.obstacle in Cause else None
    is_failure = view.state is ports.TaskState.FAILED and bool(view.notice)
    if not (is_failure and job.starts_issue) or job.input_generation or job.cost:
        return None
    if result.cause:
        return _read_stated(result.cause, result)
    failure = content.read_failure(view)
    kind = failure.kind or find_kind(view.notice, failure)
    if kind in _OWN_KINDS or not (content.did_no_work(view) or _was_killed_early(kind, failure)):
        return None
    cause, detail = _CAUSES.get(kind, (Cause.AGENT, None))
    if detail is None:  # only the first line is the server's own
        detail = without_control(view.text.strip().partition("\n")[0][:TEXT_MAX_CHARS])
    return Setback(cause=cause, detail=detail, resets_at_ms=failure.resets_at_ms)


def _read_stated(cause: str, result: Result) -> Setback:
    return Setback(cause=read_cause(cause), detail=result.detail, holders=result.holders)


def _was_killed_early(kind: str, failure: Failure) -> bool:
    """Whether the runner has proved that no tool call had begun."""
    has_work = bool(failure.actions) or failure.made_progress
    return kind == Kind.KILLED and bool(failure.safe_stop_ms) and not has_work


def shows_work(job: Job, view: ports.TaskView) -> bool:
    """Whether the model has worked in this job: a cost, a tool call, a question or a reply."""
    if job.cost or view.state is ports.TaskState.INPUT_REQUIRED:
        return True
    if view.state is ports.TaskState.COMPLETED:
        return not (view.facts.issue_result and view.facts.issue_result.obstacle)
    if view.state is ports.TaskState.WORKING:  # its text names a tool call
        return bool(view.text.strip() or view.todo) and not (view.notice or view.wait)
    return view.failure is not None and bool(view.failure.actions or view.failure.made_progress)
