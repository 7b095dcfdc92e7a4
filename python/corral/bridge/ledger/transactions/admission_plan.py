"""Plan the jobs, controls and notices of a transaction from the ledger's state. No I/O."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.budgets import accounts_of
from corral.bridge.chat import approvals
from corral.bridge.chat.approvals import Answered, Question, Unclear
from corral.bridge.context_keys import TaskKind, find_task, remove_branch
from corral.bridge.domain import (
    ONCE_PER_WINDOW,
    RATE_LIMITS,
    ControlKind,
    Limits,
    Queue,
    Reason,
    State,
    control_fits,
    may_share_turn,
    storable,
)
from corral.bridge.incoming import (
    Cancel,
    Continuation,
    Edit,
    Incoming,
    Mention,
    NoticeKind,
    Redaction,
    Refusal,
    RoomNotice,
    pack_attachments,
)
from corral.bridge.ledger.spending.budgets import Denial
from corral.bridge.ledger.transactions.snapshot import LedgerSnapshot, OpenJob
from corral.bridge.origins import RULES_OF, Origin
from corral.core.chat.grammar import Kind

# Rate limits apply to new jobs, not to answers.
_MAY_ANSWER: Final = frozenset({None, *RATE_LIMITS, Reason.LOOP})
BEHIND_RUN: Final = (
    "Your message waits for earlier work, which has an open question. It runs "
    "afterwards, whatever you answer. To answer, reply to the question itself."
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
    approves: bool | None = None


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
    redacted_in_retry: list[str] = field(default_factory=list)  # events that the retry shows so
    asides: dict[str, Question] = field(default_factory=dict)  # by new job; each has a notice
    delayed: dict[str, float] = field(default_factory=dict)  # ages of new jobs that may be asides
    dropped: list[tuple[str, str]] = field(default_factory=list)  # waiting retry and follow-up
    bare_stops: list[RoomNotice] = field(default_factory=list)  # replies to those that name no task

    @property
    def jobs_alone(self) -> bool:
        """Whether the plan writes only the transaction and its new jobs."""
        return not (
            self.controls
            or self.answered
            or self.canceled
            or self.redacted
            or self.redacted_in_retry
            or self.edits
            or self.notices
            or self.detailed
            or self.windowed
            or self.delayed
            or self.dropped
        )

    def job_columns(self) -> list[list[Any]]:
        """The arrays of the statement `admit`, from the seventh parameter on."""
        rows = [
            (
                job.job_id,
                job.mention.event_id,
                job.mention.room_id,
                job.mention.ghost,
                job.mention.sender,
                job.mention.thread_root,
                job.mention.traceparent,
                storable(job.mention.prompt),
                ids.message(job.job_id),
                None if job.reason is None else job.reason.value,
                ids.mention_key(job.mention.event_id, job.mention.ghost),
            )
            for job in self.jobs
        ]
        return [list(column) for column in zip(*rows, strict=True)]

    def keep_unclaimed(self, ended: Collection[str]) -> None:
        """Turn cancellations into controls for the jobs not in `ended`: they were claimed."""
        self.controls += [cancel for cancel in self.canceled if cancel.job_id not in ended]
        self.canceled = [cancel for cancel in self.canceled if cancel.job_id in ended]

    def control_columns(self) -> list[list[Any]]:
        """The arrays of the statement `control`."""
        rows = [
            (
                control.control_id,
                control.job_id,
                control.kind.value,
                control.source_event,
                control.sender,
                control.input_generation,
                control.fingerprint,
                control.payload,
                control.message_id,
            )
            for control in self.controls
        ]
        return [list(column) for column in zip(*rows, strict=True)]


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
        self._queue = Queue(
            limits, known.rooms, known.total, known.agents, known.spending, known.unprompted
        )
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
                    self._plan_continuation(item)
                case RoomNotice():
                    self._plan_notice(item)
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
        """Make the message an answer to an open question, or a job, or ignore it."""
        key = ids.mention_key(mention.event_id, mention.ghost)
        if key in self._taken or mention.event_id in self._known.processed:
            self._plan.ignored += 1
            return
        self._taken.add(key)
        if refused not in _MAY_ANSWER:
            self._plan_job(mention, refused)
            return
        if mention.interrupts:
            self._cancel_jobs(
                Cancel(
                    event_id=mention.event_id,
                    room_id=mention.room_id,
                    sender=mention.sender,
                    target=mention.interrupts,
                    position=0,
                    ghost=mention.ghost,
                    only_ghost=True,
                    whole_turn=True,
                    withdraws=True,
                )
            )
        # Checked after deduplication: a redelivered prompt must not answer its own job's question.
        verdict = self._judge_answer(mention) if mention.may_answer else None
        if isinstance(verdict, Answered) and self._answer_job(verdict, mention):
            self._plan.answers.append(mention)
        elif reason := self._explain_non_answer(mention, verdict):
            self._plan_job(mention, refused or reason)  # a sender in a loop gets only one notice
        elif mention.addressed:
            self._plan_job(mention, refused)
        else:
            self._plan.answered.append(key)
            self._plan.answers.append(mention)  # it counts against no rate limit either
            self._plan.ignored += 1

    def _plan_job(self, mention: Mention, refused: Reason | None) -> None:
        """Add a job. It is denied if it was `refused`, or if a queue or budget has no room."""
        budgeted = self._known.spending is not None
        accounts = accounts_of(mention.ghost, mention.sender, unprompted=False) if budgeted else ()
        reason = refused or self._queue.admit(mention.room_id, mention.ghost, accounts)
        job_id = ids.job(mention.event_id, mention.ghost)
        job = NewJob(job_id, mention, reason)
        self._plan.jobs.append(job)
        if reason in ONCE_PER_WINDOW:
            denial = Denial(job_id, reason, mention.room_id, mention.ghost, mention.sender)
            self._plan.windowed.append(denial)
        if _has_details(mention):
            self._plan.detailed.append(job)
        if reason is not None:
            self._plan.denied += 1
            return
        if mention.has_thread_gap:
            self._plan.notices.append(_make_gap_notice(mention))
        if _may_pass_for_permission(mention):
            self._plan_aside(job_id, mention)
        if self._known.jobs and not mention.steers and job_id not in self._plan.asides:
            self._plan_waiting_hint(mention)

    def _plan_waiting_hint(self, message: Mention) -> None:
        """Say why a message waits, if its sender owes an answer in that conversation."""
        owed = [job for job in self._asking_jobs(message.room_id) if _owes_answer(message, job)]
        if not owed:
            return
        notice = RoomNotice.in_reply(NoticeKind.BEHIND_QUESTION, message)
        if any(job.question.needs_reply for job in owed):
            self._plan.notices.append(replace(notice, body=BEHIND_RUN))
        elif message.summary.names:
            self._plan.notices.append(notice)

    def _plan_aside(self, job_id: str, message: Mention) -> None:
        """Tie a new job to the approval that its sender owes in its conversation, if any."""
        for job in self._asking_jobs(message.room_id):
            if _is_aside(message, job):
                self._plan.asides[job_id] = job.question
                self._plan.notices.append(RoomNotice.in_reply(NoticeKind.ASIDE, message))
                return
        # It may have waited out an outage, during an approval that has ended since.
        if message.age_s is not None and message.age_s > self._known.connected_s:
            self._plan.delayed[job_id] = message.age_s

    def _asking_jobs(self, room_id: str) -> list[OpenJob]:
        if not self._known.jobs:
            return []
        return [
            job
            for job in self._known.jobs
            if job.state is State.AWAITING_INPUT and job.room_id == room_id and not job.closing
        ]

    def _judge_answer(self, message: Mention) -> Answered | Unclear | None:
        if not self._known.jobs:
            return None
        questions = [job.question for job in self._asking_jobs(message.room_id)]
        return approvals.judge_message(message, questions)

    def _explain_non_answer(
        self, message: Mention, verdict: Answered | Unclear | None
    ) -> Reason | None:
        """Return why a message that answers nothing must not become a prompt either."""
        if isinstance(verdict, Answered):  # it is untrusted, a second answer, or too early
            if message.untrusted:
                return Reason(message.untrusted)
            wording = approvals.classify(verdict.text, verdict.question.choices)
            # The verdict's text lacks the answer code, if the message had one.
            is_coded = verdict.text != message.text
            is_refused = wording not in approvals.REQUESTS or is_coded or message.answer_only
            return Reason.ANSWER_NOT_DELIVERED if is_refused else None
        if verdict is not None:
            return Reason.ANSWER_NOT_DELIVERED if message.quotes_question else Reason.ANSWER_UNCLEAR
        if not message.answer_only:
            return None
        jobs = self._asking_jobs(message.room_id)
        askers = {job.sender for job in jobs if job.ghost == message.ghost}
        if askers and message.sender not in askers:
            return Reason.NOT_THE_ASKER
        return Reason.ANSWER_NOT_DELIVERED

    def _plan_continuation(self, continuation: Continuation) -> None:
        """Try the event as an answer to each agent with an open job. The first match takes it."""
        for ghost in dict.fromkeys(job.ghost for job in self._known.jobs):
            message = continuation.to(ghost)
            verdict = self._judge_answer(message)
            if isinstance(verdict, Answered) and self._answer_job(verdict, message):
                return
        self._plan.ignored += 1

    def _answer_job(self, answer: Answered, message: Mention) -> bool:
        """Plan the control that carries an answer. False if the message cannot count as one."""
        job = next(job for job in self._known.jobs if job.job_id == answer.question.job_id)
        kind = ControlKind.CONTINUATION
        stale = job.asked_after(message)
        if message.untrusted or job.answered:
            return False
        if stale and job.input_generation == 1:  # there was no earlier question to answer
            return False
        is_placed = message.direct or message.thread_root or message.reply_to
        if not is_placed and (stale or message.age_s is None):  # a mention may be a new request
            return False
        if not control_fits(kind, job.controls, self._limits):
            return False
        generation = job.input_generation
        if stale:
            # A late "yes" must not approve the next question: the worker refuses an old generation.
            generation -= 1
        control = _make_control(job.job_id, generation, kind, message, storable(answer.text))
        control.attachments = pack_attachments(message.attachments)
        control.approves = approvals.judge_consent(answer)
        job.controls += 1
        if not stale:
            job.answered = True
        self._plan.controls.append(control)
        self._plan.answered.append(ids.mention_key(message.event_id, job.ghost))
        return True

    def _plan_notice(self, notice: RoomNotice) -> None:
        """`!new` also closes the open questions of the conversation that it ends."""
        self._plan.notices.append(notice)
        if notice.kind == NoticeKind.NOTHING_TO_CANCEL:
            self._plan.bare_stops.append(notice)
        if notice.kind != NoticeKind.NEW:
            return
        for job in self._asking_jobs(notice.room_id):
            if job.ghost == notice.ghost and _ends_conversation(notice, job):
                cancel = Cancel(
                    event_id=notice.reply_to or notice.notice_id,
                    room_id=notice.room_id,
                    sender=notice.sender,
                    target=job.event_id,
                    position=notice.position,
                )
                self._cancel_job(job, cancel)

    def _plan_cancel(self, cancel: Cancel) -> None:
        """If no open job is affected, post the fallback notice."""
        if cancel.ghost and not self._take_key(cancel.event_id, cancel.ghost):
            self._plan.ignored += 1
            return
        if cancel.otherwise:
            self._plan.bare_stops.append(cancel.otherwise)
        if not self._cancel_jobs(cancel):
            self._plan.ignored += 1
            if cancel.otherwise:
                self._plan.notices.append(cancel.otherwise)

    def _cancel_jobs(self, cancel: Cancel) -> bool:
        """Cancel every job of the target: one message can address several agents."""
        jobs = self._list_open_jobs(cancel.room_id)
        has_effect = False
        handled: set[str] = set()
        for job in self._find_targets(cancel, jobs):
            if job.job_id in handled:
                continue
            if cancel.target in job.follow_ups:
                self._plan.dropped.append((job.job_id, cancel.target))
                has_effect = True
                continue
            if self._cancel_job(job, cancel):
                has_effect = True
            if cancel.withdraws and _is_own_turn(job, cancel, jobs):
                queued = _list_queued(job, jobs)
                if self._withdraw_jobs(job, queued, cancel):
                    has_effect = True
                for other in queued:  # in a thread, they are targets too
                    handled.add(other.job_id)
        return has_effect

    def _find_targets(self, cancel: Cancel, jobs: Sequence[OpenJob]) -> list[OpenJob]:
        """Return the jobs that the cancellation names and its sender may cancel, each once."""
        targets: dict[str, OpenJob] = {}
        for index, job in enumerate(jobs):
            events = (job.event_id, *job.ours, *job.merged, *job.attempt_events)
            is_in_thread = cancel.target == job.thread_root and not _is_issue_task(job)
            is_named = cancel.target in events or is_in_thread
            if is_named and self._may_cancel(cancel, job) and cancel.applies_to(job.ghost):
                targets[job.job_id] = job
                if cancel.whole_turn:
                    for follower in _list_followers(job, jobs[index + 1 :]):
                        targets[follower.job_id] = follower
        return list(targets.values())

    def _may_cancel(self, event: Cancel | Redaction, job: OpenJob) -> bool:
        return job.sender == event.sender or (event.by_power and self._by_power)

    def _list_open_jobs(self, room_id: str) -> list[OpenJob]:
        """Return the room's open jobs, including those that this transaction adds."""
        admitted = [_as_open_job(job) for job in self._plan.jobs if job.reason is None]
        for job in admitted:
            if question := self._plan.asides.get(job.job_id):
                job.aside_to = question.job_id
        return [job for job in (*self._known.jobs, *admitted) if job.room_id == room_id]

    def _withdraw_jobs(self, head: OpenJob, queued: Sequence[OpenJob], cancel: Cancel) -> bool:
        """Cancel the follow-ups of a stopped job, with one notice. False if it has none."""
        ended = {control.job_id for control in self._plan.canceled}
        withdrawn = []
        for job in queued:
            if job.job_id in ended or not _is_follow_up(head, job):
                continue
            is_canceled = self._cancel_job(job, cancel)
            if is_canceled and not job.is_steered:  # a steered message may have arrived
                withdrawn.append(job)
        if not withdrawn:
            return False
        notice = RoomNotice(
            notice_id=ids.room_notice(NoticeKind.WITHDRAWN, withdrawn[0].job_id, head.ghost),
            kind=NoticeKind.WITHDRAWN,
            room_id=head.room_id,
            ghost=head.ghost,
            sender=head.sender,
            reply_to=withdrawn[0].event_id,
            thread_root=withdrawn[0].thread_root,
            named_jobs=tuple(job.job_id for job in withdrawn),
        )
        self._plan.notices.append(notice)
        return True

    def _plan_redaction(self, redaction: Redaction) -> None:
        """Drop a waiting job silently, even one of this transaction. Cancel a running one."""
        self._plan.redacted.append(redaction.target)
        self._plan.redacted_in.append(redaction.room_id)
        for job in self._known.jobs:
            if job.room_id != redaction.room_id:
                continue
            waits = job.state is State.PENDING and not job.leased and not job.merged
            allowed = self._may_cancel(redaction, job)
            if waits and redaction.target == job.event_id:
                self._plan.waiting.add(job.job_id)
            elif allowed and redaction.target in job.follow_ups:
                self._plan.dropped.append((job.job_id, redaction.target))
            elif allowed and redaction.target in (job.event_id, *job.merged):
                cancel = Cancel(
                    event_id=redaction.event_id,
                    room_id=redaction.room_id,
                    sender=redaction.sender,
                    target=redaction.target,
                    position=redaction.position,
                )
                jobs = self._list_open_jobs(job.room_id)
                if self._cancel_job(job, cancel) and _is_own_turn(job, cancel, jobs):
                    self._withdraw_jobs(job, _list_queued(job, jobs), cancel)

    def _take_key(self, event_id: str, ghost: str) -> bool:
        """Mark an event that makes no job as seen. False if it was seen before."""
        key = ids.mention_key(event_id, ghost)
        if key in self._taken:
            return False
        self._taken.add(key)
        self._plan.answered.append(key)
        return True

    def _cancel_job(self, job: OpenJob, cancel: Cancel) -> bool:
        """Plan the end of an unclaimed job, or else a control. False if neither is possible."""
        kind = ControlKind.CANCEL
        control = _make_control(job.job_id, job.input_generation, kind, cancel, "")
        if job.state is State.PENDING and not job.leased:
            self._plan.canceled.append(control)
            self._plan.waiting.add(job.job_id)
            return True
        is_over = job.state is State.REPLY_PENDING and not job.will_retry
        if is_over or not control_fits(kind, job.controls, self._limits):
            return False
        job.controls += 1
        job.closing = True
        self._plan.controls.append(control)
        return True


def _is_issue_task(job: OpenJob) -> bool:
    """Whether the job is an issue task's own, and no person's reply to it."""
    task = find_task(job.context_key)
    return task is not None and task.kind is TaskKind.ISSUE and job.origin != Origin.MESSAGE


def _has_details(message: Mention) -> bool:
    """Whether the job needs more than the columns that every job gets."""
    is_flagged = message.mergeable or message.plain or message.retry_of or message.steers
    if is_flagged or message.attachments or message.context_key or _stands_alone(message):
        return True
    return message.summary.kind is not Kind.REQUEST


def _may_pass_for_permission(message: Mention) -> bool:
    """Whether an agent could take the message for the answer to an approval that is open now."""
    if message.may_answer:
        return True
    if message.summary.kind is Kind.COMMAND:
        return False
    is_prefixed = bool(message.summary.names) and not message.retry_of
    return message.steers or is_prefixed


def _make_gap_notice(request: Mention) -> RoomNotice:
    """Return the notice that each asker gets once in a thread."""
    kind = NoticeKind.THREAD_GAP
    notice_id = ids.room_notice(kind, f"{request.thread_root} {request.sender}", request.ghost)
    return RoomNotice(
        notice_id=notice_id,
        kind=kind,
        room_id=request.room_id,
        ghost=request.ghost,
        sender=request.sender,
        thread_root=request.thread_root,
    )


def _is_aside(message: Mention, job: OpenJob) -> bool:
    """Whether the message was written while its sender owed the job an approval."""
    if job.question.needs_reply:  # its sender did not ask for that work
        return False
    is_earlier = job.asked_after(message) and not job.question.is_from_future
    if job.input_generation == 1 and is_earlier:
        return False
    return job.asks_approval and _owes_answer(message, job)


def _owes_answer(message: Mention, job: OpenJob) -> bool:
    return not job.answered and _shares_sender_and_conversation(message, job)


def _shares_sender_and_conversation(request: Mention | OpenJob, job: OpenJob) -> bool:
    return (
        request.sender == job.sender
        and request.ghost == job.ghost
        and (request.context_key or request.room_id) == (job.context_key or job.room_id)
    )


def _ends_conversation(command: RoomNotice, job: OpenJob) -> bool:
    """Whether `!new` ends the job's conversation. Outside threads, it ends all of its sender's."""
    key = job.context_key or job.room_id
    # An isolated run and a task have conversations of their own.
    if RULES_OF[job.origin].needs_reply or find_task(key):
        return key == command.context_key
    is_own = command.thread_root is None and job.sender == command.sender
    return is_own or remove_branch(key) == command.context_key


def _list_followers(head: OpenJob, later: Sequence[OpenJob]) -> list[OpenJob]:
    """Return the waiting jobs that the worker would merge into a waiting one."""
    if head.state is not State.PENDING:
        return []
    followers = []
    for job in later:
        is_same_conversation = job.ghost == head.ghost and job.context_key == head.context_key
        if is_same_conversation and job.state is State.PENDING:
            if not may_share_turn(head, job):
                break
            followers.append(job)
    return followers


def _is_own_turn(job: OpenJob, cancel: Cancel, jobs: Sequence[OpenJob]) -> bool:
    """Whether a person stops their own work, rather than picking one message from the queue."""
    has_started = job.state is not State.PENDING
    if job.awaits_retry:  # the first one stands for the work, and the others are its queue
        earlier = jobs[: jobs.index(job)]
        has_started = not any(_shares_sender_and_conversation(job, other) for other in earlier)
    is_own = job.sender == cancel.sender and job.origin in (Origin.MESSAGE, Origin.LATE)
    return is_own and (has_started or cancel.whole_turn)


def _list_queued(head: OpenJob, jobs: Sequence[OpenJob]) -> list[OpenJob]:
    """Return the sender's later jobs that wait in the conversation, here or in the gateway."""
    start = 0 if head.origin == Origin.LATE else jobs.index(head)  # late output passes the queue
    queued = []
    for job in jobs[start:]:
        is_waiting = job.state in (State.PENDING, State.A2A_PREPARED) or job.wait_cause
        if job is not head and is_waiting and _shares_sender_and_conversation(head, job):
            queued.append(job)
    return queued


def _is_follow_up(head: OpenJob, job: OpenJob) -> bool:
    """An aside to work that is stopped is withheld instead, with a notice of its own."""
    is_withheld = job.aside_to == head.job_id and head.state is not State.REPLY_PENDING
    return job.origin == Origin.MESSAGE and not (job.stands_alone or job.closing or is_withheld)


def _stands_alone(message: Mention) -> bool:
    return message.is_command or message.separate


def _as_open_job(new: NewJob) -> OpenJob:
    request = new.mention
    return OpenJob(
        job_id=new.job_id,
        event_id=request.event_id,
        room_id=request.room_id,
        sender=request.sender,
        ghost=request.ghost,
        state=State.PENDING,
        thread_root=request.thread_root,
        leased=False,
        input_generation=0,
        ours=(),
        controls=0,
        context_key=request.context_key,
        mergeable=request.mergeable,
        stands_alone=_stands_alone(request),
    )


def _make_control(
    job_id: str, input_generation: int, kind: ControlKind, event: Mention | Cancel, text: str
) -> NewControl:
    control_id = ids.control(job_id, kind, event.event_id, 0)
    is_answer = kind is ControlKind.CONTINUATION
    return NewControl(
        control_id=control_id,
        job_id=job_id,
        kind=kind,
        source_event=event.event_id,
        sender=event.sender,
        input_generation=input_generation,
        fingerprint=ids.fingerprint(kind, event.event_id, event.sender, input_generation, text),
        payload=text if is_answer else None,
        message_id=ids.control_message(control_id) if is_answer else None,
    )
