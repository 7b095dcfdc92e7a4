"""Show a running task: status messages in the thread, partial output in the placeholder.

Partial output is best effort and is not stored. The final reply replaces it. Clients show the
newest edit, so each edit is confirmed before the next one is sent.
"""

import asyncio
import contextlib
import math
from typing import Final

from corral.bridge import crashpoints
from corral.bridge.a2a import content
from corral.bridge.ids import Stage
from corral.bridge.matrix.directory import Room
from corral.bridge.matrix.messages import PLACEHOLDER
from corral.bridge.ports import TaskView
from corral.bridge.worker import controls, send_event
from corral.bridge.worker.context import JobRun
from corral.core.crashpoints import crashpoint

PARTIAL_KEY: Final = "corral.partial"  # marks an edit that is not the final reply
PARTIAL_MAX_CHARS: Final = 4_000
INTERVAL_SHARE: Final = 0.05  # of the task's age: an hour of output is about 110 edits
FAILURE_BACKOFF_S: Final = 30.0


class Progress:
    """The progress that one lease of a job has shown."""

    def __init__(self, machine: JobRun) -> None:
        self._run = machine
        self._statuses: set[str] = set()
        self._shown = ""
        self._next_edit = -math.inf

    async def show(self, view: TaskView, age_s: float) -> None:
        """Post the task's new status and output, once it has a placeholder."""
        run = self._run
        if run.job.primary_event_id is None or not run.homeserver.has_spare_rate(run.job.ghost):
            return
        status, posts_max = view.text.strip(), run.policy.limits.progress_posts_max
        if status and status not in self._statuses and len(self._statuses) < posts_max:
            self._statuses.add(status)
            await controls.post_progress(run, view.text)
        # Once the thread's posts are used up, the latest status goes into the placeholder.
        activity = status if posts_max and status not in self._statuses else ""
        pieces = (
            piece[:PARTIAL_MAX_CHARS].rstrip() for piece in (content.partial_output(view), activity)
        )
        await self._edit_placeholder("\n\n".join(filter(None, pieces)), age_s)

    async def _edit_placeholder(self, text: str, age_s: float) -> None:
        """Put `text` into the placeholder, if it has changed and the rate limit allows."""
        run, now = self._run, asyncio.get_running_loop().time()
        interval_s, primary = run.policy.partial_output_interval_s, run.job.primary_event_id
        if not interval_s or primary is None or text in {"", self._shown} or now < self._next_edit:
            return
        room = await run.homeserver.directory.get(run.job.room_id)
        if not isinstance(room, Room) or room.bridged:  # networks limit the number of edits
            return
        unconfirmed = run.job.partial_txn_id
        txn_id = unconfirmed or send_event.event_txn_id(run, Stage.PARTIAL, run.job.generation)
        more = "\n…" if text.endswith(("```", "~~~")) else " …"
        await run.lease.set_unconfirmed_edit(txn_id)
        try:
            await _post_partial_edit(run, txn_id, text + more, required=False)
        except send_event.Undeliverable as error:
            if error.code == "limited" and not unconfirmed:  # it is known not to be in the room
                await run.lease.set_unconfirmed_edit(None)
            self._next_edit = now + max(interval_s, FAILURE_BACKOFF_S)
            return
        crashpoint(crashpoints.PARTIAL_SENT)
        await run.lease.set_unconfirmed_edit(None)
        self._shown = "" if unconfirmed else text  # a reused id may have kept its first text
        self._next_edit = now + max(interval_s, age_s * INTERVAL_SHARE)


async def confirm_partial_edit(run: JobRun) -> None:
    """Use up an unconfirmed edit's transaction id, so that a delayed request adds no event."""
    txn_id = run.job.partial_txn_id
    if txn_id is not None:
        with contextlib.suppress(send_event.Undeliverable):
            await _post_partial_edit(run, txn_id, PLACEHOLDER, required=True)
        await run.lease.set_unconfirmed_edit(None)


async def _post_partial_edit(run: JobRun, txn_id: str, text: str, *, required: bool) -> None:
    where, primary = send_event.reply_place(run), run.job.primary_event_id or ""
    edit = run.contents.edit(where, primary, text, failed=False, our_id=txn_id)[0]
    await send_event.post_message(run, txn_id, {**edit, PARTIAL_KEY: True}, required=required)
