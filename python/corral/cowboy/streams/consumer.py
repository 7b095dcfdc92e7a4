"""The Redis commands of one source: poll (XAUTOCLAIM, XREADGROUP), reply, acknowledge and trim.

A source has two connections. `Reader` may block, and `Settler` does everything else. Both present
the fence that `Settler.attach` took. The scripts reject an older fence, so delayed commands from a
dead connection have no effect.
"""

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from importlib.resources import files
from itertools import chain
from typing import Any

from corral.core.wire import attachments
from corral.cowboy.config import SourceConfig
from corral.cowboy.domain import Entry, pack_id, unpack_id
from corral.cowboy.streams.connection import (
    Full,
    NoGroup,
    NotNow,
    NotReplicated,
    RedisFault,
    Refused,
    Reply,
    ScriptGone,
    Wire,
    classify_error_text,
)

CLAIM_COUNT = 10
DRAIN_COUNT = 100
DRAIN_STEP = 4  # entries per request: their size is unknown until they arrive
BATCH_BYTES = 1024 * 1024  # a page of entries or a batch of replies ends once it has this size
SETTLE_MAX = 256  # turns per script: limited by Lua's unpack and by fairness to other clients
_PAST_ALL = f"{2**64 - 1}-0"  # not the maximum id, which Redis treats as ">"
_LUA = files("corral.cowboy.lua")
SCRIPTS = {
    name: (_LUA / f"{name}.lua").read_text()
    for name in ("attach", "claim", "oldest", "poll", "settle")
}


@dataclass(frozen=True, slots=True)
class Attachment:
    """The values of the source's keys when this connection attached."""

    fence: bytes
    uuid: str
    sequence: int
    incarnation: int  # the stream epoch
    stream_was_gone: bool
    last_outbox: bytes | None = None  # packed id of the last reply that Redis has, if recorded


@dataclass(slots=True)
class Effect:
    """One entry to add: an outbox entry (`dead` false) or a dead letter, once per `field`."""

    field: str
    dead: bool
    own_ack: bytes  # entry id to acknowledge in the same script, or empty
    strings: list[bytes | str]


@dataclass(slots=True)
class Settlement:
    """One script call: acknowledgements, entries to add and deduplication keys to delete."""

    sequence: int
    acks: list[bytes] = field(default_factory=list)
    markers: list[str] = field(default_factory=list)
    effects: list[Effect] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class Settled:
    """The script's response: a count, an id or an error for each part."""

    acked: int | RedisFault
    effects: list[tuple[bytes | RedisFault, int | RedisFault | None]]

    def first_transient_error(self) -> NotNow | None:
        """Return the first transient error in the response, or None."""
        for part in (self.acked, *chain.from_iterable(self.effects)):
            if isinstance(part, NotNow):
                return part
        return None


class Fenced(RedisFault):
    """A newer connection has taken over this source."""

    code = "redis_fenced"


class LedgerGone(RedisFault):
    """The source's ledger key is gone or names another ledger."""

    code = "redis_ledger_gone"


def parse_read(reply: Reply) -> list[Entry]:
    """Entries of an `XREADGROUP` of one stream: a RESP3 map, a RESP2 list of pairs, or nil."""
    if not reply:
        return []
    entries = next(iter(reply.values())) if isinstance(reply, Mapping) else reply[0][1]
    return flat_entries(entries)


def flat_entries(reply: Sequence[Any]) -> list[Entry]:
    """Entries from `[[id, [field, value, …] or nil], …]`."""
    return [
        Entry(pack_id(key), None if flat is None else dict(zip(flat[::2], flat[1::2], strict=True)))
        for key, flat, *_ in reply
    ]


@dataclass(frozen=True, slots=True)
class Claimed:
    """An `XAUTOCLAIM` response: the next cursor, the entries, and the ids of deleted entries."""

    cursor: bytes
    entries: list[Entry]
    deleted: list[bytes]


def parse_claim(reply: Reply) -> Claimed:
    """Parse `XAUTOCLAIM`. Redis 7 returns three elements; 6.2 two, with nil for deleted entries."""
    entries = [item for item in reply[1] if item is not None]
    deleted = reply[2] if len(reply) > 2 else []
    return Claimed(reply[0], flat_entries(entries), [pack_id(item) for item in deleted])


class _Scripts:
    """Runs Lua scripts on one connection, loading each when the server does not have it."""

    def __init__(self, wire: Wire) -> None:
        self._wire = wire
        self._shas: dict[str, bytes] = {}

    async def run(self, name: str, keys: Sequence[str], *args: Any) -> Reply:
        if name in self._shas:
            with suppress(ScriptGone):
                return await self._wire.call("EVALSHA", self._shas[name], len(keys), *keys, *args)
        self._shas[name] = await self._wire.call("SCRIPT", "LOAD", SCRIPTS[name])
        return await self._wire.call("EVALSHA", self._shas[name], len(keys), *keys, *args)


class Reader:
    """The connection that reads the inbox; it may block."""

    def __init__(self, wire: Wire, config: SourceConfig, fence: bytes) -> None:
        self._wire = wire
        self._config = config
        self._fence = fence
        self._scripts = _Scripts(wire)
        self._claim_count = CLAIM_COUNT
        self.cursor = b"0-0"
        self.read_bytes = 0  # of the last poll or page
        self.full = False  # at the last poll, Redis had reached maxmemory

    async def pending(self, after: bytes) -> list[Entry]:
        """Return a page of this consumer's pending list after this packed id."""
        config = self._config
        page: list[Entry] = []
        self.read_bytes = 0
        while len(page) < DRAIN_COUNT and self.read_bytes < BATCH_BYTES:
            count = min(DRAIN_STEP, DRAIN_COUNT - len(page)) if page else 1
            reply = await self._wire.call(
                "XREADGROUP",
                "GROUP",
                config.group,
                config.consumer,
                "COUNT",
                count,
                "STREAMS",
                config.stream,
                unpack_id(page[-1].entry if page else after),
            )
            entries = parse_read(reply)
            page += entries
            self._measure(page)
            if len(entries) < count:
                break
        return page

    async def poll(self, count: int, *, claim: bool = True) -> tuple[Claimed, list[Entry]]:
        """Reclaim, then read up to `count` new entries. The cursor advances only on a response."""
        config = self._config
        args = (
            self._fence,
            config.group,
            config.consumer,
            config.reclaim_idle_ms,
            self.cursor,
            self._claim_count if claim else 0,
            count,
        )
        reply = await self._scripts.run("poll", (config.fence_key, config.stream), *args)
        if reply[0] == b"fenced":
            raise Fenced("another connection has taken over this source")
        if reply[0] == b"gone":
            raise LedgerGone("the source's keys are gone: Redis was emptied")
        claimed = parse_claim(reply[1:4])
        raw_entries = reply[4]
        if claimed.entries or raw_entries:
            # Never start work on an entry that a failover could still remove.
            await self._wire.wait_for_replicas()
        self.cursor = claimed.cursor
        self.full = bool(reply[5])
        new = flat_entries(raw_entries)
        self._measure(claimed.entries + new)
        return claimed, new

    def _measure(self, entries: Sequence[Entry]) -> None:
        """Record a read's size. After a very large entry, reclaim entries one at a time."""
        sizes = [entry.size for entry in entries]
        self.read_bytes = sum(sizes)
        if max(sizes, default=0) >= BATCH_BYTES:
            self._claim_count = 1

    async def wait(self, after: bytes | None) -> bool:
        """Block until an entry above this packed id exists (None: until one is added).

        Returns False after `block_ms` without one. It consumes nothing; only `poll` does.
        """
        config = self._config
        start = b"$" if after is None else unpack_id(after)
        reply = await self._wire.call(
            "XREAD", "COUNT", 1, "BLOCK", config.block_ms, "STREAMS", config.stream, start
        )
        return bool(reply)

    async def first_after(self, after: bytes) -> bytes | None:
        """Return the packed id of the next entry in the stream, regardless of delivery."""
        start = "(" + unpack_id(after).decode()
        reply = await self._wire.call("XRANGE", self._config.stream, start, "+", "COUNT", 1)
        return pack_id(reply[0][0]) if reply else None


class Settler:
    """The non-blocking connection: it attaches, replies, acknowledges, fetches and trims."""

    def __init__(self, wire: Wire, config: SourceConfig) -> None:
        self._wire = wire
        self._config = config
        self._scripts = _Scripts(wire)
        self._fence = b""

    async def attach(self, uuid: str, sequence: int, *, take_over: bool) -> Attachment:
        """Read the ledger key, acquire a fence, and create the group if needed.

        If the source belongs to another ledger or a newer copy of this one, the fence is empty and
        nothing changes, unless `take_over` is set.
        """
        config = self._config
        now_us = time.time_ns() // 1000
        keys = (config.fence_key, config.ledger_key)
        reply = await self._scripts.run("attach", keys, now_us, uuid, sequence, int(take_over))
        self._fence = reply[0]
        owner, stored_sequence, epoch = (part.decode() for part in reply[1:4])
        stream_was_gone = False
        if self._fence:
            stream_was_gone = await self._ensure_group()
        await self._wire.wait_for_replicas()  # covers everything that earlier connections wrote
        return Attachment(
            fence=self._fence,
            uuid=owner,
            sequence=int(stored_sequence or 0),
            incarnation=int(epoch or 0),
            stream_was_gone=stream_was_gone,
            last_outbox=pack_id(reply[4]) if reply[4] else None,
        )

    async def _ensure_group(self) -> bool:
        """Create the group at the stream's start if needed.

        Return whether the stream was missing.
        """
        create = ("XGROUP", "CREATE", self._config.stream, self._config.group, "0")
        (reply,) = await self._wire.pipeline([create])
        if not isinstance(reply, RedisFault) or "BUSYGROUP" in str(reply):
            return False
        if isinstance(reply, Full) and await self._has_group():
            return False
        if "requires the key to exist" not in str(reply):
            raise reply
        # The first attempt omits MKSTREAM, to learn whether the stream is missing.
        (reply,) = await self._wire.pipeline([(*create, "MKSTREAM")])
        if isinstance(reply, RedisFault) and "BUSYGROUP" not in str(reply):
            raise reply
        return True

    async def _has_group(self) -> bool:
        """Check by an empty read: a full Redis rejects `XGROUP CREATE` even if the group exists."""
        config = self._config
        read = ("XREADGROUP", "GROUP", config.group, config.consumer, "STREAMS", config.stream)
        try:
            await self._wire.call(*read, _PAST_ALL)
        except NoGroup:
            return False
        return True

    async def claim_ledger(
        self,
        expected: str,
        uuid: str,
        sequence: int,
        incarnation: int,
        last_outbox: bytes | None = None,
    ) -> None:
        """Record this ledger as the owner. Raises `LedgerGone` if the owner is not `expected`."""
        keys = (self._config.fence_key, self._config.ledger_key)
        args = [self._fence, expected, uuid, sequence, incarnation]
        if last_outbox is not None:
            args.append(unpack_id(last_outbox))
        answer = await self._scripts.run("claim", keys, *args)
        if answer == b"fenced":
            raise Fenced("another connection has taken over this source")
        if answer != b"ok":
            raise LedgerGone("the ledger key changed meanwhile")
        await self._wire.wait_for_replicas()

    async def settle(self, uuid: str, work: Settlement) -> Settled:
        """Send one batch of replies and acknowledgements.

        Raises `Fenced`, `LedgerGone` or another `RedisFault`.
        """
        config = self._config
        keys = (
            config.fence_key,
            config.ledger_key,
            config.stream,
            config.replies_key,
            config.outbox,
            config.dead_stream,
        )
        # The script reads one flat list, so each group of arguments starts with its length.
        args: list[Any] = [self._fence, uuid, work.sequence, config.group]
        args += [len(work.acks), *work.acks, len(work.markers), *work.markers]
        args += [len(work.effects), *[effect.field for effect in work.effects]]
        for effect in work.effects:
            args += ("d" if effect.dead else "o", effect.own_ack, len(effect.strings))
            args += effect.strings
        reply = await self._scripts.run("settle", keys, *args)
        if reply[0] == b"fenced":
            raise Fenced("another connection has taken over this source")
        if reply[0] == b"ledger":
            raise LedgerGone("the ledger key is gone or names another ledger")
        if work.acks or work.effects:
            try:
                await self._wire.wait_for_replicas()
            except (NotNow, Refused) as fault:  # the script ran, so this is not a refusal of it
                raise NotReplicated(fault.message, hint=fault.hint) from fault
        # After the XACK count, each effect has two items: its id, and the count of its own XACK.
        effects = [
            (_parse_id(added), None if own_ack == b"" else _parse_count(own_ack))
            for added, own_ack in zip(reply[2::2], reply[3::2], strict=True)
        ]
        return Settled(_parse_count(reply[1]), effects)

    async def deduplication_keys(self) -> list[str]:
        """Return the deduplication keys: of writes in flight, or left by a crash after a commit."""
        reply = await self._wire.call("HKEYS", self._config.replies_key)
        return [item.decode(errors="replace") for item in reply]

    async def fetch(self, entries: Sequence[bytes]) -> dict[bytes, bytes | None]:
        """Fetch the content of entries by id. A missing entry or content gives None."""
        contents: dict[bytes, bytes | None] = {}
        for entry in entries:  # one at a time, because each comes with its attachments
            key = unpack_id(entry)
            reply = await self._wire.call("XRANGE", self._config.stream, key, key)
            page = flat_entries(reply or [])
            fields = page[0].fields if page else None
            if not fields:
                contents[entry] = None
            elif attachments.FIELD.encode() in fields:  # a message may have only files
                contents[entry] = fields.get(b"content", b"")
            else:
                contents[entry] = fields.get(b"content")
        return contents

    async def first_ids(self) -> list[bytes | None]:
        """Return the packed ids of the first inbox entry and the first outbox entry."""
        streams = (self._config.stream, self._config.outbox)
        pages = await self._wire.pipeline([("XRANGE", s, "-", "+", "COUNT", 1) for s in streams])
        for page in pages:
            if isinstance(page, NotNow):
                raise page
        return [pack_id(page[0][0]) if isinstance(page, list) and page else None for page in pages]

    async def oldest_entries(
        self, upto: bytes, count: int, max_bytes: int
    ) -> tuple[int, list[bytes]]:
        """Return the total size and the packed ids of the oldest inbox entries."""
        keys = (self._config.stream,)
        size, ids = await self._scripts.run("oldest", keys, unpack_id(upto), count, max_bytes)
        return size, [pack_id(item) for item in ids]

    async def has_room(self, size_bytes: int) -> bool:
        """Whether Redis accepts a write of this size. Stores nothing: the key never exists."""
        try:
            await self._wire.call("SET", f"{self._config.fence_key}:probe", bytes(size_bytes), "XX")
        except Full:
            return False
        return True

    async def trim(self, keep_from: bytes) -> int:
        """Delete inbox entries below this packed id, and return their number."""
        return int(
            await self._wire.call("XTRIM", self._config.stream, "MINID", unpack_id(keep_from))
        )


def _parse_id(item: Reply) -> bytes | RedisFault:
    """The script returns an error in place of an id as "!" and its text."""
    text: bytes = item
    if text[:1] == b"!":
        return classify_error_text(text[1:].decode(errors="replace"))
    return text


def _parse_count(item: Reply) -> int | RedisFault:
    """Parse an `XACK` response. Only an integer counts as an acknowledgement."""
    if isinstance(item, int):
        return item
    if isinstance(item, bytes) and item[:1] == b"!":
        return classify_error_text(item[1:].decode(errors="replace"))
    return classify_error_text(f"XACK returned {type(item).__name__}, not a count")
