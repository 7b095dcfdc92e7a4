"""Keep one source's records of followed pull requests on disk, and send their events.

An event is stored in the same write as the record that calls it reported, and only then moves to
the spool. A repeat after a kill has the same turn id, which the daemon knows.
"""

import contextlib
import json
import os
from pathlib import Path
from typing import Final

from corral.core import logs
from corral.core.clock import wall_ms
from corral.core.crashpoints import crashpoint, register
from corral.core.ids import hex_id
from corral.core.wire.pulls import EventKind, PullEvent
from corral.runner.follow import news, texts
from corral.runner.follow.news import Kind, News
from corral.runner.follow.records import KEPT_MS, Followed, parse_followed
from corral.runner.protocol import messages
from corral.runner.protocol.messages import Late, RunOutcome, RunResult
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.storage.directories import write_durably
from corral.runner.storage.spool import Spool

RECORDED: Final = register("follow.event.recorded", "a record has its event, and the spool not")
SPOOLED: Final = register("follow.event.spooled", "the spool has an event, and its record too")
ISSUED_MAX: Final = 32
ENDED: Final = f"{Kind.ENDED}:"

_log = logs.get("cowboy.runner")


class Shelf:
    """The records by their keys. A method that writes raises `OSError`, and changes nothing."""

    def __init__(self, directory: Path, spool: Spool) -> None:
        self.records: dict[str, Followed] = {}
        self._directory = directory
        self._spool = spool
        for path in directory.glob("*.json"):
            self._load(path)

    def save(self, record: Followed) -> Followed:
        """A reading's time alone is worth a write only if it settles a change or ends following."""
        known = self.records.get(record.key)
        is_same = known and known.is_settled and known._replace(read_ms=record.read_ms) == record
        if not is_same or record.is_quiet:
            write_durably(self._locate(record), json.dumps(record.to_json()).encode())
        self.records[record.key] = record
        return record

    def remove(self, record: Followed) -> None:
        self._locate(record).unlink(missing_ok=True)
        self.records.pop(record.key, None)

    def resume(self) -> None:
        """Send what a kill has left, and remove the records that have expired."""
        for record in list(self.records.values()):
            with contextlib.suppress(OSError):
                self._send_outgoing(record)
                if wall_ms() - record.changed_ms > KEPT_MS:
                    self.remove(record)

    def announce(self, record: Followed) -> None:
        """Store the record, and tell the producer which request its events follow."""
        if record.is_announced or not record.address.channel:
            self.save(record)
            return
        event = _build_event(record, EventKind.PUSHED, [], rings=False)
        self._publish(record._replace(is_announced=True), event, QUIET_REPLY)

    def report(self, record: Followed, found: News) -> None:
        """Store that these conditions are reported, and send their turn or notice."""
        if record.view is None:
            return
        kind = EventKind.TURN if found.starts_turn else EventKind.NOTICE
        if ENDED in found.conditions:
            kind = EventKind.ENDED
        status = news.digest_status(record.view.status)
        rings = status != record.rung and news.needs_person(record, found.conditions)
        event = _build_event(record, kind, list(found.conditions), rings=rings)
        text = texts.format_notice(record, record.view, found)
        record = record._replace(reported=[*record.reported, *found.conditions])
        if rings:
            record = record._replace(rung=status)
        if found.starts_turn:
            issued = [*record.issued.items(), (event.id, found.conditions)]
            record = record._replace(issued=dict(issued[-ISSUED_MAX:]))
        self._publish(record, event, text)

    def _publish(self, record: Followed, event: PullEvent, text: str) -> None:
        address = record.address
        result = RunResult(
            RunOutcome.COMPLETED, text.encode(), "", went=True, pull_event=event.encode()
        )
        late = Late(
            turn=self._spool.new_id(),
            result=result,
            after="",  # it waits for no reply
            after_attempt=0,
            sender=os.fsencode(address.sender) or None,
            channel=os.fsencode(address.channel),
            thread=os.fsencode(address.thread) or None,
        )
        outgoing = [*record.outgoing, messages.encode_event(late).decode()]
        record = self.save(record._replace(event_count=record.event_count + 1, outgoing=outgoing))
        _log.info("pull_event", number=record.number, kind=event.kind, turn_id=late.turn)
        crashpoint(RECORDED)
        with contextlib.suppress(OSError):  # it is sent again with the next one
            self._send_outgoing(record)

    def _send_outgoing(self, record: Followed) -> None:
        for frame in record.outgoing:
            late = messages.decode_event(frame.encode())
            if isinstance(late, Late) and not self._spool.add(late):
                return  # the spool has it only in memory
            crashpoint(SPOOLED)
        if ENDED in record.reported:
            self.remove(record)
        else:
            self.save(record._replace(outgoing=[]) if record.outgoing else record)

    def _load(self, path: Path) -> None:
        """An unreadable file stays in place, for the operator."""
        try:
            record = parse_followed(json.loads(path.read_bytes()))
            self.records[record.key] = record
        except (OSError, LookupError, TypeError, ValueError, AttributeError):
            _log.error("pull_record_unreadable", path=str(path))

    def _locate(self, record: Followed) -> Path:
        return self._directory / f"{record.key}.json"


def _build_event(
    record: Followed, kind: EventKind, conditions: list[str], *, rings: bool
) -> PullEvent:
    """A pull request that is reopened starts to count again, but with another request."""
    address = record.address
    names = (record.key, address.thread, str(record.event_count), kind, *conditions)
    return PullEvent(
        id=hex_id("cowboy/pull-event/1", *map(os.fsencode, names)),
        kind=kind,
        pull=record.key,
        number=record.number,
        task=address.task,
        conversation=hex_id("cowboy/pull-conversation/1", record.key, address.home),
        rings=rings,
        audience=tuple(address.audience),
    )
