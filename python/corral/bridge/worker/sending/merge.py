"""Merge the messages that a sender wrote while their request waited into its turn."""

from corral.bridge.domain import may_share_turn
from corral.bridge.incoming import pack_attachments, unpack_attachments
from corral.bridge.ledger.transactions import audit
from corral.bridge.limits import FILES_MAX, PROMPT_SAFE_BYTES
from corral.bridge.worker.job import preflight
from corral.bridge.worker.job.context import JobRun


async def merge_waiting(run: JobRun) -> None:
    """Merge in order, up to the first message that does not fit.

    A message whose file cannot be downloaded stays a job of its own, and gets its own notice.
    """
    job = run.job
    rules = run.homeserver.rules
    if not job.mergeable or job.attempts:
        return
    max_bytes = rules.prompt_max_bytes.get(job.ghost, PROMPT_SAFE_BYTES)
    prompt = job.prompt or ""
    files = unpack_attachments(job.attachments)
    merged = []
    loaded = run.files
    for follower in await run.lease.read_followers():
        longer = f"{prompt}\n\n{follower.prompt or ''}"
        more = files + unpack_attachments(follower.attachments)
        fits = len(longer.encode()) <= max_bytes and len(more) <= FILES_MAX
        if not (may_share_turn(job, follower) and fits) or rules.refusal(more):
            break
        if await preflight.is_withheld(run, follower):
            break
        downloaded = await preflight.download_files(run, follower.attachments, loaded)
        if not isinstance(downloaded, preflight.FileRefusal):
            prompt = longer
            files = more
            loaded = downloaded
            merged.append(follower)
    if merged:
        await run.lease.merge(merged, prompt=prompt, attachments=pack_attachments(files))
    if run.job.prompt != job.prompt:  # the ledger merges nothing if a follower has changed
        audit.log_merge(job.job_id, [follower.job_id for follower in merged])
        run.files = loaded
