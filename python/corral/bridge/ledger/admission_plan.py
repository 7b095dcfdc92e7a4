"""Plan the jobs, controls and notices of a transaction from the ledger's state. No I/O.

A replay is recognised by its bytes or by its events. A homeserver serialises each retry again,
so the same events may have a different age, be redacted or be missing. Dendrite may add events.
"""

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.budgets import Spending, accounts_of
from corral.bridge.domain import (
    ONCE_PER_WINDOW,
    RATE_LIMITS,
    ControlKind,
    Limits,
    Queue,
    Reason,
    State,
    control_fits,
    storable,
)
from corral.bridge.incoming import (
    Cancel,
    Conflict,
    Continuation,
    Edit,
    Incoming,
    Mention,
    Redaction,
    Refusal,
    Replay,
    RoomNotice,
    pack_attachments,
)
from corral.bridge.ledger.budgets import Denial

# Rate limits apply to new jobs, not to answers.
_MAY_ANSWER: Final = frozenset({None, *RATE_LIMITS, Reason.LOOP})
_CONTROLS: Final = (Cancel, Continuation, Redaction)


@dataclass(slots=True)
class OpenJob:
    """The fields of an open job that the intake needs."""

    job_id: str
    event_id: str
    room_id: str
    sender: str
    ghost: str
    state: State
    thread_root: str | None
    leased: bool
    input_generation: int
    ours: tuple[str, ...]  # ids of the events that the bridge posted for it
    controls: int
    answered: bool = False  # its current question has a pending answer
    earlier: tuple[str, ...] = ()  # events of its earlier questions and their answers
    asked_s: float | None = None  # age of its current question
    merged: Sequence[str] = ()  # later messages that share its turn

    @classmethod
    def of(cls, fields: Mapping[str, Any]) -> "OpenJob":
        job = cls(**{name: fields[name] for name in cls.__slots__ if name in fields})
        job.state = State(job.state)
        job.ours = tuple(filter(None, job.ours or ()))
        job.earlier = tuple(filter(None, job.earlier))
        return job

    def answers_in(self, root: str | None) -> bool:
        """Whether `root` is the job's thread root, its mention or an event posted for it."""
        return root is not None and (root in self.ours or root in {self.thread_root, self.event_id})

    def addressed_by(self, event: Mention) -> bool:
        """Whether the asker's message refers to this job, or is in its direct chat."""
        asker = self.room_id, self.sender, self.ghost
        same = asker == (event.room_id, event.sender, event.ghost)
        return same and (event.direct or self.is_referenced_by(event))

    def is_referenced_by(self, event: Mention) -> bool:
        return (
            event.reply_to in self.ours
            or self.answers_in(event.thread_root)
            or self.answers_in(event.quoted_thread)
        )

    def asked_after(self, message: Mention) -> bool:
        """Whether the sender wrote this message without having seen the current question."""
        if message.follows in self.earlier:
            return True
        return message.age_s is not None and (self.asked_s is None or message.age_s > self.asked_s)


@dataclass(slots=True)
class LedgerSnapshot:
    """The ledger state that bears on a transaction. `epoch` is None for a new id."""

    admissions: int
    epoch: int | None
    body_digest: bytes | None
    events: dict[str, bytes]
    seen: frozenset[bytes]
    processed: frozenset[str]
    total: int
    rooms: dict[str, int]
    jobs: list[OpenJob]
    agents: dict[str, int] = field(default_factory=dict)
    spending: Spending | None = None  # None: no budget applies

    @classmethod
    def of(cls, row: Mapping[str, Any]) -> "LedgerSnapshot":
        jobs = json.loads(row["jobs"]) if row["jobs"] else []
        return cls(
            admissions=row["admissions"],
            epoch=row["epoch"],
            body_digest=row["body_digest"],
            events=dict(zip(row["event_ids"] or (), row["event_digests"] or (), strict=True)),
            seen=frozenset(row["seen"] or ()),
            processed=frozenset(row["processed"] or ()),
            total=row["total"],
            rooms=json.loads(row["rooms"]) if row["rooms"] else {},
            jobs=[OpenJob.of(job) for job in jobs],
            agents=json.loads(row["agents"] or "{}"),
        )


@dataclass(slots=True)
class NewJob:
    """A job to insert: pending, or denied if it has a `reason`."""

    job_id: str
    mention: Mention
    reason: Reason | None


@dataclass(slots=True)
class NewControl:
    control_id: str
    job_id: str
    kind: ControlKind
    source_event: str
    sender: str
    input_generation: int
    fingerprint: bytes
    payload: str | None
    message_id: str | None
    attachments: str | None = None


@dataclass(slots=True)
class Plan:
    """The rows to write, in order."""

    jobs: list[NewJob] = field(default_factory=list)
    controls: list[NewControl] = field(default_factory=list)
    answered: list[bytes] = field(default_factory=list)  # keys of answers, edits and stop words
    # Cancellations of unclaimed jobs. Each becomes a control if its job is claimed meanwhile.
    canceled: list[NewControl] = field(default_factory=list)
    redacted: list[str] = field(default_factory=list)  # event ids
    denied: int = 0
    ignored: int = 0
    notices: list[RoomNotice] = field(default_factory=list)
    detailed: list[NewJob] = field(default_factory=list)  # jobs with files or a context key
    answers: list[Mention] = field(default_factory=list)
    edits: list[Edit] = field(default_factory=list)
    edited: list[tuple[str, str]] = field(default_factory=list)  # job and edit, once written
    redacted_in: list[str] = field(default_factory=list)  # the room of each redaction
    waiting: set[str] = field(default_factory=set)  # jobs that must still be unclaimed
    windowed: list[Denial] = field(default_factory=list)  # they may get no notice

    @property
    def jobs_alone(self) -> bool:
        """Whether the plan writes only the transaction and its new jobs."""
        older = self.controls or self.answered or self.canceled or self.redacted
        return not (older or self.edits or self.notices or self.detailed or self.windowed)

    def job_columns(self) -> list[list[Any]]:
        """The arrays of the statement `admit`, from the seventh parameter on."""
        rows = [
            (
                job.job_id, job.mention.event_id, job.mention.room_id, job.mention.ghost,
                job.mention.sender, job.mention.thread_root, job.mention.traceparent,
                storable(job.mention.prompt), ids.message(job.job_id),
                None if job.reason is None else job.reason.value,
                ids.mention_key(job.mention.event_id, job.mention.ghost),
            )
            for job in self.jobs
        ]  # fmt: skip
        return [list(column) for column in zip(*rows, strict=True)]

    def keep_unclaimed(self, ended: Collection[str]) -> None:
        """Turn cancellations into controls for the jobs not in `ended`: they were claimed."""
        self.controls += [cancel for cancel in self.canceled if cancel.job_id not in ended]
        self.canceled = [cancel for cancel in self.canceled if cancel.job_id in ended]

    def control_columns(self) -> list[list[Any]]:
        """The arrays of the statement `control`."""
        rows = [
            (
                control.control_id, control.job_id, control.kind.value, control.source_event,
                control.sender, control.input_generation, control.fingerprint, control.payload,
                control.message_id,
            )
            for control in self.controls
        ]  # fmt: skip
        return [list(column) for column in zip(*rows, strict=True)]


def build_query(incoming: Incoming) -> tuple[str, list[bytes], list[str], list[str], bool]:
    """The parameters of the statement `read_admission_state`."""
    keys, event_ids, rooms, needs_jobs = [], [], set(), False
    for classified in incoming.classified:
        item = classified.mention if isinstance(classified, Refusal) else classified
        if isinstance(item, Mention):
            keys.append(ids.mention_key(item.event_id, item.ghost))
            event_ids.append(item.event_id)
            rooms.add(item.room_id)
            needs_jobs |= bool(item.thread_root or item.reply_to or item.answer_only)
        elif isinstance(item, Edit):
            keys.append(ids.mention_key(item.event_id, item.mention.ghost))
        elif isinstance(item, _CONTROLS):
            rooms.add(item.room_id)
            needs_jobs = True
            if isinstance(item, Cancel) and item.ghost:
                keys.append(ids.mention_key(item.event_id, item.ghost))
    return incoming.txn_id, keys, event_ids, list(rooms), needs_jobs


def compare(incoming: Incoming, known: LedgerSnapshot) -> Replay | Conflict | None:
    """Classify the transaction as a replay, a conflict or new (None)."""
    if known.epoch is None:
        return None
    if known.body_digest == incoming.body_digest:
        return Replay(exact=True)
    for event in incoming.events:
        stored = known.events.get(event.event_id)
        if stored is None or (stored != event.digest and not event.redacted):
            return Conflict()
    return Replay(exact=False)


def select_added(incoming: Incoming, known: LedgerSnapshot) -> Incoming | None:
    """If a retry repeats every stored event unchanged and adds others, return what is left to plan.

    Mentions stay in it, because the ledger deduplicates them and an edit has its original's id.
    """
    repeated = [event for event in incoming.events if event.event_id in known.events]
    if not repeated or {event.event_id for event in repeated} != known.events.keys():
        return None
    if not all(
        event.redacted or event.digest == known.events[event.event_id] for event in repeated
    ):
        return None
    added = [
        item
        for item in incoming.classified
        if not (isinstance(item, Cancel | Continuation) and item.event_id in known.events)
        and not (isinstance(item, RoomNotice) and item.reply_to in known.events)
    ]
    return replace(incoming, classified=tuple(added))


def redacted_since(incoming: Incoming, known: LedgerSnapshot) -> list[str]:
    """Return the ids of a replay's events that were redacted since the first delivery."""
    return [
        event.event_id
        for event in incoming.events
        if event.redacted and known.events.get(event.event_id) != event.digest
    ]


def plan(
    incoming: Incoming, known: LedgerSnapshot, limits: Limits, *, by_power: bool = False
) -> Plan:
    """Plan each event in order. Earlier events count towards the capacity limits."""
    return _Planner(known, limits, by_power).run(incoming)


class _Planner:
    def __init__(self, known: LedgerSnapshot, limits: Limits, by_power: bool) -> None:
        self._known = known
        self._limits = limits
        self._by_power = by_power
        self._queue = Queue(limits, known.rooms, known.total, known.agents, known.spending)
        self._taken: set[bytes] = set(known.seen)
        self._plan = Plan()

    def run(self, incoming: Incoming) -> Plan:
        for item in incoming.classified:
            match item:
                case Mention():
                    self._plan_mention(item, None)
                case Refusal():
                    self._plan_mention(item.mention, Reason(item.reason))
                case Continuation():
                    ghosts = dict.fromkeys(job.ghost for job in self._known.jobs)
                    self._plan.ignored += not any(self._plan_answer(item.to(key)) for key in ghosts)
                case RoomNotice():
                    self._plan.notices.append(item)
                case Cancel():
                    self._plan_cancel(item)
                case Redaction():
                    self._plan_redaction(item)
                case Edit() if self._take_key(item.event_id, item.mention.ghost):
                    self._plan.edits.append(item)
                case _:
                    self._plan.ignored += 1
        return self._plan

    def _plan_mention(self, mention: Mention, refused: Reason | None) -> None:
        mark = ids.mention_key(mention.event_id, mention.ghost)
        if mark in self._taken or mention.event_id in self._known.processed:
            self._plan.ignored += 1
            return
        self._taken.add(mark)
        is_answer = mention.untrusted and mention.may_answer and self._find_question(mention)
        if mention.untrusted and is_answer and refused in _MAY_ANSWER:
            refused = Reason(mention.untrusted)
        # Checked after deduplication: a redelivered prompt must not answer its own job's question.
        if refused in _MAY_ANSWER and mention.may_answer and self._plan_answer(mention):
            self._plan.answers.append(mention)
            return
        if refused in _MAY_ANSWER and mention.answer_only:
            asked = {job.sender for job in self._asking_jobs(mention)}
            foreign = asked and mention.sender not in asked
            refused = Reason.NOT_THE_ASKER if foreign else Reason.ANSWER_NOT_DELIVERED
        self._plan_job(mention, refused)

    def _plan_job(self, mention: Mention, refused: Reason | None) -> None:
        budgeted = self._known.spending is not None
        accounts = accounts_of(mention.ghost, mention.sender, unprompted=False) if budgeted else ()
        reason = refused or self._queue.admit(mention.room_id, mention.ghost, accounts)
        self._plan.denied += reason is not None
        job_id = ids.job(mention.event_id, mention.ghost)
        self._plan.jobs.append(NewJob(job_id, mention, reason))
        if reason in ONCE_PER_WINDOW:
            denial = Denial(job_id, reason, mention.room_id, mention.ghost, mention.sender)
            self._plan.windowed.append(denial)
        flagged = mention.mergeable or mention.plain or mention.retry_of
        if mention.attachments or mention.context_key or flagged:
            self._plan.detailed.append(self._plan.jobs[-1])

    def _asking_jobs(self, message: Mention) -> list[OpenJob]:
        place = State.AWAITING_INPUT, message.room_id, message.ghost
        return [job for job in self._known.jobs if (job.state, job.room_id, job.ghost) == place]

    def _plan_answer(self, event: Mention) -> bool:
        """Plan the message as the answer to an open question, if it is one."""
        job = self._find_question(event)
        return job is not None and self._answer_job(job, event)

    def _find_question(self, event: Mention) -> OpenJob | None:
        asking = [job for job in self._asking_jobs(event) if job.sender == event.sender]
        for job in asking:
            if job.is_referenced_by(event):
                return job
        # Outside a thread, any message to the agent answers the sender's only open question.
        if len(asking) != 1 or event.thread_root or event.quotes_question:
            return None
        saw_question = event.age_s is not None and not asking[0].asked_after(event)
        return asking[0] if saw_question or event.direct else None

    def _answer_job(self, job: OpenJob, event: Mention) -> bool:
        kind, stale = ControlKind.CONTINUATION, job.asked_after(event)
        if job.answered or (stale and job.input_generation == 1):
            return False
        if not control_fits(kind, job.controls, self._limits):
            return False
        # A late "yes" must not approve the next question: the worker refuses an old generation.
        control = _make_control(
            job.job_id, job.input_generation - stale, kind, event, storable(event.text)
        )
        control.attachments = pack_attachments(event.attachments)
        job.controls += 1
        job.answered |= not stale
        self._plan.controls.append(control)
        self._plan.answered.append(ids.mention_key(event.event_id, job.ghost))
        return True

    def _plan_cancel(self, cancel: Cancel) -> None:
        """Cancel every job of the target: one message can address several agents."""
        if cancel.ghost and not self._take_key(cancel.event_id, cancel.ghost):
            self._plan.ignored += 1
            return
        done = False
        for new in self._plan.jobs:  # admitted in this transaction
            mention = new.mention
            named = (mention.event_id, mention.sender) == (cancel.target, cancel.sender)
            if named and new.reason is None and cancel.applies_to(mention.ghost):
                self._plan.canceled.append(
                    _make_control(new.job_id, 0, ControlKind.CANCEL, cancel, "")
                )
                done = True
        for job in self._known.jobs:
            named = cancel.target in (job.event_id, job.thread_root, *job.ours, *job.merged)
            allowed = job.sender == cancel.sender or (cancel.by_power and self._by_power)
            if named and allowed and job.room_id == cancel.room_id and cancel.applies_to(job.ghost):
                done |= self._cancel_job(job, cancel)
        self._plan.ignored += not done
        if cancel.otherwise and not done:
            self._plan.notices.append(cancel.otherwise)

    def _plan_redaction(self, redaction: Redaction) -> None:
        """Drop a waiting job silently, even one of this transaction. Cancel a running one."""
        self._plan.redacted.append(redaction.target)
        self._plan.redacted_in.append(redaction.room_id)
        source = redaction.event_id, redaction.room_id, redaction.sender
        for job in self._known.jobs:
            if job.room_id != redaction.room_id:
                continue
            waits = job.state is State.PENDING and not job.leased and not job.merged
            allowed = job.sender == redaction.sender or (redaction.by_power and self._by_power)
            if waits and redaction.target == job.event_id:
                self._plan.waiting.add(job.job_id)
            elif allowed and redaction.target in (job.event_id, *job.merged):
                self._cancel_job(job, Cancel(*source, redaction.target, redaction.position))

    def _take_key(self, event_id: str, ghost: str) -> bool:
        """Mark an event that makes no job as seen. False if it was seen before."""
        key = ids.mention_key(event_id, ghost)
        if key in self._taken:
            return False
        self._taken.add(key)
        self._plan.answered.append(key)
        return True

    def _cancel_job(self, job: OpenJob, cancel: Cancel) -> bool:
        kind = ControlKind.CANCEL
        control = _make_control(job.job_id, job.input_generation, kind, cancel, "")
        if job.state is State.PENDING and not job.leased:
            self._plan.canceled.append(control)
            self._plan.waiting.add(job.job_id)
            return True
        if job.state is State.REPLY_PENDING or not control_fits(kind, job.controls, self._limits):
            return False
        job.controls += 1
        self._plan.controls.append(control)
        return True


def _make_control(
    job_id: str, input_generation: int, kind: ControlKind, event: Mention | Cancel, text: str
) -> NewControl:
    control_id = ids.control(job_id, kind, event.event_id, 0)
    answer = kind is ControlKind.CONTINUATION
    return NewControl(
        control_id,
        job_id,
        kind,
        event.event_id,
        event.sender,
        input_generation,
        ids.fingerprint(kind, event.event_id, event.sender, input_generation, text),
        text if answer else None,
        ids.control_message(control_id) if answer else None,
    )
