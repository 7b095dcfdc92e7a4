"""Mutations of the bridge. Each breaks one guarantee as a plausible mistake would."""

from collections.abc import Callable, Mapping
from typing import Any

from corral.core.ids import new_uuid


def _send_again() -> None:
    """Resend a call whose outcome is unknown."""
    from corral.bridge.worker.sending import submit

    async def eager(run, _code):
        card = await run.agents.card(run.job.ghost)
        await submit._record_response(run, await submit._send_message(run, card))

    submit._recover_call = eager


def _new_transaction_ids() -> None:
    """Use a new transaction id for each attempt to send an event."""
    from corral.bridge import ids

    ids.matrix_txn = lambda *_: new_uuid()


def _new_control_ids() -> None:
    """Generate a question's id when it is sent instead of when it is planned."""
    from corral.bridge.worker.following import controls
    from corral.bridge.worker.posts.send_event import post_message

    async def fresh(machine: Any, _txn: str, content: Any, **more: Any) -> str:
        return await post_message(machine, new_uuid(), content, **more)

    controls.send_event.post_message = fresh


def _call_before_commit() -> None:
    """Record the attempt only after the agent has responded."""
    from corral.bridge.ledger.queue.lease import LeasedJob

    change, late = LeasedJob.change, {}

    async def lazy(self: Any, name: str, *args: Any) -> Any:
        if name == "prepare" and self.job.job_id not in late:
            late[self.job.job_id] = args
            return self.job
        if self.job.job_id in late and self.job.state.value == "pending":
            await change(self, "prepare", *late[self.job.job_id])
        return await change(self, name, *args)

    LeasedJob.change = lazy  # type: ignore[method-assign]


PLANTS: Mapping[str, Callable[[], None]] = {
    "send-again": _send_again,
    "new-transaction-ids": _new_transaction_ids,
    "new-control-ids": _new_control_ids,
    "call-before-commit": _call_before_commit,
}
