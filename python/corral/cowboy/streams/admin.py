"""Redis operations for the operator's commands: add a message, and read stream statistics.

Nothing is retried here. The caller may retry, and the message id makes that safe.
"""

import contextlib
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, Final

from corral.core.errors import UnavailableError, UsageError
from corral.cowboy.config import GROUP, SourceConfig
from corral.cowboy.settings import RedisEndpoint
from corral.cowboy.streams.connection import RedisFault, Unreachable, Wire

ANSWER_TIMEOUT_S: Final = 10.0
LAG_COUNTED_MAX: Final = 100  # entries; counting them reads their content
LAG_CHECKED_MAX: Final = 10


class UncertainSendError(UnavailableError):
    """The message was possibly sent: Redis or its replicas did not confirm it."""

    code: ClassVar[str] = "send_uncertain"


@dataclass(frozen=True)
class Message:
    """An inbox message. Absent fields are not sent, and `message_id` deduplicates retries."""

    content: bytes
    message_id: str
    sender: str | None = None
    channel: str | None = None
    thread: str | None = None

    def check(self, source: SourceConfig) -> None:
        """Raise UsageError for a message that the daemon would not pass to the agent."""
        if not self.content.strip():
            raise UsageError("the content is empty", hint="the agent would never see it")
        if len(self.content) > source.content_limit_bytes:
            raise UsageError(
                f"the content has more than {source.content_limit_bytes} bytes",
                hint=f"content_max_bytes of {source.source} in sources.json",
            )
        for name, value in self.metadata():
            size = len(value.encode("utf-8", "surrogateescape"))
            if size > source.metadata_max_bytes:
                raise UsageError(
                    f"{name} has {size} bytes, more than {source.metadata_max_bytes}",
                    hint=f"metadata_max_bytes of {source.source} in sources.json",
                )
            if not value.isprintable():  # neither NUL nor a lone surrogate is
                raise UsageError(f"{name} is not plain text")

    def metadata(self) -> list[tuple[str, str]]:
        """Return the metadata fields that are set."""
        fields = (
            ("message_id", self.message_id),
            ("sender", self.sender),
            ("channel", self.channel),
            ("thread", self.thread),
        )
        return [(name, value) for name, value in fields if value is not None]


@contextlib.asynccontextmanager
async def open_wire(endpoint: RedisEndpoint) -> AsyncIterator[Wire]:
    """Open a dedicated connection for the block. Raises RedisFault if connecting fails."""
    wire = Wire.to(endpoint, ANSWER_TIMEOUT_S)
    try:
        await wire.connect()
        yield wire
    finally:
        await wire.close()


async def send(endpoint: RedisEndpoint, source: SourceConfig, message: Message) -> str:
    """Add a message to the source's inbox and return its entry id.

    Raises UsageError for an invalid message, RedisFault if it was certainly not added, and
    UncertainSendError if it may have been.
    """
    message.check(source)
    fields: list[str | bytes] = ["content", message.content]
    for pair in message.metadata():
        fields.extend(pair)
    return await add(endpoint, source, fields, message.message_id)


async def add(
    endpoint: RedisEndpoint,
    source: SourceConfig,
    fields: Sequence[str | bytes],
    message_id: str,
    repeat: str = "",
) -> str:
    """Add an entry and return its id. `repeat` is the retry hint for an uncertain outcome.

    Raises RedisFault when it was certainly not added, UncertainSendError when it may have been.
    """
    async with open_wire(endpoint) as wire:
        await wire.require_primary()
        try:
            entry_id = await wire.call("XADD", source.stream, "*", *fields)
        except Unreachable as error:
            raise uncertain_send_error(message_id, repeat) from error
        try:
            await wire.wait_for_replicas()
        except RedisFault as fault:
            advice = uncertain_send_error(message_id, repeat)
            raise UncertainSendError(
                f"message {message_id} was added, but a failover may lose it: {fault.message}",
                hint=advice.hint,
                ids=advice.ids,
            ) from fault
    return str(entry_id.decode())


def uncertain_send_error(message_id: str, repeat: str = "") -> UncertainSendError:
    again = f"repeat the same command with --message-id {message_id}: duplicates are ignored"
    return UncertainSendError(
        f"no response from Redis: message {message_id} may have been added",
        hint=repeat or again,
        ids={"message_id": message_id},
    )


async def inspect_sources(
    endpoint: RedisEndpoint, sources: Iterable[SourceConfig]
) -> list[dict[str, Any]]:
    """Read each source's stream statistics, which works without the daemon.

    A value that could not be read is None, with the reason in `refused`. `lag` counts unread
    entries, `pending` those read but not acknowledged, and `length` all that are stored.
    """
    async with open_wire(endpoint) as wire:
        return [await _inspect_source(wire, source) for source in sources]


async def _inspect_source(wire: Wire, source: SourceConfig) -> dict[str, Any]:
    inbox, inbox_groups, oldest, outbox, outbox_groups, dead = await wire.pipeline(
        [
            ("XLEN", source.stream),
            ("XINFO", "GROUPS", source.stream),
            ("XPENDING", source.stream, GROUP, "-", "+", "1"),
            ("XLEN", source.outbox),
            ("XINFO", "GROUPS", source.outbox),
            ("XLEN", source.dead_stream),
        ]
    )
    replies = (inbox, inbox_groups, oldest, outbox, outbox_groups, dead)
    group = groups_of(inbox_groups).get(GROUP, {})
    return {
        "source": source.source,
        "inbox": {
            "length": _count(inbox),
            "lag": await _lag(wire, source.stream, inbox, group),
            "pending": _count(group.get("pending")),
            "oldest_pending_idle_ms": _idle_ms(oldest),
        },
        "outbox": {
            "length": _count(outbox),
            "readers": {
                name: {
                    "lag": await _lag(wire, source.outbox, outbox, reader),
                    "pending": _count(reader.get("pending")),
                }
                for name, reader in groups_of(outbox_groups).items()
            },
        },
        "dead": _count(dead),
        "refused": list_refusals(replies),
    }


async def _lag(wire: Wire, stream: str, length: object, group: Mapping[str, Any]) -> int | None:
    """Count the unread entries. Without a group, that is all of them.

    After `XDEL`, Redis reports no lag. A few entries are then counted here, and more give None.
    """
    if not group:
        return _count(length)
    lag = _count(group.get("lag"))
    if lag == 0:
        return lag
    # Redis 7.0 loses its read counter at a restart, and then overstates the lag.
    limit = LAG_COUNTED_MAX if lag is None else min(lag, LAG_CHECKED_MAX)
    after = b"(" + group["last-delivered-id"]
    (unread,) = await wire.pipeline([("XRANGE", stream, after, "+", "COUNT", limit)])
    if isinstance(unread, list) and len(unread) < limit:
        return len(unread)
    return lag


def is_failure(reply: object) -> bool:
    """Whether a reply is an error, other than that its stream or group does not exist yet."""
    if not isinstance(reply, RedisFault):
        return False
    return "no such key" not in reply.message.lower() and reply.code != "redis_no_group"


def list_refusals(replies: Iterable[Any]) -> list[str]:
    """Return the distinct messages of the replies that are failures."""
    return sorted({reply.message for reply in replies if is_failure(reply)})


def decode_text(reply: object) -> str | None:
    return reply.decode(errors="replace") if isinstance(reply, bytes) else None


def _count(reply: object) -> int | None:
    return reply if isinstance(reply, int) else None


def _idle_ms(reply: object) -> int | None:
    """Read the first row of an `XPENDING` response: id, consumer, idle time and deliveries."""
    return _count(reply[0][2]) if isinstance(reply, list) and reply else None


def groups_of(reply: object) -> dict[str, dict[str, Any]]:
    """Groups of a stream by name; RESP2 sends each as a flat list, RESP3 as a map."""
    if not isinstance(reply, list):
        return {}
    groups = [pairs_of(item) for item in reply]
    return {fields["name"].decode("utf-8", "replace"): fields for fields in groups}


def pairs_of(item: object) -> dict[str, Any]:
    """Convert a RESP2 flat list or a RESP3 map to a dict. Anything else gives an empty dict."""
    if isinstance(item, list):
        item = dict(zip(item[::2], item[1::2], strict=True))
    if not isinstance(item, Mapping):
        return {}
    return {key.decode(): value for key, value in item.items()}
