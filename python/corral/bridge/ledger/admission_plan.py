"""Plan the jobs, controls and notices of a transaction from the ledger's state. No I/O.

A replay is recognised by its bytes or by its events. A homeserver serialises each retry again,
so the same events may have a different age, be redacted or be missing.
"""

import json
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.domain import (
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
    Incoming,
    Mention,
    Redaction,
    Refusal,
    Replay,
    RoomNotice,
    pack_attachments,
)

# Rate limits apply to new jobs, not to answers.
_MAY_ANSWER: Final = frozenset({None, Reason.SENDER_RATE_LIMITED, Reason.ROOM_RATE_LIMITED})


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

    @classmethod
    def of(cls, fields: Mapping[str, Any]) -> "OpenJob":
        return cls(
            job_id=fields["job_id"],
            event_id=fields["event_id"],
            room_id=fields["room_id"],
            sender=fields["sender"],
            ghost=fields["ghost"],
            state=State(fields["state"]),
            thread_root=fields["thread_root"],
            leased=fields["leased"],
            input_generation=fields["input_generation"],
            ours=tuple(event for event in fields["ours"] or () if event),
            controls=fields["controls"],
            answered=fields.get("answered", False),
            earlier=tuple(filter(None, fields.get("earlier", ()))),
            asked_s=fields.get("asked_s"),
        )

    def answers_in(self, root: str | None) -> bool:
        """Whether `root` is the job's thread root, its mention or an event posted for it."""
        return root is not None and (root in self.ours or root in {self.thread_root, self.event_id})

    def addressed_by(self, event: Mention) -> bool:
        """Whether a message is in this job's thread, replies to it, or is in its direct chat."""
        asker = self.room_id, self.sender, self.ghost
        return asker == (event.room_id, event.sender, event.ghost) and (
            event.direct
            or event.reply_to in self.ours
            or self.answers_in(event.thread_root)
            or self.answers_in(event.quoted_thread)
        )

    def asked_after(self, message: Mention) -> bool:
        """Whether the sender wrote this message without having seen the current question."""
        if message.follows in self.earlier:
            return True
        return message.age_s is not None and (self.asked_s is None or message.age_s > self.asked_s)


@dataclass(slots=True)
class Known:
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

    @classmethod
    def of(cls, row: Mapping[str, Any]) -> "Known":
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
            jobs=[OpenJob.of(one) for one in jobs],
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
    answered: list[bytes] = field(default_factory=list)  # mentions that answered a question
    # Cancellations of unclaimed jobs. Each becomes a control if its job is claimed meanwhile.
    canceled: list[NewControl] = field(default_factory=list)
    redacted: list[str] = field(default_factory=list)  # event ids
    denied: int = 0
    ignored: int = 0
    notices: list[RoomNotice] = field(default_factory=list)
    detailed: list[NewJob] = field(default_factory=list)  # jobs with files or a context key
    answers: list[Mention] = field(default_factory=list)

    @property
    def jobs_alone(self) -> bool:
        """Whether the plan writes only the transaction and its new jobs."""
        older = self.controls or self.answered or self.canceled or self.redacted
        return not (older or self.notices or self.detailed)

    def job_columns(self) -> list[list[Any]]:
        """The arrays of the statement `admit`, from the seventh parameter on."""
        rows = [
            (
                one.job_id, one.mention.event_id, one.mention.room_id, one.mention.ghost,
                one.mention.sender, one.mention.thread_root, one.mention.traceparent,
                storable(one.mention.prompt), ids.message(one.job_id),
                None if one.reason is None else one.reason.value,
                ids.mention_key(one.mention.event_id, one.mention.ghost),
            )
            for one in self.jobs
        ]  # fmt: skip
        return [list(column) for column in zip(*rows, strict=True)]

    def claimed(self, ended: Collection[str]) -> None:
        """Turn cancellations into controls for the jobs not in `ended`: they were claimed."""
        self.controls += [one for one in self.canceled if one.job_id not in ended]
        self.canceled = [one for one in self.canceled if one.job_id in ended]

    def control_columns(self) -> list[list[Any]]:
        """The arrays of the statement `control`."""
        rows = [
            (
                one.control_id, one.job_id, one.kind.value, one.source_event, one.sender,
                one.input_generation, one.fingerprint, one.payload, one.message_id,
            )
            for one in self.controls
        ]  # fmt: skip
        return [list(column) for column in zip(*rows, strict=True)]


def question(incoming: Incoming) -> tuple[str, list[bytes], list[str], list[str], bool]:
    """The parameters of the statement `look`."""
    mentions = list(_mentions(incoming))
    refers = any(one.thread_root or one.reply_to or one.direct for one in mentions) or any(
        isinstance(one, Cancel | Continuation) for one in incoming.classified
    )
    rooms = {one.room_id for one in mentions}
    if refers:
        rooms |= {
            one.room_id for one in incoming.classified if isinstance(one, Cancel | Continuation)
        }
    return (
        incoming.txn_id,
        [ids.mention_key(one.event_id, one.ghost) for one in mentions],
        [one.event_id for one in mentions],
        list(rooms),
        refers,
    )


def _mentions(incoming: Incoming) -> Iterable[Mention]:
    for one in incoming.classified:
        if isinstance(one, Mention):
            yield one
        elif isinstance(one, Refusal):
            yield one.mention


def compare(incoming: Incoming, known: Known) -> Replay | Conflict | None:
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


def redacted_since(incoming: Incoming, known: Known) -> list[str]:
    """Return the ids of a replay's events that were redacted since the first delivery."""
    return [
        event.event_id
        for event in incoming.events
        if event.redacted and known.events.get(event.event_id) != event.digest
    ]


def plan(incoming: Incoming, known: Known, limits: Limits, *, by_power: bool = False) -> Plan:
    """Plan each event in order. Earlier events count towards the capacity limits."""
    return _Planner(known, limits, by_power).run(incoming)


class _Planner:
    def __init__(self, known: Known, limits: Limits, by_power: bool) -> None:
        self._known = known
        self._limits = limits
        self._by_power = by_power
        self._queue = Queue(limits, known.rooms, known.total)
        self._taken: set[bytes] = set(known.seen)
        self._plan = Plan()

    def run(self, incoming: Incoming) -> Plan:
        for one in incoming.classified:
            match one:
                case Mention():
                    self._mention(one, None)
                case Refusal():
                    self._mention(one.mention, Reason(one.reason))
                case Continuation():
                    ghosts = dict.fromkeys(job.ghost for job in self._known.jobs)
                    self._plan.ignored += not any(self._answer(one.to(key)) for key in ghosts)
                case RoomNotice():
                    self._plan.notices.append(one)
                case Cancel():
                    self._cancel(one)
                case Redaction():
                    self._redact(one)
                case _:
                    self._plan.ignored += 1
        return self._plan

    def _mention(self, mention: Mention, refused: Reason | None) -> None:
        mark = ids.mention_key(mention.event_id, mention.ghost)
        if mark in self._taken or mention.event_id in self._known.processed:
            self._plan.ignored += 1
            return
        self._taken.add(mark)
        # Checked after deduplication: a redelivered prompt must not answer its own job's question.
        if refused in _MAY_ANSWER and mention.may_answer and self._answer(mention):
            self._plan.answers.append(mention)
            return
        reason = refused or self._queue.admit(mention.room_id)
        self._plan.denied += reason is not None
        job_id = ids.job(mention.event_id, mention.ghost)
        self._plan.jobs.append(NewJob(job_id, mention, reason))
        if mention.attachments or mention.context_key:
            self._plan.detailed.append(self._plan.jobs[-1])

    def _answer(self, event: Mention) -> bool:
        """Plan the message as the answer to an open question, if it is one."""
        for job in self._known.jobs:
            if job.state is State.AWAITING_INPUT and job.addressed_by(event):
                return self._answer_job(job, event)
        return False

    def _answer_job(self, job: OpenJob, event: Mention) -> bool:
        kind, stale = ControlKind.CONTINUATION, job.asked_after(event)
        if job.answered or (stale and job.input_generation == 1):
            return False
        if not control_fits(kind, job.controls, self._limits):
            return False
        # A late "yes" must not approve the next question: the worker refuses an old generation.
        control = _control(
            job.job_id, job.input_generation - stale, kind, event, storable(event.text)
        )
        control.attachments = pack_attachments(event.attachments)
        job.controls += 1
        job.answered |= not stale
        self._plan.controls.append(control)
        self._plan.answered.append(ids.mention_key(event.event_id, job.ghost))
        return True

    def _cancel(self, cancel: Cancel) -> None:
        """Cancel every job of the target: one message can address several agents."""
        done = False
        for new in self._plan.jobs:  # admitted in this transaction
            mention = new.mention
            named = (mention.event_id, mention.sender) == (cancel.target, cancel.sender)
            if named and new.reason is None:
                self._plan.canceled.append(_control(new.job_id, 0, ControlKind.CANCEL, cancel, ""))
                done = True
        for job in self._known.jobs:
            named = cancel.target in {job.event_id, job.thread_root} or cancel.target in job.ours
            allowed = job.sender == cancel.sender or (cancel.by_power and self._by_power)
            if named and allowed and job.room_id == cancel.room_id:
                done |= self._cancel_job(job, cancel)
        self._plan.ignored += not done
        if cancel.otherwise and not done:
            self._plan.notices.append(cancel.otherwise)

    def _cancel_job(self, job: OpenJob, cancel: Cancel) -> bool:
        if job.state is State.PENDING and not job.leased:
            generation = job.input_generation
            new = _control(job.job_id, generation, ControlKind.CANCEL, cancel, "")
            self._plan.canceled.append(new)
            return True
        kind = ControlKind.CANCEL
        if job.state is State.REPLY_PENDING or not control_fits(kind, job.controls, self._limits):
            return False
        job.controls += 1
        self._plan.controls.append(_control(job.job_id, job.input_generation, kind, cancel, ""))
        return True

    def _redact(self, redaction: Redaction) -> None:
        """Plan a redaction. A target in the same transaction is admitted, then denied."""
        self._plan.redacted.append(redaction.target)


def _control(
    job_id: str,
    input_generation: int,
    kind: ControlKind,
    event: Mention | Cancel,
    text: str,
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
