"""Post the message that stands in for a slow reply."""

from corral.bridge import crashpoints
from corral.bridge.ids import Stage
from corral.bridge.worker.job.context import JobRun
from corral.bridge.worker.posts import send_event
from corral.bridge.worker.retries import automatic_retries
from corral.core.crashpoints import crashpoint


async def send_placeholder(run: JobRun, *, required: bool) -> bool:
    """Return whether the placeholder was posted just now. A plain chat shows only typing."""
    is_wanted = required or (not run.job.quiet and run.homeserver.has_spare_rate(run.job.ghost))
    silent = run.job.plain or not is_wanted
    if run.job.primary_event_id is not None:
        return False
    if not run.job.placeholder:  # a planned one was possibly sent, so it is always sent again
        if silent or (not required and await automatic_retries.is_probing(run)):
            return False
        await run.lease.plan_placeholder()
    txn_id = send_event.event_txn_id(run, Stage.PRIMARY)
    content = run.contents.placeholder(send_event.reply_place(run), our_id=txn_id)
    event_id = await send_event.post_message(run, txn_id, content, required=required)
    crashpoint(crashpoints.PLACEHOLDER_SENT)
    await run.lease.record_primary_event(event_id)
    crashpoint(crashpoints.PLACEHOLDER)
    return True
