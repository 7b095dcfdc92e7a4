"""Operator commands: list, explain, resolve and cancel jobs. They show no message content."""

import os
import pwd
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.domain import TERMINAL, ControlKind, Origin, Reason, State
from corral.bridge.errors import JobStateError, NoSuchJobError
from corral.bridge.ledger import audit
from corral.bridge.ledger.database import Ledger
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/operator.sql")
INTAKE: Final = load_sql("corral.bridge", "sql/intake.sql")
WORK: Final = load_sql("corral.bridge", "sql/work.sql")
NOTE_MAX_CHARS: Final = 500
OPERATOR: Final = "operator"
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


async def read_job(ledger: Ledger, job_id: str) -> Row:
    """Return a job and its `controls`, without content. Raises `NoSuchJobError`.

    `worker_seen` is whether the lease holder has a database session, or None behind a transaction
    pooler.
    """
    row = await ledger.fetchrow(SQL["show"], job_id)
    if row is None:
        raise NoSuchJobError(f"there is no job {job_id}", ids={"job_id": job_id})
    controls = [to_json(one) for one in await ledger.fetch(SQL["controls"], job_id)]
    seen = None if ledger.pooled else await _has_session(ledger, row["lease_owner"])
    return {**to_json(row), "worker_seen": seen, "controls": controls}


async def _has_session(ledger: Ledger, worker: str | None) -> bool:
    workers = await ledger.fetch(WORK["workers"], "") if worker else ()
    return any(one["alive"] and one["worker_id"] == worker for one in workers)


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
    kind, generation = ControlKind.CANCEL, row["input_generation"]
    control_id = ids.control(job_id, kind, OPERATOR, 0)
    mark = ids.fingerprint(kind, OPERATOR, OPERATOR, generation, "")
    columns = (control_id, job_id, kind.value, OPERATOR, by, generation, mark, None, None)
    await ledger.fetchrow(INTAKE["control"], *([column] for column in columns))
    audit.log_operator_action("canceled", job_id, by, before=row["state"], after="cancel asked")
    return "asked"


def explain_job(row: Row) -> list[str]:
    """Describe a job's state and the next step, one sentence per line."""
    lines = [f"Job {row['job_id']}, for {row['ghost']} in {row['room_id']}: {row['state']}."]
    if row.get("origin", Origin.MESSAGE) != Origin.MESSAGE:
        lines.append(f"No message started it: it is {row['event_id']}.")
    if row.get("merged"):
        lines.append(f"Its turn also has the later messages {', '.join(row['merged'])}.")
    if row["waits_for"]:
        lines.append(f"It waits for the older job {row['waits_for']} of its room.")
    lines += _describe_call(row)
    if row["terminal_at"] is None:
        lines += _describe_open_job(row)
    else:
        lines += _describe_ended_job(row)
    return lines


def _describe_call(row: Row) -> list[str]:
    if row["attempts"] == 0 and not row["task_id"]:
        return ["The agent was not called."]
    if 0 < row["attempts"] == row["never_left"]:
        return [f"The agent was unreachable or full on all {row['attempts']} attempts."]
    if row["task_id"]:
        return [f"The agent has it as task {row['task_id']}; it was polled {row['polls']} times."]
    if row["state"] == State.A2A_PREPARED:
        return ["A call is in flight or was interrupted. Its outcome is not known yet."]
    if row["reason"] == "call_uncertain":
        return [
            "One call may have reached the agent. The outcome is unknown.",
            f"Look for the message id {row['a2a_message_id']} in",
            "the agent's own log. It will not be sent again.",
        ]
    return ["The agent responded to the call."]


def _describe_open_job(row: Row) -> list[str]:
    lines = []
    if row["lease_owner"]:
        lines.append(f"Worker {row['lease_owner']} {_describe_lease(row)}.")
    elif row["due_in_s"] > 0:
        lines.append(f"It is due again in {row['due_in_s']:.0f} s.")
    else:
        lines.append("It is due and waits for a worker.")
    if row["error_code"]:
        lines.append(f"Last error: {row['error_code']}, {row['failures']} failures in a row.")
    if row["state"] == State.AWAITING_INPUT:
        lines.append(f"{row['sender']} can answer the question until {row['input_deadline_at']}.")
    return lines


def _describe_lease(row: Row) -> str:
    if not row["lease_valid"]:
        return "had it; its lease has expired"
    if row["worker_seen"] is None:
        return "holds the lease; behind a pooler, a dead worker shows only when it expires"
    if not row["worker_seen"]:
        return "holds it, and has no session in the database: it is dead or disconnected"
    return "is processing it"


def _describe_ended_job(row: Row) -> list[str]:
    lines = [f"It ended {row['terminal_at']}: {row['reason']}."]
    if row["error_code"]:
        lines.append(f"Cause: {row['error_code']}.")
    if row["canceled_by"] and row["reason"] in ("canceled", "task_canceled"):
        when = "" if row["task_id"] else ", before the agent was called"
        lines.append(f"It was canceled by {row['canceled_by']}{when}.")
    shown_as = row["edit_event_id"] or row["primary_event_id"] or row["notice_event_id"]
    if shown_as:
        lines.append(f"The result was posted as {shown_as}.")
    elif row["reason"] == Reason.NOTHING_TO_REPORT:
        lines.append("The agent had nothing to report, so nothing was posted.")
    elif row["error_code"] == "already_notified":
        lines.append("Nothing was posted, because an earlier refusal got the same notice.")
    elif row["notice_pending"]:
        lines.append("The result is not posted yet; the bridge will retry.")
    else:
        lines.append("The result was not posted.")
    if row["resolved_at"]:
        who = row["resolved_by"] or OPERATOR
        lines.append(f"Resolved {row['resolved_at']} by {who}: {row['resolved_note']}")
    elif row["state"] in {State.AMBIGUOUS, State.DEAD}:
        lines.append(f"When you know the outcome: a2a-bridge resolve {row['job_id']} --note TEXT")
    return lines


def to_json(row: Any) -> Row:
    """Convert a row to JSON values."""
    return {
        key: value.isoformat() if hasattr(value, "isoformat") else value
        for key, value in dict(row).items()
    }
