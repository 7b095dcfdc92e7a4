"""Show a running task: status messages in the thread, partial output in the placeholder.

A direct chat has neither. After a minute it gets one progress message, which is edited in place.

Partial output is best effort and is not stored. The final reply replaces it. Clients show the
newest edit, so each edit is confirmed before the next one is sent.
"""

import asyncio
import contextlib
import math
from typing import Final

from corral.bridge import crashpoints, wait_causes
from corral.bridge.a2a import content
from corral.bridge.ids import Stage
from corral.bridge.matrix.directory import Room
from corral.bridge.matrix.messages import PLACEHOLDER
from corral.bridge.matrix.render_budget import run_renderer
from corral.bridge.ports import Forbidden, Problem, Sent, TaskView
from corral.bridge.worker.following import controls
from corral.bridge.worker.following.steps import SILENT, Silence, format_step, format_todo
from corral.bridge.worker.job.context import JobRun
from corral.bridge.worker.posts import earlier_posts, endings, send_event
from corral.bridge.worker.retries import automatic_retries
from corral.core.crashpoints import crashpoint

PARTIAL_KEY: Final = "corral.partial"  # marks an edit that is not the final reply
PARTIAL_MAX_CHARS: Final = 4_000
INTERVAL_SHARE: Final = 0.05  # of the task's age: an hour of output is about 110 edits
FAILURE_BACKOFF_S: Final = 30.0
MESSAGE_AFTER_S: Final = 60.0
MESSAGE_INTERVAL_MAX_S: Final = 30.0
RESUMED_AFTER_S: Final = 1.0  # a result or question that comes sooner saves an edit
ASKING: Final = "Waiting for an answer to the question below."


class Progress:
    """The progress that one lease of a job has shown."""

    def __init__(self, machine: JobRun) -> None:
        self._run = machine
        self._statuses: set[str] = set()
        self._shown = ""
        self._next_edit = -math.inf
        self.silence = Silence(machine)
        self._has_final_edit: bool | None = None  # from before a restore; None: not checked yet

    async def show(self, view: TaskView, age_s: float) -> None:
        """Record the task's step for `!status`, and post what is new."""
        run = self._run
        step = ""
        silence = ""
        if run.policy.limits.progress_posts_max:
            silence = await self.silence.describe(view, age_s)
            sentences = (format_todo(view.todo), format_step(view.text), silence)
            step = " ".join(sentence for sentence in sentences if sentence)
        if step != (run.job.step or ""):
            await run.lease.record_step(step or None)
        if not run.homeserver.has_spare_rate(run.job.ghost):
            return
        if run.job.primary_event_id is not None:
            await self._show_at_placeholder(view, silence, age_s)
        elif await self._is_message_due(age_s):
            interval_s = min(age_s * INTERVAL_SHARE, MESSAGE_INTERVAL_MAX_S)
            await self._update(f"{PLACEHOLDER}\n\n{step}".strip(), interval_s)

    async def show_wait(self) -> None:
        """Edit a message that claims work into the job's wait, and back when that has ended."""
        run = self._run
        job = run.job
        text = wait_causes.TEXTS.get(job.wait_cause or "")
        shown = job.step if job.step in wait_causes.TEXTS.values() else None
        is_editable = _find_edited(run) and run.policy.partial_output_interval_s
        if text == shown or not is_editable or not run.homeserver.has_spare_rate(job.ghost):
            return
        await self._update(text or PLACEHOLDER, 0.0)
        await run.lease.record_step(text)

    async def show_question(self) -> None:
        """Edit a message that claims work to say that it waits for an answer."""
        run = self._run
        if _find_edited(run) and run.homeserver.has_spare_rate(run.job.ghost):
            await confirm_partial_edit(run)
            await self._update(ASKING, 0.0)

    async def _is_message_due(self, age_s: float) -> bool:
        """`age_s` starts again with each answer, but the minute does not."""
        job = self._run.job
        policy = self._run.policy
        if job.progress_event_id and age_s >= RESUMED_AFTER_S:
            return True
        is_wanted = job.plain and not job.quiet and policy.limits.progress_posts_max
        if not is_wanted or age_s < min(policy.placeholder_after_s, MESSAGE_AFTER_S):
            return False
        if await automatic_retries.is_probing(self._run):
            return False
        clocks = await self._run.lease.read_clocks()
        return (clocks.since_prepared_s or age_s) >= MESSAGE_AFTER_S

    async def _show_at_placeholder(self, view: TaskView, silence: str, age_s: float) -> None:
        run = self._run
        status = view.text.strip()
        posts_max = run.policy.limits.progress_posts_max
        if status and status not in self._statuses and len(self._statuses) < posts_max:
            self._statuses.add(status)
            await controls.post_progress(run, view.text)
        # Once the thread's posts are used up, the latest status goes into the placeholder.
        activity = status if posts_max and status not in self._statuses else ""
        output = content.partial_output(view)
        pieces = (output[:PARTIAL_MAX_CHARS].rstrip(), activity[:PARTIAL_MAX_CHARS].rstrip())
        text = "\n\n".join(piece for piece in pieces if piece)
        if text:  # a code fence closes its block only on a line of its own
            text += "\n…" if text.endswith(("```", "~~~")) else " …"
        if silence or SILENT in self._shown:
            text = f"{text or PLACEHOLDER}\n\n{silence}".rstrip()
        if text and run.policy.partial_output_interval_s:
            await self._update(text, age_s * INTERVAL_SHARE)
        elif run.job.input_generation and not self._shown and age_s >= RESUMED_AFTER_S:
            await self._update(PLACEHOLDER, 0.0)

    async def _update(self, text: str, interval_s: float) -> None:
        """Show `text`, if it has changed and the previous interval has passed."""
        run = self._run
        now = asyncio.get_running_loop().time()
        if text == self._shown or now < self._next_edit:
            return
        room = await run.homeserver.directory.get(run.job.room_id)
        if not isinstance(room, Room) or room.bridged:  # networks limit the number of edits
            return
        try:
            edited = _find_edited(run)
            if edited and self._has_final_edit is None:
                self._has_final_edit = await earlier_posts.has_final_edit(
                    run, edited, required=False
                )
            if self._has_final_edit:
                return
            send = _edit_message if edited else _post_message
            is_shown = await send(run, text)
            self._shown = text if is_shown else ""
        except send_event.Undeliverable:
            interval_s = FAILURE_BACKOFF_S
        self._next_edit = now + max(interval_s, run.policy.partial_output_interval_s)


def _find_edited(run: JobRun) -> str:
    """Return the id of the message that shows progress, or "" if there is none."""
    return run.job.progress_event_id or run.job.primary_event_id or ""


async def _post_message(run: JobRun, text: str) -> bool:
    """Return whether the room is known to show `text`: a reused id may keep its first text."""
    is_first = run.job.progress_event_id is None
    txn_id = send_event.event_txn_id(run, Stage.PROGRESS)
    where = send_event.reply_place(run)
    first, *_ = await run_renderer(
        text, lambda: run.contents.answer(where, text, failed=False, our_id=txn_id)
    )
    message = {**first, PARTIAL_KEY: True}
    await run.lease.record_progress_event("")  # possibly sent from here on
    event_id = await send_event.post_message(run, txn_id, message, required=False)
    crashpoint(crashpoints.PROGRESS_SENT)
    await run.lease.record_progress_event(event_id)
    return is_first


async def _edit_message(run: JobRun, text: str) -> bool:
    """Return whether the room is known to show `text`."""
    unconfirmed = run.job.partial_txn_id
    txn_id = unconfirmed or send_event.event_txn_id(run, Stage.PARTIAL, run.job.generation)
    await run.lease.set_unconfirmed_edit(txn_id)
    try:
        await _post_partial_edit(run, txn_id, text, required=False)
    except send_event.Undeliverable as error:
        if error.code == "limited" and not unconfirmed:  # it is known not to be in the room
            await run.lease.set_unconfirmed_edit(None)
        raise
    crashpoint(crashpoints.PARTIAL_SENT)
    await run.lease.set_unconfirmed_edit(None)
    return not unconfirmed


async def close_message(run: JobRun) -> None:
    """After the result, edit any message that still claims work to name the outcome.

    That of an issue task or a pull request is removed instead, if the room allows it.
    """
    with contextlib.suppress(send_event.Undeliverable):
        if earlier := await earlier_posts.find_progress_message(run):
            await run.lease.record_progress_event(earlier.event_id)
        if run.job.progress_event_id or await endings.is_placeholder_left(run):
            if endings.is_removable(run.job) and await _remove_message(run):
                return
            txn_id = send_event.event_txn_id(run, Stage.PROGRESS, slot=1)
            outcome = "Paused." if run.job.continue_at else endings.name_outcome(run.job.reason)
            await _post_partial_edit(run, txn_id, outcome, required=True)


async def _remove_message(run: JobRun) -> bool:
    """Return False if the room forbids that."""
    job = run.job
    txn_id = send_event.event_txn_id(run, Stage.PROGRESS, slot=2)

    async def redact() -> bool | Problem:
        event_id = _find_edited(run)
        response = await run.homeserver.client.redact(job.ghost, job.room_id, txn_id, event_id)
        return isinstance(response, Sent) if isinstance(response, Sent | Forbidden) else response

    is_removed: bool = await send_event.retry_request(run, redact)
    crashpoint(crashpoints.PROGRESS_REMOVED)
    return is_removed


async def confirm_partial_edit(run: JobRun) -> None:
    """Use up an unconfirmed edit's transaction id, so that a delayed request adds no event."""
    txn_id = run.job.partial_txn_id
    if txn_id is not None:
        with contextlib.suppress(send_event.Undeliverable):
            if not await earlier_posts.has_final_edit(run, _find_edited(run), required=True):
                await _post_partial_edit(run, txn_id, PLACEHOLDER, required=True)
        await run.lease.set_unconfirmed_edit(None)


async def _post_partial_edit(run: JobRun, txn_id: str, text: str, *, required: bool) -> None:
    where = send_event.reply_place(run)
    edited = _find_edited(run)
    edit, *_ = await run_renderer(
        text, lambda: run.contents.edit(where, edited, text, failed=False, our_id=txn_id)
    )
    await send_event.post_message(run, txn_id, {**edit, PARTIAL_KEY: True}, required=required)
