"""Post a job's result (the reply or edit, further parts and files), then finish the job."""

import contextlib
import dataclasses
from collections.abc import Sequence

from corral.bridge import crashpoints, domain
from corral.bridge.domain import ENDS, Reason
from corral.bridge.ids import Stage
from corral.bridge.matrix.messages import CONTINUED
from corral.bridge.ports import Content, Place
from corral.bridge.worker import controls, progress
from corral.bridge.worker.context import Machine, intended, unpack
from corral.bridge.worker.send_event import (
    Undeliverable,
    artifact_content,
    our_id,
    place,
    post,
)
from corral.core.crashpoints import crashpoint

NOTIFY_AFTER_S = 10.0
TOLD_BY_TEXT = frozenset({Reason.ANSWERED, Reason.TASK_FAILED, Reason.TASK_REJECTED})


async def project(machine: Machine) -> None:
    """Handle `reply_pending`: post what the room does not have yet, in order."""
    try:
        await _tell(machine)
    except Undeliverable as error:
        await _replaced(machine, error)
    await controls.unpin(machine)
    crashpoint(crashpoints.FINISHING)
    await machine.held.change("finish")
    crashpoint(crashpoints.FINISHED)


async def _replaced(machine: Machine, error: Undeliverable) -> None:
    """Post a notice in place of a result that cannot be delivered."""
    if machine.job.reason is error.reason:  # the notice itself is undeliverable
        return
    job = machine.job
    shown = job.edit_event_id or (job.primary_event_id and not job.placeholder)
    await _replace(machine, error)
    if error.reason is Reason.ROOM_REFUSED:
        return
    with contextlib.suppress(Undeliverable):
        if shown:  # keep the parts that are already posted
            txn_id = our_id(machine, Stage.NOTICE)
            notice = machine.contents.notice(place(machine), error.reason.value, our_id=txn_id)
            await post(machine, txn_id, notice)
        else:
            await _tell(machine)


async def _replace(machine: Machine, error: Undeliverable) -> None:
    await machine.held.change(
        "replaced", ENDS[error.reason].value, error.reason.value, domain.error_code(error.code)
    )


async def _tell(machine: Machine) -> None:
    if machine.job.placeholder and machine.job.primary_event_id is None:
        # The placeholder was possibly sent. Resending returns its event id, or creates it.
        await controls.placeholder(machine)
    artifacts = unpack(machine.job.artifacts)
    if machine.job.placeholder:
        rest = await _edit(machine, len(artifacts))
    else:
        rest = await _reply(machine, len(artifacts))
    done, total = len(machine.job.part_event_ids), len(rest) + len(artifacts)
    for slot in range(done, total):
        if slot < len(rest):
            txn_id, content = our_id(machine, Stage.PART, slot), rest[slot]
        else:
            txn_id = our_id(machine, Stage.ARTIFACT, slot - len(rest))
            content = await artifact_content(
                machine, place(machine), artifacts[slot - len(rest)], txn_id
            )
        event_id = await post(machine, txn_id, _marked(content, total - slot - 1))
        crashpoint(crashpoints.PART_SENT)
        await machine.held.change("part_sent", event_id, slot)
        crashpoint(crashpoints.PART)


def _marked(content: Content, following: int) -> Content:
    """Let a program that reads the room tell when it has the whole reply."""
    return {**content, CONTINUED: True} if following else content


async def _reply(machine: Machine, files: int) -> Sequence[Content]:
    txn_id = our_id(machine, Stage.PRIMARY)
    first, *rest = _contents(machine, txn_id)
    if machine.job.primary_event_id is None:
        event_id = await post(machine, txn_id, _marked(first, len(rest) + files))
        crashpoint(crashpoints.REPLY_SENT)
        await machine.held.change("primary_sent", event_id)
        crashpoint(crashpoints.REPLY)
    return rest


async def _edit(machine: Machine, files: int) -> Sequence[Content]:
    txn_id = our_id(machine, Stage.EDIT)
    first, *rest = _edits(machine, txn_id)
    if machine.job.edit_event_id is None:
        await progress.confirm_last_edit(machine)
        event_id = await post(machine, txn_id, _marked(first, len(rest) + files))
        crashpoint(crashpoints.EDIT_SENT)
        await machine.held.change("edit_sent", event_id)
        crashpoint(crashpoints.REPLY)
    return rest


def _final_place(machine: Machine) -> Place:
    """Notify the asker if the reply took long enough for them to have looked away."""
    job = machine.job
    slow = job.placeholder or job.took_s >= NOTIFY_AFTER_S
    return dataclasses.replace(place(machine), notify=job.sender if slow else None)


def _contents(machine: Machine, txn_id: str) -> Sequence[Content]:
    _, reason = intended(machine.job)
    text, where = machine.job.result, _final_place(machine)
    if reason in TOLD_BY_TEXT and (text or reason is Reason.ANSWERED):
        failed = reason is Reason.TASK_FAILED
        return machine.contents.answer(where, text or "", failed=failed, our_id=txn_id)
    return [machine.contents.notice(where, reason.value, our_id=txn_id)]


def _edits(machine: Machine, txn_id: str) -> Sequence[Content]:
    _, reason = intended(machine.job)
    text, where, primary = (
        machine.job.result,
        _final_place(machine),
        machine.job.primary_event_id or "",
    )
    if reason in TOLD_BY_TEXT and (text or reason is Reason.ANSWERED):
        failed = reason is Reason.TASK_FAILED
        return machine.contents.edit(where, primary, text or "", failed=failed, our_id=txn_id)
    return [machine.contents.edit_notice(where, primary, reason.value, our_id=txn_id)]
