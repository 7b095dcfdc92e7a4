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
    NotCancelable,
    NotSent,
    Pins,
    Place,
    PossiblySent,
    Problem,
    Refused,
    Reply,
    Sent,
    Task,
    TaskGone,
    TooLarge,
)
from corral.bridge.worker import preflight, send_event, submit
from corral.bridge.worker.context import JobRun, Released, unpack_artifacts
from corral.bridge.worker.send_event import Undeliverable
from corral.core.crashpoints import crashpoint


async def run_open_controls(run: JobRun) -> None:
    """Run the open controls in order, until the job's state changes."""
    state = run.job.state
    run.held.wake.clear()  # a control that arrives from now on interrupts the next sleep
    controls = await run.held.read_controls()
    premature = await _find_premature_answers(run, controls)
    for control in premature:
        await end_control(run, control, ControlState.DENIED, "stale")
    for control in controls:
        if control.open and control not in premature:
            await _run_control(run, control)
        if run.job.state is not state:
            return


async def _find_premature_answers(run: JobRun, controls: list[Control]) -> list[Control]:
    """Answers that arrived before the current question was in the room. They approve nothing."""
    job = run.job
    current = [one for one in controls if one.open and one.input_generation == job.input_generation]
    answers = [one for one in current if one.kind is ControlKind.CONTINUATION]
    asking = next((one for one in current if one.kind is ControlKind.QUESTION), None)
    if asking is None or not answers or not _is_current(run, asking):
        return []
    if asking.state is ControlState.PENDING:
        return answers

    async def search() -> Found | Problem:
        return await run.rooms.find(job.ghost, job.room_id, asking.message_id or "")

    return [] if (await send_event.retry_request(run, search)).event_id else answers


async def _run_control(run: JobRun, control: Control) -> None:
    if control.kind in domain.CALLS and control.state is ControlState.PREPARED:
        await _end_interrupted_call(run, control)
        return
    match control.kind:
        case ControlKind.CANCEL:
            await _cancel_task(run, control)
        case ControlKind.CONTINUATION:
            await _send_answer(run, control)
        case ControlKind.QUESTION if not _is_current(run, control):
            await end_control(run, control, ControlState.DENIED, "stale")
        case ControlKind.QUESTION | ControlKind.PROGRESS:
            await _post_in_thread(run, control)
        case ControlKind.PIN | ControlKind.UNPIN:
            await _update_pin(run, control)


def _is_current(run: JobRun, control: Control) -> bool:
    """Whether a question or answer belongs to the question that is open now."""
    job = run.job
    return job.state is State.AWAITING_INPUT and control.input_generation == job.input_generation


async def _end_interrupted_call(run: JobRun, control: Control) -> None:
    if control.kind is ControlKind.CONTINUATION:
        await _answered(run, control, ControlState.AMBIGUOUS, "recovered")
    else:
        await end_control(run, control, ControlState.AMBIGUOUS, "recovered")


async def prepare_control(run: JobRun, control: Control) -> None:
    if control.state is ControlState.PENDING:
        await run.held.change("control_prepare", control.control_id)
        crashpoint(crashpoints.CONTROL_PREPARED)


async def end_control(
    run: JobRun,
    control: Control,
    state: ControlState,
    code: str | None = None,
    event_id: str | None = None,
) -> None:
    code = None if code is None else domain.error_code(code)
    await run.held.change("control_end", control.control_id, state.value, code, event_id)


# ---- controls from the room


async def _cancel_task(run: JobRun, control: Control) -> None:
    task_id = run.job.task_id
    if task_id is None:  # no task to cancel yet
        return
    await prepare_control(run, control)
    audit.log_call(run.job, "cancel", control.control_id)
    answer = await run.agents.cancel(run.job.ghost, task_id)
    crashpoint(crashpoints.CANCEL_CALLED)
    run.pauses.record_response(run.job.ghost, answer)
    match answer:
        case Canceled():
            await end_control(run, control, ControlState.APPLIED)
            # An unfinished task is polled until it reaches a terminal state.
            if submit.is_result(answer.view):
                await submit.finish_if_done(run, answer.view)
        case NotCancelable() | TaskGone():
            await end_control(run, control, ControlState.DENIED, answer.code)
        case PossiblySent():
            await end_control(run, control, ControlState.AMBIGUOUS, answer.code)
        case NotSent() | AuthFailed():
            await _retry_unsent_call(run, control, answer)
            await end_control(run, control, ControlState.DEAD, answer.code)


async def _send_answer(run: JobRun, control: Control) -> None:
    job = run.job
    if not _is_current(run, control) or await _is_misdirected(run, control):
        await end_control(run, control, ControlState.DENIED, "stale")
        return
    if refusal := await preflight.load_attachments(run, control.attachments):
        await end_control(run, control, ControlState.DENIED, refusal.value)
        return
    await prepare_control(run, control)
    ident = control.message_id or ids.control_message(control.control_id)
    submission = run.build_submission(ident, control.payload, job.task_id)
    audit.log_call(job, "answer", ident)
    answer = await run.agents.send(submission)
    crashpoint(crashpoints.ANSWER_CALLED)
    run.pauses.record_response(job.ghost, answer)
    # One commit with the result: a direct reply cannot be fetched again.
    applied = [("answered", control.control_id, ControlState.APPLIED.value, None)]
    match answer:
        case Task(view) if submit.is_result(view):
            await submit.finish_if_done(run, view, applied)
        case Task(view) if view.task_id != job.task_id:
            await run.held.commit(*applied, ("next_task", view.task_id))
        case Task():
            await _answered(run, control, ControlState.APPLIED)
        case Reply():
            await run.commit_reply(answer, applied)
        case Refused():
            await _answered(run, control, ControlState.DENIED, answer.code)
        case PossiblySent():
            await _answered(run, control, ControlState.AMBIGUOUS, answer.code)
        case NotSent() | AuthFailed():
            await _retry_unsent_call(run, control, answer)
            await _answered(run, control, ControlState.DEAD, answer.code)


async def _is_misdirected(run: JobRun, control: Control) -> bool:
    """Whether an answer precedes the open question in the room, or replies to another question.

    The ledger knows only when the bridge first tried to post, which may be before an outage.
    """
    asked = [
        control
        for control in await run.held.read_controls()
        if control.kind is ControlKind.QUESTION
    ]
    question = await _fetch_event(run, asked[-1].event_id if asked else None)
    answer = await _fetch_event(run, control.source_event)
    asked_ms, answered_ms = (as_int(one.get("origin_server_ts")) for one in (question, answer))
    if asked_ms is None or answered_ms is None:
        return False
    if answered_ms < asked_ms:
        return True
    target = as_id(as_dict(answer, "content", "m.relates_to", "m.in_reply_to").get("event_id"))
    if target == asked[-1].event_id:
        return False
    quoted = await _fetch_event(run, target)
    is_question = str(as_dict(quoted, "content").get("body")).endswith(QUESTION_ENDINGS)
    return is_question and quoted.get("sender") == question.get("sender")


async def _fetch_event(run: JobRun, event_id: str | None) -> dict[str, Any]:
    """Fetch an event of the job's room. The result is empty if the ghost cannot read it."""
    job, homeserver = run.job, run.homeserver
    if homeserver is None or not event_id:
        return {}

    async def fetch() -> dict[str, Any] | Problem:
        event = await homeserver.client.event(job.ghost, job.room_id, event_id)
        return {} if isinstance(event, Forbidden | TooLarge) else event

    return await send_event.retry_request(run, fetch)


async def _retry_unsent_call(run: JobRun, control: Control, answer: NotSent | AuthFailed) -> None:
    """Release the job to retry a call that was not sent. Returns only after the job's deadline."""
    clocks, policy = await run.held.read_clocks(), run.policy
    waits = run.job.state is State.AWAITING_INPUT
    left_s = clocks.input_s if waits else clocks.task_s
    refused = isinstance(answer, AuthFailed)
    if refused:
        run.pauses.pause(run.job.ghost, policy.retry_max_s)
    if left_s is None or left_s <= 0:
        return
    pause = timedelta(seconds=policy.retry_max_s) if refused else run.retry_delay()
    code = domain.error_code(answer.code)
    await run.held.change("control_again", control.control_id, pause, int(not refused), code)
    raise Released


async def _answered(
    run: JobRun, control: Control, state: ControlState, code: str | None = None
) -> None:
    """End the continuation and restart the task's clock."""
    code = None if code is None else domain.error_code(code)
    await run.held.change("answered", control.control_id, state.value, code)


# ---- controls that the worker posts


async def _post_in_thread(run: JobRun, control: Control) -> None:
    job = run.job
    question = control.kind is ControlKind.QUESTION
    notify = job.sender if question else None
    where = Place(job.room_id, job.primary_event_id or job.event_id, job.thread, notify)
    txn_id = control.message_id or ""
    content = run.contents.threaded(
        where, control.payload or "", kind=control.kind.value, our_id=txn_id
    )
    try:
        if question and control.state is ControlState.PENDING:
            await _post_files(run, control)
        await prepare_control(run, control)
        event_id = await send_event.post_message(run, txn_id, content, required=question)
    except Undeliverable as error:
        await end_control(run, control, ControlState.DEAD, error.code)
        if question:
            await submit.abandon_task(run, error.reason, code=error.code)
        return
    crashpoint(crashpoints.QUESTION_SENT if question else crashpoints.PROGRESS_SENT)
    await end_control(run, control, ControlState.APPLIED, None, event_id)


async def _post_files(run: JobRun, control: Control) -> None:
    """Post a question's files first, so that nobody approves without being able to read them."""
    job = run.job
    where = Place(job.room_id, job.primary_event_id or job.event_id, job.thread)
    for number, file in enumerate(unpack_artifacts(job.artifacts)):
        txn_id = ids.matrix_txn(ids.Stage.ARTIFACT, number, control.control_id, job.ghost)
        content = await send_event.prepare_artifact(run, where, file, txn_id)
        await send_event.post_message(run, txn_id, content)
        crashpoint(crashpoints.PART_SENT)


async def _update_pin(run: JobRun, control: Control) -> None:
    """Pin or unpin the placeholder. A failure ends the control, never the job."""
    await prepare_control(run, control)
    job, rooms = run.job, run.rooms
    primary, wanted = job.primary_event_id, control.kind is ControlKind.PIN
    pins = await send_event.request_once(run, lambda: rooms.pins(job.ghost, job.room_id))
    if not isinstance(pins, Pins) or primary is None:
        await end_control(run, control, ControlState.DEAD, getattr(pins, "code", "no_pins"))
        return
    others = [event for event in pins.event_ids if event != primary]
    if wanted is (primary in pins.event_ids):
        await end_control(run, control, ControlState.APPLIED)
        return
    pinned = [*others, primary] if wanted else others
    answer = await send_event.request_once(
        run, lambda: rooms.set_pins(job.ghost, job.room_id, pinned)
    )
    crashpoint(crashpoints.PIN_SENT if wanted else crashpoints.UNPIN_SENT)
    if isinstance(answer, Sent):
        await end_control(run, control, ControlState.APPLIED, None, answer.event_id)
    else:
        await end_control(run, control, ControlState.DEAD, getattr(answer, "code", "limited"))


async def add_control(
    run: JobRun, kind: ControlKind, slot: int, payload: str | None = None
) -> bool:
    """Add one of the worker's own controls. Return whether the job had capacity for it."""
    held, limits = run.held, run.policy.limits
    controls = await held.read_controls()
    if not domain.control_fits(kind, len(controls), limits):
        return False
    control_id = ids.control(run.job.job_id, kind, "", slot)
    mark = ids.fingerprint(kind, "", "", slot, payload or "")
    await held.change(
        "control_add", control_id, kind.value, slot, mark, payload,
        ids.control_txn(control_id),
        limits.control_capacity_per_job,
    )  # fmt: skip
    return True


async def post_progress(run: JobRun, text: str) -> None:
    """Post a status message, unless it is a repeat or the limit is reached."""
    if not text or run.job.primary_event_id is None:
        return
    text = domain.storable(text)
    said = [
        control
        for control in await run.held.read_controls()
        if control.kind is ControlKind.PROGRESS
    ]
    slot = len(said)
    if slot >= run.policy.limits.progress_posts_max:
        return
    marks = {ids.fingerprint(ControlKind.PROGRESS, "", "", n, text) for n in range(slot)}
    if marks & {one.fingerprint for one in said}:
        return
    await add_control(run, ControlKind.PROGRESS, slot, text)
    await _run_optional_controls(run)


async def _run_optional_controls(run: JobRun) -> None:
    """Run open progress and pin controls."""
    for control in await run.held.read_controls():
        if control.open and control.kind in OPTIONAL:
            await _run_control(run, control)


async def plan_question(run: JobRun) -> None:
    """Move the committed question into a control."""
    job = run.job
    text = job.result or ""
    control_id = ids.control(job.job_id, ControlKind.QUESTION, "", job.input_generation)
    mark = ids.fingerprint(ControlKind.QUESTION, "", "", job.input_generation, text)
    await run.held.change("question", control_id, mark, text, ids.control_txn(control_id))
    crashpoint(crashpoints.QUESTION)


async def post_placeholder(run: JobRun, *, required: bool = True) -> None:
    """Post the placeholder once, and pin it if configured."""
    if not run.job.placeholder:
        await run.held.change("placeholder_planned")
    if run.job.primary_event_id is None:
        txn_id = send_event.event_txn_id(run, ids.Stage.PRIMARY)
        content = run.contents.placeholder(send_event.reply_place(run), our_id=txn_id)
        event_id = await send_event.post_message(run, txn_id, content, required=required)
        crashpoint(crashpoints.PLACEHOLDER_SENT)
        await run.held.change("primary_sent", event_id)
        crashpoint(crashpoints.PLACEHOLDER)
        if run.policy.pin and await add_control(run, ControlKind.PIN, 0):
            await _run_optional_controls(run)


async def unpin_placeholder(run: JobRun) -> None:
    """Unpin the placeholder if a pin was ever attempted."""
    controls = await run.held.read_controls()
    if any(one.kind is ControlKind.PIN for one in controls):
        if not any(one.kind is ControlKind.UNPIN for one in controls):
            await add_control(run, ControlKind.UNPIN, 0)
        await _run_optional_controls(run)
