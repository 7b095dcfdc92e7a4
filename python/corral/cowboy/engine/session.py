"""One source's Redis session: attach, drain pending entries, then read and reply."""

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import suppress

from corral.core import logs
from corral.core.backoff import Backoff
from corral.core.crashpoints import crashpoint
from corral.core.errors import CorralError
from corral.core.redis.connection import ClusterError
from corral.cowboy import crashpoints
from corral.cowboy.domain import ZERO_ID, Entry
from corral.cowboy.engine import rollback
from corral.cowboy.engine.engine import SCAN_INTERVAL_MAX_S, Engine
from corral.cowboy.engine.store import SourceLedger
from corral.cowboy.engine.trimming import Trimmer
from corral.cowboy.streams.connection import Full, NotNow, RedisFault, Refused, Unreachable, Wire
from corral.cowboy.streams.consumer import BATCH_BYTES, Attachment, Claimed, Reader, Settler

RETRY_INITIAL_S = 0.05
RETRY_MAX_S = 2.0
BLOCKED_RETRY_S = 2.0
ANSWER_TIMEOUT_S = 5.0
BLOCK_MARGIN_S = 3.0  # the read times out this long after the longest block
NOT_NOW_WAIT_S = 0.5
OFFERED_MAX_BATCHES = 3
CAPACITY_WAIT_S = 1.0
SCAN_INTERVAL_MIN_S = 0.05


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
                await self._serve_connection(backoff)
            except* ClusterError as group:
                if self.last_poll_s is None:  # fatal only if this source has never polled
                    raise
                self._record_outage("disconnected", group)
            except* Blocked as group:
                self._record_outage("blocked", group)
                pause = BLOCKED_RETRY_S
            except* RedisFault as group:
                full = group.subgroup(Full) is not None
                self._record_outage("redis_full" if full else "disconnected", group)
            except* CorralError as group:
                self._record_outage("disconnected", group)
            task = asyncio.current_task()
            if task is not None and task.cancelling():
                # A task group that fails during cancellation raises only its failure.
                raise asyncio.CancelledError
            self._retry.clear()
            await _wait_for(self._retry, pause or backoff.next_s())

    def _record_outage(self, state: str, group: BaseExceptionGroup[CorralError]) -> None:
        error: BaseException = group
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        fault = error if isinstance(error, CorralError) else CorralError(str(error))
        is_same_fault = self.fault is not None and self.fault.message == fault.message
        if self.state != state or not is_same_fault:
            _log.warning(
                "source_" + state,
                source=self._engine.name,
                stream=self._engine.config.stream,
                code=fault.code,
                error=str(fault),
            )
        self.state = state
        self.fault = fault
        self._engine.started.set()

    async def _serve_connection(self, backoff: Backoff) -> None:
        engine = self._engine
        block_s = engine.config.block_ms / 1000
        read_wire = self._connect(block_s + BLOCK_MARGIN_S)
        wire = self._connect(ANSWER_TIMEOUT_S)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._watch_reload())
                await wire.connect()
                await wire.require_primary()
                settler = Settler(wire, engine.config)
                attachment = await self._attach(settler)
                await read_wire.connect()
                crashpoint(crashpoints.ATTACHED)
                engine.outgoing.attach_session(await settler.deduplication_keys())
                self.state = "draining"
                self.fault = None
                reader = Reader(read_wire, engine.config, attachment.fence)
                trimmer = Trimmer(engine, settler)
                group.create_task(self._write_loop(settler, trimmer))
                group.create_task(self._read_loop(reader, backoff, trimmer))
        finally:
            engine.drained = False
            engine.outgoing.detach_session()
            await read_wire.close()
            await wire.close()

    async def _watch_reload(self) -> None:
        """The engine reloaded its ledger, so this session's state is stale."""
        await self._engine.outgoing.restart.wait()
        raise self._engine.storage_error or Unreachable("the ledger was reloaded")

    # ------------------------------------------------------------ ledger ownership

    async def _attach(self, settler: Settler) -> Attachment:
        """Compare the stream's keys with the ledger. Raises `Blocked`; may start a stream epoch."""
        engine = self._engine
        shared = self._engine.shared
        attachment = await settler.attach(shared.uuid, engine.sequence, take_over=self.adopt)
        ledger_epoch = engine.intake.stream_epoch
        is_own_stream = (
            attachment.uuid == shared.uuid
            and attachment.sequence <= engine.sequence  # otherwise the ledger is an older copy
            and ledger_epoch > 0
        )
        if is_own_stream or await self._predates_first_start(attachment, settler):
            await self._recover_rollback(attachment)
            epoch = ledger_epoch
            if attachment.stream_was_gone and engine.intake.last_taken != ZERO_ID:
                _log.warning("stream_was_deleted", source=engine.name)
                epoch = ledger_epoch + 1
            epoch = max(epoch, attachment.incarnation)
        elif not attachment.uuid:  # the first start, or Redis has lost everything
            epoch = ledger_epoch + 1
            if ledger_epoch > 0:
                _log.warning("redis_was_emptied", source=engine.name, incarnation=epoch)
        elif not self.adopt:
            engine.verified = False
            raise _blocked_error(engine.name, attachment, shared.uuid)
        else:
            await self._take_over_stream(attachment)
            epoch = attachment.incarnation if ledger_epoch else attachment.incarnation + 1
        if epoch != ledger_epoch:
            await self._start_epoch(epoch, is_first=ledger_epoch <= 0)

        last_outbox = attachment.last_outbox
        if not is_own_stream or last_outbox is None:
            newest_in_ledger = await self._query_ledger(rollback.newest_outbox_id)
            last_outbox = max(newest_in_ledger, last_outbox or ZERO_ID)
        is_key_current = (
            attachment.uuid == shared.uuid
            and attachment.incarnation == epoch
            and attachment.last_outbox == last_outbox
        )
        if not is_key_current:
            await settler.claim_ledger(
                attachment.uuid, shared.uuid, engine.sequence, epoch, last_outbox
            )
        self._restorable = await self._query_ledger(
            lambda ledger: rollback.newest_entry(ledger, ledger_epoch)
        )
        self.adopt = False
        engine.mark_verified()
        return attachment

    async def _start_epoch(self, epoch: int, *, is_first: bool) -> None:
        engine = self._engine

        def start_epoch() -> None:
            engine.intake.start_stream_epoch(epoch, engine.ledger)
            if not is_first:
                engine.machine.batch.note_anomaly("incarnation_began", None, str(epoch))

        await engine.run_command(start_epoch, urgent=True)

    async def _query_ledger[T](self, read: Callable[[SourceLedger], T]) -> T:
        ledger = self._engine.ledger

        def run(conn: sqlite3.Connection) -> T:
            ledger.bind(conn)
            return read(ledger)

        return await self._engine.shared.writer.submit(run)

    async def _predates_first_start(self, attachment: Attachment, settler: Settler) -> bool:
        """Whether Redis has entries that we ingested, but nothing that we ever wrote."""
        ledger_epoch = self._engine.intake.stream_epoch
        if attachment.uuid or attachment.last_outbox != ZERO_ID or not ledger_epoch:
            return False
        entry, reply = await settler.first_ids()
        if entry is None or reply is not None:
            return False
        return await self._query_ledger(
            lambda ledger: rollback.has_turn(ledger, ledger_epoch, entry)
        )

    async def _recover_rollback(self, attachment: Attachment) -> None:
        """Reopen the turns whose outbox entries Redis no longer has."""
        engine = self._engine
        last_kept = attachment.last_outbox
        if engine.verified:  # first commit the responses that the previous connection received
            await engine.run_command(lambda: None)
        if last_kept is not None and attachment.sequence < engine.sequence:
            # Redis once confirmed a higher sequence than it has now.
            certain = attachment.sequence < self._confirmed

            def reopen() -> None:
                rollback.reopen_lost(engine.machine, engine.ledger, last_kept, certain=certain)

            await engine.run_command(reopen, urgent=True)
        self._confirmed = 0

    async def _take_over_stream(self, attachment: Attachment) -> None:
        """Take over the stream by raising this ledger's sequence above the one in Redis."""
        engine = self._engine

        def raise_sequence() -> None:
            engine.ledger.raise_sequence(attachment.sequence + 1)
            engine.machine.batch.note_anomaly("adopted", None, f"was {attachment.uuid}")

        await engine.run_command(raise_sequence, urgent=True)
        _log.warning("ledger_adopted", source=engine.name, former=attachment.uuid)

    # ------------------------------------------------------------ reading

    async def _read_loop(self, reader: Reader, backoff: Backoff, trimmer: Trimmer) -> None:
        last_seen = await self._drain_pending(reader)
        self.state = "running"
        self._engine.started.set()
        idle = False
        # Whether the group skips the stream's entries above `last_seen`. Waiting for those would
        # return at once, so the reader then waits for the next entry that is added.
        is_skipping = False
        awaited = await self._next_expected_entry(reader, last_seen)
        scan_at_s = 0.0
        while True:
            await self._wait_for_ingestion(reader)
            count = await self._wait_for_capacity()
            woken = False
            if idle and count:
                after = None if is_skipping else max(last_seen, self._last_taken())
                woken = await reader.wait(after)
                self._record_poll_time()

            is_scanning = reader.cursor != b"0-0"  # the pending list, for entries to reclaim
            claim = is_scanning or self._engine.shared.clock.mono_s() >= scan_at_s
            claimed, new = await reader.poll(count, claim=claim)
            is_scan_complete = claimed.cursor == b"0-0"
            self.full = reader.full
            trimmer.update_pressure(new, full=reader.full)
            self._record_poll_time()
            backoff.reset()
            if claim and is_scan_complete:
                scan_at_s = self._engine.shared.clock.mono_s() + self._scan_interval_s()
            self._post_poll_result(claimed, new)

            if new:
                last_seen = new[-1].entry
                is_skipping = False
            elif woken and not is_skipping:  # the stream has an entry, but the group gave none
                awaited = await self._next_expected_entry(reader, last_seen)
                is_skipping = True
            if awaited is not None and count and (not new or last_seen >= awaited):
                self._check_not_skipped(awaited, new)
                awaited = None
            idle = not new and is_scan_complete

    async def _next_expected_entry(self, reader: Reader, last_seen: bytes) -> bytes | None:
        """Return the next entry that the group should deliver; None if none was ever ingested."""
        last_taken = self._last_taken()
        if last_taken == ZERO_ID:
            return None
        return await reader.first_after(max(last_seen, last_taken))

    def _check_not_skipped(self, awaited: bytes, new: list[Entry]) -> None:
        """Record an anomaly if the group skipped the expected entry."""
        engine = self._engine
        if awaited != self._passed and awaited not in [item.entry for item in new]:
            self._passed = awaited
            engine.post(lambda: engine.intake.note_skipped_entry(awaited, engine.ledger))

    def _last_taken(self) -> bytes:
        return self._engine.intake.last_taken

    def _scan_interval_s(self) -> float:
        tenth_of_idle_s = self._engine.config.reclaim_idle_ms / 10_000
        return min(max(tenth_of_idle_s, SCAN_INTERVAL_MIN_S), SCAN_INTERVAL_MAX_S)

    def _record_poll_time(self) -> None:
        self.last_poll_s = self._engine.shared.clock.mono_s()

    def _post_poll_result(self, claimed: Claimed, new: list[Entry]) -> None:
        engine = self._engine
        entries = claimed.entries + new
        if claimed.deleted:
            engine.post(lambda: engine.intake.on_entries_deleted(claimed.deleted, engine.ledger))
        if entries:
            crashpoint(crashpoints.READ)
            self._post_entries(entries)

    def _post_entries(self, entries: list[Entry]) -> None:
        engine = self._engine
        engine.offered += len(entries)
        epoch = engine.intake.stream_epoch

        def ingest() -> None:
            # Entries read from a deleted stream must not be ingested into the new stream epoch.
            if engine.intake.stream_epoch != epoch:
                return
            fresh = entries
            if entries[0].entry <= self._restorable:
                fresh = rollback.skip_restored(engine.intake, engine.ledger, entries)
            engine.intake.ingest(fresh, engine.ledger)

        engine.post(ingest)

    async def _wait_for_ingestion(self, reader: Reader) -> None:
        """Wait while too many entries are read but not yet ingested."""
        engine = self._engine
        # After a large read, wait until all of it is ingested.
        batches = 0 if reader.read_bytes >= BATCH_BYTES else OFFERED_MAX_BATCHES
        while engine.offered > batches * engine.config.read_count:
            engine.ticked.clear()
            await engine.ticked.wait()

    async def _wait_for_capacity(self) -> int:
        """Return how many entries may be read; 0 if the backlog is full (reclaiming continues)."""
        engine = self._engine
        limit = engine.config.read_count
        if engine.read_capacity() <= 0:
            with suppress(TimeoutError):
                async with asyncio.timeout(CAPACITY_WAIT_S):
                    while engine.read_capacity() <= 0:
                        engine.ticked.clear()
                        await engine.ticked.wait()
        return max(min(limit, engine.read_capacity()), 0)

    async def _drain_pending(self, reader: Reader) -> bytes:
        """Ingest this consumer's whole pending list, left by a crash or a lost response.

        Returns the last id of the list.
        """
        engine = self._engine
        last_seen = ZERO_ID
        while True:
            await self._wait_for_ingestion(reader)
            page = await reader.pending(last_seen)
            self._record_poll_time()
            if not page:
                break
            crashpoint(crashpoints.DRAIN)
            self._post_entries(page)
            last_seen = page[-1].entry
        engine.mark_drained()
        return last_seen

    # ------------------------------------------------------------ replies and acknowledgements

    async def _write_loop(self, settler: Settler, trimmer: Trimmer) -> None:
        out = self._engine.outgoing
        while True:
            out.wake.clear()
            while out.packets or out.fetches:
                if out.packets:
                    await self._send_packet(settler)
                if out.fetches:
                    await self._fetch_parked(settler)
                if trimmer.urgent:
                    await trimmer.trim()
            await trimmer.trim()
            await _wait_for(out.wake, self._engine.config.trim_interval_ms / 1000)

    async def _send_packet(self, settler: Settler) -> None:
        out = self._engine.outgoing
        packet = out.packets[0]
        if packet.empty:
            out.packets.popleft()
            return
        try:
            answer = await settler.settle(self._engine.shared.uuid, packet.work)
        except NotNow as fault:
            self._record_unavailable(fault)  # the packet stays queued, and is sent again
            await self._engine.shared.clock.sleep(NOT_NOW_WAIT_S)
            return
        except Refused as fault:
            out.dequeue_packet(packet)
            out.on_script_refused(packet, fault)
            return
        crashpoint(crashpoints.SETTLE)
        if packet.effects:
            crashpoint(crashpoints.OUTBOX)
        if packet.work.acks:
            crashpoint(crashpoints.ACK)
        out.dequeue_packet(packet)
        transient = answer.first_transient_error()
        # Only acknowledgements and outbox entries wait for the replicas.
        if transient is None and (packet.work.acks or packet.work.effects):
            self._confirmed = packet.work.sequence
        if transient is not None:
            self._record_unavailable(transient)
        elif self.state in ("redis_full", "not_now"):
            self.state = "running"
            self.fault = None
        out.on_response(packet, answer)

    def _record_unavailable(self, fault: NotNow) -> None:
        if self.fault is None:
            _log.warning("redis_not_now", source=self._engine.name, code=fault.code)
        self.state = "redis_full" if isinstance(fault, Full) else "not_now"
        self.fault = fault

    async def _fetch_parked(self, settler: Settler) -> None:
        channel_key, entries = self._engine.outgoing.fetches[0]
        contents: dict[bytes, bytes | None] | RedisFault
        try:
            contents = await settler.fetch(entries)
        except (NotNow, Refused) as fault:
            contents = fault
            await self._engine.shared.clock.sleep(NOT_NOW_WAIT_S)
        out = self._engine.outgoing
        if out.fetches and out.fetches[0][0] == channel_key:  # a reload may have dropped it
            out.fetches.popleft()
        self._engine.on_fetched(channel_key, contents)


async def _wait_for(event: asyncio.Event, timeout_s: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()


def _blocked_error(source: str, attachment: Attachment, uuid: str) -> Blocked:
    if attachment.uuid == uuid:
        message = (
            f"source {source}: Redis has seen commit {attachment.sequence} of this ledger, "
            "which is not in it: it was restored from an older copy"
        )
    else:
        message = (
            f"source {source}: its stream is served by ledger {attachment.uuid}, this is {uuid}"
        )
    return Blocked(
        message, hint="'cowboy adopt' explains the consequences and takes the stream over"
    )
