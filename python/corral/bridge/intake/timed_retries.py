"""Admit a `!retry at TIME` that is due, as if its sender had written `!retry` now.

The job has the command's event id, so admitting it again after a kill changes nothing.
"""

import hashlib
import time

from corral.bridge import ids
from corral.bridge.domain import Reason
from corral.bridge.incoming import Admission, Classified, Incoming, Mention, NoticeKind, Refusal
from corral.bridge.intake import pipeline
from corral.bridge.intake.addressing import Addressing
from corral.bridge.intake.commands import retries
from corral.bridge.ledger.schedules.schedule import Schedule
from corral.bridge.matrix.fields import as_dict
from corral.core.errors import UnavailableError


async def admit_retry(addressing: Addressing, admission: Admission, schedule: Schedule) -> bool:
    """Store the job or its refusal. False if the homeserver is unavailable."""
    command = Mention(
        event_id=schedule.event_id or "",
        room_id=schedule.room_id,
        sender=schedule.owner or "",
        ghost=schedule.ghost,
        text="",
        position=0,
        thread_root=schedule.thread_root,
        plain=schedule.plain,
        may_answer=False,
        is_command=True,
    )
    named = await addressing.store.list_timed_jobs(command)
    request = await read_request(addressing, command, named)
    if request is None:
        return False
    items: list[Classified] = [request]
    if isinstance(request, Mention):
        request.context_key = schedule.context_key
        notice = retries.make_confirmation(request, named)
        if notice.kind == NoticeKind.RETRY_PARTIAL:
            items.append(notice)
    txn_id = f"retry-{ids.job(command.event_id, command.ghost)}"
    digest = hashlib.sha256(txn_id.encode()).digest()
    await admission.admit(Incoming(txn_id, digest, events=(), classified=tuple(items)))
    return True


async def read_request(
    addressing: Addressing, command: Mention, job_ids: list[str]
) -> Mention | Refusal | None:
    """Repeat jobs for a sender who may have left since. None if the homeserver is unavailable."""
    batch = addressing.start_batch([], time.monotonic())
    try:
        members = await batch.lookups.members(command.ghost, command.room_id)
        states = {event.get("state_key"): as_dict(event, "content") for event in members}
        if as_dict(states.get(command.sender)).get("membership") != "join":
            return Refusal(command, Reason.SENDER_NOT_ALLOWED)
        return await pipeline.repeat_jobs(batch, command, job_ids, int(time.time() * 1000))
    except UnavailableError:
        return None
