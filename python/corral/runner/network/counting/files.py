"""The files that the runner shares with its proxies. They are in one folder that no sandbox sees.

    <task>.calls      A task's journal. Proxies append an `Entry` whenever they know more of a call.
    <task>.total      What the runner has priced of that journal.
    <meter>.gate      A `Gate`: the task that a proxy charges now, and whether it may spend.
    <meter>.bell      A FIFO on which a proxy wakes the runner. It has no reader once that is dead.

A proxy holds a shared lock on the journal during each call. So whoever gets the exclusive lock
knows that every call in it is over, even one whose proxy was killed before its last entry.
"""

import json
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from corral.runner.network.counting.usage import Usage

JOURNAL_SUFFIX: Final = ".calls"
TOTAL_SUFFIX: Final = ".total"
GATE_SUFFIX: Final = ".gate"
BELL_SUFFIX: Final = ".bell"
# These precede their entry on a line of their own, because release 0.11 skips an entry with them.
_AMOUNTS: Final = ("stated_micros", "fee_micros")


class Gate(NamedTuple):
    """The runner's instructions to a proxy."""

    task: str
    refusal: str = ""  # why no call may be made
    priced_bytes: int = 0  # of the journal
    unpriced_max: int | None = None  # a call waits while more finished calls are not priced


class Entry(NamedTuple):
    """All that a call has used so far. It replaces the call's earlier entries.

    An entry that is not final counts only if no other follows. Without usage, the call was free.
    """

    call: str
    is_final: bool
    usage: Usage | None


def encode_entry(entry: Entry) -> bytes:
    """The first newline ends a line that a full disk has cut off."""
    lines = []
    fields = None
    if entry.usage is not None:
        defaults = Usage._field_defaults
        fields = {name: one for name, one in entry.usage._asdict().items() if one != defaults[name]}
        if amounts := {name: fields.pop(name) for name in _AMOUNTS if name in fields}:
            lines.append(json.dumps([entry.call, amounts]))
    lines.append(json.dumps([entry.call, entry.is_final, fields]))
    return "\n".join(["", *lines, ""]).encode()


def parse_entries(journal: bytes) -> Iterator[Entry]:
    """Skip damaged lines."""
    amounts: dict[str, dict[str, Any]] = {}
    for line in filter(None, journal.split(b"\n")):
        try:
            match json.loads(line):
                case [call, dict(fields)]:
                    amounts[call] = fields
                case [call, is_final, None]:
                    yield Entry(call, is_final, None)
                case [call, is_final, fields]:
                    yield Entry(call, is_final, Usage(**fields, **amounts.pop(call, {})))
        except ValueError, TypeError:
            continue
