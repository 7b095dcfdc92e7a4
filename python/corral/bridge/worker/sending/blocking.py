"""Wait for an agent that does its work inside `SendMessage`, with a placeholder and cancel."""

import asyncio
import contextlib
import dataclasses
from typing import Final

from corral.bridge import ports
from corral.bridge.worker.job import waits
from corral.bridge.worker.job.context import JobRun
from corral.bridge.worker.posts.placeholder import send_placeholder
from corral.bridge.worker.posts.send_event import Undeliverable

BLOCKING_AFTER_S: Final = 5.0  # a quicker call is never interrupted: it brings the task's id
CONNECTED_AFTER_S: Final = 15.0  # a call that has outlasted the connect timeout is being served
CANCEL_CHECK_S: Final = 1.0  # behind a pooler, no notification wakes the job
CANCELED_CODE: Final = "canceled_while_blocking"


async def call_agent(run: JobRun, submission: ports.Submission) -> ports.SendResult:
    """Send a message, and wait for the response until the task timeout or a cancellation."""
    policy = run.agent_policy
    if policy is None or await _is_idempotent(run):  # a resend recovers its task sooner
        return await waits.watch_request(run, run.agents.send(submission))
    submission = dataclasses.replace(submission, timeout_s=policy.task_timeout_s)
    call = asyncio.create_task(run.agents.send(submission))
    try:
        await asyncio.wait({call}, timeout=BLOCKING_AFTER_S)
        call.add_done_callback(lambda _: run.lease.wake.set())
        waited_s = BLOCKING_AFTER_S
        while not call.done():
            run.lease.wake.clear()
            clocks = await run.lease.read_clocks()
            # The response may arrive during any await, so each step checks for it again.
            if clocks.cancel_pending and not call.done():
                return ports.PossiblySent(CANCELED_CODE)
            if waited_s >= CONNECTED_AFTER_S and not call.done():
                await waits.end_wait(run)
            is_due = waited_s >= run.policy.placeholder_after_s and not run.job.wait_cause
            if is_due and not call.done():
                with contextlib.suppress(Undeliverable):
                    await send_placeholder(run, required=False)
            await run.sleep(CANCEL_CHECK_S)
            waited_s += CANCEL_CHECK_S
        return call.result()
    finally:
        call.cancel()


async def _is_idempotent(run: JobRun) -> bool:
    """Whether the setting and the card both say so. Without a card, the setting decides."""
    if run.agent_policy is None or not run.agent_policy.idempotent:
        return False
    card = await run.agents.card(run.job.ghost)
    return not isinstance(card, ports.Card) or card.idempotent_for_s is not None
