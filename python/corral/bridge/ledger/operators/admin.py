"""Operator commands: list, explain, resolve and cancel jobs. They show no message content."""

import os
import pwd
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.domain import TERMINAL, ControlKind, State
from corral.bridge.errors import JobStateError, NoSuchJobError
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.operators.explanations import OPERATOR as OPERATOR  # noqa: PLC0414  re-exported
from corral.bridge.ledger.operators.explanations import explain_job as explain_job  # noqa: PLC0414  re-exported
from corral.bridge.ledger.transactions import audit
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/operator.sql")
INTAKE: Final = load_sql("corral.bridge", "sql/intake.sql")
WORK: Final = load_sql("corral.bridge", "sql/work.sql")
NOTE_MAX_CHARS: Final = 500
NAME_MAX_CHARS: Final = 64

Row = dict[str, Any]


async def list_jobs(ledger: Ledger, states: list[str] | None, most: int) -> list[Row]:
    """List jobs, newest first. By default: open, ambiguous and dead ones."""
    return [to_json(row) for row in await ledger.fetch(SQL["list"], states, most)]


async def find_job(ledger: Ledger, any_id: str) -> str:
    """Find a job by its own id or that of an event, message, task, control or transaction.

    Raises `NoSuchJobError` if none matches, and `JobStateError` if several do.
    """
    job_ids = [row["job_id"] for row in await ledger.fetch(SQL["find"], any_id)]
    if not job_ids:
        raise NoSuchJobError(
            f"no job has the id {any_id}",
            hint="a2a-bridge jobs list shows the open ones; delivered jobs expire",
        )
    if len(job_ids) > 1:
        raise JobStateError(
            f"{len(job_ids)} jobs belong to {any_id}", hint=f"choose one: {', '.join(job_ids)}"
        )
    return str(job_ids[0])


async def read_job(ledger: Ledger, job_id: str, *, order_per_conversation: bool = False) -> Row:
    """Return a job and its `controls`, without content. Raises `NoSuchJobError`.

    `worker_seen` is whether the lease holder has a database session, or None behind a transaction
    pooler.
    """
    row = await ledger.fetchrow(SQL["show"], job_id, order_per_conversation)
    if row is None:
        raise NoSuchJobError(f"there is no job {job_id}", ids={"job_id": job_id})
    controls = [to_json(control) for control in await ledger.fetch(SQL["controls"], job_id)]
    seen = None if ledger.pooled else await _has_session(ledger, row["lease_owner"])
    return {**to_json(row), "worker_seen": seen, "controls": controls}


async def _has_session(ledger: Ledger, worker: str | None) -> bool:
    if not worker:
        return False
    rows = await ledger.fetch(WORK["workers"], "")
    return any(row["alive"] and row["worker_id"] == worker for row in rows)


def operator_name() -> str:
    """The operator's account name, from before `sudo`."""
    try:
        name = os.environ.get("SUDO_USER") or pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        name = str(os.getuid())
    return f"{OPERATOR}:{name[:NAME_MAX_CHARS]}"


async def resolve(ledger: Ledger, job_id: str, note: str, *, by: str = OPERATOR) -> None:
    """Close an ambiguous or dead job with the operator's note. Nothing is sent."""
    state = await ledger.fetchval(SQL["resolve"], job_id, note[:NOTE_MAX_CHARS], by)
    if state is None:
        row = await read_job(ledger, job_id)
        state = "resolved" if row["resolved_at"] else row["state"]
        raise JobStateError(
            f"job {job_id} is {state}: only ambiguous or dead jobs can be resolved",
            hint=f"see a2a-bridge jobs explain {job_id}",
            ids={"job_id": job_id},
        )
    audit.log_operator_action("resolved", job_id, by, before=state, after="resolved")


async def cancel(ledger: Ledger, job_id: str, *, by: str = OPERATOR) -> str:
    """Cancel a job. Return `ended` if it was queued, or `asked` if a worker must do it."""
    if await ledger.fetch(INTAKE["cancel_queued"], [job_id], [by]):
        audit.log_operator_action("canceled", job_id, by, before=State.PENDING, after=State.DENIED)
        return "ended"
    row = await read_job(ledger, job_id)
    if State(row["state"]) in TERMINAL | {State.REPLY_PENDING}:
        raise JobStateError(
            f"job {job_id} is {row['state']}: there is nothing to cancel", ids={"job_id": job_id}
        )
    kind = ControlKind.CANCEL
    generation = row["input_generation"]
    control_id = ids.control(job_id, kind, OPERATOR, 0)
    fingerprint = ids.fingerprint(kind, OPERATOR, OPERATOR, generation, "")
    values = (control_id, job_id, kind.value, OPERATOR, by, generation, fingerprint, None, None)
    columns = [[value] for value in values]  # the statement takes an array for each column
    await ledger.fetchrow(INTAKE["control"], *columns)
    audit.log_operator_action("canceled", job_id, by, before=row["state"], after="cancel asked")
    return "asked"


def to_json(row: Any) -> Row:
    """Convert a row to JSON values."""
    return {
        key: value.isoformat() if hasattr(value, "isoformat") else value
        for key, value in dict(row).items()
    }
