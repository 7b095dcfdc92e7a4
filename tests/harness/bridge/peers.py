"""Stubs for the bridge's peers: a scripted agent, and a homeserver whose rooms record events.

The message text controls the agent (see `Agent.send`). The rooms number and keep every event, and
deduplicate by transaction id (per room, for any sender). They never reject or reorder events as a
homeserver may; tests with a real one cover that. Both stubs run in the test process, so they
survive the bridge. `serve` and `Remote` forward the calls of a bridge in a separate process.
"""

import asyncio
import contextlib
import itertools
import pickle
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from corral.bridge.incoming import Mention
from corral.bridge.limits import RoomRules
from corral.bridge.matrix.activity import Activity
from corral.bridge.matrix.directory import RoomDirectory
from corral.bridge.matrix.messages import HOW_TO_ANSWER
from corral.bridge.ports import (
    Artifact,
    AuthFailed,
    Canceled,
    Card,
    Forbidden,
    Found,
    Joined,
    NotCancelable,
    NotFound,
    NotSent,
    Pins,
    PossiblySent,
    Refused,
    Reply,
    Sent,
    Submission,
    Task,
    TaskGone,
    TaskState,
    TaskView,
    Unreachable,
    Uploaded,
)
from corral.bridge.worker.job.homeserver import Homeserver
from corral.core.chat.grammar import parse_message
from corral.core.wire.waits import Wait
from corral.local.servers.wait import until_true
from tests.contract.bridge.ledger.kit import ALICE, BOB
from tests.harness.armed_process import PATIENCE_S


@dataclass
class OneTask:
    submission: Submission
    task_id: str
    context_id: str
    began: float
    takes_s: float
    text: str
    state: TaskState = TaskState.WORKING
    answer: str = ""
    artifacts: tuple[Artifact, ...] = ()
    progress: tuple[str, ...] = ()
    polls_left: int = 0  # polls that still see it working, however late they are
    questions: int = 0  # total number of identical questions to ask
    answers: int = 0
    lag_s: float = 0.0  # the status stays unchanged for so long after an answer
    direct: bool = False  # an answer gets a direct reply, and the status never changes
    shows: tuple[Artifact, ...] = ()  # with each question
    streams: bool = False
    wait: Wait | None = None  # why it has not started
    failures: list[Unreachable] = field(default_factory=list)  # of its next polls, or all

    def polled(self) -> TaskView:
        view = self.view()
        self.polls_left -= 1
        if self.polls_left == 0:
            self.wait = None
        return view

    def view(self) -> TaskView:
        if self.wait and self.state is TaskState.WORKING:
            return TaskView(self.task_id, self.context_id, TaskState.SUBMITTED, wait=self.wait)
        lags = self.direct or time.monotonic() - self.began < self.lag_s
        if self.answers and lags and self.state is not TaskState.CANCELED:
            return self._question(self.answers)
        done = self.polls_left <= 0 and time.monotonic() - self.began >= self.takes_s
        if self.state is TaskState.WORKING and done:
            self.state = TaskState.COMPLETED
        if self.state is TaskState.COMPLETED:
            text, artifacts = self.text, self.artifacts
            return TaskView(self.task_id, self.context_id, self.state, text, artifacts)
        if self.state is TaskState.INPUT_REQUIRED:
            return self._question(self.answers + 1)
        if self.streams:
            so_far = Artifact("reply", "", text=f"so far {self.polls_left}")
            return TaskView(self.task_id, self.context_id, self.state, "", (so_far,))
        said = ""
        if self.progress:
            share = (time.monotonic() - self.began) / self.takes_s
            said = self.progress[min(int(share * len(self.progress)), len(self.progress) - 1)]
        return TaskView(self.task_id, self.context_id, self.state, said)

    def _question(self, number: int) -> TaskView:
        state = TaskState.INPUT_REQUIRED
        return TaskView(
            self.task_id, self.context_id, state, "which one?", self.shows, f"q{number}"
        )


@dataclass
class Agent:
    """A scripted agent that records every call. A message's first words select the behaviour.

    `reply TEXT`, `task SECONDS TEXT`, `progress SECONDS TEXT`, `ask TEXT`, `artifacts N TEXT`,
    `fail`, `reject`, `auth`, `refuse`, `lost TEXT` (executed, but the response is lost),
    `down N TEXT` (the first N calls are not sent), `unauthorized N TEXT`, `stream SECONDS TEXT`
    (partial output), `slow SECONDS TEXT` (asks, and is slow to change its status), `quiz N TEXT`
    (asks N times), `direct TEXT` (asks, then replies without the task), `show TEXT` (asks with a
    file), `offline N TEXT` (like `down`, as an outage), `cut N TEXT` (an outage for N polls),
    `queued N TEXT` (waits for N polls, or with 0 until its `wait` is cleared), `huge` (a task
    that never ends, and is too large to poll).

    The first poll of a timed task always sees it working. If more must happen before it finishes, a
    duration would be a race: use `task inf TEXT`, which runs until `finish`.
    """

    sends: list[Submission] = field(default_factory=list)
    begun: list[Submission] = field(default_factory=list)  # what the agent really executed
    gets: int = 0
    cancels: list[str] = field(default_factory=list)
    tasks: dict[str, OneTask] = field(default_factory=dict)
    tries: dict[str, int] = field(default_factory=dict)
    card_answer: Any = field(default_factory=lambda: Card("agent", "1.0"))
    idempotent: bool = False
    unsent: list[NotSent | AuthFailed] = field(default_factory=list)  # next results for controls
    get_answers: list[Any] = field(default_factory=list)  # returned before the real state
    _answering: asyncio.Lock = field(default_factory=asyncio.Lock)

    def finish(self, *, after_polls: int = 0) -> None:
        """Finish the running tasks after `after_polls` more polls."""
        for task in self.tasks.values():
            task.takes_s, task.polls_left = 0, after_polls

    @contextlib.asynccontextmanager
    async def during_a_poll(self) -> AsyncIterator[None]:
        """Block the next poll inside this context, so that its worker does nothing else."""
        async with self._answering:
            before = self.gets
            await until_true(lambda: self.gets > before, PATIENCE_S, "a poll")
            yield

    async def card(self, agent: str):
        return self.card_answer

    async def send(self, submission: Submission):
        if submission.task_id is not None and self.unsent:
            return self.unsent.pop(0)
        if submission.task_id is not None:
            return self._continue(submission)
        request = parse_message(submission.text, is_for_agent=True).request
        word, _, rest = request.partition(" ")
        tries = self.tries[submission.message_id] = self.tries.get(submission.message_id, 0) + 1
        if word in {"down", "offline", "unauthorized"}:
            count, _, rest = rest.partition(" ")
            if tries <= int(count):
                unsent = NotSent("refused" if word == "down" else "a2a_connect")
                return AuthFailed("http_401") if word == "unauthorized" else unsent
            word, rest = "reply", rest or "up"
        self.sends.append(submission)
        if word == "refuse":
            return Refused("json_rpc_32602")
        for one in self.tasks.values() if self.idempotent else ():
            if one.submission.message_id == submission.message_id:
                return Task(one.view())
        self.begun.append(submission)
        return self._begin(submission, word, rest)

    def _begin(self, submission: Submission, word: str, rest: str):
        context_id = submission.context_id or f"context-{len(self.begun)}"
        if word == "reply":
            return Reply(rest, context_id)
        number, _, text = rest.partition(" ")
        task = OneTask(submission, f"task-{len(self.begun)}", context_id, time.monotonic(), 0, rest)
        self.tasks[task.task_id] = task
        match word:
            case "task" | "progress" | "stream":
                task.streams = word == "stream"
                task.takes_s, task.text = float(number), text
                task.polls_left = 1 if task.takes_s else 0
                if word == "progress":
                    task.progress = ("one", "two", "three", "four", "five", "six")
            case "ask" | "direct" | "show":
                task.shows = (Artifact("status/1", "diff", data=b"+"),) if word == "show" else ()
                task.state, task.direct = TaskState.INPUT_REQUIRED, word == "direct"
            case "cut":
                task.failures = [Unreachable("a2a_connect")] * int(number)
                task.polls_left = 1
                task.text = text
            case "queued":
                self.card_answer = replace(self.card_answer, wait_timeout_s=86_400)
                task.wait = Wait.BUSY
                task.polls_left = int(number)
                task.text = text
            case "huge":
                task.failures = [Unreachable("a2a_answer_too_large")]
                task.takes_s = float("inf")
            case "slow":
                task.state, task.lag_s, task.text = TaskState.INPUT_REQUIRED, float(number), text
            case "quiz":
                task.state, task.questions, task.text = TaskState.INPUT_REQUIRED, int(number), text
            case "artifacts":
                task.text = text
                task.artifacts = tuple(
                    Artifact(f"a{n}", f"file-{n}", data=b"data", media_type="text/plain")
                    for n in range(int(number))
                )
            case "fail" | "reject" | "auth":
                task.state = {
                    "fail": TaskState.FAILED,
                    "reject": TaskState.REJECTED,
                    "auth": TaskState.AUTH_REQUIRED,
                }[word]
            case "lost":
                return PossiblySent("connection_lost")
        return Task(task.view())

    def _continue(self, submission: Submission):
        self.sends.append(submission)
        task = self.tasks.get(submission.task_id or "")
        if task is None or task.state is not TaskState.INPUT_REQUIRED:
            return Refused("json_rpc_32004")
        self.begun.append(submission)
        task.answer = submission.text
        task.text = f"{task.text}: {submission.text}"
        task.answers, task.began = task.answers + 1, time.monotonic()
        if task.answers >= task.questions:
            task.state = TaskState.WORKING
        return Reply(task.text, task.context_id) if task.direct else Task(task.view())

    async def get(self, agent: str, task_id: str):
        self.gets += 1
        async with self._answering:
            if self.get_answers:
                return self.get_answers.pop(0)
            task = self.tasks.get(task_id)
            if task and task.failures:
                return task.failures[0] if task.takes_s else task.failures.pop()
            return TaskGone() if task is None else Task(task.polled())

    async def cancel(self, agent: str, task_id: str):
        if self.unsent:
            return self.unsent.pop(0)
        self.cancels.append(task_id)
        task = self.tasks.get(task_id)
        if task is None:
            return TaskGone()
        if task.view().state not in {
            TaskState.SUBMITTED,
            TaskState.WORKING,
            TaskState.INPUT_REQUIRED,
        }:
            return NotCancelable()
        task.state = TaskState.CANCELED
        return Canceled(task.view())

    async def find(self, agent: str, context_id: str, message_id: str):
        for task in self.tasks.values():
            if (task.context_id, task.submission.message_id) == (context_id, message_id):
                return Task(task.view())
        return NotFound()


@dataclass(frozen=True)
class Event:
    event_id: str
    ghost: str
    room_id: str
    txn_id: str
    content: Mapping[str, Any]

    @property
    def text(self) -> str:
        return str(self.content["body"])


class Ghosts:
    """The part of the Matrix client that makes no request."""

    options = SimpleNamespace(ghosts=("scout", "other"))

    def user_id(self, ghost):
        return f"@{ghost}:example.org"

    def homeserver(self):
        rules = RoomRules(message_age_max_s=86_400, attachment_max_bytes=1_000_000)
        return Homeserver(self, RoomDirectory(self), Activity(self), rules, lambda: False)


@dataclass
class Rooms(Ghosts):
    """Records sent events. Each call of `send` first consumes one of `problems`, if any."""

    events: list[Event] = field(default_factory=list)
    pinned: dict[str, tuple[str, ...]] = field(default_factory=dict)
    pins_forbidden: bool = False
    joined: set[tuple[str, str]] = field(default_factory=set)
    must_join: bool = False
    problems: list[Any] = field(default_factory=list)
    faulty: set[str] = field(default_factory=set)  # ghosts that trigger an internal error
    uploads: int = 0
    numbers: itertools.count[int] = field(default_factory=itertools.count)
    sent: dict[tuple[str, str], str] = field(default_factory=dict)  # by room and transaction id
    timeline: dict[str, dict[str, Any]] = field(default_factory=dict)  # what `event` returns
    states: dict[tuple[str, str], Any] = field(default_factory=dict)  # by room and event type
    muted: set[str] = field(default_factory=set)
    absent: set[str] = field(default_factory=set)  # ghosts that are in no room

    def record(self, event_id, sender, body, reply_to):
        self.timeline[event_id] = {
            "sender": sender,
            "origin_server_ts": time.time_ns() // 1_000,  # finer than ms, so that no two are equal
            "content": {"body": body, "m.relates_to": {"m.in_reply_to": {"event_id": reply_to}}},
        }

    def answer(self, question, text, sender=ALICE, **fields):
        """A person writes in the request's thread. Returns what the intake makes of that."""
        fields = {"follows": question.event_id, "age_s": 0.0, **fields}
        event_id = f"$answer{next(self.numbers)}"
        thread = question.content["thread"] or question.content["reply_to"]
        self.record(event_id, sender, text, fields["follows"])
        source = event_id, question.room_id, sender, question.ghost
        return Mention(*source, text, 0, thread_root=thread, **fields)

    def questions(self):
        return [event for event in self.events if event.text.startswith("QUESTION ")]

    async def event(self, ghost, room_id, event_id):
        return self.timeline.get(event_id, Forbidden("m_not_found"))

    async def state(self, ghost, room_id, kind, key=""):
        return self.states.get((room_id, kind), {})

    async def state_events(self, ghost, room_id):
        return []

    async def get(self, _ghost, _path):
        return {}  # a profile

    async def joined_members(self, ghost, room_id):
        return frozenset([ALICE, BOB, *map(self.user_id, {*self.options.ghosts} - self.absent)])

    async def may_speak(self, ghost, room_id, kind):
        return ghost not in self.muted

    async def invitations(self, ghost):
        return []

    async def set_typing(self, *_):
        pass

    mark_read = set_typing

    async def send(self, ghost, room_id, txn_id, event_type, content):
        if ghost in self.faulty:
            raise KeyError(ghost)
        if ghost in self.muted:
            return Forbidden("m_forbidden")
        if self.problems:
            return self.problems.pop(0)
        if self.must_join and (ghost, room_id) not in self.joined:
            return Forbidden("m_forbidden")
        if (known := self.sent.get((room_id, txn_id))) is not None:
            return Sent(known)
        event = Event(f"$ours{next(self.numbers)}", ghost, room_id, txn_id, dict(content))
        self.events.append(event)
        self.sent[room_id, txn_id] = event.event_id
        ending = HOW_TO_ANSWER if event.text.startswith("QUESTION ") else ""
        self.record(event.event_id, self.user_id(ghost), event.text + ending, content["reply_to"])
        return Sent(event.event_id)

    async def join(self, ghost: str, room_id: str):
        self.joined.add((ghost, room_id))
        return Joined()

    async def find(self, ghost: str, room_id: str, our_id: str, age_max_s: float = 0):
        for event in self.events:
            if event.content["our_id"] == our_id:
                return Found(event.event_id)
        return Found(None)

    async def pins(self, ghost: str, room_id: str):
        return Pins(self.pinned.get(room_id, ()))

    async def set_pins(self, ghost: str, room_id: str, event_ids: Sequence[str]):
        if self.pins_forbidden:
            return Forbidden("m_forbidden")
        self.pinned[room_id] = tuple(event_ids)
        return Sent(f"$pin{next(self.numbers)}")

    async def upload(self, *_):
        self.uploads += 1
        return Uploaded(f"mxc://example.org/{self.uploads}")

    def said(self, room_id: str | None = None) -> list[str]:
        """The visible messages in order, with edits applied."""
        shown: dict[str, str] = {}
        for event in self.events:
            if room_id in {None, event.room_id}:
                shown[str(event.content.get("edits", event.event_id))] = event.text
        return list(shown.values())


class Contents:
    """Minimal event contents that identify their kind."""

    def answer(self, place, text, *, failed, our_id):
        first, *rest = text.split("|")
        further = (_content(part, place, f"{our_id}-{n}") for n, part in enumerate(rest))
        return [_content(("FAILED " if failed else "") + first, place, our_id), *further]

    def edit(self, place, primary, text, *, failed, our_id):
        first, *rest = self.answer(place, text, failed=failed, our_id=our_id)
        return [{**first, "edits": primary}, *rest]

    def notice(self, place, reason, *, our_id):
        return _content(f"NOTICE {reason}", place, our_id)

    def edit_notice(self, place, primary, reason, *, our_id):
        return {**self.notice(place, reason, our_id=our_id), "edits": primary}

    def placeholder(self, place, *, our_id):
        return _content("PLACEHOLDER", place, our_id)

    def threaded(self, place, text, *, kind, our_id):
        return _content(f"{kind.upper()} {text}", place, our_id)

    def fits(self, artifact):
        return True

    def artifact(self, place, artifact, uri, *, our_id):
        return _content(f"ARTIFACT {artifact.name}", place, our_id)


def _content(text, place, our_id):
    return {"body": text, "our_id": our_id, "reply_to": place.reply_to, "thread": place.thread_root}


@dataclass
class StubPeers:
    agent: Agent = field(default_factory=Agent)
    rooms: Rooms = field(default_factory=Rooms)

    async def serve(self, path: Path) -> asyncio.Server:
        """Serve calls from a bridge in another process."""
        return await asyncio.start_unix_server(self._serve, str(path))

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                size = int.from_bytes(await reader.readexactly(4), "big")
                side, method, args = pickle.loads(await reader.readexactly(size))  # noqa: S301  from our own process
                answer = pickle.dumps(await getattr(getattr(self, side), method)(*args))
                writer.write(len(answer).to_bytes(4, "big") + answer)
                await writer.drain()
        except asyncio.IncompleteReadError, ConnectionError:
            pass
        finally:
            writer.close()


class Remote(Ghosts):
    """A proxy that forwards method calls to the stubs' agent or rooms in another process."""

    def __init__(self, path: Path, side: str) -> None:
        self._path, self._side = path, side

    def __getattr__(self, method: str) -> Any:
        async def call(*args: Any) -> Any:
            try:
                reader, writer = await asyncio.open_unix_connection(str(self._path))
            except OSError:
                return Unreachable("peers_down")
            data = pickle.dumps((self._side, method, args))
            writer.write(len(data).to_bytes(4, "big") + data)
            size = int.from_bytes(await reader.readexactly(4), "big")
            answer = pickle.loads(await reader.readexactly(size))  # noqa: S301
            writer.close()
            return answer

        return call
