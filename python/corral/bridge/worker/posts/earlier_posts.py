"""Recognise a job's posts that the ledger does not know, because of a restore or a crash.

The job's transaction ids stay the same, so a post that repeats one adds nothing to the room.
"""

from functools import partial
from typing import Any

from corral.bridge.domain import CATCH_UP_MAX_S
from corral.bridge.ids import Stage
from corral.bridge.ledger import restores
from corral.bridge.matrix import messages, resend, sync
from corral.bridge.matrix.fields import as_dict
from corral.bridge.ports import Problem, Sent
from corral.bridge.worker.job.context import JobRun
from corral.bridge.worker.job.preflight import FRESH_JOB_S
from corral.bridge.worker.posts import send_event


async def is_earlier_placeholder(run: JobRun, event_id: str) -> bool:
    """Whether the event that came back for the reply is a placeholder, which has the same id."""
    if run.job.plain:
        return False
    # Any job that has waited is checked, because a restore from a snapshot goes unnoticed.
    is_fresh = await run.lease.read_age_s() < FRESH_JOB_S
    if is_fresh and not await _is_near_restore(run):
        return False
    return _shows_progress(run, await send_event.fetch_event(run, event_id))


async def is_earlier_reply(run: JobRun) -> bool:
    """Whether the recorded placeholder is really a reply, which has the same id.

    Only an event that still has its id is proof: a redacted or rewritten placeholder has lost it.
    """
    event = await send_event.fetch_event(run, run.job.primary_event_id)
    our_id = as_dict(event, "content").get(messages.OUR_ID)
    if our_id != send_event.event_txn_id(run, Stage.PRIMARY):
        return False
    return not _shows_progress(run, event)


def _shows_progress(run: JobRun, event: dict[str, Any]) -> bool:
    """Whether the event is a placeholder or partial output, and not a final reply."""
    content = as_dict(event, "content")
    ours = run.contents.placeholder(send_event.reply_place(run), our_id="")
    if "body" in content and content["body"] == ours.get("body"):
        return True
    # Without its key, an encrypted placeholder has only the mark.
    return messages.is_placeholder(content) or content.get(messages.PARTIAL) is True


async def has_final_edit(run: JobRun, event_id: str, *, required: bool) -> bool:
    """Whether the message that shows progress has had its last edit. Another would hide that.

    The room is always searched, because a restore from a snapshot goes unnoticed. The search ends
    at that message, and only a slow reply has one.
    """
    event = await send_event.fetch_event(run, event_id, required=required)
    is_placeholder = event_id == run.job.primary_event_id
    if is_placeholder and event and not _shows_progress(run, event):
        return True  # a quick reply from before the restore, which has the same transaction id
    if is_placeholder:
        txn_id = send_event.event_txn_id(run, Stage.EDIT)
    else:  # the edit of `progress.close_message`
        txn_id = send_event.event_txn_id(run, Stage.PROGRESS, slot=1)
    age_s = min(sync.age_s(event), await run.lease.read_age_s() + CATCH_UP_MAX_S)
    return await _search_room(run, txn_id, max(age_s, 0.0), required=required) is not None


async def find_progress_message(run: JobRun) -> Sent | None:
    """Return a direct chat's progress message, if the job has no record of its event id."""
    job = run.job
    txn_id = send_event.event_txn_id(run, Stage.PROGRESS)
    if job.progress_event_id == "":  # the post was attempted, and its outcome is unknown
        clocks = await run.lease.read_clocks()
        return await _search_room(run, txn_id, clocks.since_created_s, required=True)
    if job.plain and job.progress_event_id is None:
        return await _find_post(run, txn_id)
    return None


async def _find_post(run: JobRun, txn_id: str) -> Sent | None:
    """Search only after a restore."""
    if not await _is_near_restore(run):
        return None
    age_s = await run.lease.read_age_s() + CATCH_UP_MAX_S
    return await _search_room(run, txn_id, age_s, required=False)


async def _search_room(run: JobRun, txn_id: str, age_s: float, *, required: bool) -> Sent | None:
    """Raises `Undeliverable` if the homeserver is unavailable."""
    job = run.job

    async def search() -> Sent | Problem | None:
        return await resend.find_sent(run.homeserver.client, job.ghost, job.room_id, txn_id, age_s)

    return await send_event.retry_request(run, search, required=required)


async def _is_near_restore(run: JobRun) -> bool:
    return await run.lease.read_with(partial(restores.is_job_near_restore, run.job.job_id))
