"""Before a reply is posted in an encrypted room, check that its asker can read it."""

from datetime import timedelta
from typing import Final

from corral.bridge.ports import Forbidden, Problem, Reader
from corral.bridge.worker.job.context import JobRun
from corral.bridge.worker.posts.send_event import retry_request

RETRY_SHARE: Final = 0.1  # of the time waited so far
RETRY_MIN_S: Final = 1.0
RETRY_MAX_S: Final = 10.0


async def check_asker(run: JobRun, *, wait: bool) -> Reader:
    """With `wait`, release the job while the asker is signed out, up to the configured time."""
    job = run.job
    homeserver = run.homeserver
    if not homeserver.rules.encryption or not job.sender:
        return Reader.READY
    if not wait and not job.placeholder:
        return Reader.READY
    clocks = await run.lease.read_clocks()

    async def check() -> Reader | Problem:
        reader = await homeserver.client.check_reader(
            job.ghost, job.room_id, job.sender, clocks.since_created_s
        )
        return Reader.READY if isinstance(reader, Forbidden) else reader  # posting handles that

    reader = await retry_request(run, check)
    waited_s = clocks.since_reply_s or 0.0
    if wait and reader is Reader.NO_DEVICE and waited_s < homeserver.rules.encryption_device_wait_s:
        delay_s = min(max(waited_s * RETRY_SHARE, RETRY_MIN_S), RETRY_MAX_S)
        await run.postpone(timedelta(seconds=delay_s), "asker_has_no_device")
    return reader
