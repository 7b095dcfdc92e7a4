"""What a progress message or placeholder says once the result is a message of its own."""

from typing import Final

from corral.bridge.domain import Reason
from corral.bridge.ledger.queue.jobs import Job
from corral.bridge.matrix.fields import as_dict
from corral.bridge.worker.job import preflight
from corral.bridge.worker.job.context import JobRun
from corral.bridge.worker.posts import earlier_posts, send_event

_UNDELIVERED: Final = "Ended, but the result was not delivered in full."
_REASONS_OF: Final = {
    "Finished.": (Reason.ANSWERED, Reason.NOTHING_TO_REPORT),
    "Stopped.": (Reason.CANCELED, Reason.TASK_CANCELED, Reason.REDACTED),
    "Stopped: the question got no answer.": (
        Reason.INPUT_TIMEOUT,
        Reason.ASKER_GONE,
        Reason.NOBODY_TO_ASK,
    ),
    "Declined.": (Reason.TASK_REJECTED, Reason.AGENT_REFUSED),
    "Outcome unknown.": (
        Reason.TASK_TIMEOUT,
        Reason.TASK_LOST,
        Reason.TASK_INTERRUPTED,
        Reason.TASK_UNREACHABLE,
        Reason.CALL_UNCERTAIN,
        Reason.CALL_ABANDONED,
        Reason.MAY_HAVE_RUN,
    ),
    _UNDELIVERED: (
        Reason.REPLY_UNDELIVERABLE,
        Reason.REPLY_UNREADABLE,
        Reason.RESULT_TOO_LARGE,
        Reason.ROOM_REFUSED,
    ),
}


def name_outcome(reason: Reason | None) -> str:
    for text, reasons in _REASONS_OF.items():
        if reason in reasons:
            return text
    return "Failed."


def is_removable(job: Job) -> bool:
    """Whether the message would only clutter a backlog's chat, which has the job's result."""
    return bool(job.issue or job.pull) and name_outcome(job.reason) != _UNDELIVERED


async def follows_questions(run: JobRun) -> bool:
    """Whether to post the result below the job's questions and their hints, not as an edit."""
    if not run.job.input_generation:
        return False
    room = await preflight.read_cached_room(run)
    return room.known and not (room.bridged or room.successor)


async def is_placeholder_left(run: JobRun) -> bool:
    """Whether the placeholder is still there beside the result.

    The room decides: an older bridge may have put the result into the placeholder.
    """
    job = run.job
    if not job.edit_event_id or not await follows_questions(run):
        return False
    if await earlier_posts.is_earlier_reply(run):
        return False
    result = await send_event.fetch_event(run, job.edit_event_id)
    is_edit = as_dict(result, "content", "m.relates_to").get("rel_type") == "m.replace"
    return not is_edit and result.get("sender") == run.homeserver.client.user_id(job.ghost)
