"""Audit log: one record per decision and effect, with ids and no content.

Records are written after the commit, so a kill can drop one. The ledger is authoritative.
"""

import os
from collections.abc import Iterable

from corral.bridge.ledger.queue.jobs import Control, Job
from corral.bridge.ledger.transactions.admission_plan import Plan
from corral.core import logs

_log = logs.get("bridge.audit")


def log_admission(txn_id: str, plan: Plan) -> None:
    """Log a transaction's outcome."""
    admitted = []
    denied = []
    for job in plan.jobs:
        mention = job.mention
        about = {
            "job_id": job.job_id,
            "event_id": mention.event_id,
            "room_id": mention.room_id,
            "agent": mention.ghost,
            "by": mention.sender,
            "txn_id": txn_id,
        }
        if job.reason is None:
            admitted.append(about)
        else:
            denied.append(about | {"reason": job.reason.value})
    logs.info_each(_log, "admitted", admitted)
    logs.info_each(_log, "denied", denied)
    for control in plan.canceled:
        log_cancellation(control.job_id, control.sender, control.source_event)
    for control in plan.controls:
        _log.info(
            "control admitted",
            what=control.kind.value,
            control_id=control.control_id,
            job_id=control.job_id,
            event_id=control.source_event,
            by=control.sender,
        )


def log_cancellation(job_id: str, by: str, event_id: str = "") -> None:
    _log.info("canceled", job_id=job_id, by=by, event_id=event_id)


def log_redactions(job_ids: Iterable[str]) -> None:
    for job_id in job_ids:
        _log.info("redacted", job_id=job_id)


def log_operator_action(what: str, job_id: str, by: str, *, before: str, after: str) -> None:
    """Record an operator's action on a job. `by` is the name they gave, and `uid` the process's.

    Their note stays in the ledger, because it may quote content.
    """
    _log.info(
        f"operator {what}", job_id=job_id, by=by, uid=os.getuid(), before=str(before), after=after
    )


def log_conflict(txn_id: str, answer: str) -> None:
    """A new epoch loses nothing, and is routine after a restart of Synapse on SQLite."""
    log = _log.info if answer == "epoch" else _log.warning
    log("transaction conflict", txn_id=txn_id, answer=answer)


def log_call(job: Job, what: str, message_id: str) -> None:
    """Log the start of a call to the agent: a message, an answer or a cancellation."""
    _log.info(
        "agent called",
        what=what,
        job_id=job.job_id,
        agent=job.ghost,
        message_id=message_id,
        attempt=job.attempts,
    )


def log_answer(job: Job, answer: Control, question_event_id: str | None) -> None:
    """Log an answer that counts, before it is passed on."""
    _log.info(
        "question answered",
        job_id=job.job_id,
        room_id=job.room_id,
        agent=job.ghost,
        by=answer.sender,
        event_id=answer.source_event,
        question_event_id=question_event_id,
    )


def log_event(job_id: str, room_id: str, event_id: str, txn_id: str) -> None:
    _log.info("posted", job_id=job_id, room_id=room_id, event_id=event_id, our_id=txn_id)


def log_job_end(job: Job) -> None:
    _log.info(
        "job ended",
        job_id=job.job_id,
        state=job.state.value,
        reason=job.reason,
        event_id=job.event_id,
        message_id=job.message_id,
        task_id=job.task_id,
        primary_event_id=job.primary_event_id,
        attempts=job.attempts,
    )


def log_merge(job_id: str, merged: Iterable[str]) -> None:
    logs.info_each(_log, "merged", [{"job_id": other, "into": job_id} for other in merged])


def log_edit(job_id: str, event_id: str) -> None:
    _log.info("edited", job_id=job_id, event_id=event_id)
