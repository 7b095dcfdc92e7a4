"""A schedule's row, and the plan for its due instants. No I/O."""

from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any, Final

from corral.bridge.domain import BUDGET_REASONS, Reason, ScheduleLimits
from corral.core.times.recurrence import Recurrence

RETENTION: Final = timedelta(days=30)  # of skips, and of schedules that are paused or have ended
OPERATOR: Final = "operator"  # in `paused_by`
_SUCCESSES: Final = frozenset({Reason.ANSWERED, Reason.NOTHING_TO_REPORT})
_NEUTRAL: Final = frozenset(
    {None, Reason.CANCELED, Reason.TASK_CANCELED, Reason.CALL_ABANDONED, *BUDGET_REASONS}
)
# An agent that is full or rejects our credentials is not offline.
_REJECTION_CODES: Final = ("deadline", "a2a_http_401", "a2a_http_403")


class Source(StrEnum):
    COMMAND = "command"
    AGENT = "agent"
    CONFIG = "config"


class ScheduleState(StrEnum):
    ACTIVE = "active"
    PAUSED = "paused"
    ENDED = "ended"


class StopReason(StrEnum):
    """Why a schedule is paused or has ended."""

    REQUESTED = "requested"
    FAILURES = "failures"
    NO_ACCESS = "no_access"
    FINISHED = "finished"
    REDACTED = "redacted"
    UNDECLARED = "undeclared"
    EDITED = "edited"
    ROOM_ADMIN = "room_admin"
    NO_ROOM = "no_room"  # declared for a room that its agent has not joined


class SkipReason(StrEnum):
    MISSED = "missed"  # the bridge was down, or its queue was full
    OVERLAP = "overlap"  # the previous run had not ended


@dataclass(frozen=True, slots=True)
class Schedule:
    """One row of `bridge_schedules`, as of its generation."""

    schedule_id: str
    source: str
    room_id: str
    ghost: str
    rule: str
    time_zone: str
    prompt: str | None
    next_at: datetime | None
    owner: str | None = None
    thread_root: str | None = None
    context_key: str | None = None
    plain: bool = False
    quiet: bool = False
    state: str = ScheduleState.ACTIVE
    reason: str | None = None
    generation: int = 1
    open_job_id: str | None = None
    failures: int = 0
    skips: int = 0
    last_reason: str | None = None
    paused_by: str | None = None
    event_id: str | None = None
    retry_job: str | None = None  # it repeats this job, and `prompt` is only a label
    offline_job: str | None = None  # the run with which its agent's outage was reported

    @classmethod
    def of(cls, row: Mapping[str, Any]) -> Schedule:
        return cls(
            **{column.name: row[column.name] for column in fields(cls) if column.name in row}
        )

    @property
    def paused_by_operator(self) -> bool:
        is_requested = self.state == ScheduleState.PAUSED and self.reason == StopReason.REQUESTED
        return is_requested and self.paused_by == OPERATOR

    @property
    def recurrence(self) -> Recurrence:
        return Recurrence(self.rule, self.time_zone)


@dataclass(frozen=True, slots=True)
class Skip:
    """Consecutive instants that get no job."""

    first_at: datetime
    last_at: datetime
    instants: int
    reason: SkipReason


@dataclass(slots=True)
class Step:
    """What happens to a schedule now. Every due instant is in `skips`, or is `run_at`."""

    before: Schedule
    after: Schedule
    run_at: datetime | None = None
    skips: list[Skip] = field(default_factory=list)


def plan_step(
    schedule: Schedule,
    now: datetime,
    limits: ScheduleLimits,
    *,
    running: bool,
    outcome: str | None,
    code: str | None = None,
) -> Step:
    """Count the last run if it ended with `outcome` and `code`, then divide up the due instants."""
    step = Step(before=schedule, after=schedule)
    if schedule.open_job_id and not running:
        if is_outage(schedule, outcome, code):
            reporter = schedule.offline_job or schedule.open_job_id
            schedule = replace(
                schedule, open_job_id=None, last_reason=outcome, offline_job=reporter
            )
        else:
            schedule = _count_outcome(schedule, outcome, limits)
        step.after = schedule
    first_at = schedule.next_at
    if schedule.state != ScheduleState.ACTIVE or first_at is None or first_at > now:
        return step
    # Only the latest due instant can run. The `earlier` ones, up to `previous_at`, are missed.
    previous_at = first_at
    latest_at = first_at
    earlier = 0
    next_at = None
    for instant in schedule.recurrence.following(first_at):
        if instant > now:
            next_at = instant
            break
        previous_at = latest_at
        latest_at = instant
        earlier += 1
    if (now - latest_at).total_seconds() > limits.catch_up_s:
        step.skips.append(Skip(first_at, latest_at, earlier + 1, SkipReason.MISSED))
    else:
        if earlier:
            step.skips.append(Skip(first_at, previous_at, earlier, SkipReason.MISSED))
        if running:
            step.skips.append(Skip(latest_at, latest_at, 1, SkipReason.OVERLAP))
        else:
            step.run_at = latest_at
    step.after = replace(schedule, next_at=next_at)
    if next_at is None:
        step.after = replace(step.after, state=ScheduleState.ENDED, reason=StopReason.FINISHED)
    return step


def is_outage(schedule: Schedule, outcome: str | None, code: str | None) -> bool:
    """Whether a run never started because its agent was offline. That is not a failure."""
    if outcome == Reason.MESSAGE_TOO_OLD:
        return schedule.offline_job is not None
    return outcome == Reason.AGENT_UNREACHABLE and code not in _REJECTION_CODES


def _count_outcome(schedule: Schedule, outcome: str | None, limits: ScheduleLimits) -> Schedule:
    """`outcome` is None if the job was purged before it was counted."""
    failures = schedule.failures
    if outcome in _SUCCESSES:
        failures = 0
    elif outcome not in _NEUTRAL:
        failures += 1
    counted = replace(schedule, open_job_id=None, failures=failures, last_reason=outcome)
    if outcome not in _NEUTRAL and outcome != Reason.TASK_UNREACHABLE:
        counted = replace(counted, offline_job=None)
    if schedule.state != ScheduleState.ACTIVE:
        return counted
    if outcome == Reason.OWNER_WITHOUT_ACCESS:
        return replace(counted, state=ScheduleState.PAUSED, reason=StopReason.NO_ACCESS)
    if failures >= limits.failures_max:
        return replace(counted, state=ScheduleState.PAUSED, reason=StopReason.FAILURES)
    return counted
