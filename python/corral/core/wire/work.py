"""Ask an ACP runner about the work that goes on outside its requests, or have it ended. No I/O.

A query is the text of a steering message, whose chat names the `conversations`. The report is the
reply's text.
"""

import json
from collections.abc import Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from corral.core.text import storable
from corral.core.wire.status_facts import RESET_MAX_MS, read_number

WORK_URI: Final = "urn:corral:a2a:background-work:1"  # a card extension
ITEMS_MAX: Final = 64
TEXT_MAX_CHARS: Final = 200
_COMMAND: Final = "/corral-work "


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


class Query(NamedTuple):
    """A stop applies to the work of its sender, or of `everyone`.

    It spares the work of requests that began after the Unix time `before_ms`.
    """

    action: Action
    everyone: bool = False
    before_ms: int = 0
    has_lost_access: bool = False  # its sender has, so their pull requests are no longer followed

    def encode(self) -> str:
        return _COMMAND + json.dumps(self._asdict())


class Entry(NamedTuple):
    """One item of a report. `text` is content, with its secrets redacted."""

    conversation: int  # its index in the chat's `conversations`
    kind: WorkKind
    text: str
    owner: str  # the sender whose request started it
    age_s: int
    fate: Fate = Fate.RUNNING
    task: str = ""  # the `Chat.task` of that request, if it is known


def decode_query(prompt: bytes) -> Query | None:
    if not prompt.startswith(_COMMAND.encode()):
        return None
    try:
        fields = json.loads(prompt[len(_COMMAND) :])
        before_ms = read_number(fields["before_ms"], RESET_MAX_MS)
        return Query(
            action=Action(fields["action"]),
            everyone=fields["everyone"] is True,
            before_ms=before_ms,
            has_lost_access=fields.get("has_lost_access") is True,
        )
    except ValueError, LookupError, TypeError, RecursionError:
        return None


def encode_report(entries: Sequence[Entry]) -> str:
    return json.dumps([entry._asdict() for entry in entries[:ITEMS_MAX]])


def decode_report(text: str) -> list[Entry] | None:
    """Return None unless all of the text is a report."""
    try:
        return [
            Entry(
                conversation=int(fields["conversation"]),
                kind=WorkKind(fields["kind"]),
                text=storable(str(fields["text"])[:TEXT_MAX_CHARS]),
                owner=storable(str(fields["owner"])),
                age_s=read_number(fields["age_s"], RESET_MAX_MS),
                fate=Fate(fields["fate"]),
                task=storable(str(fields.get("task", ""))[:TEXT_MAX_CHARS]),
            )
            for fields in json.loads(text)[:ITEMS_MAX]
        ]
    except ValueError, LookupError, TypeError, OverflowError, RecursionError:
        return None
