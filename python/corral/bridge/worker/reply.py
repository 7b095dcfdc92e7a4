"""Post a job's result (the reply or edit, further parts and files), then finish the job."""

import contextlib
import dataclasses
from collections.abc import Sequence
from datetime import UTC, datetime
from functools import partial

from corral.bridge import crashpoints
from corral.bridge.chat.retry_policy import is_same_outage
from corral.bridge.domain import BUDGET_REASONS, RETRYABLE, Origin, Reason, State
from corral.bridge.ids import Stage
from corral.bridge.ledger.queue.jobs import Job
from corral.bridge.ledger.schedules import runs
from corral.bridge.matrix.directory import Room
from corral.bridge.matrix.messages import (
    CONTINUED,
    HOW_TO_RETRY,
    MUTED_SIGN,
    NOTICES,
    PURPOSE,
    add_notification,
    describe_file_limit,
)
from corral.bridge.matrix.render_budget import run_renderer
from corral.bridge.origins import FORGE_ORIGINS
from corral.bridge.ports import Artifact, Content, Place, Reader
from corral.bridge.worker.following import controls, progress
from corral.bridge.worker.job import cancellations, ringing
from corral.bridge.worker.job.context import JobRun, intended_outcome, unpack_artifacts
from corral.bridge.worker.late_tasks import follow_ups, own_turns
from corral.bridge.worker.posts import earlier_posts, endings
from corral.bridge.worker.posts.readers import check_asker
from corral.bridge.worker.posts.send_event import (
    REFUSED_UPLOAD,
    Undeliverable,
    event_txn_id,
    post_message,
    prepare_artifact,
    reply_place,
    request_once,
)
from corral.bridge.worker.retries import automatic_retries
from corral.core.crashpoints import crashpoint
from corral.core.failures.kinds import Kind
from corral.core.text import join_paragraphs
from corral.core.wire import released_texts

NOTIFY_AFTER_S = 10.0
RETRY_OFFER = f"Part of the work may have run. {HOW_TO_RETRY}"
REASONS_WITH_TEXT = frozenset(
    {Reason.ANSWERED, Reason.TASK_FAILED, Reason.RUN_FAILED, Reason.TASK_REJECTED}
)
# The job's result is the name of the file.
REASONS_WITH_FILE = frozenset({Reason.ATTACHMENT_UNAVAILABLE, Reason.ATTACHMENT_TOO_LARGE})


async def deliver_result(run: JobRun) -> None:
    """Handle `reply_pending`: post what the room does not have yet, in order."""
    try:
        await _post_result(run)
    except Undeliverable as error:
        await _post_failure_notice(run, error)
    await progress.close_message(run)
    await controls.unpin_placeholder(run)
    if run.job.task_id and run.job.reason is not Reason.ANSWERED:
        await run.lease.steering.warn_of_loss(run.job)
    await own_turns.enforce_limits(run)
    crashpoint(crashpoints.FINISHING)
    await automatic_retries.finish_job(run)
    crashpoint(crashpoints.FINISHED)


async def _post_failure_notice(run: JobRun, error: Undeliverable) -> None:
    """Post a notice in place of a result that cannot be delivered."""
    if run.job.reason is error.reason:  # the notice itself is undeliverable
        return
    job = run.job
    if job.reason is Reason.GHOST_MUTED and job.has_event:  # reactions may still be allowed
        relation = {"rel_type": "m.annotation", "event_id": job.event_id, "key": MUTED_SIGN}
        reaction = {"m.relates_to": relation}
        txn_id = event_txn_id(run, Stage.NOTICE)
        await request_once(
            run, lambda: run.rooms.send(job.ghost, job.room_id, txn_id, "m.reaction", reaction)
        )
        return
    shown = job.edit_event_id or (job.primary_event_id and not job.placeholder)
    await run.lease.replace_result(error.reason, error.code)
    if error.reason is Reason.ROOM_REFUSED:
        return
    with contextlib.suppress(Undeliverable):
        if shown:  # keep the parts that are already posted
            txn_id = event_txn_id(run, Stage.NOTICE)
            notice = run.contents.notice(reply_place(run), error.reason.value, our_id=txn_id)
            await post_message(run, txn_id, notice)
        else:
            await _post_result(run)


async def _post_result(run: JobRun) -> None:
    if not run.job.placeholder and await _is_silent(run):
        return
    if await follow_ups.withhold_result(run):
        return
    if run.job.placeholder and run.job.primary_event_id is None:
        # The placeholder was possibly sent. Resending returns its event id, or creates it.
        await controls.post_placeholder(run)
    is_success = run.job.intended is State.DELIVERED
    reader = await check_asker(run, wait=is_success)
    artifacts = unpack_artifacts(run.job.artifacts)
    # A device that cannot read the placeholder hides its edits too.
    is_readable = reader not in {Reader.NEW_DEVICE, Reader.NO_DEVICE}
    edit = run.job.placeholder and is_readable and not await endings.follows_questions(run)
    rings = await ringing.may_ring(run)
    render = partial(_render_result, run, edit=edit, rings=rings)
    parts = await run_renderer(run.job.result or "", render)
    # An edit notifies only through its mention.
    if rings and not edit and await _is_direct_chat(run):
        parts = [add_notification(part, "", plain=False) for part in parts]
    first, *rest = parts
    first = _mark_continued(first, following=len(rest) + len(artifacts))
    if not await _post_first_part(run, first):
        await _post_result(run)  # this time as an edit
        return
    refusal = await _post_further_parts(run, rest, artifacts)
    if refusal:
        await run.lease.replace_result(Reason.REPLY_UNDELIVERABLE, refusal)
    elif is_success and reader in {Reader.NO_DEVICE, Reader.NO_ENCRYPTION}:
        await run.lease.replace_result(Reason.REPLY_UNREADABLE, "asker_has_no_device")


async def _post_further_parts(
    run: JobRun, parts: Sequence[Content], artifacts: Sequence[Artifact]
) -> str | None:
    """Post the parts and then the files, from the first that the ledger has not recorded.

    Return the homeserver's code if it has refused an upload.
    """
    done = len(run.job.part_event_ids)
    total = len(parts) + len(artifacts)
    refusal: str | None = None
    for slot in range(done, total):
        if slot < len(parts):
            txn_id = event_txn_id(run, Stage.PART, slot)
            content = parts[slot]
        else:
            index = slot - len(parts)
            txn_id = event_txn_id(run, Stage.ARTIFACT, index)
            content = await prepare_artifact(run, reply_place(run), artifacts[index], txn_id)
            refusal = content.get(REFUSED_UPLOAD, refusal)
        content = _mark_continued(content, following=total - slot - 1)
        event_id = await post_message(run, txn_id, content)
        crashpoint(crashpoints.PART_SENT)
        await run.lease.record_part_event(event_id, slot)
        crashpoint(crashpoints.PART)
    return refusal


async def _is_direct_chat(run: JobRun) -> bool:
    """Whether the asker is alone with the agent, so that an ordinary message is enough."""
    if not run.job.sender or not run.homeserver.rules.plain_direct_chats:
        return False
    room = await run.homeserver.directory.get(run.job.room_id)
    return isinstance(room, Room) and room.direct_since_ms is not None and not room.bridged


async def _is_silent(run: JobRun) -> bool:
    """Whether the result would tell the room nothing new."""
    job = run.job
    if job.origin is Origin.SCHEDULE and job.intended is not State.DELIVERED:
        return await run.lease.read_with(partial(runs.is_outage_reported, job.job_id))
    if job.continue_at and not job.artifacts:
        if is_same_outage(job.retry_history):
            return True
        kind = job.failure_kind or ""
        return await automatic_retries.is_announced(run, kind, nothing_ran=bool(job.nothing_ran))
    return job.reason is Reason.NOTHING_TO_REPORT


def _mark_continued(content: Content, following: int) -> Content:
    """Let a program that reads the room tell when it has the whole reply."""
    return {**content, CONTINUED: True} if following else content


async def _post_first_part(run: JobRun, content: Content) -> bool:
    """Post the reply, or the edit that replaces the placeholder, unless the room has it.

    Return False if the room has a placeholder instead, which the ledger has now recorded.
    """
    job = run.job
    recorded_id = job.edit_event_id if job.placeholder else job.primary_event_id
    if recorded_id:
        return True
    await progress.confirm_partial_edit(run)
    if earlier_id := await _find_reply_to_keep(run, content):
        await run.lease.record_edit_event(earlier_id)
        return True
    event_id = await post_message(run, _first_txn_id(run), content)
    crashpoint(crashpoints.EDIT_SENT if job.placeholder else crashpoints.REPLY_SENT)
    if not job.placeholder and await earlier_posts.is_earlier_placeholder(run, event_id):
        await run.lease.adopt_placeholder(event_id)
        return False
    if job.placeholder:
        await run.lease.record_edit_event(event_id)
    else:
        await run.lease.record_primary_event(event_id)
    crashpoint(crashpoints.REPLY)
    return True


async def _find_reply_to_keep(run: JobRun, content: Content) -> str | None:
    """Return a reply from before a restore that `content` would hide. Only an answer may."""
    if "m.new_content" not in content or run.job.reason is Reason.ANSWERED:
        return None
    return run.job.primary_event_id if await earlier_posts.is_earlier_reply(run) else None


def _first_txn_id(run: JobRun) -> str:
    return event_txn_id(run, Stage.EDIT if run.job.placeholder else Stage.PRIMARY)


def _compose_text(job: Job, reason: Reason, note: str) -> str | None:
    """Return None if the reason's own notice says everything."""
    if job.continue_at and reason in {Reason.TASK_INTERRUPTED, Reason.RUN_FAILED}:
        return join_paragraphs(job.result, note)
    if reason in {Reason.TASK_INTERRUPTED, Reason.TASK_TIMEOUT} and job.result:
        notice = NOTICES[reason].removesuffix(HOW_TO_RETRY).rstrip()
        has_request = job.has_event or job.origin in FORGE_ORIGINS
        offer = HOW_TO_RETRY if has_request and not job.held else ""
        return join_paragraphs(notice, job.result, note, offer)
    if job.held and reason in RETRYABLE:
        return NOTICES[reason].removesuffix(HOW_TO_RETRY) + note
    if reason not in REASONS_WITH_TEXT:
        return None
    offer = _compose_retry_offer(job, reason)
    if not job.result and not offer and reason is not Reason.ANSWERED:
        return None
    text = job.result
    if not text and reason is Reason.RUN_FAILED:
        text = NOTICES[reason]
    return join_paragraphs(text, note, offer)


def _compose_retry_offer(job: Job, reason: Reason) -> str:
    """Return the sentences about `!retry` and possible partial work, or "" if none apply."""
    if not job.retryable or not job.may_be_retried:
        return ""
    if reason is not Reason.RUN_FAILED:
        return RETRY_OFFER
    first_line = (job.result or "").partition("\n")[0]  # of a notice, it is the server's own
    nothing_ran = job.nothing_ran
    if nothing_ran is None:  # an older release stored the notice
        nothing_ran = released_texts.says_nothing_ran(first_line)
    offer = HOW_TO_RETRY if nothing_ran else RETRY_OFFER
    repeats = job.failure_kind == Kind.REPEATED
    if not job.failure_kind:
        repeats = released_texts.says_error_repeats(first_line)
    if repeats:  # a retry would fail again
        return offer.removesuffix(HOW_TO_RETRY).rstrip()
    return offer


def _address_result(run: JobRun, reason: Reason, *, rings: bool) -> Place:
    """Notify the asker if they may have looked away. A retry may have been asked for days ago."""
    job = run.job
    where = reply_place(run)
    is_away = job.placeholder or job.took_s >= NOTIFY_AFTER_S or not job.has_event or job.retry_of
    is_wanted = rings and (is_away or job.queued_behind)
    notify = job.sender if is_wanted and job.sender else None
    note = where.note
    is_canceled = job.canceled_by and reason in {Reason.CANCELED, Reason.TASK_CANCELED}
    has_succeeded = reason in {Reason.ANSWERED, Reason.NOTHING_TO_REPORT}
    if job.excerpt and not is_canceled and not has_succeeded:
        note = f"{PURPOSE} {job.excerpt}"
    if reason is Reason.TASK_CANCELED and job.result:
        note = f"{job.result} {note}".strip()
    if reason in BUDGET_REASONS:
        note = f"{run.policy.limits.budgets.describe_reset(datetime.now(UTC))} {note}".strip()
    if owed := cancellations.describe_cancellation(job):
        note = f"{owed} {note}".strip()
    return dataclasses.replace(where, notify=notify, note=note)


def _render_result(run: JobRun, *, edit: bool, rings: bool) -> Sequence[Content]:
    """Render the result's text, or else its reason's notice, as messages or as an edit."""
    job = run.job
    contents = run.contents
    txn_id = _first_txn_id(run)
    edited = job.primary_event_id if edit else None
    _, reason = intended_outcome(job)
    where = _address_result(run, reason, rings=rings)
    text = _compose_text(job, reason, where.note)
    if text is not None:
        failed = reason is Reason.TASK_FAILED
        if edited:
            return contents.edit(where, edited, text, failed=failed, our_id=txn_id)
        return contents.answer(where, text, failed=failed, our_id=txn_id)
    if reason in REASONS_WITH_FILE and job.result:
        where = dataclasses.replace(where, note=f"File: {' '.join(job.result.split())}")
    if reason is Reason.ATTACHMENT_TOO_LARGE:
        limit = describe_file_limit(run.homeserver.rules.attachment_max_bytes)
        where = dataclasses.replace(where, note=f"{limit} {where.note}".rstrip())
    if edited:
        return [contents.edit_notice(where, edited, reason.value, our_id=txn_id)]
    return [contents.notice(where, reason.value, our_id=txn_id)]
