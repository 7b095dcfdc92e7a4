"""States, reasons and limits of jobs and controls. No I/O.

| state | goes to |
| --- | --- |
| `pending` | `a2a_prepared`, `awaiting_task`, `reply_pending`, `denied` |
| `a2a_prepared` | `a2a_prepared`, `awaiting_task`, `awaiting_input`, `reply_pending` |
| `awaiting_task` | `awaiting_input`, `reply_pending` |
| `awaiting_input` | `awaiting_task`, `reply_pending` |
| `reply_pending` | `delivered`, `denied`, `ambiguous`, `dead` |
| `delivered` | |
| `denied` | |
| `ambiguous` | |
| `dead` | |

`a2a_prepared` is committed before the agent is called. From then on the message is possibly sent,
until `never_left(n)` records that attempt n was not. `reply_pending` holds the intended terminal
state until the room has its reply or notice. Reaching a terminal state clears the job's content.
A job that is denied at admission or cancelled while it waits goes straight to `denied`, and gets
its notice separately. One that is admitted with its task goes from `pending` to `awaiting_task`.

Other columns refine the state. "Begins in" lists the states in which a job can get a sub-state.

| sub-state | the row has | begins in | meaning |
| --- | --- | --- | --- |
| possibly sent | `attempts > never_left` | `a2a_prepared` | only an idempotent agent gets it again |
| not sent | `attempts > 0 AND attempts = never_left` | `a2a_prepared` | the next attempt is safe |
| steering wanted | `steering = 'wanted'` | `pending` | meant for the running job `steers`, and still queued |
| steering sent | `steering = 'sent'` | `pending` | **possibly sent**, so nothing edits, merges or withdraws it |
| steering declined | `steering = 'declined'` | `pending` | certainly not received, and queued again |
| steering accepted | `steering = 'accepted'` | `reply_pending`, `denied` | the agent has it; only `!diff` has a reply to post |
| steering unknown | `steering = 'unknown'` | `denied` | the outcome is unknown, and it is not sent again |
| waits for a slot | `wait_cause = 'workers'` | `pending`, `a2a_prepared` | it was claimed, but `concurrency` is used up |
| waits for capacity | `wait_cause = 'full'` | `a2a_prepared` | its agent accepts no more tasks |
| waits for a connection | `wait_cause IN ('reconnect', 'offline')` | `pending`, `a2a_prepared`, `awaiting_task`, `awaiting_input` | once `offline`, other agents' jobs pass it |
| waits for its turn | `wait_cause IN ('delivery', 'inbox', 'busy', 'questions', 'conversation', 'terminal', 'restart', 'agent')` | `awaiting_task` | its gateway has the task, which has not started |
| waits to be retried | `wait_cause = 'automatic_retry'` | `pending` | it follows a failed job at `retry_at`, and later jobs pass it |
| dependent | `wait_cause = 'behind_failure'` | `pending` | it was queued behind a failed job, and follows that one's retry |
| held | `held` | `awaiting_task` | it waits for an operator, and later jobs pass it |
| aside | `aside_to IS NOT NULL` | `pending` | written during an approval; it runs only after a yes |

Steering goes from `wanted` to `sent` or `declined`, and from `sent` to one of the last three.
A waiting job has no lease between its attempts. A change of state ends the wait, unless it only
prepares a call. The other sub-states stay in the row as evidence.

| control | goes to |
| --- | --- |
| `pending` | `prepared`, `denied`, `dead` |
| `prepared` | `pending`, `applied`, `ambiguous`, `denied`, `dead` |
| `applied` | |
| `ambiguous` | |
| `denied` | |
| `dead` | |

A control is `pending` again only once its call is known not to have been sent.
"""  # noqa: E501  a table row is one line

import random
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, Protocol

from corral.bridge.budgets import Account, Budgets, DailySpending, Scope
from corral.bridge.origins import RULES_OF
from corral.bridge.origins import Origin as Origin  # noqa: PLC0414  re-exported
from corral.core.text import storable as storable  # noqa: PLC0414  re-exported

POLL_FIRST_S: Final = 0.05
POLL_SHARE: Final = 0.1  # of the time since the agent accepted the task
POLL_MAX_S: Final = 15.0
POLL_JITTER: Final = 0.1  # shortens a delay by up to this fraction
# How long after its mention a job waits for an agent that rejects our credentials.
AUTH_BUDGET_S: Final = 3600.0
# Time limit for a room that refuses events while others work. Homeserver outages do not count.
DELIVERY_BUDGET_S: Final = 24 * 3600.0
CATCH_UP_MAX_S: Final = 86_400  # the highest `catch_up_age_max_s`
LIMITED_MAX_S: Final = 3600.0  # cap on a homeserver's rate-limit delay
ERROR_CODE_MAX_CHARS: Final = 64
QUIET_REPLY: Final = "NOTHING_TO_REPORT"
QUIET_INSTRUCTION: Final = f"If there is nothing to report, reply with only {QUIET_REPLY}."


class State(StrEnum):
    PENDING = "pending"
    A2A_PREPARED = "a2a_prepared"
    AWAITING_TASK = "awaiting_task"
    AWAITING_INPUT = "awaiting_input"
    REPLY_PENDING = "reply_pending"
    DELIVERED = "delivered"
    DENIED = "denied"
    AMBIGUOUS = "ambiguous"
    DEAD = "dead"


TRANSITIONS: Final[Mapping[State, frozenset[State]]] = {
    State.PENDING: frozenset(
        {
            State.A2A_PREPARED,
            State.AWAITING_TASK,
            State.REPLY_PENDING,
            State.DENIED,
        }
    ),
    State.A2A_PREPARED: frozenset(
        {
            State.A2A_PREPARED,
            State.AWAITING_TASK,
            State.AWAITING_INPUT,
            State.REPLY_PENDING,
        }
    ),
    State.AWAITING_TASK: frozenset({State.AWAITING_INPUT, State.REPLY_PENDING}),
    State.AWAITING_INPUT: frozenset({State.AWAITING_TASK, State.REPLY_PENDING}),
    State.REPLY_PENDING: frozenset({State.DELIVERED, State.DENIED, State.AMBIGUOUS, State.DEAD}),
    State.DELIVERED: frozenset(),
    State.DENIED: frozenset(),
    State.AMBIGUOUS: frozenset(),
    State.DEAD: frozenset(),
}
TERMINAL: Final = frozenset({State.DELIVERED, State.DENIED, State.AMBIGUOUS, State.DEAD})
OPEN: Final = frozenset(State) - TERMINAL


class ControlKind(StrEnum):
    CANCEL = "cancel"
    CONTINUATION = "continuation"
    QUESTION = "question"
    PROGRESS = "progress"
    PIN = "pin"
    UNPIN = "unpin"


# Controls that call the agent, at most once. The others are Matrix events and can be resent.
CALLS: Final = frozenset({ControlKind.CANCEL, ControlKind.CONTINUATION})
# Controls whose failure never fails their job.
OPTIONAL: Final = frozenset({ControlKind.PROGRESS, ControlKind.PIN, ControlKind.UNPIN})


class ControlState(StrEnum):
    PENDING = "pending"
    PREPARED = "prepared"
    APPLIED = "applied"
    AMBIGUOUS = "ambiguous"
    DENIED = "denied"
    DEAD = "dead"


CONTROL_TRANSITIONS: Final[Mapping[ControlState, frozenset[ControlState]]] = {
    ControlState.PENDING: frozenset(
        {
            ControlState.PREPARED,
            ControlState.DENIED,
            ControlState.DEAD,
        }
    ),
    ControlState.PREPARED: frozenset(
        {
            ControlState.PENDING,
            ControlState.APPLIED,
            ControlState.AMBIGUOUS,
            ControlState.DENIED,
            ControlState.DEAD,
        }
    ),
    ControlState.APPLIED: frozenset(),
    ControlState.AMBIGUOUS: frozenset(),
    ControlState.DENIED: frozenset(),
    ControlState.DEAD: frozenset(),
}
CONTROL_TERMINAL: Final = frozenset(
    state for state, following in CONTROL_TRANSITIONS.items() if not following
)


class Reason(StrEnum):
    """Why a job ended. Each value is stable and has a notice for the room."""

    ANSWERED = "answered"
    TASK_FAILED = "task_failed"
    RUN_FAILED = "run_failed"
    TASK_REJECTED = "task_rejected"
    TASK_CANCELED = "task_canceled"
    CANCELED = "canceled"
    REDACTED = "redacted"
    AGENT_REFUSED = "agent_refused"
    AUTH_REQUIRED = "auth_required"
    INPUT_TIMEOUT = "input_timeout"
    TASK_TIMEOUT = "task_timeout"
    TASK_LOST = "task_lost"
    TASK_INTERRUPTED = "task_interrupted"
    CALL_ABANDONED = "call_abandoned"
    NOTHING_TO_RETRY = "nothing_to_retry"
    GHOST_MUTED = "ghost_muted"
    TASK_UNREACHABLE = "task_unreachable"
    RESULT_TOO_LARGE = "result_too_large"
    ANSWER_NOT_DELIVERED = "answer_not_delivered"
    CALL_UNCERTAIN = "call_uncertain"
    AGENT_UNREACHABLE = "agent_unreachable"
    AGENT_UNKNOWN = "agent_unknown"
    ROOM_REFUSED = "room_refused"
    REPLY_UNDELIVERABLE = "reply_undeliverable"
    RETRIES_EXHAUSTED = "retries_exhausted"
    CONTROLS_EXHAUSTED = "controls_exhausted"
    ROOM_QUEUE_FULL = "queue_room_capacity_rejected"
    GLOBAL_QUEUE_FULL = "queue_global_capacity_rejected"
    AGENT_QUEUE_FULL = "queue_agent_capacity_rejected"
    SENDER_RATE_LIMITED = "sender_rate_limited"
    ROOM_RATE_LIMITED = "room_rate_limited"
    SENDER_NOT_ALLOWED = "sender_not_allowed"
    ROOM_NOT_ALLOWED = "room_not_allowed"
    NOT_A_MEMBER = "not_a_member"
    MESSAGE_TOO_OLD = "message_too_old"
    MAY_HAVE_RUN = "may_have_run"
    ACCOUNT_TAKEN_BACK = "account_taken_back"
    ATTACHMENT_TOO_LARGE = "attachment_too_large"
    ATTACHMENT_TYPE_REFUSED = "attachment_type_refused"
    ATTACHMENT_UNAVAILABLE = "attachment_unavailable"
    ROOM_ENCRYPTED = "room_encrypted"
    UNDECRYPTABLE = "undecryptable"
    NOT_THE_ASKER = "not_the_asker"
    ANSWER_UNCLEAR = "answer_unclear"
    NOT_APPROVED = "not_approved"
    ASKER_GONE = "asker_gone"
    MERGED = "merged"
    KEY_WITHHELD = "key_withheld"
    UNENCRYPTED = "unencrypted"
    DEVICE_UNVERIFIED = "device_unverified"
    IDENTITY_CHANGED = "identity_changed"
    REPLY_UNREADABLE = "reply_unreadable"
    NOBODY_TO_ASK = "nobody_to_ask"
    OWNER_WITHOUT_ACCESS = "owner_without_access"
    NOTHING_TO_REPORT = "nothing_to_report"
    LOOP = "loop"
    AGENT_BUDGET = "agent_budget_exhausted"
    UNPROMPTED_BUDGET = "unprompted_budget_exhausted"
    SENDER_BUDGET = "sender_budget_exhausted"
    SHARE_BUDGET = "share_budget_exhausted"


# The terminal state that each reason leads to: `denied`, unless it is listed.
TERMINAL_STATE_OF: Final[Mapping[Reason, State]] = dict.fromkeys(Reason, State.DENIED) | {
    Reason.ANSWERED: State.DELIVERED,
    Reason.TASK_FAILED: State.DELIVERED,
    Reason.RUN_FAILED: State.DELIVERED,
    Reason.NOTHING_TO_REPORT: State.DELIVERED,
    Reason.TASK_TIMEOUT: State.AMBIGUOUS,
    Reason.TASK_LOST: State.AMBIGUOUS,
    Reason.TASK_INTERRUPTED: State.AMBIGUOUS,
    Reason.GHOST_MUTED: State.DEAD,
    Reason.TASK_UNREACHABLE: State.DEAD,
    Reason.RESULT_TOO_LARGE: State.DEAD,
    Reason.CALL_UNCERTAIN: State.AMBIGUOUS,
    Reason.AGENT_UNREACHABLE: State.DEAD,
    Reason.ROOM_REFUSED: State.DEAD,
    Reason.REPLY_UNDELIVERABLE: State.DEAD,
    Reason.REPLY_UNREADABLE: State.DEAD,
    Reason.RETRIES_EXHAUSTED: State.DEAD,
    Reason.CONTROLS_EXHAUSTED: State.DEAD,
}
# Outcomes after which the asker may send `!retry`.
RETRYABLE: Final = (
    Reason.TASK_INTERRUPTED,
    Reason.TASK_LOST,
    Reason.TASK_TIMEOUT,
    Reason.TASK_UNREACHABLE,
    Reason.CALL_UNCERTAIN,
    Reason.NOT_APPROVED,
    Reason.AGENT_UNREACHABLE,
)
# Their notices deny a run or an approval, or ask for a repeat. A restored job has no proof.
NOT_RUN: Final = (
    Reason.AGENT_REFUSED,
    Reason.AGENT_UNREACHABLE,
    Reason.GHOST_MUTED,
    Reason.MESSAGE_TOO_OLD,
    Reason.OWNER_WITHOUT_ACCESS,
    Reason.ATTACHMENT_UNAVAILABLE,
    Reason.ASKER_GONE,
    Reason.INPUT_TIMEOUT,
    Reason.NOT_APPROVED,
)
RATE_LIMITS: Final = (Reason.SENDER_RATE_LIMITED, Reason.ROOM_RATE_LIMITED)
BUDGET_REASON_OF: Final[Mapping[Scope, Reason]] = {
    Scope.AGENT: Reason.AGENT_BUDGET,
    Scope.UNPROMPTED: Reason.UNPROMPTED_BUDGET,
    Scope.SENDER: Reason.SENDER_BUDGET,
    Scope.SHARE: Reason.SHARE_BUDGET,
}
BUDGET_REASONS: Final = tuple(BUDGET_REASON_OF.values())
# Refusals that get one notice per window: a notice for each would feed an auto-responder.
ONCE_PER_WINDOW: Final = frozenset({*RATE_LIMITS, Reason.LOOP, *BUDGET_REASONS})


@dataclass(frozen=True, slots=True)
class ScheduleLimits:
    """The settings `time_zone` and `schedule_…`."""

    time_zone: str = "UTC"
    per_user_max: int = 20
    interval_min_s: float = 60.0
    catch_up_s: float = 3_600.0
    failures_max: int = 5
    budgets: Budgets = field(default_factory=Budgets)  # for the warning about a new schedule


@dataclass(frozen=True, slots=True)
class Limits:
    """Limits on open jobs, on each job's controls, and on each day's work."""

    room_queue_capacity: int = 32
    global_queue_capacity: int = 256
    control_capacity_per_job: int = 2_048
    progress_posts_max: int = 3
    agent_queue_capacity: int | None = None
    budgets: Budgets = field(default_factory=Budgets)
    schedules: ScheduleLimits = field(default_factory=ScheduleLimits)

    @property
    def agent_jobs_max(self) -> int:
        return self.agent_queue_capacity or self.global_queue_capacity


@dataclass(slots=True)
class _Occupancy:
    """The open jobs in the queues of one kind, by room or agent."""

    refusal: Reason
    capacity: int
    jobs: dict[str, int]
    unprompted: dict[str, int] = field(default_factory=dict)


class Queue:
    """Queue occupancy while one transaction's jobs are admitted, in order.

    The counts include all open jobs. `unprompted` has the room and agent of each that no message
    started.
    """

    def __init__(
        self,
        limits: Limits,
        rooms: Mapping[str, int],
        total: int,
        agents: Mapping[str, int] | None = None,
        spending: DailySpending | None = None,
        unprompted: Iterable[Sequence[str]] = (),
    ) -> None:
        self._spending = spending or DailySpending(limits.budgets)
        self._rooms = _Occupancy(Reason.ROOM_QUEUE_FULL, limits.room_queue_capacity, dict(rooms))
        self._all = _Occupancy(Reason.GLOBAL_QUEUE_FULL, limits.global_queue_capacity, {"": total})
        self._agents = _Occupancy(
            Reason.AGENT_QUEUE_FULL, limits.agent_jobs_max, dict(agents or {})
        )
        for room_id, ghost in unprompted:
            self._count_unprompted(room_id, ghost)

    def admit(
        self,
        room_id: str,
        ghost: str = "",
        accounts: Sequence[Account] = (),
        origin: Origin = Origin.MESSAGE,
    ) -> Reason | None:
        """Reserve a slot and charge a run, or return the first limit that forbids it."""
        if scope := self._spending.find_exhausted(accounts):
            return BUDGET_REASON_OF[scope]
        rules = RULES_OF[origin]
        queues = self._list_queues(room_id, ghost)
        for kind, name in queues:
            if not rules.fits(kind.jobs.get(name, 0), kind.unprompted.get(name, 0), kind.capacity):
                return kind.refusal
        for kind, name in queues:
            kind.jobs[name] = kind.jobs.get(name, 0) + 1
        if not rules.has_event:
            self._count_unprompted(room_id, ghost)
        self._spending.add_run(accounts)
        return None

    def _count_unprompted(self, room_id: str, ghost: str) -> None:
        for kind, name in self._list_queues(room_id, ghost):
            kind.unprompted[name] = kind.unprompted.get(name, 0) + 1

    def _list_queues(self, room_id: str, ghost: str) -> tuple[tuple[_Occupancy, str], ...]:
        """The queues that a job counts in, in the order of their checks."""
        return (self._rooms, room_id), (self._all, ""), (self._agents, ghost)


class Mergeable(Protocol):
    """A job, as far as merging is concerned."""

    @property
    def mergeable(self) -> bool: ...

    @property
    def sender(self) -> str: ...

    @property
    def thread_root(self) -> str | None: ...


def may_share_turn(head: Mergeable, follower: Mergeable) -> bool:
    """Whether a job may be merged into the one that waits before it in its conversation."""
    same_place = follower.sender == head.sender and follower.thread_root == head.thread_root
    return head.mergeable and follower.mergeable and same_place


def control_fits(kind: ControlKind, existing: int, limits: Limits) -> bool:
    """Whether a job that has `existing` controls may have one more; one slot is for `unpin`."""
    reserve = 0 if kind is ControlKind.UNPIN else 1
    return existing + reserve < limits.control_capacity_per_job


def is_quiet_reply(text: str) -> bool:
    """Whether a reply says nothing. Any text besides `QUIET_REPLY` and its markup is a report."""
    return not text.strip() or text.strip(" \t\r\n.*`") == QUIET_REPLY


def can_transition(state: State, target: State) -> bool:
    return target in TRANSITIONS[state]


def poll_delay_s(elapsed_s: float, rng: random.Random) -> float:
    """The delay before the next `GetTask`, `elapsed_s` after the agent accepted the task."""
    delay_s = min(max(POLL_FIRST_S, elapsed_s * POLL_SHARE), POLL_MAX_S)
    return delay_s * (1 - POLL_JITTER * rng.random())


def retry_delay_s(failures: int, initial_s: float, max_s: float, rng: random.Random) -> float:
    """The capped exponential backoff after `failures` consecutive failures (from 1)."""
    doublings = min(failures - 1, 62)  # a much higher power would overflow
    doubled = initial_s * 2.0**doublings
    return min(doubled, max_s) * (1 - POLL_JITTER * rng.random())


def error_code(text: str) -> str:
    """Sanitise and truncate an error code for the ledger."""
    kept = "".join(ch if ch.isascii() and (ch.isalnum() or ch in "._-") else "_" for ch in text)
    return kept[:ERROR_CODE_MAX_CHARS] or "unknown"
