"""Read an entry's state from Redis, for `cowboy explain` and `cowboy resubmit`."""

from collections.abc import Mapping
from typing import Any, Final

from corral.cowboy.config import GROUP, OUTBOX_GROUP, SourceConfig
from corral.cowboy.domain import pack_id
from corral.cowboy.explain.facts import Delivery, Evidence, Fields, Pending, Queued, Seen
from corral.cowboy.streams.admin import decode_text, groups_of, is_failure, list_refusals, pairs_of
from corral.cowboy.streams.connection import RedisFault, Wire

SEARCH_PAGE: Final = 50  # entries per request: each may hold a whole reply
SEARCH_MAX: Final = 5_000  # entries searched per lookup
DEAD_MAX: Final = 1_000  # dead letters, newest first


async def gather(
    wire: Wire, source: SourceConfig, entry: str, outbox_id: str | None = None
) -> Evidence:
    """Read everything that a source's streams hold about an entry. Raises `Unreachable`.

    `outbox_id` is the reply's id in the ledger. It is found even beyond the search limit.
    """
    stream = source.stream
    entries, info, groups, pending, outbox_groups, outbox = await wire.pipeline(
        [
            ("XRANGE", stream, entry, entry),
            ("XINFO", "STREAM", stream),
            ("XINFO", "GROUPS", stream),
            ("XPENDING", stream, GROUP, entry, entry, "1"),
            ("XINFO", "GROUPS", source.outbox),
            ("XINFO", "STREAM", source.outbox),
        ]
    )
    replies = (entries, info, groups, pending, outbox_groups, outbox)
    readers = groups_of(outbox_groups)
    reader = readers.get(OUTBOX_GROUP)
    answers, searched_all = await _read_replies(wire, source, entry, reader)
    if outbox_id is not None and all(answer.outbox_id != outbox_id for answer in answers):
        (page,) = await wire.pipeline([("XRANGE", source.outbox, outbox_id, outbox_id)])
        if recorded := _fields(page):
            answers.append(await _read_outbox_entry(wire, source, outbox_id, recorded, reader))
    dead_id, dead = await _dead_letter(wire, source, entry)
    fields = _fields(entries)
    group = groups_of(groups).get(GROUP)
    seen = Seen(
        present=None if is_failure(entries) else bool(fields),
        last_id=decode_text(pairs_of(info).get("last-generated-id")),
        last_delivered=decode_text(group.get("last-delivered-id")) if group else None,
        pending=_parse_pending(pending),
        answers=tuple(answers),
        searched_all=searched_all,
        dead=(dead_id,) if dead_id else (),
        refused=tuple(list_refusals(replies)),
        trimmed_upto=_trimmed_upto(pairs_of(outbox)),
    )
    return Evidence(seen, fields, dead, await _find_resubmission(wire, source, entry))


def _trimmed_upto(info: Mapping[str, Any]) -> str | None:
    """Derive `Seen.trimmed_upto` from `XINFO STREAM`, which is empty for a missing stream."""
    whole = info.get("entries-added") == info.get("length")
    return "0-0" if whole else decode_text(info["last-generated-id"])


def _fields(reply: Any) -> Fields | None:
    """Return the fields of the first entry in an `XRANGE` response, if there is one."""
    if isinstance(reply, RedisFault) or not reply:
        return None
    _, values = reply[0]
    return _pair_up(values)


def _pair_up(values: list[bytes]) -> Fields:
    """Redis lists an entry's names and values alternately."""
    return dict(zip(values[::2], values[1::2], strict=True))


def _parse_pending(reply: Any) -> Pending | None:
    if isinstance(reply, RedisFault) or not reply:
        return None
    _, consumer, idle_ms, deliveries = reply[0]
    return Pending(consumer.decode(errors="replace"), int(idle_ms), int(deliveries))


async def _read_replies(
    wire: Wire, source: SourceConfig, entry: str, reader: Mapping[str, Any] | None
) -> tuple[list[Queued], bool]:
    """Return the outbox entries for an inbox entry, and whether the search was complete."""
    # An id begins with its time, and no reply is older than its message.
    start = entry.partition("-")[0] + "-0"
    answers: list[Queued] = []
    for _ in range(0, SEARCH_MAX, SEARCH_PAGE):
        (page,) = await wire.pipeline([("XRANGE", source.outbox, start, "+", "COUNT", SEARCH_PAGE)])
        if isinstance(page, RedisFault):
            return answers, not is_failure(page)
        for outbox_id, values in page:
            fields = _pair_up(values)
            if fields.get(b"in_reply_to") == entry.encode() and fields.get(b"slot") != b"progress":
                answers.append(
                    await _read_outbox_entry(wire, source, outbox_id.decode(), fields, reader)
                )
        if len(page) < SEARCH_PAGE:
            return answers, True
        last_id, _ = page[-1]
        start = "(" + last_id.decode()
    return answers, False


async def _read_outbox_entry(
    wire: Wire,
    source: SourceConfig,
    outbox_id: str,
    fields: Fields,
    reader: Mapping[str, Any] | None,
) -> Queued:
    if reader is None:
        delivery = Delivery.NO_READER
    elif pack_id(outbox_id.encode()) > pack_id(reader["last-delivered-id"]):
        delivery = Delivery.UNREAD
    else:
        asked = ("XPENDING", source.outbox, OUTBOX_GROUP, outbox_id, outbox_id, "1")
        (pending,) = await wire.pipeline([asked])
        waits = not isinstance(pending, RedisFault) and bool(pending)
        delivery = Delivery.READ if waits else Delivery.ACKNOWLEDGED
    outcome = fields.get(b"outcome", b"").decode()
    slot = fields.get(b"slot", b"").decode()
    return Queued(outbox_id, outcome, slot, delivery)


async def _dead_letter(
    wire: Wire, source: SourceConfig, entry: str
) -> tuple[str | None, Fields | None]:
    """Return the id and the fields of the entry's newest dead letter, if one is found."""
    (reply,) = await wire.pipeline(
        [("XREVRANGE", source.dead_stream, "+", entry, "COUNT", DEAD_MAX)]
    )
    if isinstance(reply, RedisFault):
        return None, None
    for dead_id, values in reply:
        fields = _pair_up(values)
        if fields.get(b"entry") == entry.encode():
            return dead_id.decode(), fields
    return None, None


async def _find_resubmission(wire: Wire, source: SourceConfig, entry: str) -> str | None:
    """Return the id of this entry's resubmission, if it is still in the inbox."""
    start = "(" + entry
    for _ in range(0, SEARCH_MAX, SEARCH_PAGE):
        (page,) = await wire.pipeline([("XRANGE", source.stream, start, "+", "COUNT", SEARCH_PAGE)])
        if isinstance(page, RedisFault):
            return None
        for entry_id, values in page:
            if _pair_up(values).get(b"resubmit_of") == entry.encode():
                return str(entry_id.decode())
        if len(page) < SEARCH_PAGE:
            return None
        last_id, _ = page[-1]
        start = "(" + last_id.decode()
    return None
