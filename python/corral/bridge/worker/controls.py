"""Run a job's controls: cancellations, answers, questions, progress and pins.

A `cancel` or `continuation` that is found prepared is ambiguous and is never sent again. Questions
and progress are resent under their transaction ids. A failed pin never fails the job.
"""

from datetime import timedelta
from typing import Any

from corral.bridge import crashpoints, domain, ids
from corral.bridge.domain import OPTIONAL, ControlKind, ControlState, State
from corral.bridge.ledger import audit
from corral.bridge.ledger.jobs import Control
from corral.bridge.matrix.fields import as_dict, as_id, as_int
from corral.bridge.matrix.messages import QUESTION_ENDINGS
from corral.bridge.ports import (
    AuthFailed,
    Canceled,
    Forbidden,
    Found,
    MayHaveLeft,
    NeverLeft,
    NotCancelable,
    Pins,
    Place,
    Problem,
    Refused,
    Reply,
    Sent,
    Task,
    TaskGone,
    TooLarge,
)
from corral.bridge.worker import preflight, send_event, submit
from corral.bridge.worker.context import Machine, Released, unpack
from corral.bridge.worker.send_event import Undeliverable
from corral.core.crashpoints import crashpoint


async def drain(machine: Machine) -> None:
    """Run the open controls in order, until the job's state changes."""
    state = machine.job.state
    machine.held.wake.clear()  # a control that arrives from now on interrupts the next sleep
    found = await machine.held.controls()
    premature = await _premature(machine, found)
    for control in premature:
        await end(machine, control, ControlState.DENIED, "stale")
    for control in found:
        if control.open and control not in premature:
            await _do(machine, control)
        if machine.job.state is not state:
            return


async def _premature(machine: Machine, found: list[Control]) -> list[Control]:
    """Answers that arrived before the current question was in the room. They approve nothing."""
    job = machine.job
    current = [one for one in found if one.open and one.input_generation == job.input_generation]
    answers = [one for one in current if one.kind is ControlKind.CONTINUATION]
    asking = next((one for one in current if one.kind is ControlKind.QUESTION), None)
    if asking is None or not answers or not _is_current(machine, asking):
        return []
    if asking.state is ControlState.PENDING:
        return answers

    async def search() -> Found | Problem:
        return await machine.rooms.find(job.ghost, job.room_id, asking.message_id or "")

    return [] if (await send_event.insist(machine, search)).event_id else answers


async def _do(machine: Machine, control: Control) -> None:
    if control.kind in domain.CALLS and control.state is ControlState.PREPARED:
        await _recovered(machine, control)
        return
    match control.kind:
        case ControlKind.CANCEL:
            await _cancel(machine, control)
        case ControlKind.CONTINUATION:
            await _continue(machine, control)
        case ControlKind.QUESTION if not _is_current(machine, control):
            await end(machine, control, ControlState.DENIED, "stale")
        case ControlKind.QUESTION | ControlKind.PROGRESS:
            await _say(machine, control)
        case ControlKind.PIN | ControlKind.UNPIN:
            await _pin(machine, control)


def _is_current(machine: Machine, control: Control) -> bool:
    """Whether a question or answer belongs to the question that is open now."""
    job = machine.job
    return job.state is State.AWAITING_INPUT and control.input_generation == job.input_generation


async def _recovered(machine: Machine, control: Control) -> None:
    if control.kind is ControlKind.CONTINUATION:
        await _answered(machine, control, ControlState.AMBIGUOUS, "recovered")
    else:
        await end(machine, control, ControlState.AMBIGUOUS, "recovered")


async def prepare(machine: Machine, control: Control) -> None:
    if control.state is ControlState.PENDING:
        await machine.held.change("control_prepare", control.control_id)
        crashpoint(crashpoints.CONTROL_PREPARED)


async def end(
    machine: Machine,
    control: Control,
    state: ControlState,
    code: str | None = None,
    event_id: str | None = None,
) -> None:
    code = None if code is None else domain.error_code(code)
    await machine.held.change("control_end", control.control_id, state.value, code, event_id)


# ---- controls from the room


async def _cancel(machine: Machine, control: Control) -> None:
    task_id = machine.job.task_id
    if task_id is None:  # no task to cancel yet
        return
    await prepare(machine, control)
    audit.called(machine.job, "cancel", control.control_id)
    answer = await machine.agents.cancel(machine.job.ghost, task_id)
    crashpoint(crashpoints.CANCEL_CALLED)
    machine.pauses.heard(machine.job.ghost, answer)
    match answer:
        case Canceled():
            await end(machine, control, ControlState.APPLIED)
            # An unfinished task is polled until it reaches a terminal state.
            if submit.is_result(answer.view):
                await submit.over(machine, answer.view)
        case NotCancelable() | TaskGone():
            await end(machine, control, ControlState.DENIED, answer.code)
        case MayHaveLeft():
            await end(machine, control, ControlState.AMBIGUOUS, answer.code)
        case NeverLeft() | AuthFailed():
            await _again(machine, control, answer)
            await end(machine, control, ControlState.DEAD, answer.code)


async def _continue(machine: Machine, control: Control) -> None:
    job = machine.job
    if not _is_current(machine, control) or await _misdirected(machine, control):
        await end(machine, control, ControlState.DENIED, "stale")
        return
    if refusal := await preflight.load_files(machine, control.attachments):
        await end(machine, control, ControlState.DENIED, refusal.value)
        return
    await prepare(machine, control)
    ident = control.message_id or ids.control_message(control.control_id)
    submission = machine.submission(ident, control.payload, job.task_id)
    audit.called(job, "answer", ident)
    answer = await machine.agents.send(submission)
    crashpoint(crashpoints.ANSWER_CALLED)
    machine.pauses.heard(job.ghost, answer)
    # One commit with the result: a direct reply cannot be fetched again.
    applied = [("answered", control.control_id, ControlState.APPLIED.value, None)]
    match answer:
        case Task(view) if submit.is_result(view):
            await submit.over(machine, view, applied)
        case Task(view) if view.task_id != job.task_id:
            await machine.held.commit(*applied, ("next_task", view.task_id))
        case Task():
            await _answered(machine, control, ControlState.APPLIED)
        case Reply():
            await machine.replied(answer, applied)
        case Refused():
            await _answered(machine, control, ControlState.DENIED, answer.code)
        case MayHaveLeft():
            await _answered(machine, control, ControlState.AMBIGUOUS, answer.code)
        case NeverLeft() | AuthFailed():
            await _again(machine, control, answer)
            await _answered(machine, control, ControlState.DEAD, answer.code)


async def _misdirected(machine: Machine, control: Control) -> bool:
    """Whether an answer precedes the open question in the room, or replies to another question.

    The ledger knows only when the bridge first tried to post, which may be before an outage.
    """
    asked = [one for one in await machine.held.controls() if one.kind is ControlKind.QUESTION]
    question = await _event(machine, asked[-1].event_id if asked else None)
    answer = await _event(machine, control.source_event)
    asked_ms, answered_ms = (as_int(one.get("origin_server_ts")) for one in (question, answer))
    if asked_ms is None or answered_ms is None:
        return False
    if answered_ms < asked_ms:
        return True
    target = as_id(as_dict(answer, "content", "m.relates_to", "m.in_reply_to").get("event_id"))
    if target == asked[-1].event_id:
        return False
    quoted = await _event(machine, target)
    is_question = str(as_dict(quoted, "content").get("body")).endswith(QUESTION_ENDINGS)
    return is_question and quoted.get("sender") == question.get("sender")


async def _event(machine: Machine, event_id: str | None) -> dict[str, Any]:
    """Fetch an event of the job's room. The result is empty if the ghost cannot read it."""
    job, homeserver = machine.job, machine.homeserver
    if homeserver is None or not event_id:
        return {}

    async def fetch() -> dict[str, Any] | Problem:
        event = await homeserver.client.event(job.ghost, job.room_id, event_id)
        return {} if isinstance(event, Forbidden | TooLarge) else event

    return await send_event.insist(machine, fetch)


async def _again(machine: Machine, control: Control, answer: NeverLeft | AuthFailed) -> None:
    """Release the job to retry a call that was not sent. Returns only after the job's deadline."""
    clocks, policy = await machine.held.clocks(), machine.policy
    waits = machine.job.state is State.AWAITING_INPUT
    left_s = clocks.input_s if waits else clocks.task_s
    refused = isinstance(answer, AuthFailed)
    if refused:
        machine.pauses.pause(machine.job.ghost, policy.retry_max_s)
    if left_s is None or left_s <= 0:
        return
    pause = timedelta(seconds=policy.retry_max_s) if refused else machine.retry_pause()
    code = domain.error_code(answer.code)
    await machine.held.change("control_again", control.control_id, pause, int(not refused), code)
    raise Released


async def _answered(
    machine: Machine, control: Control, state: ControlState, code: str | None = None
) -> None:
    """End the continuation and restart the task's clock."""
    code = None if code is None else domain.error_code(code)
    await machine.held.change("answered", control.control_id, state.value, code)


# ---- controls that the worker posts


async def _say(machine: Machine, control: Control) -> None:
    job = machine.job
    question = control.kind is ControlKind.QUESTION
    notify = job.sender if question else None
    where = Place(job.room_id, job.primary_event_id or job.event_id, job.thread, notify)
    txn_id = control.message_id or ""
    content = machine.contents.threaded(
        where, control.payload or "", kind=control.kind.value, our_id=txn_id
    )
    try:
        if question and control.state is ControlState.PENDING:
            await _post_files(machine, control)
        await prepare(machine, control)
        event_id = await send_event.post(machine, txn_id, content, give_back=question)
    except Undeliverable as error:
        await end(machine, control, ControlState.DEAD, error.code)
        if question:
            await submit.give_up(machine, error.reason, code=error.code)
        return
    crashpoint(crashpoints.QUESTION_SENT if question else crashpoints.PROGRESS_SENT)
    await end(machine, control, ControlState.APPLIED, None, event_id)


async def _post_files(machine: Machine, control: Control) -> None:
    """Post a question's files first, so that nobody approves without being able to read them."""
    job = machine.job
    where = Place(job.room_id, job.primary_event_id or job.event_id, job.thread)
    for number, file in enumerate(unpack(job.artifacts)):
        txn_id = ids.matrix_txn(ids.Stage.ARTIFACT, number, control.control_id, job.ghost)
        content = await send_event.artifact_content(machine, where, file, txn_id)
        await send_event.post(machine, txn_id, content)
        crashpoint(crashpoints.PART_SENT)


async def _pin(machine: Machine, control: Control) -> None:
    """Pin or unpin the placeholder. A failure ends the control, never the job."""
    await prepare(machine, control)
    job, rooms = machine.job, machine.rooms
    primary, wanted = job.primary_event_id, control.kind is ControlKind.PIN
    pins = await send_event.answered(machine, lambda: rooms.pins(job.ghost, job.room_id))
    if not isinstance(pins, Pins) or primary is None:
        await end(machine, control, ControlState.DEAD, getattr(pins, "code", "no_pins"))
        return
    others = [event for event in pins.event_ids if event != primary]
    if wanted is (primary in pins.event_ids):
        await end(machine, control, ControlState.APPLIED)
        return
    pinned = [*others, primary] if wanted else others
    answer = await send_event.answered(
        machine, lambda: rooms.set_pins(job.ghost, job.room_id, pinned)
    )
    crashpoint(crashpoints.PIN_SENT if wanted else crashpoints.UNPIN_SENT)
    if isinstance(answer, Sent):
        await end(machine, control, ControlState.APPLIED, None, answer.event_id)
    else:
        await end(machine, control, ControlState.DEAD, getattr(answer, "code", "limited"))


async def add(machine: Machine, kind: ControlKind, slot: int, payload: str | None = None) -> bool:
    """Add one of the worker's own controls. Return whether the job had capacity for it."""
    held, limits = machine.held, machine.policy.limits
    controls = await held.controls()
    if not domain.control_fits(kind, len(controls), limits):
        return False
    control_id = ids.control(machine.job.job_id, kind, "", slot)
    mark = ids.fingerprint(kind, "", "", slot, payload or "")
    await held.change(
        "control_add", control_id, kind.value, slot, mark, payload,
        ids.control_txn(control_id),
        limits.control_capacity_per_job,
    )  # fmt: skip
    return True


async def progress(machine: Machine, text: str) -> None:
    """Post a status message, unless it is a repeat or the limit is reached."""
    if not text or machine.job.primary_event_id is None:
        return
    text = domain.storable(text)
    said = [one for one in await machine.held.controls() if one.kind is ControlKind.PROGRESS]
    slot = len(said)
    if slot >= machine.policy.limits.progress_posts_max:
        return
    marks = {ids.fingerprint(ControlKind.PROGRESS, "", "", n, text) for n in range(slot)}
    if marks & {one.fingerprint for one in said}:
        return
    await add(machine, ControlKind.PROGRESS, slot, text)
    await _optional(machine)


async def _optional(machine: Machine) -> None:
    """Run open progress and pin controls."""
    for control in await machine.held.controls():
        if control.open and control.kind in OPTIONAL:
            await _do(machine, control)


async def question(machine: Machine) -> None:
    """Move the committed question into a control."""
    job = machine.job
    text = job.result or ""
    control_id = ids.control(job.job_id, ControlKind.QUESTION, "", job.input_generation)
    mark = ids.fingerprint(ControlKind.QUESTION, "", "", job.input_generation, text)
    await machine.held.change("question", control_id, mark, text, ids.control_txn(control_id))
    crashpoint(crashpoints.QUESTION)


async def placeholder(machine: Machine, *, give_back: bool = True) -> None:
    """Post the placeholder once, and pin it if configured."""
    if not machine.job.placeholder:
        await machine.held.change("placeholder_planned")
    if machine.job.primary_event_id is None:
        txn_id = send_event.our_id(machine, ids.Stage.PRIMARY)
        content = machine.contents.placeholder(send_event.place(machine), our_id=txn_id)
        event_id = await send_event.post(machine, txn_id, content, give_back=give_back)
        crashpoint(crashpoints.PLACEHOLDER_SENT)
        await machine.held.change("primary_sent", event_id)
        crashpoint(crashpoints.PLACEHOLDER)
        if machine.policy.pin and await add(machine, ControlKind.PIN, 0):
            await _optional(machine)


async def unpin(machine: Machine) -> None:
    """Unpin the placeholder if a pin was ever attempted."""
    found = await machine.held.controls()
    if any(one.kind is ControlKind.PIN for one in found):
        if not any(one.kind is ControlKind.UNPIN for one in found):
            await add(machine, ControlKind.UNPIN, 0)
        await _optional(machine)
