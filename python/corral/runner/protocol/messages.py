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
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Annotated, Any, Final

from corral.core import codec
from corral.core.shapes import as_object
from corral.core.wire import costs
from corral.core.wire.costs import TaskCost
from corral.core.wire.issues import Result
from corral.core.wire.run_facts import RunFacts
from corral.core.wire.status_facts import NO_FAILURE, Failure, read_failure
from corral.core.wire.values import OptionalFlag, require
from corral.core.wire.waits import STARTED
from corral.runner.protocol import frames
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


def _read_turn(value: Any, pattern: re.Pattern[str] = _TURN) -> Any:
    if len(value) > TURN_MAX_CHARS or not pattern.match(value):
        raise ValueError("invalid turn id")
    return value


def _read_attempt(value: Any) -> Any:
    if not 1 <= value <= ATTEMPT_MAX:
        raise ValueError("attempt out of range")
    return value


def _read_runs(value: Any) -> list[tuple[str, int]]:
    if not isinstance(value, list) or len(value) > QUERY_MAX_TURNS:
        raise ValueError("too many turns")
    return [(_read_turn(turn), _read_attempt(attempt)) for turn, attempt in value]


def _read_count(value: object) -> object:
    if isinstance(value, int) and value < 0:
        raise ValueError("negative number")
    return codec.MISSING if value is None else value


_Turn = Annotated[str, _read_turn]
_Attempt = Annotated[int, _read_attempt]
_Count = Annotated[int, _read_count]
_Cost = Annotated[TaskCost | None, costs.from_json]
_BytesOrNone = Annotated[bytes | None, lambda value: None if value is codec.MISSING else value]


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

    outcome: Annotated[str, RunOutcome]
    reply: bytes
    detail: str
    went: bool
    attachments: bytes = b""  # encoded as in the outbox
    approval: str = ""  # set when the reply is a permission request
    expires_at_ms: _Count = 0  # of that request
    # The end of a failed run's output. It may contain secrets: only the operator sees it.
    stdout_tail: bytes = field(default=b"", compare=False, repr=False)
    stderr_tail: bytes = field(default=b"", compare=False, repr=False)
    cost_micros: _Count = 0  # in millionths of the currency that the agent reports
    heard: bytes = field(default=b"", repr=False)  # the transcript of audio, and a notice's notes
    work: bytes = field(default=b"", repr=False)  # lists the tool calls of an unfinished prompt
    transcription: str = ""  # if a transcriber has run: `TRANSCRIPTION_OK`, or how it failed
    failure: Failure = NO_FAILURE
    task_cost: _Cost = None  # the total, of which `cost_micros` is the unreported part
    facts: Mapping[str, Any] = field(default_factory=dict, hash=False)  # a `RunFacts` as JSON

    @property
    def blank(self) -> bool:
        """Whether the run completed with nothing to show."""
        return self.outcome == RunOutcome.COMPLETED and not (self.reply.strip() or self.attachments)

    def with_facts(self, facts: RunFacts) -> RunResult:
        return replace(self, facts={**self.facts, **facts.to_json()})


@dataclass(frozen=True, slots=True)
class RunIdentity:
    """Identifies a run: its leader's pid, start time in clock ticks since boot, and group.

    ``group`` is ``pgid:<number>``, ``cgroup:<path>`` or ``none`` (a run without a process).
    """

    pid: _Count
    start_ticks: _Count
    group: str


# --- daemon to runner -------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Hello:
    protocol: _Count
    agent: str
    ledger: str


@dataclass(frozen=True, slots=True)
class PrepareRequest(RequestParts):
    """Start a run up to its barrier. Bytes are passed to the run unchanged.

    ``waited_ms`` is the time since a dead runner started the same attempt. It is 0 except for a
    live session, whose wake may be resent.
    """

    turn: _Turn
    attempt: _Attempt
    source: str
    prompt: bytes
    entry: str
    sender: _BytesOrNone
    channel: _BytesOrNone
    session: str
    resumed: bool
    traceparent: _BytesOrNone
    waited_ms: Annotated[int, lambda value: require(_read_count(value))] = 0
    attachments: bytes | None = None
    approval: bytes | None = None
    thread: bytes | None = None
    chat: bytes | None = None  # see `core.wire.chats`


@dataclass(frozen=True, slots=True)
class Go:
    turn: _Turn
    attempt: _Attempt


@dataclass(frozen=True, slots=True)
class Query:
    turns: Annotated[tuple[tuple[str, int], ...], _read_runs]


@dataclass(frozen=True, slots=True)
class Kill:
    turn: _Turn
    attempt: _Attempt
    reason: str


@dataclass(frozen=True, slots=True)
class Forget:
    turn: _Turn
    attempt: _Attempt


@dataclass(frozen=True, slots=True)
class ListClones:
    """The runner responds with `Clones`."""

    sizes: OptionalFlag = False


Request = Hello | PrepareRequest | Go | Query | Kill | Forget | ListClones

# --- runner to daemon -------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Welcome:
    """The response to a hello. ``runner`` identifies the process and ``boot`` the host's boot.

    ``reads_settings``: it applies a setting, such as `!mode`, that has a request on its next line.
    The daemon refuses a runner that does not.
    """

    protocol: _Count
    runner: str
    boot: str
    reads_settings: OptionalFlag = True


@dataclass(frozen=True, slots=True)
class Rejected:
    """The runner rejects this connection and closes it."""

    reason: str


@dataclass(frozen=True, slots=True)
class Prepared:
    turn: _Turn
    attempt: _Attempt
    run: RunIdentity


@dataclass(frozen=True, slots=True)
class Refused:
    """The run was not prepared and left nothing behind. ``reason`` is a short, stable text."""

    turn: _Turn
    attempt: _Attempt
    reason: str


@dataclass(frozen=True, slots=True)
class RunState:
    """The response to a query. ``result`` is set exactly when ``state`` is `RunPhase.FINISHED`."""

    turn: _Turn
    attempt: _Attempt
    state: RunPhase
    result: RunResult | None
    work: bytes = field(default=b"", repr=False)  # of an unknown run; see `RunResult`
    failure: Failure = NO_FAILURE  # likewise
    task_cost: _Cost = None  # likewise
    issue_result: Result | None = None  # likewise, from among its facts


@dataclass(frozen=True, slots=True)
class Finished:
    """The run and all its descendants are verified to have exited."""

    turn: _Turn
    attempt: _Attempt
    result: RunResult


@dataclass(frozen=True, slots=True)
class Progress:
    """The end of a running turn's text so far, and the title of its current tool call.

    ``withdrawn`` is the id of a question that a finished turn showed and the agent no longer asks.
    ``phase`` is what a live session's wake waits for, or that it was shown; see `core.wire.waits`.
    """

    turn: _Turn
    attempt: _Attempt
    text: bytes
    activity: bytes
    withdrawn: bytes = b""
    phase: str = ""
    facts: bytes = b""  # see `core.wire.status_facts`
    task_cost: _Cost = None  # only from `report_cost`


def report_cost(turn: str, attempt: int, cost: TaskCost) -> Progress:
    """Return the progress that carries a running turn's total. It replaces no text."""
    return Progress(turn, attempt, b"", b"", phase=STARTED, task_cost=cost)


@dataclass(frozen=True, slots=True)
class Late:
    """Output between turns, repeated until the daemon sends ``forget`` for ``turn``, attempt 1.

    The runner chooses ``turn``. The other fields describe the run that the output follows.
    """

    turn: Annotated[str, lambda value: _read_turn(value, _LATE_TURN)]
    result: RunResult
    after: str
    after_attempt: _Count
    sender: _BytesOrNone
    channel: _BytesOrNone
    thread: _BytesOrNone


@dataclass(frozen=True, slots=True)
class Clone:
    """``work`` describes what exists nowhere else. ``in_use``: an agent works or asks there."""

    project: str
    path: str
    branch: str
    work: str
    in_use: bool
    size_bytes: Annotated[int | None, _read_count] = None  # if asked for and measured in time


@dataclass(frozen=True, slots=True)
class Clones:
    clones: tuple[Clone, ...]
    sizes: OptionalFlag = False  # as in the request


RunnerEvent = Prepared | Refused | RunState | Finished | Progress | Late
Event = RunnerEvent | Welcome | Rejected | Clones

# --- frames -----------------------------------------------------------------------------------


_OPS: Final[Mapping[str, type[Request]]] = {
    "hello": Hello,
    "prepare": PrepareRequest,
    "go": Go,
    "query": Query,
    "kill": Kill,
    "forget": Forget,
    "clones": ListClones,
}
_EVENTS: Final[Mapping[str, type[Event]]] = {
    "hello": Welcome,
    "rejected": Rejected,
    "prepared": Prepared,
    "refused": Refused,
    "state": RunState,
    "finished": Finished,
    "progress": Progress,
    "late": Late,
    "clones": Clones,
}
_NAMES: Final = {kind: name for name, kind in (*_OPS.items(), *_EVENTS.items())}


@dataclass(frozen=True, slots=True)
class _FactsOf011:
    """The facts that release 0.11 has among a result's own keys. A text is encoded JSON."""

    own_turns: _Count = 0
    is_cost_report: OptionalFlag = False
    pull_event: str = ""
    label_event: str = ""
    issue_result: str = ""


def encode_request(request: Request) -> bytes:
    """One frame, newline included. Raises `FrameError` when it exceeds ``FRAME_MAX_BYTES``."""
    return frames.dump({"op": _NAMES[type(request)], **_flatten(request)}, FRAME_MAX_BYTES)


def decode_request(line: bytes) -> Request:
    """Decode a request frame, ignoring unknown keys. Raises `FrameError`."""
    return _decode(line, "op", _OPS)


def encode_event(event: Event) -> bytes:
    """One frame, newline included. Raises `FrameError` when it exceeds ``FRAME_MAX_BYTES``."""
    return frames.dump({"ev": _NAMES[type(event)], **_flatten(event)}, FRAME_MAX_BYTES)


def decode_event(line: bytes) -> Event:
    """Decode an event frame, ignoring unknown keys. Raises `FrameError`."""
    return _decode(line, "ev", _EVENTS)


def _flatten(message: Request | Event | RunResult) -> dict[str, Any]:
    """Return a message's keys, without optional ones that are empty. A failure's are among them."""
    keys: dict[str, Any] = {}
    for name, declared in message.__dataclass_fields__.items():
        value = getattr(message, name)
        is_optional = declared.default is not codec.MISSING and name != "waited_ms"
        if isinstance(value, Failure):
            keys |= value.list_known()
        elif name == "result":
            keys |= {name: _flatten(value)} if value else {}
        elif isinstance(value, Mapping):
            keys |= _flatten_facts(value)
        elif value or not is_optional:
            keys[name] = codec.to_json(value)
    return keys


def _flatten_facts(facts: Mapping[str, Any]) -> dict[str, Any]:
    keys: dict[str, Any] = {}
    for name, value in facts.items():
        if name in _FactsOf011.__match_args__:
            keys[name] = value if isinstance(value, int) else codec.encode(value)
        else:
            keys.setdefault("facts", {})[name] = value
    return keys


def _decode[Message](line: bytes, key: str, kinds: Mapping[str, type[Message]]) -> Message:
    frame = frames.load(line, FRAME_MAX_BYTES)
    kind = kinds.get(str(frame.get(key)))
    if kind is None:
        raise frames.FrameError(f"{key}: not a value of this protocol")
    try:
        if kind is RunState:
            frame["failure"] = _gather_failure(frame)
        if kind is RunState and frame.get("state") != RunPhase.FINISHED:
            frame["result"] = None
        elif kind in (RunState, Finished, Late):
            frame["result"] = _gather_result(frame.get("result"))
        return codec.convert(frame, kind)
    except codec.CodecError as error:
        raise frames.FrameError(str(error)) from error


def _gather_failure(keys: Mapping[str, Any]) -> Failure:
    known = {name: keys[name] for name in Failure.__match_args__ if name in keys}
    return read_failure(known or None) or NO_FAILURE


def _gather_result(keys: object) -> dict[str, Any]:
    """Move the keys of a result's failure and facts into those fields."""
    if not isinstance(keys, dict):
        raise frames.FrameError("result: expected an object")
    facts = dict(as_object(keys.get("facts")))
    for name, value in codec.to_json(codec.convert(keys, _FactsOf011)).items():
        if fact := codec.parse(value) if isinstance(value, str) else value:
            facts[name] = fact
    return keys | {"failure": _gather_failure(keys), "facts": facts}
