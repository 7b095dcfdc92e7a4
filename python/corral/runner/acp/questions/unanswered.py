"""Tell the asker and the model that a question has ended without an answer.

A waiting question has a file, so that the next runner closes it if this one dies. A closed question
is reported as withdrawn until the producer sends an answer, whose notice gives the reason.
"""

import asyncio
import contextlib
import json
from dataclasses import asdict, dataclass
from pathlib import Path

from corral.core import logs
from corral.core.backoff import Backoff
from corral.core.clock import wall_ms
from corral.core.wire.decisions import EXPIRED
from corral.runner.protocol.messages import Progress
from corral.runner.storage import records
from corral.runner.storage.directories import Channel, write_durably
from corral.runner.storage.spool import Spool

EVICTED = "another conversation needed the agent, and this question had waited longest"
RESTARTED = "the agent was restarted"
NOTE = (
    "Note from the chat system: your last question or permission request ended without an answer, "
    "because {reason}. The user did not refuse it, even if the tool result says so. It was not "
    "approved either: ask again if you still need it."
)
REPEAT_INITIAL_S = 0.5
REPEAT_MAX_S = 30.0
CLOCK_MARGIN_MS = 5_000  # the producer cancels an expired question by its own clock

_log = logs.get("cowboy.runner")


@dataclass(slots=True)
class Record:
    """`turn` last showed the question. `reason` is empty while it is open."""

    approval: str
    turn: str
    session: str
    expires_at_ms: int
    reason: str = ""


class Unanswered:
    """The questions of one source that no turn is answering, by approval id."""

    def __init__(self, channels: Path, directory: Path, spool: Spool) -> None:
        self._channels = channels
        self._directory = directory
        self._spool = spool
        self._records: dict[str, Record] = {}

    def recover(self) -> None:
        """Close the questions that earlier runners left."""
        with contextlib.suppress(OSError):
            for path in list(self._directory.glob("*.json")):
                try:
                    record = Record(**json.loads(path.read_bytes()))
                    self._records[record.approval] = record
                    self.close(record.approval, RESTARTED)
                except OSError, ValueError, TypeError:
                    _log.error("question_unreadable", path=str(path))

    def add(self, record: Record) -> None:
        if record.approval not in self._records:
            self._records[record.approval] = record
            self._store(record)

    def close(self, approval: str, reason: str) -> None:
        """Leave a note for the model's next prompt, and start reporting to the producer."""
        record = self._records.get(approval)
        if record is None:
            return
        if not record.reason:
            record.reason = reason
            with contextlib.suppress(OSError):
                channel = Channel(self._channels, record.session)
                channel.write_record(records.UNANSWERED, reason, flush=True)
            self._store(record)
        self._report(record, Backoff(REPEAT_INITIAL_S, REPEAT_MAX_S))

    def remove(self, approval: str) -> None:
        if record := self._records.pop(approval, None):
            with contextlib.suppress(OSError):
                self._locate(record).unlink()

    def collect(self, approval: str) -> str:
        """If the question was closed, return why, and stop reporting it."""
        record = self._records.get(approval)
        if record is None or not record.reason:
            return ""
        self.remove(approval)
        return record.reason

    def cancel(self, turn: str) -> None:
        """Drop the question that a cancelled turn showed."""
        shown = [record for record in self._records.values() if record.turn == turn]
        for record in shown:
            if record.expires_at_ms <= wall_ms() + CLOCK_MARGIN_MS:
                self.close(record.approval, EXPIRED)
            self.remove(record.approval)

    def _report(self, record: Record, backoff: Backoff) -> None:
        """Progress can be lost, so repeat. The producer ends an expired question by itself."""
        if record.reason == EXPIRED or record.expires_at_ms <= wall_ms():
            self.remove(record.approval)
        elif record.approval in self._records:
            withdrawn = record.approval.encode()
            self._spool.send(
                Progress(record.turn, attempt=1, text=b"", activity=b"", withdrawn=withdrawn)
            )
            asyncio.get_running_loop().call_later(backoff.next_s(), self._report, record, backoff)

    def _store(self, record: Record) -> None:
        try:
            write_durably(self._locate(record), json.dumps(asdict(record)).encode())
        except OSError as error:
            _log.warning("question_not_stored", approval=record.approval, error=error.strerror)

    def _locate(self, record: Record) -> Path:
        return self._directory / f"{record.approval}.json"


def take_note(channel: Channel) -> str:
    """Return the note for this prompt, if any. Agents tell their model that the user refused."""
    reason = channel.read_record(records.UNANSWERED)
    if not reason:
        return ""
    with contextlib.suppress(OSError):
        channel.remove_records(records.UNANSWERED)
    return NOTE.format(reason=reason)
