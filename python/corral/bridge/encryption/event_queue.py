"""The durable queue in which the events of encrypted rooms wait for their keys, in room order.

An event is stored as it arrived, decrypted in memory, admitted under an id derived from its own,
and then erased. A kill in between repeats an admission, which the ledger recognises as a replay.
"""

import asyncio
import contextlib
import json
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, ClassVar, Final

from corral.bridge.encryption import crashpoints
from corral.bridge.encryption.homeserver import REQUEST_ERRORS
from corral.bridge.encryption.inbound import Failure, event_ids
from corral.bridge.encryption.metrics import EncryptionMetrics
from corral.bridge.encryption.outcomes import Outcome
from corral.bridge.encryption.protocol import ENCRYPTED, Json, read_identifier, section
from corral.bridge.encryption.store import SQL
from corral.bridge.errors import BridgeError
from corral.bridge.ledger.database import Ledger
from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.core.errors import CorralError
from corral.core.ids import hex_id

POLL_S: Final = 1.0  # new events and keys wake the queue at once
ROOMS_AT_ONCE: Final = 8
NOTICE_INTERVAL: Final = timedelta(minutes=1)  # per sender and room
OUTAGE_WAITS: Final = 20  # the wait for a key is this many times longer while keys cannot arrive
# The homeserver cannot authorise what it cannot read, so an encrypted redaction has no effect.
ACCEPTED_TYPES: Final = frozenset(
    {"m.room.message", "m.reaction", "m.sticker", "org.matrix.msc3381.poll.start"}
)

Admit = Callable[[str, list[Any]], Awaitable[object]]

_log = logs.get(__name__)


class QueueFullError(BridgeError):
    """The transaction gets HTTP 503, and the homeserver retries it."""

    code: ClassVar[str] = "encryption_queue_full"


@dataclass(frozen=True)
class QueueOptions:
    """`skips(sender, room_id)` selects events that need no decrypting, such as our own.
    `receiving_s` returns how long keys have been able to arrive."""

    capacity: int
    key_wait_s: float
    skips: Callable[[str, str], bool]
    receiving_s: Callable[[], float]


class EventQueue:
    """The intake calls `split` and `store`; `run` passes the decrypted events back to it."""

    def __init__(
        self,
        ledger: Ledger,
        options: QueueOptions,
        decrypt: Callable[[Json], Awaitable[Json | Failure]],
        counts: EncryptionMetrics,
    ) -> None:
        self._ledger = ledger
        self._options = options
        self._decrypt = decrypt
        self._wakeup = asyncio.Event()
        self._draining: dict[str, bool] = {}  # by room: whether it needs another pass
        self._slots = asyncio.Semaphore(ROOMS_AT_ONCE)
        self._started_s = time.monotonic()
        self._counts = counts

    def wake(self) -> None:
        self._wakeup.set()

    # ------------------------------------------------------------ intake

    async def split(self, events: Sequence[Any]) -> tuple[list[Any], list[Any]]:
        """Return the events to classify now, and those to `store`.

        An encrypted room's unencrypted events are queued too, even if nothing waits ahead of them:
        a retried transaction must queue everything that its first attempt left out.
        """
        placed = [(self._room_of(event), event) for event in events]
        encrypted = {room for room, event in placed if room and event.get("type") == ENCRYPTED}
        if others := {room for room, _ in placed if room} - encrypted:
            rows = await self._ledger.fetch(SQL["encrypted_rooms"], list(others))
            encrypted |= {row["room_id"] for row in rows}
        return (
            [event for room, event in placed if room not in encrypted],
            [event for room, event in placed if room in encrypted],
        )

    def _room_of(self, event: Any) -> str | None:
        try:
            _, room_id, sender = event_ids(event)
        except ValueError:
            return None
        skipped = self._options.skips(sender, room_id) and _redaction_target(event) is None
        return None if skipped or "state_key" in event else room_id

    async def store(self, events: Sequence[Any]) -> None:
        """Commit the events that are new. Raises `QueueFullError` or `LedgerError`."""
        if not events:
            return
        crashpoint(crashpoints.QUEUING)
        columns = zip(
            *[(*event_ids(event), _serialise_event(event)) for event in events], strict=True
        )
        if not await self._ledger.fetchval(SQL["enqueue"], self._options.capacity, *columns):
            raise QueueFullError(
                f"encrypted event limit reached ({self._options.capacity}, "
                "BRIDGE_ENCRYPTION_QUEUE_CAPACITY)",
                hint="run a2a-bridge doctor",
            )
        crashpoint(crashpoints.QUEUED)
        for event in events:
            if target := _redaction_target(event):
                await self._finish(event["room_id"], target, Outcome.REDACTED)
        self.wake()

    # ------------------------------------------------------------ draining

    async def run(self, admit: Admit) -> None:
        """Drain each room independently, until cancelled."""
        self._started_s = time.monotonic()
        self._draining.clear()
        async with asyncio.TaskGroup() as group:
            while True:
                self._wakeup.clear()
                with contextlib.suppress(CorralError):
                    rooms = dict(await self._ledger.fetch(SQL["waiting_rooms"]))
                    self._counts.waiting.set(sum(rooms.values()))
                    for room_id in rooms:
                        if room_id not in self._draining:
                            group.create_task(self._drain(room_id, admit))
                        self._draining[room_id] = True
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(POLL_S):
                        await self._wakeup.wait()

    async def _drain(self, room_id: str, admit: Admit) -> None:
        try:
            while self._draining[room_id]:
                self._draining[room_id] = False
                async with self._slots:
                    if await self._process_next(room_id, admit):
                        self._draining[room_id] = True
        except CorralError as error:
            _log.warning("could not admit an event; retrying", room_id=room_id, code=error.code)
        except Exception as error:
            _log.error(
                "internal error in the event queue",
                room_id=room_id,
                **logs.fault(error),
            )
        finally:
            del self._draining[room_id]

    async def _process_next(self, room_id: str, admit: Admit) -> bool:
        """Process the room's oldest event. False if there is none, or it has to wait."""
        row = await self._ledger.fetchrow(SQL["next_event"], room_id)
        if row is None:
            return False
        event = json.loads(row["event"])
        unsigned = section(event, "unsigned")
        if isinstance(unsigned.get("age"), int):
            unsigned["age"] += int(row["waited_s"] * 1_000)
        try:
            outcome = await self._admit_event(event, admit)
        except CorralError:
            raise
        except Exception as error:  # no homeserver has checked this content: do not block the room
            _log.error("internal error in admission", **logs.fault(error))
            outcome = Failure.MALFORMED
        if isinstance(outcome, Failure):
            if outcome is not Failure.MALFORMED and not self._is_overdue(row["waited_s"]):
                return False
            outcome = await self._report_undecryptable(event, outcome, admit)
        crashpoint(crashpoints.ADMITTED)
        await self._finish(room_id, event["event_id"], outcome)
        return True

    async def _admit_event(self, event: Json, admit: Admit) -> Outcome | Failure:
        if event.get("type") == ENCRYPTED:
            if not event.get("content"):
                return Outcome.REDACTED
            try:
                result = await self._decrypt(event)
            except REQUEST_ERRORS:
                return Failure.UNKNOWN_DEVICE
            if isinstance(result, Failure):
                return Outcome.REPLAYED if result is Failure.REPLAYED else result
            crashpoint(crashpoints.DECRYPTED)
            if result["type"] not in ACCEPTED_TYPES:
                return Outcome.IGNORED
            event = result
        await admit(_txn_id("decrypted", event), [event])
        return Outcome.ADMITTED

    def _is_overdue(self, waited_s: float) -> bool:
        """The bridge's own downtime does not count as waiting."""
        limit_s = self._options.key_wait_s
        if min(waited_s, self._options.receiving_s()) >= limit_s:
            return True
        return min(waited_s, time.monotonic() - self._started_s) >= limit_s * OUTAGE_WAITS

    async def _report_undecryptable(self, event: Json, failure: Failure, admit: Admit) -> Outcome:
        event_id, room_id, sender = event_ids(event)
        _log.warning("could not decrypt", event_id=event_id, room_id=room_id, code=failure.value)
        if await self._ledger.fetchval(SQL["noticed_recently"], room_id, sender, NOTICE_INTERVAL):
            return Outcome.UNDECRYPTABLE_SILENT
        marked = event | {"type": ENCRYPTED, "corral.undecryptable": True}
        await admit(_txn_id("undecryptable", event), [marked])
        return Outcome.UNDECRYPTABLE

    async def _finish(self, room_id: str, event_id: str, outcome: Outcome) -> None:
        if await self._ledger.fetchval(SQL["finish"], room_id, event_id, outcome.value):
            self._counts.outcomes.labels(outcome.value).inc()


def _serialise_event(event: Json) -> str:
    try:
        return json.dumps(event)
    except RecursionError:  # one bad event must not fail its transaction
        return json.dumps({name: event[name] for name in ("event_id", "room_id", "sender")})


def _txn_id(kind: str, event: Json) -> str:
    return f"{kind}-{hex_id('corral.bridge.decrypted/1', event['event_id'])}"


def _redaction_target(event: Json) -> str | None:
    if event.get("type") == "m.room.redaction":
        # The top-level field is the authorised one up to room version 10.
        for holder in (event, event.get("content")):
            with contextlib.suppress(ValueError):
                return read_identifier(holder, "redacts")
    return None
