"""Post a job's result (the reply or edit, further parts and files), then finish the job."""

import contextlib
import dataclasses
from collections.abc import Sequence

from corral.bridge import crashpoints, domain
from corral.bridge.domain import TERMINAL_STATE_OF, Reason
from corral.bridge.ids import Stage
from corral.bridge.matrix.messages import CONTINUED
from corral.bridge.ports import Content, Place
from corral.bridge.worker import controls, progress
from corral.bridge.worker.context import JobRun, intended_outcome, unpack_artifacts
from corral.bridge.worker.send_event import (
    Undeliverable,
    event_txn_id,
    post_message,
    prepare_artifact,
    reply_place,
)
from corral.core.crashpoints import crashpoint

NOTIFY_AFTER_S = 10.0
REASONS_WITH_TEXT = frozenset({Reason.ANSWERED, Reason.TASK_FAILED, Reason.TASK_REJECTED})


async def deliver_result(run: JobRun) -> None:
    """Handle `reply_pending`: post what the room does not have yet, in order."""
    try:
        await _post_result(run)
    except Undeliverable as error:
        await _post_failure_notice(run, error)
    await controls.unpin_placeholder(run)
    crashpoint(crashpoints.FINISHING)
    await run.held.change("finish")
    crashpoint(crashpoints.FINISHED)


async def _post_failure_notice(run: JobRun, error: Undeliverable) -> None:
    """Post a notice in place of a result that cannot be delivered."""
    if run.job.reason is error.reason:  # the notice itself is undeliverable
        return
    job = run.job
    shown = job.edit_event_id or (job.primary_event_id and not job.placeholder)
    await _replace(run, error)
    if error.reason is Reason.ROOM_REFUSED:
        return
    with contextlib.suppress(Undeliverable):
        if shown:  # keep the parts that are already posted
            txn_id = event_txn_id(run, Stage.NOTICE)
            notice = run.contents.notice(reply_place(run), error.reason.value, our_id=txn_id)
            await post_message(run, txn_id, notice)
        else:
            await _post_result(run)


async def _replace(run: JobRun, error: Undeliverable) -> None:
    await run.held.change(
        "replaced",
        TERMINAL_STATE_OF[error.reason].value,
        error.reason.value,
        domain.error_code(error.code),
    )


async def _post_result(run: JobRun) -> None:
    if run.job.placeholder and run.job.primary_event_id is None:
        # The placeholder was possibly sent. Resending returns its event id, or creates it.
        await controls.post_placeholder(run)
    artifacts = unpack_artifacts(run.job.artifacts)
    if run.job.placeholder:
        rest = await _edit(run, len(artifacts))
    else:
        rest = await _reply(run, len(artifacts))
    done, total = len(run.job.part_event_ids), len(rest) + len(artifacts)
    for slot in range(done, total):
        if slot < len(rest):
            txn_id, content = event_txn_id(run, Stage.PART, slot), rest[slot]
        else:
            txn_id = event_txn_id(run, Stage.ARTIFACT, slot - len(rest))
            content = await prepare_artifact(
                run, reply_place(run), artifacts[slot - len(rest)], txn_id
            )
        event_id = await post_message(run, txn_id, _mark_continued(content, total - slot - 1))
        crashpoint(crashpoints.PART_SENT)
        await run.held.change("part_sent", event_id, slot)
        crashpoint(crashpoints.PART)


def _mark_continued(content: Content, following: int) -> Content:
    """Let a program that reads the room tell when it has the whole reply."""
    return {**content, CONTINUED: True} if following else content


async def _reply(run: JobRun, files: int) -> Sequence[Content]:
    txn_id = event_txn_id(run, Stage.PRIMARY)
    first, *rest = _contents(run, txn_id)
    if run.job.primary_event_id is None:
        event_id = await post_message(run, txn_id, _mark_continued(first, len(rest) + files))
        crashpoint(crashpoints.REPLY_SENT)
        await run.held.change("primary_sent", event_id)
        crashpoint(crashpoints.REPLY)
    return rest


async def _edit(run: JobRun, files: int) -> Sequence[Content]:
    txn_id = event_txn_id(run, Stage.EDIT)
    first, *rest = _edits(run, txn_id)
    if run.job.edit_event_id is None:
        await progress.confirm_partial_edit(run)
        event_id = await post_message(run, txn_id, _mark_continued(first, len(rest) + files))
        crashpoint(crashpoints.EDIT_SENT)
        await run.held.change("edit_sent", event_id)
        crashpoint(crashpoints.REPLY)
    return rest


def _final_place(run: JobRun) -> Place:
    """Notify the asker if the reply took long enough for them to have looked away."""
    job = run.job
    slow = job.placeholder or job.took_s >= NOTIFY_AFTER_S
    return dataclasses.replace(reply_place(run), notify=job.sender if slow else None)


def _contents(run: JobRun, txn_id: str) -> Sequence[Content]:
    _, reason = intended_outcome(run.job)
    text, where = run.job.result, _final_place(run)
    if reason in REASONS_WITH_TEXT and (text or reason is Reason.ANSWERED):
        failed = reason is Reason.TASK_FAILED
        return run.contents.answer(where, text or "", failed=failed, our_id=txn_id)
    return [run.contents.notice(where, reason.value, our_id=txn_id)]


def _edits(run: JobRun, txn_id: str) -> Sequence[Content]:
    _, reason = intended_outcome(run.job)
    text, where, primary = (
        run.job.result,
        _final_place(run),
        run.job.primary_event_id or "",
    )
    if reason in REASONS_WITH_TEXT and (text or reason is Reason.ANSWERED):
        failed = reason is Reason.TASK_FAILED
        return run.contents.edit(where, primary, text or "", failed=failed, our_id=txn_id)
    return [run.contents.edit_notice(where, primary, reason.value, our_id=txn_id)]
