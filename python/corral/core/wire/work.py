"""Ask an ACP runner about the work that goes on outside its requests, or have it ended. No I/O.

A query is the text of a steering message, whose chat names the `conversations`. The report is the
reply's text.
"""

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Annotated, Final

from corral.core import codec
from corral.core.wire import values
from corral.core.wire.values import Flag, OptionalFlag, format_text, require

WORK_URI: Final = "urn:corral:a2a:background-work:1"  # a card extension
ITEMS_MAX: Final = 64
TEXT_MAX_CHARS: Final = 200
_COMMAND: Final = "/corral-work "
_Time = Annotated[int, lambda value: values.read_number(require(value), values.TIME_MAX_MS)]


class WorkKind(StrEnum):
    COMMAND = "command"
    SUBAGENT = "subagent"
    TIMER = "timer"
    GOAL = "goal"
    TURN = "turn"  # that the agent has started by itself


LOOPS: Final = frozenset({WorkKind.TIMER, WorkKind.GOAL})  # they start turns again and again


class Action(StrEnum):
    LIST = "list"
    STOP = "stop"
    STOP_LOOPS = "stop_loops"
    STOP_TASK = "stop_task"  # only the work of the query's `Chat.task`


class Fate(StrEnum):
    RUNNING = "running"
    ENDED = "ended"
    DEFERRED = "deferred"  # it ends as soon as no other work would end with it


@dataclass(frozen=True, slots=True)
class Query:
    """A stop applies to the work of its sender, or of `everyone`.

    It spares the work of requests that began after the Unix time `before_ms`.
    """

    action: Action
    everyone: Flag = False
    before_ms: _Time = 0
    has_lost_access: OptionalFlag = False  # its sender has, so nobody follows their pull requests

    def encode(self) -> str:
        return _COMMAND + json.dumps(asdict(self))


@dataclass(frozen=True, slots=True)
class Entry:
    """One item of a report. `text` is content, with its secrets redacted."""

    conversation: Annotated[int, int]  # its index in the chat's `conversations`
    kind: WorkKind
    text: Annotated[str, lambda value: format_text(value, TEXT_MAX_CHARS)]
    owner: Annotated[str, lambda value: format_text(value, None)]  # whose request started it
    age_s: _Time
    fate: Annotated[Fate, Fate] = Fate.RUNNING
    task: Annotated[str, _read_task] = ""  # the `Chat.task` of that request, if it is known


def decode_query(prompt: bytes) -> Query | None:
    if not prompt.startswith(_COMMAND.encode()):
        return None
    return codec.convert_or_none(codec.parse(prompt[len(_COMMAND) :]), Query)


def encode_report(entries: Sequence[Entry]) -> str:
    return codec.encode(entries[:ITEMS_MAX])


def decode_report(text: str) -> list[Entry] | None:
    """Return None unless all of the text is a report."""
    items = codec.parse(text)
    return codec.convert_or_none(items[:ITEMS_MAX], list[Entry]) if type(items) is list else None


def _read_task(value: object) -> str:
    return "" if value is codec.MISSING else format_text(value, TEXT_MAX_CHARS)
