"""The ledger's state that bears on a transaction, and whether that is a replay. No I/O.

A replay is recognised by its bytes or by its events. A homeserver serialises each retry again,
so the same events may have a different age, be redacted or be missing. Dendrite may add events.
"""

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.budgets import DailySpending
from corral.bridge.chat.approvals import Question, has_seen
from corral.bridge.domain import (
    State,
)
from corral.bridge.incoming import (
    Cancel,
    Conflict,
    Continuation,
    Edit,
    Incoming,
    Mention,
    NoticeKind,
    Redaction,
    Refusal,
    Replay,
    RoomNotice,
)
from corral.bridge.origins import RULES_OF, Origin
from corral.bridge.wait_causes import Cause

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
    origin: str = Origin.MESSAGE
    context_key: str | None = None
    mergeable: bool = False
    asks_approval: bool = False
    choices: Sequence[str] = ()
    question_event: str | None = None
    question_txn_id: str | None = None
    closing: bool = False  # a cancellation has closed its question, or is about to
    overtaken: bool = False  # see `answers.mark_overtaken`
    stands_alone: bool = False  # a command, or a message with `corral.separate`
    aside_to: str | None = None
    wait_cause: str | None = None
    is_steered: bool = False  # it was possibly sent to a running turn
    attempt_events: Sequence[str] = ()  # of the failed jobs that an automatic retry follows
    will_retry: bool = False  # it has failed, and an automatic retry will take its place
    follow_ups: Sequence[str] = ()  # messages that have joined this waiting retry unannounced

    @classmethod
    def of(cls, fields: Mapping[str, Any]) -> OpenJob:
        job = cls(**{name: fields[name] for name in cls.__slots__ if name in fields})
        job.state = State(job.state)
        job.ours = tuple(event_id for event_id in job.ours or () if event_id)
        job.earlier = tuple(event_id for event_id in job.earlier if event_id)
        return job

    @property
    def awaits_retry(self) -> bool:
        return self.wait_cause == Cause.AUTOMATIC_RETRY

    @property
    def question(self) -> Question:
        threads = {self.thread_root or self.event_id, self.event_id, *self.ours}
        return Question(
            job_id=self.job_id,
            asker=self.sender,
            ghost=self.ghost,
            number=self.input_generation,
            event_id=self.question_event,
            our_id=self.question_txn_id,
            threads=threads - set(self.earlier),
            age_s=self.asked_s,
            is_approval=self.asks_approval,
            needs_reply=RULES_OF[self.origin].needs_reply,
            choices=self.choices,
            overtaken=self.overtaken,
        )

    def asked_after(self, message: Mention) -> bool:
        """Whether the sender wrote this message without having seen the current question."""
        if has_seen(message, self.question):
            return False
        if message.follows in self.earlier:
            return True
        if message.age_s is None:
            return False
        return self.asked_s is None or message.age_s > self.asked_s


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
    spending: DailySpending | None = None  # None: no budget applies
    unprompted: Sequence[Sequence[str]] = ()  # the room and agent of each job without a message
    connected_s: float = math.inf  # an older message may have waited out an outage

    @classmethod
    def of(cls, row: Mapping[str, Any]) -> LedgerSnapshot:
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
            unprompted=row["unprompted"],
        )


def build_query(incoming: Incoming) -> tuple[str, list[bytes], list[str], list[str], bool]:
    """Return the parameters of the statement `read_admission_state`.

    They are the transaction id, the deduplication keys, the mentions' event ids, the rooms, and
    whether all open jobs of the rooms are needed, or only those that wait for an answer.
    """
    keys = []
    event_ids = []
    rooms = set()
    needs_jobs = False
    for classified in incoming.classified:
        item = classified.mention if isinstance(classified, Refusal) else classified
        if isinstance(item, Mention):
            keys.append(ids.mention_key(item.event_id, item.ghost))
            event_ids.append(item.event_id)
            rooms.add(item.room_id)
            if _may_concern_jobs(item):
                needs_jobs = True
        elif isinstance(item, RoomNotice) and item.kind == NoticeKind.NEW:
            rooms.add(item.room_id)
        elif isinstance(item, Edit):
            keys.append(ids.mention_key(item.event_id, item.mention.ghost))
        elif isinstance(item, _CONTROLS):
            rooms.add(item.room_id)
            needs_jobs = True
            if isinstance(item, Cancel) and item.ghost:
                keys.append(ids.mention_key(item.event_id, item.ghost))
    return incoming.txn_id, keys, event_ids, list(rooms), needs_jobs


def _may_concern_jobs(message: Mention) -> bool:
    """Whether the message could answer or interrupt an open job."""
    is_related = message.thread_root or message.reply_to or message.interrupts
    return bool(is_related or message.answer_only or not message.addressed)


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
    for event in repeated:
        if not event.redacted and event.digest != known.events[event.event_id]:
            return None
    added = []
    for item in incoming.classified:
        if isinstance(item, Cancel | Continuation) and item.event_id in known.events:
            continue
        if isinstance(item, RoomNotice) and item.reply_to in known.events:
            continue
        added.append(item)
    return replace(incoming, classified=tuple(added))


def redacted_since(incoming: Incoming, known: LedgerSnapshot) -> list[str]:
    """Return the ids of a replay's events that were redacted since the first delivery."""
    return [
        event.event_id
        for event in incoming.events
        if event.redacted and known.events.get(event.event_id) != event.digest
    ]
