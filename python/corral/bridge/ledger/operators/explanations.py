"""Describe a job's state to an operator, from the row of `a2a-bridge jobs show`. No I/O."""

from collections.abc import Mapping
from typing import Any, Final

from corral.bridge import wait_causes
from corral.bridge.domain import ControlKind, ControlState, Origin, Reason, State
from corral.core.diagnosis.listing import format_issue_status

OPERATOR: Final = "operator"
_ANSWER_STATES: Final = {
    ControlState.PENDING: "was not passed on yet",
    ControlState.PREPARED: "may have been passed on",
    ControlState.AMBIGUOUS: "may have been passed on",
    ControlState.APPLIED: "was passed on",
    ControlState.DENIED: "did not count",
    ControlState.DEAD: "is not recorded as passed on",
}

Row = Mapping[str, Any]


def explain_job(row: Row) -> list[str]:
    """Describe a job's state and the next step, one sentence per line."""
    lines = [f"Job {row['job_id']}, for {row['ghost']} in {row['room_id']}: {row['state']}."]
    if row.get("issue"):
        lines.append(f"It belongs to the task for issue {row['issue']}.")
        if status := row.get("issue_status"):
            lines.append(f"That task now: {format_issue_status(status)}.")
            if status["pull_url"]:
                lines.append(f"Its pull request is {status['pull_url']}")
    elif row.get("origin", Origin.MESSAGE) != Origin.MESSAGE:
        lines.append(f"No message started it: it is {row['event_id']}.")
    if row.get("merged"):
        lines.append(f"Its turn also has the later messages {', '.join(row['merged'])}.")
    if row["waits_for"]:
        lines.append(f"It waits for the older job {row['waits_for']} of its room.")
    if row.get("queued_behind"):
        lines.append(f"It was queued behind job {row['queued_behind']}, which did not finish.")
    elif row.get("failed_job"):
        lines.append(f"It is the automatic retry of job {row['failed_job']}.")
    lines += _describe_call(row)
    lines += _describe_answers(row)
    if row["terminal_at"] is None:
        lines += _describe_open_job(row)
    else:
        lines += _describe_ended_job(row)
    if retry := describe_retry(row):
        fact, advice = retry
        lines.append(f"Note that {fact}: {advice}")
    return lines


def describe_retry(row: Row) -> tuple[str, str] | None:
    """If the job's request runs again, return that fact and what the operator should do."""
    if job_id := row.get("waiting_retry"):
        fact = f"an automatic retry is due at {row['retry_at']}"
        return fact, f"do not send it again; to prevent the retry, a2a-bridge cancel {job_id}"
    if job_id := row.get("retried_by"):
        return "the request was retried", f"do not send it again; see corral trace {job_id}"
    return None


def is_behind_failure(row: Row) -> bool:
    return row.get("wait_cause") == wait_causes.Cause.BEHIND_FAILURE


def describe_next_step(row: Row) -> str | None:
    """Return what an open job waits for in the bridge. None: it waits for its agent's result."""
    match row["state"]:
        case State.REPLY_PENDING:
            return "the reply is stored, but not recorded as posted: the room may have it"
        case State.AWAITING_INPUT:
            return _describe_question(row)
        case State.A2A_PREPARED if row["attempts"] == row["never_left"]:
            return "the request was not sent: nothing was executed"
        case State.A2A_PREPARED:
            return "a call to the agent was prepared: its outcome is unknown"
    return None


def _describe_question(row: Row) -> str:
    answers = {
        control["state"]
        for control in row["controls"]
        if control["kind"] == ControlKind.CONTINUATION
    }
    if ControlState.PREPARED in answers:
        return "the sender's answer may have been passed on: that is not recorded"
    if ControlState.PENDING in answers:
        return "the sender's answer is recorded, and was not passed on yet"
    return "the agent's question is waiting for an answer"


def _describe_answers(row: Row) -> list[str]:
    """Say who answered each question. Only the room's events have the words."""
    lines = []
    questions = {}
    for control in row.get("controls", ()):
        number = control.get("input_generation")
        if control["kind"] == ControlKind.QUESTION:
            questions[number] = control.get("event_id")
        elif control["kind"] == ControlKind.CONTINUATION and number is not None:
            question = questions.get(number) or "its event is not recorded"
            lines.append(
                f"{control['sender']} answered question {number} ({question}) "
                f"with {control['source_event']}, which {_ANSWER_STATES[control['state']]}."
            )
    return lines


def _describe_call(row: Row) -> list[str]:
    if row["reason"] == Reason.MAY_HAVE_RUN:
        return ["The agent may have been called after the backup that this ledger came from."]
    if row["attempts"] == 0 and not row["task_id"]:
        return ["The agent was not called."]
    if row["attempts"] > 0 and row["never_left"] == row["attempts"]:
        return [f"The agent was unreachable or full on all {row['attempts']} attempts."]
    if row["task_id"]:
        return [f"The agent has it as task {row['task_id']}; it was polled {row['polls']} times."]
    if row["state"] == State.A2A_PREPARED:
        return []  # it is the job's next step
    if row["reason"] == "call_uncertain":
        return [
            "One call may have reached the agent. The outcome is unknown.",
            f"Look for the message id {row['a2a_message_id']} in",
            "the agent's own log. It will not be sent again.",
        ]
    return ["The agent responded to the call."]


def _describe_open_job(row: Row) -> list[str]:
    lines = []
    if step := describe_next_step(row):
        lines.append(f"{step.capitalize()}.")
    if wait := wait_causes.TEXTS.get(row.get("wait_cause") or ""):
        lines.append(wait)
    if row["lease_owner"]:
        lines.append(f"Worker {row['lease_owner']} {_describe_lease(row)}.")
    elif row["due_in_s"] > 0:
        lines.append(f"It is due again in {row['due_in_s']:.0f} s.")
    elif not (row.get("waiting_retry") or is_behind_failure(row)):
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
    if row.get("cause"):
        lines.append(f"Cause: {row['cause']}")
    if row["error_code"]:
        lines.append(f"Cause: {row['error_code']}.")
    if row["canceled_by"] and row["reason"] in ("canceled", "task_canceled"):
        when = "" if row["task_id"] else ", before the agent was called"
        lines.append(f"It was canceled by {row['canceled_by']}{when}.")
    if row.get("owes_cancellation"):
        lines.append("The agent has not confirmed the task's cancellation yet.")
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
        lines.append(f"When you know the outcome: corral dismiss {row['job_id']}")
    return lines
