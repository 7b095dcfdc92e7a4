"""One source's Redis session: attach, drain pending entries, then read and reply."""

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from corral.core import logs
from corral.core.backoff import Backoff
from corral.core.crashpoints import crashpoint
from corral.core.errors import CorralError
from corral.core.redis import ClusterError
from corral.cowboy import crashpoints
from corral.cowboy.domain import ZERO_ID, Entry
from corral.cowboy.engine import rollback
from corral.cowboy.engine.engine import SCAN_INTERVAL_MAX_S, Engine
from corral.cowboy.engine.store import SourceLedger
from corral.cowboy.engine.trimming import Trimmer
from corral.cowboy.streams.connection import Full, NotNow, RedisFault, Refused, Unreachable, Wire
from corral.cowboy.streams.consumer import Attachment, Claimed, Reader, Settler

RETRY_INITIAL_S = 0.05
RETRY_MAX_S = 2.0
BLOCKED_RETRY_S = 2.0
ANSWER_TIMEOUT_S = 5.0
BLOCK_MARGIN_S = 3.0  # the read times out this long after the longest block
NOT_NOW_WAIT_S = 0.5
OFFERED_MAX_BATCHES = 3

T = TypeVar("T")

_log = logs.get("cowboy.session")


class Blocked(CorralError):
    """The stream's keys belong to another ledger, or to a newer copy of this one."""

    code = "ledger_foreign"
    exit_code = 78


class Session:
    """Connects one engine to Redis, and reconnects after failures."""

    def __init__(self, engine: Engine, connect: Callable[[float], Wire]) -> None:
        self._engine = engine
        self._connect = connect
        self.state = "disconnected"
        self.fault: CorralError | None = None
        self.full = False  # Redis rejects producers, even if no reply is waiting
        self.last_poll_s: float | None = None  # monotonic
        self.adopt = False  # an operator accepted the consequences
        self._retry = asyncio.Event()
        self._restorable = ZERO_ID  # entries up to this id may have come back in a rollback
        self._confirmed = 0  # the ledger sequence that Redis has confirmed to this process
        self._passed = ZERO_ID  # the last entry recorded as skipped

    def retry_now(self) -> None:
        self._retry.set()

    async def run(self) -> None:
        """Connect, serve, and reconnect after every failure, until cancelled."""
        backoff = Backoff(RETRY_INITIAL_S, RETRY_MAX_S)
        while True:
            await self._engine.loaded.wait()
            pause = 0.0
            try:
                # Use a separate task. Before Python 3.13, a failed task group leaves its task's
                # cancellation count raised, which would confuse the timeout below.
                await asyncio.create_task(self._serve(backoff))
            except* ClusterError as group:
                if self.last_poll_s is None:
                    raise
                self._down("disconnected", group)
            except* Blocked as group:
                self._down("blocked", group)
                pause = BLOCKED_RETRY_S
            except* RedisFault as group:
                full = group.subgroup(Full) is not None
                self._down("redis_full" if full else "disconnected", group)
            except* CorralError as group:
                self._down("disconnected", group)
            task = asyncio.current_task()
            if task is not None and task.cancelling():
                # A task group that fails during cancellation raises only its failure.
                raise asyncio.CancelledError
            self._retry.clear()
            await _wait_for(self._retry, pause or backoff.next_s())

    def _down(self, state: str, group: BaseExceptionGroup[CorralError]) -> None:
        error: BaseException = group
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        known = error if isinstance(error, CorralError) else CorralError(str(error))
        if self.state != state or (self.fault and self.fault.message) != known.message:
            _log.warning(
                "source_" + state, source=self._engine.name, stream=self._engine.config.stream,
                code=known.code, error=str(known),
            )  # fmt: skip
        self.state, self.fault = state, known
        self._engine.settled.set()

    async def _serve(self, backoff: Backoff) -> None:
        engine = self._engine
        block_s = engine.config.block_ms / 1000
        read_wire, wire = self._connect(block_s + BLOCK_MARGIN_S), self._connect(ANSWER_TIMEOUT_S)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._watch_reload())
                await wire.connect()
                await wire.require_primary()
                settler = Settler(wire, engine.config)
                attachment = await self._attach(settler)
                await read_wire.connect()
                crashpoint(crashpoints.ATTACHED)
                engine.out.open(await settler.markers())
                self.state, self.fault = "draining", None
                reader = Reader(read_wire, engine.config, attachment.fence)
                trimmer = Trimmer(engine, settler)
                group.create_task(self._settle_loop(settler, trimmer))
                group.create_task(self._read_loop(reader, backoff, trimmer))
        finally:
            engine.drained = False
            engine.out.close()
            await read_wire.close()
            await wire.close()

    async def _watch_reload(self) -> None:
        """The engine reloaded its ledger, so this session's state is stale."""
        await self._engine.out.restart.wait()
        raise self._engine.storage_error or Unreachable("the ledger was reloaded")

    # ------------------------------------------------------------ ledger ownership

    async def _attach(self, settler: Settler) -> Attachment:
        """Compare the stream's keys with the ledger. Raises `Blocked`; may start a stream epoch."""
        engine, shared = self._engine, self._engine.shared
        found = await settler.attach(shared.uuid, engine.sequence, take_over=self.adopt)
        ours = engine.intake.incarnation
        incarnation = ours
        same = found.uuid == shared.uuid and found.sequence <= engine.sequence and ours > 0
        if same or await self._predates_first_start(found, settler):
            await self._recover_rollback(found)
            if found.stream_was_gone and engine.intake.last_taken != ZERO_ID:
                _log.warning("stream_was_deleted", source=engine.name)
                incarnation = ours + 1
            incarnation = max(incarnation, found.incarnation)
        elif not found.uuid:
            incarnation = ours + 1
            if ours > 0:
                _log.warning("redis_was_emptied", source=engine.name, incarnation=incarnation)
        elif not self.adopt:
            engine.verified = False
            raise _blocked(engine.name, found, shared.uuid)
        else:
            await self._adopt(found)
            incarnation = found.incarnation if ours else found.incarnation + 1
        if incarnation != ours:

            def begin() -> None:
                engine.intake.restart_at(incarnation, engine.ledger)
                if ours > 0:
                    engine.machine.batch.note("incarnation_began", None, str(incarnation))

            await engine.command(begin, urgent=True)
        last_outbox = found.last_outbox
        if not same or last_outbox is None:
            last_outbox = max(await self._query(rollback.newest_outbox_id), last_outbox or ZERO_ID)
        wanted = (shared.uuid, incarnation, last_outbox)
        if (found.uuid, found.incarnation, found.last_outbox) != wanted:
            await settler.claim_ledger(
                found.uuid, shared.uuid, engine.sequence, incarnation, last_outbox
            )
        self._restorable = await self._query(lambda ledger: rollback.newest_entry(ledger, ours))
        self.adopt = False
        engine.verify()
        return found

    async def _query(self, read: Callable[[SourceLedger], T]) -> T:
        ledger = self._engine.ledger

        def run(conn: sqlite3.Connection) -> T:
            ledger.use(conn)
            return read(ledger)

        return await self._engine.shared.writer.submit(run)

    async def _predates_first_start(self, found: Attachment, settler: Settler) -> bool:
        """Whether Redis has entries that we ingested, but nothing that we ever wrote."""
        ours = self._engine.intake.incarnation
        if found.uuid or found.last_outbox != ZERO_ID or not ours:
            return False
        entry, reply = await settler.first_ids()
        if entry is None or reply is not None:
            return False
        return await self._query(lambda ledger: rollback.has_turn(ledger, ours, entry))

    async def _recover_rollback(self, found: Attachment) -> None:
        """Reopen the turns whose outbox entries Redis no longer has."""
        engine, last_kept = self._engine, found.last_outbox
        if engine.verified:  # first commit the responses that the previous connection received
            await engine.command(lambda: None)
        if last_kept is not None and found.sequence < engine.sequence:
            certain = found.sequence < self._confirmed

            def reopen() -> None:
                rollback.reopen_lost(engine.machine, engine.ledger, last_kept, certain=certain)

            await engine.command(reopen, urgent=True)
        self._confirmed = 0

    async def _adopt(self, found: Attachment) -> None:
        """Take over the stream by raising this ledger's sequence above the one in Redis."""
        engine = self._engine

        def lift() -> None:
            engine.ledger.raise_sequence(found.sequence + 1)
            engine.machine.batch.note("adopted", None, f"was {found.uuid}")

        await engine.command(lift, urgent=True)
        _log.warning("ledger_adopted", source=engine.name, former=found.uuid)

    # ------------------------------------------------------------ reading

    async def _read_loop(self, reader: Reader, backoff: Backoff, trimmer: Trimmer) -> None:
        seen = await self._drain(reader)
        self.state = "running"
        self._engine.settled.set()
        idle = False
        blind = False  # the group skips the stream's entries above `seen`
        awaited = await self._next_one(reader, seen)
        scan_at_s = 0.0
        while True:
            count = await self._room()
            woken = False
            if idle and count:
                woken = await reader.wait(None if blind else max(seen, self._last_taken()))
                self._polled()
            claim = reader.cursor != b"0-0" or self._engine.shared.clock.mono_s() >= scan_at_s
            claimed, new = await reader.poll(count, claim=claim)
            self.full = reader.full
            trimmer.observe(new, full=reader.full)
            self._polled()
            backoff.reset()
            if claim and claimed.cursor == b"0-0":  # the pending list is fully scanned
                scan_at_s = self._engine.shared.clock.mono_s() + self._scan_interval_s()
            self._offer(claimed, new)
            if new:
                seen = new[-1].entry
            if woken and not new and not blind:
                awaited = await self._next_one(reader, seen)
            if awaited is not None and count and (not new or seen >= awaited):
                self._compare(awaited, new)
                awaited = None
            blind = not new and (woken or blind)
            idle = not new and claimed.cursor == b"0-0"

    async def _next_one(self, reader: Reader, seen: bytes) -> bytes | None:
        """Return the next entry that the group should deliver; None if none was ever ingested."""
        taken = self._last_taken()
        return await reader.first_after(max(seen, taken)) if taken != ZERO_ID else None

    def _compare(self, awaited: bytes, new: list[Entry]) -> None:
        """Record an anomaly if the group skipped the expected entry."""
        engine = self._engine
        if awaited != self._passed and awaited not in [item.entry for item in new]:
            self._passed = awaited
            engine.post(lambda: engine.intake.passed_over(awaited, engine.ledger))

    def _last_taken(self) -> bytes:
        return self._engine.intake.last_taken

    def _scan_interval_s(self) -> float:
        return min(max(self._engine.config.reclaim_idle_ms / 10_000, 0.05), SCAN_INTERVAL_MAX_S)

    def _polled(self) -> None:
        self.last_poll_s = self._engine.shared.clock.mono_s()

    def _offer(self, claimed: Claimed, new: list[Entry]) -> None:
        engine = self._engine
        entries = claimed.entries + new
        if claimed.deleted:
            engine.post(lambda: engine.intake.deleted(claimed.deleted, engine.ledger))
        if entries:
            crashpoint(crashpoints.READ)
            self._take(entries)

    def _take(self, entries: list[Entry]) -> None:
        engine = self._engine
        engine.offered += len(entries)
        incarnation = engine.intake.incarnation

        def offer() -> None:
            # Entries read from a deleted stream must not be ingested into the new stream epoch.
            if engine.intake.incarnation != incarnation:
                return
            fresh = entries
            if entries[0].entry <= self._restorable:
                fresh = rollback.skip_restored(engine.intake, engine.ledger, entries)
            engine.intake.offer(fresh, engine.ledger)

        engine.post(offer)

    async def _ticked(self) -> None:
        """Wait while too many entries are read but not yet ingested."""
        engine = self._engine
        while engine.offered > OFFERED_MAX_BATCHES * engine.config.read_count:
            engine.taken.clear()
            await engine.taken.wait()

    async def _room(self) -> int:
        """Return how many entries may be read; 0 if the backlog is full (reclaiming continues)."""
        engine = self._engine
        limit = engine.config.read_count
        await self._ticked()
        if engine.capacity() <= 0:
            with suppress(TimeoutError):
                async with asyncio.timeout(1.0):
                    while engine.capacity() <= 0:
                        engine.taken.clear()
                        await engine.taken.wait()
        return max(min(limit, engine.capacity()), 0)

    async def _drain(self, reader: Reader) -> bytes:
        """Ingest this consumer's whole pending list, left by a crash or a lost response.

        Returns the last id of the list.
        """
        engine = self._engine
        at = ZERO_ID
        while True:
            await self._ticked()
            page = await reader.pending(at)
            self._polled()
            if not page:
                break
            crashpoint(crashpoints.DRAIN)
            self._take(page)
            at = page[-1].entry
        engine.offer_done()
        return at

    # ------------------------------------------------------------ replies and acknowledgements

    async def _settle_loop(self, settler: Settler, trimmer: Trimmer) -> None:
        out = self._engine.out
        while True:
            out.wake.clear()
            while out.packets or out.fetches:
                if out.packets:
                    await self._settle(settler)
                if out.fetches:
                    await self._fetch(settler)
                if trimmer.urgent:
                    await trimmer.trim()
            await trimmer.trim()
            await _wait_for(out.wake, self._engine.config.trim_interval_ms / 1000)

    async def _settle(self, settler: Settler) -> None:
        out = self._engine.out
        packet = out.packets[0]
        if packet.empty:
            out.packets.popleft()
            return
        try:
            answer = await settler.settle(self._engine.shared.uuid, packet.work)
        except NotNow as fault:
            self._not_now(fault)
            await self._engine.shared.clock.sleep(NOT_NOW_WAIT_S)
            return
        except Refused as fault:
            out.sent(packet)
            out.refused(packet, fault)
            return
        crashpoint(crashpoints.SETTLE)
        if packet.effects:
            crashpoint(crashpoints.OUTBOX)
        if packet.work.acks:
            crashpoint(crashpoints.ACK)
        out.sent(packet)
        later = answer.later()
        # Only acknowledgements and outbox entries wait for the replicas.
        if later is None and (packet.work.acks or packet.work.effects):
            self._confirmed = packet.work.sequence
        if later is not None:
            self._not_now(later)
        elif self.state in ("redis_full", "not_now"):
            self.state, self.fault = "running", None
        out.answered(packet, answer)

    def _not_now(self, fault: NotNow) -> None:
        if self.fault is None:
            _log.warning("redis_not_now", source=self._engine.name, code=fault.code)
        self.state = "redis_full" if isinstance(fault, Full) else "not_now"
        self.fault = fault

    async def _fetch(self, settler: Settler) -> None:
        lane, entries = self._engine.out.fetches[0]
        contents: dict[bytes, bytes | None] | RedisFault
        try:
            contents = await settler.fetch(entries)
        except (NotNow, Refused) as fault:
            contents = fault
            await self._engine.shared.clock.sleep(NOT_NOW_WAIT_S)
        out = self._engine.out
        if out.fetches and out.fetches[0][0] == lane:
            out.fetches.popleft()
        self._engine.fetched(lane, contents)


async def _wait_for(event: asyncio.Event, timeout_s: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()


def _blocked(source: str, found: Attachment, uuid: str) -> Blocked:
    if found.uuid == uuid:
        what = (
            f"source {source}: Redis has seen commit {found.sequence} of this ledger, which is "
            "not in it: it was restored from an older copy"
        )
    else:
        what = f"source {source}: its stream is served by ledger {found.uuid}, this is {uuid}"
    return Blocked(what, hint="'cowboy adopt' explains the consequences and takes the stream over")
