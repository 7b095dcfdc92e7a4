"""Read what the agent says about an issue task in one of its turns. No I/O."""

from typing import Final, NamedTuple

from corral.bridge import ports
from corral.bridge.a2a import content
from corral.bridge.ledger.queue.jobs import Job
from corral.bridge.origins import Origin
from corral.bridge.worker.issue_setbacks import shows_work
from corral.core.text import storable
from corral.core.wire import push_line
from corral.core.wire.issues import OUTCOME_LINE_MAX_CHARS, Outcome, Result

_READ_MAX_CHARS: Final = 8 * 1024  # of a reply


class Statement(NamedTuple):
    """The values for a task's row. `reply_start` is None if the turn has no reply."""

    outcome: Outcome | None
    line: str
    reply_start: str | None


def read_statement(job: Job, view: ports.TaskView) -> Statement | None:
    """Return what replaces the task's last statement, or None if that stays.

    A turn that works and states no outcome clears it, because an earlier question has its answer.
    """
    result = view.facts.issue_result or Result()
    outcome = Outcome(result.outcome) if result.outcome in Outcome else None
    if job.origin is Origin.PULL or result.obstacle:
        return None
    if outcome is None and (job.origin is Origin.LATE or not shows_work(job, view)):
        return None
    line = _fit_line(result.outcome_line) if outcome else ""
    return Statement(outcome, line, _find_reply_start(view) or None)


def _find_reply_start(view: ports.TaskView) -> str:
    """Return the start of the agent's own text, without the runner's notes and its last line."""
    if view.state is not ports.TaskState.COMPLETED or view.notice:
        return ""
    reply, _ = content.compose_reply(view.text, view.artifacts)
    own = reply[:_READ_MAX_CHARS].partition(push_line.LABEL)[0]
    paragraphs = [paragraph.strip() for paragraph in own.split("\n\n")]
    return _fit_line(" ".join(text for text in paragraphs if not _is_note(text)))


def _is_note(paragraph: str) -> bool:
    return paragraph.startswith("(") and paragraph.endswith(")")


def _fit_line(text: str) -> str:
    line = " ".join(storable(text).split())
    if len(line) > OUTCOME_LINE_MAX_CHARS:
        return line[: OUTCOME_LINE_MAX_CHARS - 1] + "…"
    return line
