"""Run a job's controls: cancellations, answers, questions, progress and pins.

A `cancel` or `continuation` that is found prepared is ambiguous and is not sent again, except
for a cancellation to an idempotent agent. Questions and progress are resent under their
transaction ids. A failed pin never fails the job.
"""

from dataclasses import replace

from corral.bridge import crashpoints, domain, ids, ports
from corral.bridge.chat import approvals
from corral.bridge.domain import OPTIONAL, ControlKind, ControlState, State
from corral.bridge.ledger.queue.jobs import Control
from corral.bridge.ledger.queue.lease import continuation_end
from corral.bridge.ledger.transactions import audit
from corral.bridge.matrix import sync
from corral.bridge.matrix.fields import as_dict, as_id, as_int
from corral.bridge.matrix.messages import is_question
from corral.bridge.matrix.render_budget import run_renderer
from corral.bridge.worker.job import preflight, waits
from corral.bridge.worker.job.context import JobRun, Released, unpack_artifacts
from corral.bridge.worker.posts import send_event
from corral.bridge.worker.posts.placeholder import send_placeholder
from corral.bridge.worker.posts.send_event import Undeliverable
from corral.bridge.worker.sending import blocking, submit
from corral.core.crashpoints import crashpoint


async def run_open_controls(run: JobRun) -> None:
    """Run the open controls in order, until the job's state changes."""
    state = run.job.state
    run.lease.wake.clear()  # a control that arrives from now on interrupts the next sleep
    controls = await run.lease.read_controls()
    premature = await _find_premature_answers(run, controls)
    for control in premature:
        await run.lease.end_control(control, ControlState.DENIED, "stale")
    for control in controls:
        if control.open and control not in premature:
            await _run_control(run, control)
        if run.job.state is not state:
            return


async def _find_premature_answers(run: JobRun, controls: list[Control]) -> list[Control]:
    """Answers that arrived before the current question was in the room. They approve nothing."""
    job = run.job
    current = [control for control in controls if control.open and _is_current(run, control)]
    answers = [control for control in current if control.kind is ControlKind.CONTINUATION]
    asking = next((control for control in current if control.kind is ControlKind.QUESTION), None)
    if asking is None or not answers:
        return []
    if asking.state is ControlState.PENDING:
        return answers

    async def search() -> ports.Found | ports.Problem:
        return await run.rooms.find(job.ghost, job.room_id, asking.message_id or "")

    # The question was possibly sent, so only the room knows whether it could be seen.
    question = await send_event.retry_request(run, search)
    return [] if question.event_id else answers


async def _run_control(run: JobRun, control: Control) -> None:
    interrupted = control.state is ControlState.PREPARED
    match control.kind:
        case ControlKind.CANCEL if interrupted and not await _may_repeat_cancel(run):
            await run.lease.end_control(control, ControlState.AMBIGUOUS, "recovered")
        case ControlKind.CONTINUATION if interrupted:
            await run.lease.end_continuation(control, ControlState.AMBIGUOUS, "recovered")
        case ControlKind.CANCEL:
            await _cancel_task(run, control)
        case ControlKind.CONTINUATION:
            await _send_answer(run, control)
        case ControlKind.QUESTION if not _is_current(run, control):
            await run.lease.end_control(control, ControlState.DENIED, "stale")
        case ControlKind.QUESTION | ControlKind.PROGRESS:
            await _post_text(run, control)
        case ControlKind.PIN | ControlKind.UNPIN:
            await _update_pin(run, control)


def _is_current(run: JobRun, control: Control) -> bool:
    """Whether a question or answer belongs to the question that is open now."""
    job = run.job
    return job.state is State.AWAITING_INPUT and control.input_generation == job.input_generation


async def prepare_control(run: JobRun, control: Control) -> None:
    if control.state is ControlState.PENDING:
        await run.lease.prepare_control(control)
        crashpoint(crashpoints.CONTROL_PREPARED)


# ---- controls from the room


async def _cancel_task(run: JobRun, control: Control) -> None:
    task_id = run.job.task_id
    if task_id is None:  # no task to cancel yet
        return
    await prepare_control(run, control)
    audit.log_call(run.job, "cancel", control.control_id)
    response = await waits.watch_request(run, run.agents.cancel(run.job.ghost, task_id))
    crashpoint(crashpoints.CANCEL_CALLED)
    run.pauses.record_response(run.job.ghost, response)
    match response:
        case ports.Canceled():
            await run.lease.end_control(control, ControlState.APPLIED)
            # An unfinished task is polled until it reaches a terminal state.
            if submit.is_result(response.view):
                await submit.finish_if_done(run, response.view)
        case ports.NotCancelable() | ports.TaskGone():
            await run.lease.end_control(control, ControlState.DENIED, response.code)
        case ports.PossiblySent():
            if waits.find_outage(response) and await _may_repeat_cancel(run):
                await waits.record_outage(run, response.code)
                await waits.release_job(run)
            await run.lease.end_control(control, ControlState.AMBIGUOUS, response.code)
        case ports.NotSent() | ports.AuthFailed():
            await _retry_unsent_call(run, control, response)
            await run.lease.end_control(control, ControlState.DEAD, response.code)


async def _may_repeat_cancel(run: JobRun) -> bool:
    """Whether the agent is idempotent. If only its card is missing, the job waits for that."""
    policy = run.agent_policy
    if policy is None or not policy.idempotent:
        return False
    card = await run.agents.card(run.job.ghost)
    if outage := waits.find_outage(card):
        await waits.record_outage(run, outage)
        await waits.release_job(run)
    return policy.trusts_idempotency(card)


async def _send_answer(run: JobRun, control: Control) -> None:
    job = run.job
    questions = await run.lease.read_controls(ControlKind.QUESTION)
    question_id = questions[-1].event_id if questions else None
    if not _is_current(run, control) or await _is_misdirected(run, control, question_id):
        await run.lease.end_control(control, ControlState.DENIED, "stale")
        return
    if refusal := await preflight.load_attachments(run, control.attachments):
        await run.lease.end_control(control, ControlState.DENIED, refusal.value)
        return
    await prepare_control(run, control)
    message_id = control.message_id or ids.control_message(control.control_id)
    submission = run.build_submission(message_id, control.payload, job.task_id)
    audit.log_answer(job, control, question_id)
    audit.log_call(job, "answer", message_id)
    response = await blocking.call_agent(run, submission)
    crashpoint(crashpoints.ANSWER_CALLED)
    run.pauses.record_response(job.ghost, response)
    # One commit with the result: a direct reply cannot be fetched again.
    applied = [continuation_end(control)]
    match response:
        case ports.Task(view) if submit.is_result(view):
            await submit.finish_if_done(run, view, applied)
        case ports.Task(view) if view.task_id != job.task_id:
            await run.lease.continue_in_task(control, view.task_id)
        case ports.Task():
            await run.lease.end_continuation(control, ControlState.APPLIED)
        case ports.Reply():
            await run.commit_reply(response, applied)
        case ports.Refused():
            await run.lease.end_continuation(control, ControlState.DENIED, response.code)
        case ports.PossiblySent():
            await run.lease.end_continuation(control, ControlState.AMBIGUOUS, response.code)
        case ports.NotSent() | ports.AuthFailed():
            await _retry_unsent_call(run, control, response)
            await run.lease.end_continuation(control, ControlState.DEAD, response.code)


async def _is_misdirected(run: JobRun, control: Control, question_id: str | None) -> bool:
    """Whether the room shows that an answer was meant for an earlier question.

    The ledger knows only when the bridge first tried to post, which may be before an outage.
    """
    job = run.job
    question = await send_event.fetch_event(run, question_id)
    answer = await send_event.fetch_event(run, control.source_event)
    asked_ms = as_int(question.get("origin_server_ts"))
    answered_ms = as_int(answer.get("origin_server_ts"))
    if asked_ms is None or answered_ms is None:
        return False
    relation = as_dict(answer, "content", "m.relates_to")
    if answer.get("type") == "m.reaction":
        target = as_id(relation.get("event_id"))
    else:
        target = as_id(as_dict(relation, "m.in_reply_to").get("event_id"))
    is_reply = target == question_id and relation.get("is_falling_back") is not True
    if is_reply:  # it needs the question's event id, so it is later whatever the clocks say
        return False
    code = ids.answer_code(job.job_id, job.input_generation)
    has_code = code in str(as_dict(answer, "content").get("body"))
    if answered_ms < asked_ms:
        # The answer seems older than the question. Only a clock step and the code excuse that.
        was_clock_set_back = sync.age_s(question) < 0
        return not (has_code and was_clock_set_back)
    if has_code:
        return False
    wording = approvals.classify(control.payload or "", job.choices)
    if approvals.is_too_soon(wording, job.input_generation, (answered_ms - asked_ms) / 1000):
        return True
    # An answer that refers to another of the agent's questions was meant for that one.
    quoted = await send_event.fetch_event(run, target) if target != question_id else {}
    return is_question(quoted) and quoted.get("sender") == question.get("sender")


async def _retry_unsent_call(
    run: JobRun, control: Control, response: ports.NotSent | ports.AuthFailed
) -> None:
    """Release the job to retry a call that was not sent. Returns only after the job's deadline."""
    clocks = await run.lease.read_clocks()
    refused = isinstance(response, ports.AuthFailed)
    left_s = clocks.input_s if run.job.state is State.AWAITING_INPUT else clocks.task_s
    delay = run.pause_peer(run.job.ghost) if refused else run.retry_delay()
    if left_s is None or left_s <= 0:
        return
    if waits.find_outage(response):
        await waits.record_outage(run, response.code)
    await run.lease.retry_control(control, response.code, delay=delay, count_attempt=not refused)
    raise Released


# ---- controls that the worker posts


async def _post_text(run: JobRun, control: Control) -> None:
    """Post a question or a status. An undeliverable question abandons the task."""
    job = run.job
    question = control.kind is ControlKind.QUESTION
    where = ports.Place(job.room_id, job.primary_event_id or job.event_id, job.thread)
    if question:
        where = await _address_question(run)
    txn_id = control.message_id or ""
    text = control.payload or ""
    content = await run_renderer(
        text, lambda: run.contents.threaded(where, text, kind=control.kind.value, our_id=txn_id)
    )
    try:
        if question and control.state is ControlState.PENDING:
            await _post_files(run, control)
        await prepare_control(run, control)
        event_id = await send_event.post_message(run, txn_id, content, required=question)
    except Undeliverable as error:
        await run.lease.end_control(control, ControlState.DEAD, error.code)
        if question:
            await submit.abandon_task(run, error.reason, code=error.code)
        return
    crashpoint(crashpoints.QUESTION_SENT if question else crashpoints.PROGRESS_SENT)
    await run.lease.end_control(control, ControlState.APPLIED, event_id=event_id)


def _locate_question(run: JobRun) -> ports.Place:
    """Ask where the person asked: clients fold a thread, and show no badge for it."""
    job = run.job
    target = job.event_id if job.has_event else job.primary_event_id
    return ports.Place(job.room_id, target or "", job.thread_root)


async def _address_question(run: JobRun) -> ports.Place:
    """Add where a question comes from, who may answer it, and any code to answer it with."""
    job = run.job
    room = await preflight.read_cached_room(run)
    note = ""
    code = ""
    # In a group, background work of one person may ask during another's turn.
    if room.direct_since_ms is None and (job.asks_approval or not job.has_event):
        note = f"Only `{job.sender.replace('`', '')}` can answer."
    if room.bridged and (job.rules.needs_reply or await run.lease.has_other_question()):
        code = ids.answer_code(job.job_id, job.input_generation)
    elif room.bridged:
        later = ids.answer_code(job.job_id, job.input_generation)
        note = f'{note} If you answer later, add the code {later}, as in "{later} yes".'.lstrip()
    if job.asks_approval:
        unseen = await run.lease.steering.describe_unseen(job)
        note = f"{unseen} {note}".strip()
    header = send_event.reply_place(run).header
    # An approval has its own line of instructions.
    is_brief = job.asks_approval and job.input_generation > 1 and not room.bridged
    return replace(
        _locate_question(run),
        is_brief=is_brief,
        notify=job.sender,
        header=header,
        note=note,
        answer_code=code,
    )


async def _post_files(run: JobRun, control: Control) -> None:
    """Post a question's files first, so that nobody approves without being able to read them."""
    job = run.job
    where = _locate_question(run)
    for number, file in enumerate(unpack_artifacts(job.artifacts)):
        txn_id = ids.matrix_txn(ids.Stage.ARTIFACT, number, control.control_id, job.ghost)
        content = await send_event.prepare_artifact(run, where, file, txn_id)
        await send_event.post_message(run, txn_id, content)
        crashpoint(crashpoints.PART_SENT)


async def _update_pin(run: JobRun, control: Control) -> None:
    """Pin or unpin the placeholder. A failure ends the control, never the job."""
    await prepare_control(run, control)
    job = run.job
    rooms = run.rooms
    primary = job.primary_event_id
    wanted = control.kind is ControlKind.PIN
    pins = await send_event.request_once(run, lambda: rooms.pins(job.ghost, job.room_id))
    if not isinstance(pins, ports.Pins) or primary is None:
        await run.lease.end_control(control, ControlState.DEAD, getattr(pins, "code", "no_pins"))
        return
    is_pinned = primary in pins.event_ids
    if is_pinned == wanted:
        await run.lease.end_control(control, ControlState.APPLIED)
        return
    pinned = [event for event in pins.event_ids if event != primary]
    if wanted:
        pinned.append(primary)
    response = await send_event.request_once(
        run, lambda: rooms.set_pins(job.ghost, job.room_id, pinned)
    )
    crashpoint(crashpoints.PIN_SENT if wanted else crashpoints.UNPIN_SENT)
    if isinstance(response, ports.Sent):
        await run.lease.end_control(control, ControlState.APPLIED, event_id=response.event_id)
    else:
        await run.lease.end_control(
            control, ControlState.DEAD, getattr(response, "code", "limited")
        )


async def add_control(
    run: JobRun, kind: ControlKind, slot: int, payload: str | None = None
) -> bool:
    """Add one of the worker's own controls. Return whether the job had capacity for it."""
    limits = run.policy.limits
    controls = await run.lease.read_controls()
    if not domain.control_fits(kind, len(controls), limits):
        return False
    await run.lease.add_control(kind, slot, payload, limits.control_capacity_per_job)
    return True


async def post_progress(run: JobRun, text: str) -> None:
    """Post a status message, unless it is a repeat or the limit is reached."""
    if not text or run.job.primary_event_id is None:
        return
    text = domain.storable(text)
    posted = await run.lease.read_controls(ControlKind.PROGRESS)
    repeat = any(control.has_text(text) for control in posted)
    if not repeat and len(posted) < run.policy.limits.progress_posts_max:
        await add_control(run, ControlKind.PROGRESS, len(posted), text)
        await _run_optional_controls(run)


async def _run_optional_controls(run: JobRun) -> None:
    """Run open progress and pin controls."""
    for control in await run.lease.read_controls(*OPTIONAL):
        if control.open:
            await _run_control(run, control)


async def plan_question(run: JobRun) -> None:
    """Move the committed question into a control."""
    await run.lease.move_question_to_control()
    crashpoint(crashpoints.QUESTION)


async def post_placeholder(run: JobRun, *, required: bool = True) -> None:
    """Post the placeholder once, and pin it if configured."""
    posted = await send_placeholder(run, required=required)
    if posted and run.policy.pin and await add_control(run, ControlKind.PIN, 0):
        await _run_optional_controls(run)


async def unpin_placeholder(run: JobRun) -> None:
    """Unpin the placeholder if a pin was ever attempted."""
    kinds = {control.kind for control in await run.lease.read_controls()}
    if ControlKind.PIN in kinds:
        if ControlKind.UNPIN not in kinds:
            await add_control(run, ControlKind.UNPIN, 0)
        await _run_optional_controls(run)
