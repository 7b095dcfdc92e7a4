"""Merge the messages that a sender wrote while their request waited into its turn."""

from typing import Final

from corral.bridge.domain import Reason
from corral.bridge.incoming import pack_attachments, unpack_attachments
from corral.bridge.ledger import audit
from corral.bridge.limits import PROMPT_SAFE_BYTES
from corral.bridge.worker import preflight
from corral.bridge.worker.context import JobRun

FILES_MAX: Final = 32  # what the gateway accepts in one message


async def merge_waiting(run: JobRun) -> Reason | None:
    """Merge in order, up to the first message that does not fit. Return why a file is missing."""
    job, rules = run.job, run.homeserver.rules
    if not job.mergeable or job.attempts:
        return None
    max_bytes = rules.prompt_max_bytes.get(job.ghost, PROMPT_SAFE_BYTES)
    prompt, files, merged = job.prompt or "", unpack_attachments(job.attachments), []
    for follower in await run.lease.read_followers():
        longer = f"{prompt}\n\n{follower.prompt or ''}"
        more = files + unpack_attachments(follower.attachments)
        same_place = (follower.sender, follower.thread_root) == (job.sender, job.thread_root)
        fits = len(longer.encode()) <= max_bytes and len(more) <= FILES_MAX
        if not (follower.mergeable and same_place and fits) or rules.refusal(more):
            break
        prompt, files = longer, more
        merged.append(follower)
    if not merged:
        return None
    await run.lease.merge(merged, prompt=prompt, attachments=pack_attachments(files))
    if run.job.prompt != job.prompt:
        audit.log_merge(job.job_id, [follower.job_id for follower in merged])
    if run.job.attachments == job.attachments:
        return None
    return await preflight.load_attachments(run, run.job.attachments)
