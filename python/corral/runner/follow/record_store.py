"""Store the records of one source's followed pull requests, and send their events exactly once.

An event is stored inside its record, in the same write that marks its conditions as reported. Only
then does it move to the spool, which delivers late output to the daemon. If a kill causes a repeat,
that has the same turn id, so the daemon drops it.
"""

import contextlib
import json
import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Final

from corral.core import logs
from corral.core.clock import wall_ms
from corral.core.crashpoints import crashpoint, register
from corral.core.diagnosis.findings import Finding, fault
from corral.core.ids import hex_id
from corral.core.wire.pulls import EventKind, PullEvent
from corral.core.wire.run_facts import RunFacts
from corral.runner.follow import event_rules, texts
from corral.runner.follow.event_rules import PendingEvent
from corral.runner.follow.records import ENDED, RETENTION_MS, Address, PullRecord, parse_record
from corral.runner.protocol import messages
from corral.runner.protocol.messages import Late, RunOutcome, RunResult
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.storage.directories import write_durably
from corral.runner.storage.spool import Spool

RECORDED: Final = register("follow.event.recorded", "a record has its event, and the spool not")
SPOOLED: Final = register("follow.event.spooled", "the spool has an event, and its record too")
TURN_EVENTS_MAX: Final = 32
# The bridge and the gateway forget a pull request's chat after 90 days without an event.
RENEWAL_MS: Final = 7 * 86_400_000

_log = logs.get("cowboy.runner")


class RecordStore:
    """The records of followed pull requests, in memory and in one JSON file each.

    It also sends the events that tell a chat of their news, because an event and its record must
    change together. A method that cannot write raises `OSError`, and changes nothing.
    """

    def __init__(self, directory: Path, spool: Spool) -> None:
        self.records: dict[str, PullRecord] = {}
        self.listeners: list[Callable[[str], None]] = []  # each gets a changed record's project
        self._directory = directory
        self._spool = spool
        self._unreadable: list[Path] = []
        for path in directory.glob("*.json"):
            self._load(path)

    def save(self, record: PullRecord) -> PullRecord:
        """Store what is known about a pull request, and return that record.

        Most polls change only `read_ms`, the time of the last read. That is kept in memory
        alone, unless this read is the first that is late enough to show all of the last change,
        or ends polling.
        """
        if self._is_routine_read(record):
            self.records[record.key] = record
            return record
        write_durably(self._locate(record), json.dumps(record.to_json()).encode())
        self.records[record.key] = record
        self._tell_listeners(record)
        return record

    def remove(self, record: PullRecord) -> None:
        self._locate(record).unlink(missing_ok=True)
        self.records.pop(record.key, None)
        self._tell_listeners(record)

    def list_faults(self) -> list[Finding]:
        """Return an alert for each unreadable file, until it is deleted or replaced."""
        return [
            fault(
                f"pull request record {path.stem}",
                "pull_record_unreadable",
                f"{path} cannot be read, so its pull request is not followed",
                "restore the file and restart the runner, or delete it",
            )
            for path in self._unreadable
            if path.stem not in self.records and os.path.lexists(path)
        ]

    def resume(self) -> None:
        """After a restart, send the stored events that are unsent."""
        for record in list(self.records.values()):
            with contextlib.suppress(OSError):
                self._send_outgoing(record)

    def expire(self, record: PullRecord) -> None:
        """Delete the record of a pull request that is no longer polled, if it is old enough."""
        if wall_ms() - max(record.changed_ms, record.last_event_ms) > RETENTION_MS:
            self.remove(record)

    def renew(self, record: PullRecord) -> None:
        """Announce a quiet pull request again if that is due, so that the bridge keeps its chat."""
        if record.is_announced and wall_ms() - record.last_event_ms >= RENEWAL_MS:
            self.announce(replace(record, is_announced=False))

    def announce(self, record: PullRecord) -> None:
        """Store a pull request's record, and tell the bridge once which chat gets its news.

        The chat sees nothing of this event.
        """
        if record.is_announced or not record.address.channel:
            self.save(record)
            return
        event = _build_event(record, EventKind.PUSHED, [], rings=False)
        self._publish(replace(record, is_announced=True), event, QUIET_REPLY)

    def report(self, record: PullRecord, pending: PendingEvent) -> None:
        """Send a pull request's news as a turn or notice, and mark that news as reported."""
        snapshot = record.snapshot
        if snapshot is None:
            return
        kind = EventKind.TURN if pending.starts_turn else EventKind.NOTICE
        if ENDED in pending.conditions:
            record = _drop_turns(record)
            if _is_merged(record):  # after a close, the bridge must keep the chat and any stop
                kind = EventKind.ENDED
        status = event_rules.digest_status(snapshot.status)
        rings = status != record.last_rung_status and event_rules.needs_person(
            record, pending.conditions
        )
        event = _build_event(record, kind, list(pending.conditions), rings=rings)
        text = texts.format_notice(record, snapshot, pending)
        record = replace(record, reported=[*record.reported, *pending.conditions])
        if rings:
            record = replace(record, last_rung_status=status)
        if pending.starts_turn:
            turn_events = [*record.turn_events.items(), (event.id, pending.conditions)]
            record = replace(record, turn_events=dict(turn_events[-TURN_EVENTS_MAX:]))
        self._publish(record, event, text)

    def report_unreadable(self, record: PullRecord, error: str) -> None:
        """Tell a pull request's chat that its reads keep failing, unless it has been told."""
        if record.is_reported_unreadable or record.is_closed or not record.address.channel:
            return
        event = _build_event(record, EventKind.NOTICE, ["unreadable"], rings=True)
        text = texts.format_unreadable(record, error)
        self._publish(replace(record, is_reported_unreadable=True), event, text)

    def _tell_listeners(self, record: PullRecord) -> None:
        for listener in self.listeners:
            listener(record.project)

    def _is_routine_read(self, record: PullRecord) -> bool:
        """Whether only the time of the last read has changed, so that no write is needed.

        The known record must already show all of the pull request's last change.
        """
        known = self.records.get(record.key)
        if known is None or not known.is_settled:
            return False
        if known.is_long_closed != record.is_long_closed:
            return False
        return replace(known, read_ms=record.read_ms) == record

    def _publish(self, record: PullRecord, event: PullEvent, text: str) -> None:
        """Store the record with the event in its `outgoing`, and then try to send the event."""
        late = build_late(self._spool, record.address, event, text)
        outgoing = [*record.outgoing, messages.encode_event(late).decode()]
        record = self.save(
            replace(
                record,
                event_count=record.event_count + 1,
                last_event_ms=wall_ms(),
                outgoing=outgoing,
            )
        )
        _log.info("pull_event", number=record.number, kind=event.kind, turn_id=late.turn)
        crashpoint(RECORDED)
        with contextlib.suppress(OSError):  # it is sent again with the next one
            self._send_outgoing(record)

    def _send_outgoing(self, record: PullRecord) -> None:
        """Queue the record's unsent events for the bridge. Delete it after that of its merge."""
        for frame in record.outgoing:
            late = messages.decode_event(frame.encode())
            if isinstance(late, Late) and not self._spool.add(late):
                return  # the spool has it only in memory
            crashpoint(SPOOLED)
        if ENDED in record.reported and not record.is_closed:
            self.remove(record)
        else:
            self.save(replace(record, outgoing=[]) if record.outgoing else record)

    def _load(self, path: Path) -> None:
        """Read one record's file into memory. An unreadable file is an alert, and left in place."""
        try:
            record = parse_record(json.loads(path.read_bytes()))
            self.records[record.key] = record
        except OSError, LookupError, TypeError, ValueError, AttributeError:
            _log.error("pull_record_unreadable", path=str(path))
            self._unreadable.append(path)

    def _locate(self, record: PullRecord) -> Path:
        """Return the path of the record's JSON file."""
        return self._directory / f"{record.key}.json"


def build_late(spool: Spool, address: Address, event: PullEvent, text: str) -> Late:
    """Return the late output that takes an event and its notice to this address."""
    facts = RunFacts(pull_event=event).to_json()
    return Late(
        turn=spool.new_id(),
        result=RunResult(RunOutcome.COMPLETED, text.encode(), "", went=True, facts=facts),
        after="",  # it waits for no reply
        after_attempt=0,
        sender=os.fsencode(address.sender) or None,
        channel=os.fsencode(address.channel),
        thread=os.fsencode(address.thread) or None,
    )


def _is_merged(record: PullRecord) -> bool:
    pull = record.snapshot.status.pull if record.snapshot else None
    return pull is not None and pull.state == "merged"


def _drop_turns(record: PullRecord) -> PullRecord:
    """Return an ended pull request's record without turns, so that their jobs do not run.

    The problems of those that have not started are unreported again, for the case of a reopening.
    """
    released: set[str] = set()
    for event, conditions in record.turn_events.items():
        if event not in record.started_events:
            released.update(conditions)
    reported = [condition for condition in record.reported if condition not in released]
    return replace(record, reported=reported, turn_events={}, started_events=())


def _build_event(
    record: PullRecord, kind: EventKind, conditions: list[str], *, rings: bool
) -> PullEvent:
    """Build the message that tells the bridge of a pull request's news.

    `conditions` are the facts to report, such as `failed:COMMIT`. With `rings`, the chat
    notifies the person. The id is the same if a kill makes the event repeat. It includes the
    request's thread, because a pull request that is reopened very late gets a new record whose
    `event_count` starts again, but under another request.
    """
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
