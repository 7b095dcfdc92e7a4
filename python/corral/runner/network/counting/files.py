"""The files that the runner shares with its proxies. They are in one folder that no sandbox sees.

    <account>.calls   A task's journal. Proxies append an `Entry` whenever they know more of a call.
    <account>.total   What the runner has priced of that journal.
    <meter>.gate      A `Gate`: the task that a proxy charges now, and whether it may spend.
    <meter>.bell      A FIFO on which a proxy wakes the runner. It has no reader once that is dead.

A proxy holds a shared lock on the journal during each call. So whoever gets the exclusive lock
knows that every call in it is over, even one whose proxy was killed before its last entry.
"""

import json
from collections.abc import Iterator
from typing import Final, NamedTuple

from corral.runner.network.counting.usage import Usage

JOURNAL_SUFFIX: Final = ".calls"
TOTAL_SUFFIX: Final = ".total"
GATE_SUFFIX: Final = ".gate"
BELL_SUFFIX: Final = ".bell"


class Gate(NamedTuple):
    """The runner's instructions to a proxy."""

    account: str
    refusal: str = ""  # why no call may be made
    priced_bytes: int = 0  # of the journal
    unpriced_max: int = 0  # a call waits while more finished calls than this are not priced


class Entry(NamedTuple):
    """All that a call has used so far. It replaces the call's earlier entries.

    An entry that is not final counts only if no other follows. Without usage, the call was free.
    """

    call: str
    is_final: bool
    usage: Usage | None


def encode_entry(entry: Entry) -> bytes:
    """The first newline ends a line that a full disk has cut off."""
    usage = None
    if entry.usage is not None:
        usage = {name: value for name, value in entry.usage._asdict().items() if value}
    return f"\n{json.dumps([entry.call, entry.is_final, usage])}\n".encode()


def parse_entries(journal: bytes) -> Iterator[Entry]:
    """Skip damaged lines."""
    for line in filter(None, journal.split(b"\n")):
        try:
            call, is_final, fields = json.loads(line)
            yield Entry(call, is_final, None if fields is None else Usage(**fields))
        except ValueError, TypeError:
            continue
