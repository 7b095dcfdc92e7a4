"""The messages between daemon and runner, and their encoding. No I/O.

Daemon and runner speak JSON lines over a Unix socket; bytes travel as base64. A frame, its newline
included, has at most ``FRAME_MAX_BYTES`` bytes.

The phases of a run, as returned by a query:

=============  =======================================================================
phase          meaning
=============  =======================================================================
``prepared``   its process waits at the start barrier and has executed nothing
``running``    it has received ``go``, and its exit is not verified yet
``finished``   it has ended; its result is held until the daemon sends ``forget``
``never_went`` it executed nothing, because its runner died before ``go``
``unknown``    the run no longer exists; if it started, its outcome is unknown
=============  =======================================================================
"""

import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from enum import StrEnum

from corral.core.wire import costs
from corral.core.wire.costs import TaskCost
from corral.core.wire.status_facts import NO_FAILURE, Failure, read_failure
from corral.core.wire.waits import STARTED
from corral.runner.protocol import frames
from corral.runner.protocol.frames import Fields
from corral.runner.protocol.request_parts import RequestParts

PROTOCOL_VERSION = 1
FRAME_MAX_BYTES = 16 * 1024 * 1024
# A reply is sent as base64 in one frame, so this is the maximum for reply_max_bytes.
REPLY_MAX_BYTES_LIMIT = 8 * 1024 * 1024
TURN_MAX_CHARS = 160
ATTEMPT_MAX = 1_000_000
QUERY_MAX_TURNS = 1_000
# Refusals that are ordinary queueing for an ACP agent.
AGENT_BUSY = "agent_busy"
CHANNEL_BUSY = "channel_busy"
QUESTIONS_OPEN = f"{AGENT_BUSY}: questions"
IN_TERMINAL = f"{CHANNEL_BUSY}: terminal"

_TURN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._~-]*\Z")
_LATE_TURN = re.compile(r"([a-z0-9-]{1,31}\.){2}0\.[0-9]{1,18}-[0-9]{1,18}\Z")


class RunPhase(StrEnum):
    PREPARED = "prepared"
    RUNNING = "running"
    FINISHED = "finished"
    NEVER_WENT = "never_went"
    UNKNOWN = "unknown"


class RunOutcome(StrEnum):
    """The outcome of a finished run. The first three carry a reply."""

    COMPLETED = "completed"
    INPUT_REQUIRED = "input_required"
    FAILED = "failed"
    EXIT_NONZERO = "exit_nonzero"
    TIMEOUT = "timeout"
    OUTPUT_INVALID = "output_invalid"
    REPLY_TOO_LARGE = "reply_too_large"
    START_FAILED = "start_failed"
    SESSION_ENDED = "session_ended"
    KILLED = "killed"
    LIMIT_EXCEEDED = "limit_exceeded"
    AGENT_ERROR = "agent_error"
    APPROVAL_EXPIRED = "approval_expired"
    BACKGROUND_STOPPED = "background_stopped"
    AUDIO_NOT_UNDERSTOOD = "audio_not_understood"
    NOT_STEERED = "not_steered"


REPLY_OUTCOMES = frozenset({RunOutcome.COMPLETED, RunOutcome.INPUT_REQUIRED, RunOutcome.FAILED})
TRANSCRIPTION_OK = "ok"


@dataclass(frozen=True, slots=True)
class RunResult:
    """``outcome`` is a value of `RunOutcome`; ``reply`` may be an ACP agent's text so far.

    ``detail`` is a short text without content ("exit status 3", "signal 9"). ``went`` is false only
    when the run never received ``go``, so it certainly executed nothing.
    """

    outcome: str
    reply: bytes
    detail: str
    went: bool
    attachments: bytes = b""  # encoded as in the outbox
    approval: str = ""  # set when the reply is a permission request
    expires_at_ms: int = 0  # of that request
    # The end of a failed run's output. It may contain secrets: only the operator sees it.
    stdout_tail: bytes = field(default=b"", compare=False, repr=False)
    stderr_tail: bytes = field(default=b"", compare=False, repr=False)
    cost_micros: int = 0  # in millionths of the currency that the agent reports
    heard: bytes = field(default=b"", repr=False)  # the transcript of audio, and a notice's notes
    work: bytes = field(default=b"", repr=False)  # lists the tool calls of an unfinished prompt
    transcription: str = ""  # if a transcriber has run: `TRANSCRIPTION_OK`, or how it failed
    own_turns: int = 0  # of late output; see `core.wire.status_facts.StatusFacts`
    failure: Failure = NO_FAILURE
    pull_event: str = ""  # of late output: an encoded `core.wire.pulls.PullEvent`
    label_event: str = ""  # of late output: an encoded `core.wire.issues.LabelEvent`
    issue_result: str = ""  # in an issue task's conversation: an encoded `core.wire.issues.Result`
    task_cost: TaskCost | None = None  # the total, of which `cost_micros` is the unreported part
    is_cost_report: bool = False  # late output that only carries the cost of work that goes on

    @property
    def blank(self) -> bool:
        """Whether the run completed with nothing to show."""
        return self.outcome == RunOutcome.COMPLETED and not (self.reply.strip() or self.attachments)


@dataclass(frozen=True, slots=True)
class RunIdentity:
    """Identifies a run: its leader's pid, start time in clock ticks since boot, and group.

    ``group`` is ``pgid:<number>``, ``cgroup:<path>`` or ``none`` (a run without a process).
    """

    pid: int
    start_ticks: int
    group: str


# --- daemon to runner -------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Hello:
    protocol: int
    agent: str
    ledger: str


@dataclass(frozen=True, slots=True)
class PrepareRequest(RequestParts):
    """Start a run up to its barrier. Bytes are passed to the run unchanged.

    ``waited_ms`` is the time since a dead runner started the same attempt. It is 0 except for a
    live session, whose wake may be resent.
    """

    turn: str
    attempt: int
    source: str
    prompt: bytes
    entry: str
    sender: bytes | None
    channel: bytes | None
    session: str
    resumed: bool
    traceparent: bytes | None
    waited_ms: int = 0
    attachments: bytes | None = None
    approval: bytes | None = None
    thread: bytes | None = None
    chat: bytes | None = None  # see `core.wire.chats`


@dataclass(frozen=True, slots=True)
class Go:
    turn: str
    attempt: int


@dataclass(frozen=True, slots=True)
class Query:
    turns: tuple[tuple[str, int], ...]


@dataclass(frozen=True, slots=True)
class Kill:
    turn: str
    attempt: int
    reason: str


@dataclass(frozen=True, slots=True)
class Forget:
    turn: str
    attempt: int


@dataclass(frozen=True, slots=True)
class ListClones:
    """The runner responds with `Clones`."""

    sizes: bool = False


Request = Hello | PrepareRequest | Go | Query | Kill | Forget | ListClones

# --- runner to daemon -------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Welcome:
    """The response to a hello. ``runner`` identifies the process and ``boot`` the host's boot.

    ``reads_settings``: it applies a setting, such as `!mode`, that has a request on its next line.
    The daemon refuses a runner that does not.
    """

    protocol: int
    runner: str
    boot: str
    reads_settings: bool = True


@dataclass(frozen=True, slots=True)
class Rejected:
    """The runner rejects this connection and closes it."""

    reason: str


@dataclass(frozen=True, slots=True)
class Prepared:
    turn: str
    attempt: int
    run: RunIdentity


@dataclass(frozen=True, slots=True)
class Refused:
    """The run was not prepared and left nothing behind. ``reason`` is a short, stable text."""

    turn: str
    attempt: int
    reason: str


@dataclass(frozen=True, slots=True)
class RunState:
    """The response to a query. ``result`` is set exactly when ``state`` is `RunPhase.FINISHED`."""

    turn: str
    attempt: int
    state: RunPhase
    result: RunResult | None
    work: bytes = field(default=b"", repr=False)  # of an unknown run; see `RunResult`
    failure: Failure = NO_FAILURE  # likewise
    task_cost: TaskCost | None = None  # likewise


@dataclass(frozen=True, slots=True)
class Finished:
    """The run and all its descendants are verified to have exited."""

    turn: str
    attempt: int
    result: RunResult


@dataclass(frozen=True, slots=True)
class Progress:
    """The end of a running turn's text so far, and the title of its current tool call.

    ``withdrawn`` is the id of a question that a finished turn showed and the agent no longer asks.
    ``phase`` is what a live session's wake waits for, or that it was shown; see `core.wire.waits`.
    """

    turn: str
    attempt: int
    text: bytes
    activity: bytes
    withdrawn: bytes = b""
    phase: str = ""
    facts: bytes = b""  # see `core.wire.status_facts`
    task_cost: TaskCost | None = None  # only from `report_cost`


def report_cost(turn: str, attempt: int, cost: TaskCost) -> Progress:
    """Return the progress that carries a running turn's total. It replaces no text."""
    return Progress(turn, attempt, b"", b"", phase=STARTED, task_cost=cost)


@dataclass(frozen=True, slots=True)
class Late:
    """Output between turns, repeated until the daemon sends ``forget`` for ``turn``, attempt 1.

    The runner chooses ``turn``. The other fields describe the run that the output follows.
    """

    turn: str
    result: RunResult
    after: str
    after_attempt: int
    sender: bytes | None
    channel: bytes | None
    thread: bytes | None


@dataclass(frozen=True, slots=True)
class Clone:
    """``work`` describes what exists nowhere else. ``in_use``: an agent works or asks there."""

    project: str
    path: str
    branch: str
    work: str
    in_use: bool
    size_bytes: int | None = None  # on disk, if it was asked for and measured in time


@dataclass(frozen=True, slots=True)
class Clones:
    clones: tuple[Clone, ...]
    sizes: bool = False  # as in the request


RunnerEvent = Prepared | Refused | RunState | Finished | Progress | Late
Event = RunnerEvent | Welcome | Rejected | Clones

# --- frames -----------------------------------------------------------------------------------


def encode_request(request: Request) -> bytes:
    """One frame, newline included. Raises `FrameError` when it exceeds ``FRAME_MAX_BYTES``."""
    return frames.dump({"op": _OPS[type(request)], **_encode_fields(request)}, FRAME_MAX_BYTES)


def decode_request(line: bytes) -> Request:
    """Decode a request frame, ignoring unknown keys. Raises `FrameError`."""
    frame = frames.load(line, FRAME_MAX_BYTES)
    match frame.text("op"):
        case "hello":
            return Hello(frame.number("protocol"), frame.text("agent"), frame.text("ledger"))
        case "prepare":
            return _decode_prepare(frame)
        case "go":
            return Go(*_decode_run(frame))
        case "query":
            return Query(_decode_runs(frame))
        case "kill":
            return Kill(*_decode_run(frame), frame.text("reason"))
        case "forget":
            return Forget(*_decode_run(frame))
        case "clones":
            return ListClones(sizes=frame.raw("sizes") is True)
    raise frames.FrameError("op: not an operation of this protocol")


def encode_event(event: Event) -> bytes:
    """One frame, newline included. Raises `FrameError` when it exceeds ``FRAME_MAX_BYTES``."""
    return frames.dump({"ev": _EVENTS[type(event)], **_encode_fields(event)}, FRAME_MAX_BYTES)


def decode_event(line: bytes) -> Event:
    """Decode an event frame, ignoring unknown keys. Raises `FrameError`."""
    frame = frames.load(line, FRAME_MAX_BYTES)
    match frame.text("ev"):
        case "hello":
            return _decode_welcome(frame)
        case "rejected":
            return Rejected(frame.text("reason"))
        case "prepared":
            run = frame.inner("run")
            identity = RunIdentity(run.number("pid"), run.number("start_ticks"), run.text("group"))
            return Prepared(*_decode_run(frame), identity)
        case "refused":
            return Refused(*_decode_run(frame), frame.text("reason"))
        case "state":
            return _decode_state(frame)
        case "finished":
            return Finished(*_decode_run(frame), _decode_result(frame.inner("result")))
        case "progress":
            return _decode_progress(frame)
        case "late":
            return _decode_late(frame)
        case "clones":
            clones = tuple(map(_decode_clone, frame.objects("clones")))
            return Clones(clones, sizes=frame.raw("sizes") is True)
    raise frames.FrameError("ev: not an event of this protocol")


_OPS: Mapping[type[Request], str] = {
    Hello: "hello",
    PrepareRequest: "prepare",
    Go: "go",
    Query: "query",
    Kill: "kill",
    Forget: "forget",
    ListClones: "clones",
}
_EVENTS: Mapping[type[Event], str] = {
    Welcome: "hello",
    Rejected: "rejected",
    Prepared: "prepared",
    Refused: "refused",
    RunState: "state",
    Finished: "finished",
    Progress: "progress",
    Late: "late",
    Clones: "clones",
}
_OMITTED_IF_EMPTY = frozenset(
    {
        "attachments",
        "approval",
        "expires_at_ms",
        "own_turns",
        "pull_event",
        "label_event",
        "issue_result",
        "cost_micros",
        "task_cost",
        "is_cost_report",
        "heard",
        "work",
        "stdout_tail",
        "stderr_tail",
        "result",
        "withdrawn",
        "phase",
        "facts",
        "transcription",
        "thread",
        "chat",
        "reads_settings",
        "sizes",
    }
)


def _encode_fields(message: Request | Event | RunIdentity | RunResult) -> dict[str, object]:
    fields: dict[str, object] = {}
    for name in message.__match_args__:
        value = getattr(message, name)
        if not value and name in _OMITTED_IF_EMPTY:
            continue
        if isinstance(value, Failure):  # its keys stand beside the others
            fields |= value.list_known()
            continue
        if isinstance(value, bytes):
            value = frames.base64_text(value)
        elif isinstance(value, (RunIdentity, RunResult)):
            value = _encode_fields(value)
        elif isinstance(value, TaskCost):
            value = asdict(value)
        elif name == "clones":
            value = [asdict(clone) for clone in value]
        fields[name] = value
    return fields


def _decode_welcome(frame: Fields) -> Welcome:
    return Welcome(
        protocol=frame.number("protocol"),
        runner=frame.text("runner"),
        boot=frame.text("boot"),
        reads_settings=frame.raw("reads_settings") is True,
    )


def _decode_prepare(frame: Fields) -> PrepareRequest:
    turn, attempt = _decode_run(frame)
    return PrepareRequest(
        turn=turn,
        attempt=attempt,
        source=frame.text("source"),
        prompt=frame.octets("prompt"),
        entry=frame.text("entry"),
        sender=frame.octets_or_none("sender"),
        channel=frame.octets_or_none("channel"),
        session=frame.text("session"),
        resumed=frame.flag("resumed"),
        traceparent=frame.octets_or_none("traceparent"),
        waited_ms=frame.number("waited_ms"),
        attachments=frame.octets_or_none("attachments"),
        approval=frame.octets_or_none("approval"),
        thread=frame.octets_or_none("thread"),
        chat=frame.octets_or_none("chat"),
    )


def _decode_progress(frame: Fields) -> Progress:
    text = frame.octets("text")
    activity = frame.octets("activity")
    withdrawn = frame.octets_or_none("withdrawn") or b""
    phase = frame.text_or_empty("phase")
    facts = frame.octets_or_none("facts") or b""
    turn, attempt = _decode_run(frame)
    return Progress(turn, attempt, text, activity, withdrawn, phase, facts, _decode_cost(frame))


def _decode_late(frame: Fields) -> Late:
    turn = frame.text("turn")
    if not _LATE_TURN.match(turn):
        raise frames.FrameError("turn: expected a turn id of stream epoch 0")
    return Late(
        turn=turn,
        after=frame.text("after"),
        after_attempt=frame.number("after_attempt"),
        result=_decode_result(frame.inner("result")),
        sender=frame.octets_or_none("sender"),
        channel=frame.octets_or_none("channel"),
        thread=frame.octets_or_none("thread"),
    )


def _decode_clone(frame: Fields) -> Clone:
    return Clone(
        project=frame.text("project"),
        path=frame.text("path"),
        branch=frame.text("branch"),
        work=frame.text("work"),
        in_use=frame.flag("in_use"),
        size_bytes=None if frame.raw("size_bytes") is None else frame.number("size_bytes"),
    )


def _decode_result(frame: Fields) -> RunResult:
    outcome = frame.member("outcome", RunOutcome)
    return RunResult(
        outcome,
        frame.octets("reply"),
        frame.text("detail"),
        frame.flag("went"),
        attachments=frame.octets_or_none("attachments") or b"",
        approval=frame.text_or_empty("approval"),
        expires_at_ms=frame.number_or_zero("expires_at_ms"),
        stdout_tail=frame.octets_or_none("stdout_tail") or b"",
        stderr_tail=frame.octets_or_none("stderr_tail") or b"",
        cost_micros=frame.number_or_zero("cost_micros"),
        heard=frame.octets_or_none("heard") or b"",
        work=frame.octets_or_none("work") or b"",
        transcription=frame.text_or_empty("transcription"),
        own_turns=frame.number_or_zero("own_turns"),
        failure=_decode_failure(frame),
        pull_event=frame.text_or_empty("pull_event"),
        label_event=frame.text_or_empty("label_event"),
        issue_result=frame.text_or_empty("issue_result"),
        task_cost=_decode_cost(frame),
        is_cost_report=frame.raw("is_cost_report") is True,
    )


def _decode_state(frame: Fields) -> RunState:
    state = frame.member("state", RunPhase)
    finished = state is RunPhase.FINISHED
    result = _decode_result(frame.inner("result")) if finished else None
    work = frame.octets_or_none("work") or b""
    turn, attempt = _decode_run(frame)
    return RunState(turn, attempt, state, result, work, _decode_failure(frame), _decode_cost(frame))


def _decode_cost(frame: Fields) -> TaskCost | None:
    return costs.from_json(frame.raw("task_cost"))


def _decode_failure(frame: Fields) -> Failure:
    return read_failure(frame.select(Failure.__match_args__) or None) or NO_FAILURE


def _decode_runs(frame: Fields) -> tuple[tuple[str, int], ...]:
    pairs = frame.pairs("turns", QUERY_MAX_TURNS)
    return tuple(_check_run(turn, attempt) for turn, attempt in pairs)


def _decode_run(frame: Fields) -> tuple[str, int]:
    return _check_run(frame.raw("turn"), frame.raw("attempt"))


def _check_run(turn: object, attempt: object) -> tuple[str, int]:
    if not isinstance(turn, str) or len(turn) > TURN_MAX_CHARS or not _TURN.match(turn):
        raise frames.FrameError(
            f"turn: expected at most {TURN_MAX_CHARS} letters, digits and '.', '_', '-'"
        )
    if not isinstance(attempt, int) or isinstance(attempt, bool):
        raise frames.FrameError("attempt: expected a number")
    if not 1 <= attempt <= ATTEMPT_MAX:
        raise frames.FrameError(f"attempt: expected 1 to {ATTEMPT_MAX}")
    return turn, attempt
