"""Job and control rows."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from datetime import datetime
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.domain import (
    CONTROL_TERMINAL,
    TERMINAL,
    ControlKind,
    ControlState,
    Origin,
    Reason,
    State,
)
from corral.bridge.ledger.queue.kinds import read_summary
from corral.bridge.origins import FORGE_ORIGINS, ISSUE_ORIGINS, RULES_OF, OriginRules
from corral.core.chat.grammar import Summary
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/jobs.sql")
# Transitions that release the lease.
RELEASING: Final = frozenset(
    {"release", "failed", "never_left", "finish", "deny", "control_again", "defer"}
)
# Transitions that also end controls. They lock the job first, so that they see every control.
LOCKING: Final = frozenset({"finish", "deny"})

Change = tuple[str, *tuple[Any, ...]]  # a statement's name and its arguments


def _pick_fields(record: type, row: Mapping[str, Any]) -> dict[str, Any]:
    return {column.name: row[column.name] for column in fields(record) if column.name in row}


@dataclass(frozen=True, slots=True)
class Job:
    """One row of `bridge_delegations`, as of its generation."""

    job_id: str
    event_id: str
    room_id: str
    ghost: str
    sender: str
    thread_root: str | None
    traceparent: str | None
    state: State
    intended: State | None
    reason: Reason | None
    generation: int
    due_at: datetime
    failures: int
    faults: int
    prompt: str | None
    result: str | None
    artifacts: bytes | None
    message_id: str
    attempts: int
    never_left: int
    context_id: str | None
    task_id: str | None
    input_generation: int
    placeholder: bool
    primary_event_id: str | None
    edit_event_id: str | None
    part_event_ids: tuple[str, ...]
    question_id: str | None = None
    question_time: str | None = None
    resumed_generation: int = 0
    poll_failures: int = 0
    attachments: str | None = None
    expires: bool = False
    took_s: float = 0.0  # from admission to the result
    partial_txn_id: str | None = None  # of a partial edit whose outcome is unknown
    canceled_by: str | None = None
    mergeable: bool = False
    plain: bool = False  # answered as in a chat: without quote or placeholder
    # For any other origin, `event_id` is no event and `sender` may be empty.
    origin: Origin = Origin.MESSAGE
    origin_name: str | None = None
    quiet: bool = False  # it may end without posting
    cost: float = 0.0
    budget_stop: str | None = None  # the reason, if a used-up budget has cancelled its task
    asks_approval: bool = False
    choices: Sequence[str] = ()  # digests of its latest question's options
    held: bool = False  # its turn was held for an operator
    retryable: bool | None = None  # whether `!retry` applies; None: its reason decides
    excerpt: str | None = None  # of a schedule's text
    context_key: str | None = None  # None: the room's conversation
    aside_to: str | None = None  # the job during whose approval it was written
    aside_generation: int | None = None  # that job's question
    retry_of: str | None = None
    failed_job: str | None = None  # set if no person has asked for this retry
    repeats_work: bool = False  # it retries a job that may have reached the agent
    step: str | None = None  # Markdown on what the agent is doing
    progress_event_id: str | None = None  # of a direct chat's message; empty: possibly sent
    error_code: str | None = None
    wait_cause: str | None = None  # see `corral.bridge.wait_causes`
    wait_limit_s: float | None = None  # None: a number of attempts limits the wait
    cancel_due_at: datetime | None = None  # set while its abandoned task is still to be cancelled
    cancel_sent: bool = False  # that cancellation was possibly sent
    nothing_ran: bool | None = None  # of a failed run; None: an older release stored its notice
    failure_kind: str | None = None
    steerable: bool = False
    steers: str | None = None  # the running job that it is meant for; see sql/steering.sql
    steering: str | None = None
    steering_task_id: str | None = None
    continue_at: datetime | None = None  # see sql/automatic_retries.sql
    retry_history: Sequence[str] = ()
    continuations: int = 0
    start_by_ms: int | None = None
    summary: Summary = field(default_factory=Summary)  # the kind of its message, and its commands
    only_shows: bool = False
    caused_by: str | None = None
    holds_queue: bool = False  # see sql/dependents.sql
    queued_behind: str | None = None
    pull: str | None = None  # see sql/pulls.sql
    pull_event: str | None = None
    pull_notice: str | None = None
    rings: bool = False
    audience: Sequence[str] = ()
    issue: str | None = None  # the task in whose conversation it runs; see `ledger.issue_tasks`

    @classmethod
    def of(cls, row: Mapping[str, Any]) -> Job:
        ended = row.get("reply_pending_at")
        converted = {
            "state": State(row["state"]),
            "origin": Origin(row.get("origin", Origin.MESSAGE)),
            "intended": State(row["intended"]) if row["intended"] else None,
            "reason": Reason(row["reason"]) if row["reason"] else None,
            "message_id": row["a2a_message_id"],
            "task_id": row.get("next_task_id") or row["task_id"],
            "summary": read_summary(row),
            "part_event_ids": tuple(row["part_event_ids"]),
            "took_s": (ended - row["created_at"]).total_seconds() if ended else 0.0,
        }
        return cls(**_pick_fields(cls, row) | converted)

    @property
    def call_open(self) -> bool:
        """Whether the latest attempt was possibly sent."""
        return self.state is State.A2A_PREPARED and self.attempts > self.never_left

    @property
    def first_job(self) -> str:
        """The name of its task, as `bridge_first_job` gives it."""
        return self.caused_by or self.retry_of or self.job_id

    @property
    def rules(self) -> OriginRules:
        return RULES_OF[self.origin]

    @property
    def has_event(self) -> bool:
        return self.rules.has_event

    @property
    def may_be_retried(self) -> bool:
        """Whether its sender can send `!retry`, if it fails in a way that allows that."""
        is_unprompted = self.origin in (Origin.LATE, *FORGE_ORIGINS)
        return self.has_event or (is_unprompted and bool(self.sender))

    @property
    def starts_issue(self) -> bool:
        """Whether it is an issue task's job, and no earlier one may have reached the agent."""
        return self.origin in ISSUE_ORIGINS and not self.repeats_work

    @property
    def is_pull_notice(self) -> bool:
        return self.origin is Origin.LATE and self.pull_event is not None

    @property
    def terminal(self) -> bool:
        return self.state in TERMINAL

    @property
    def thread(self) -> str:
        """The root of the thread for progress."""
        return self.thread_root or self.primary_event_id or self.event_id


@dataclass(frozen=True, slots=True)
class Control:
    """One row of `bridge_delegation_controls`."""

    control_id: str
    kind: ControlKind
    state: ControlState
    slot: int
    sender: str
    input_generation: int
    fingerprint: bytes
    payload: str | None
    message_id: str | None
    event_id: str | None
    attachments: str | None = None
    source_event: str | None = None

    @classmethod
    def of(cls, row: Mapping[str, Any]) -> Control:
        values = _pick_fields(cls, row)
        values.update(kind=ControlKind(row["kind"]), state=ControlState(row["state"]))
        return cls(**values)

    @property
    def open(self) -> bool:
        return self.state not in CONTROL_TERMINAL

    def has_text(self, text: str) -> bool:
        """Whether the worker made this control with `text`, even if that is cleared by now."""
        return self.fingerprint in ids.fingerprints(self.kind, "", "", self.slot, text)


@dataclass(frozen=True, slots=True)
class Clocks:
    """Seconds until each deadline and since each step, by the database's clock. None if unset."""

    task_s: float | None
    input_s: float | None
    since_created_s: float
    since_prepared_s: float | None
    since_task_s: float | None
    since_reply_s: float | None
    cancel_pending: bool = False  # read with the deadlines, because it also stops a call
    waited_s: float = 0.0  # in the current wait
