"""Publish messages to an agent's inbox and read replies from its outbox.

The publisher adds each entry with a script that also sets a deduplication key. The key stays until
SQLite has recorded the entry, so a retry never adds it twice. Each connection takes a new fence,
and the script refuses older ones, so a delayed command from a dead connection adds nothing.

The script also stores the id of the newest entry. If Redis returns with an older id, after a
failover or a restore, the publisher sends the later entries again. cowboy deduplicates them.

The reader acknowledges an entry after committing it. An entry that is read twice is applied once.
After any failure both reconnect with backoff.
"""

import asyncio
import contextlib
import importlib.resources
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, NoReturn

from redis.exceptions import NoScriptError, RedisError, ResponseError

from corral.core import logs
from corral.core.backoff import Backoff
from corral.core.chat.grammar import summarise_prompt
from corral.core.clock import wall_ms
from corral.core.crashpoints import crashpoint
from corral.core.errors import CorralError, UnavailableError
from corral.core.redis.connection import ClusterError, ReplicaAck
from corral.core.wire import a2a, chats, costs, status_facts, waits
from corral.core.wire.commands import LEADING_SETTING_KIND
from corral.core.wire.steering import STEER_KIND
from corral.gateway import attachments, crashpoints, domain
from corral.gateway.domain import Answer, Delivery, State
from corral.gateway.redis_connection import Stream, connect, reraise_cancellation, run_command
from corral.gateway.service import Gateway

if TYPE_CHECKING:
    import redis.asyncio

GROUP: Final = "source"
CONSUMER: Final = "gateway"
BATCH: Final = 64
READ_BATCH: Final = 4  # each entry may carry 8 MiB of attachments
BLOCK_MS: Final = 5_000  # below the connection's response timeout
ROLLBACK_CHECK_S: Final = 2.0  # an idle publisher would not notice a failover otherwise
OUTCOME_MAX_CHARS: Final = 64
ROLES: Final = ("publish", "read")
# Where XREADGROUP starts.
_PENDING_ENTRIES: Final = "0"  # read earlier, but not acknowledged
_NEW_ENTRIES: Final = ">"

_log = logs.get(__name__)


class FencedError(UnavailableError):
    """A newer connection has taken over publishing for this source."""

    code = "fenced"


def _load_script(name: str) -> str:
    return importlib.resources.files("corral.gateway").joinpath("lua", f"{name}.lua").read_text()


ADD: Final = _load_script("add")
FENCE: Final = _load_script("fence")


class Relay:
    """The publisher and reader of one agent. `trouble` holds the current error code of each."""

    def __init__(self, gateway: Gateway, stream: Stream) -> None:
        self._gateway = gateway
        self._stream = stream
        self._read_count = 1
        self.trouble: dict[str, str] = dict.fromkeys(ROLES, "not_connected")
        self._backoff = {role: Backoff(0.1, 10.0) for role in ROLES}

    @property
    def agent(self) -> str:
        return self._stream.agent

    async def run(self) -> NoReturn:
        """Run until cancelled. Only `ClusterError` and unexpected errors are raised."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._run_with_retry("publish", self._publish))
            group.create_task(self._run_with_retry("read", self._read))
        raise AssertionError("the publisher and the reader never return")

    async def _run_with_retry(
        self, role: str, work: Callable[[redis.asyncio.Redis], Awaitable[NoReturn]]
    ) -> NoReturn:
        while True:
            reraise_cancellation()
            client: redis.asyncio.Redis | None = None
            try:
                client = await self._connect()
                reraise_cancellation()
                await work(client)
            except ClusterError:
                raise
            except (RedisError, OSError, CorralError) as error:
                pause_s = self._backoff[role].next_s()
                self.trouble[role] = getattr(error, "code", type(error).__name__)
                details = {"problem": str(error)} if str(error).startswith("TLS: ") else {}
                _log.warning(
                    "Redis request failed; retrying",
                    leg=role,
                    agent=self._stream.agent,
                    kind=type(error).__name__,
                    pause_s=round(pause_s, 2),
                    **details,
                )
                await asyncio.sleep(pause_s)
            finally:
                if client is not None:
                    await client.aclose()

    async def _connect(self) -> redis.asyncio.Redis:
        return await connect(self._stream)

    def _record_success(self, role: str) -> None:
        """Only completed work resets the backoff: a full Redis still accepts connections."""
        self.trouble[role] = ""
        self._backoff[role].reset()

    async def _publish(self, client: redis.asyncio.Redis) -> NoReturn:
        agent = self._stream.agent
        inbox = Inbox(client, self._stream)
        await inbox.attach(await self._gateway.unrecorded_keys(agent))
        if count := await self._gateway.requeue_lost(agent, inbox.last_id):
            _log.warning("Redis lost entries; publishing them again", agent=agent, entries=count)
        loop = asyncio.get_running_loop()
        check_at_s = loop.time() + ROLLBACK_CHECK_S
        while True:
            while taken := await self._gateway.take_deliveries(agent, BATCH):
                await self._publish_deliveries(inbox, taken)
            await inbox.delete_scheduled_keys()
            self._record_success("publish")
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(check_at_s):
                    taken = await self._gateway.wait_for_delivery(agent)
            # A delivery for any agent ends the wait, so waking must not postpone the check.
            if loop.time() >= check_at_s:
                await inbox.check_no_rollback()
                check_at_s = loop.time() + ROLLBACK_CHECK_S
            await self._publish_deliveries(inbox, taken)

    async def _publish_deliveries(self, inbox: Inbox, taken: Sequence[Delivery]) -> None:
        for delivery in taken:
            entry_id = await inbox.add(delivery)
            crashpoint(crashpoints.ADDED)
            await self._gateway.mark_published(delivery, entry_id)
            inbox.schedule_key_deletion(delivery.entry_key)
            self._record_success("publish")

    async def _read(self, client: redis.asyncio.Redis) -> NoReturn:
        """Create the group only if it is missing: a full Redis refuses XGROUP CREATE."""
        start = _PENDING_ENTRIES
        while True:
            entries = await self._read_entries(client, start)
            if not entries:
                self.trouble["read"] = ""
                if start == _NEW_ENTRIES:
                    self._record_success("read")
                start = _NEW_ENTRIES
                continue
            for outbox_id, fields in entries:
                crashpoint(crashpoints.READ)
                answer = parse_outbox_entry(self._stream.agent, outbox_id, fields)
                if answer is not None:
                    await self._gateway.apply_answer(answer)
            has_attachments = any(b"corral_attachments" in fields for _, fields in entries)
            # Attachments are large, so read one entry at a time while they come.
            self._read_count = 1 if has_attachments else READ_BATCH
            ids = [outbox_id for outbox_id, _ in entries]
            await run_command(client, "XACK", self._stream.outbox, GROUP, *ids)
            await run_command(client, "XTRIM", self._stream.outbox, "MINID", "=", _next_id(ids[-1]))
            self._record_success("read")

    async def _read_entries(
        self, client: redis.asyncio.Redis, start: str
    ) -> list[tuple[bytes, Mapping[bytes, bytes]]]:
        words = ("GROUP", GROUP, CONSUMER, "COUNT", self._read_count, "BLOCK", BLOCK_MS)
        try:
            reply = await run_command(
                client, "XREADGROUP", *words, "STREAMS", self._stream.outbox, start
            )
        except ResponseError as error:
            if not str(error).startswith("NOGROUP"):
                raise
            await self._make_group(client)
            return []
        if isinstance(reply, dict):  # RESP3
            streams = list(reply.values())
        else:
            streams = [stream for _, stream in reply or ()]
        entries = []
        for stream in streams:
            for outbox_id, fields in _unwrap_entries(stream):
                entries.append((outbox_id, fields or {}))  # a deleted entry has no fields
        return entries

    async def _make_group(self, client: redis.asyncio.Redis) -> None:
        try:
            await run_command(client, "XGROUP CREATE", self._stream.outbox, GROUP, "0", "MKSTREAM")
        except ResponseError as error:
            if not str(error).startswith("BUSYGROUP"):
                raise


class Inbox:
    """Adds entries, each once, over one connection."""

    def __init__(self, client: redis.asyncio.Redis, stream: Stream) -> None:
        self._client = client
        self._stream = stream
        self._replicas = ReplicaAck(stream.server)
        self._fence: bytes = b""
        self._add = ""
        self._recorded: list[str] = []
        self.last_id = ""  # of the newest entry that Redis has from this gateway

    async def attach(self, unrecorded: frozenset[str]) -> None:
        """Fence off older connections and delete deduplication keys not in `unrecorded`."""
        sent = self._stream.sent
        self._add = _text(await run_command(self._client, "SCRIPT LOAD", ADD))
        fence = _text(await run_command(self._client, "SCRIPT LOAD", FENCE))
        self._fence = await run_command(self._client, "EVALSHA", fence, 1, sent, wall_ms())
        fields = {_text(field) for field in await run_command(self._client, "HKEYS", sent)}
        stale = sorted(fields - unrecorded - {"fence", "last"})  # those two are not keys
        for first in range(0, len(stale), BATCH):
            await run_command(self._client, "HDEL", sent, *stale[first : first + BATCH])
        self.last_id = await self._read_last_id()

    async def _read_last_id(self) -> str:
        return _text(await run_command(self._client, "HGET", self._stream.sent, "last") or "")

    async def check_no_rollback(self) -> None:
        """Raise `UnavailableError` if Redis no longer has this connection's newest entry."""
        if await self._read_last_id() != self.last_id:
            raise UnavailableError("Redis has lost data; reconnecting")

    async def add(self, one: Delivery) -> str:
        """Add an entry at most once and return its id. Raises `FencedError`.

        The message of an already finished task is not added; the id is then empty.
        """
        old_keys = self._recorded[:BATCH]  # the script deletes them in the same round trip
        is_finished = one.kind == "message" and one.task.state in domain.ENDED
        verb = "look" if is_finished else "add"
        words: list[str | bytes | int] = [
            self._fence,
            verb,
            len(old_keys),
            *old_keys,
            one.entry_key,
        ]
        words += inbox_fields(one)
        try:
            reply = await run_command(
                self._client, "EVALSHA", self._add, 2, self._stream.inbox, self._stream.sent, *words
            )
        except NoScriptError as error:
            raise UnavailableError("Redis lost the script; reloading it") from error
        if reply[0] == b"fenced":
            raise FencedError(
                "another connection adds entries for this source",
                hint="check that no other gateway or program uses this Redis identity",
                ids={"agent": self._stream.agent},
            )
        # Also for a known entry: the attempt that added it may not have reached a replica.
        await self._replicas.wait(self._client.connection)
        del self._recorded[: len(old_keys)]
        if reply[0] == b"added":
            self.last_id = _text(reply[1])
        return _text(reply[1])

    def schedule_key_deletion(self, marker: str) -> None:
        """Schedule a recorded entry's deduplication key for deletion."""
        self._recorded.append(marker)

    async def delete_scheduled_keys(self) -> None:
        """Delete the deduplication keys of recorded entries."""
        while old_keys := self._recorded[:BATCH]:
            await run_command(self._client, "HDEL", self._stream.sent, *old_keys)
            del self._recorded[: len(old_keys)]


def inbox_fields(delivery: Delivery) -> list[str]:
    """Build an inbox entry as alternating field names and values."""
    task = delivery.task
    fields = {
        "message_id": delivery.entry_key,
        "channel": task.channel or task.context_id,
        "thread": task.task_id,
    }
    if delivery.kind == "cancel":
        fields |= {"kind": "cancel", "cancels": delivery.message_key}
    else:
        fields |= {"content": delivery.text, waits.REPORT_FIELD: "1"}
        if task.state is State.WORKING:  # it was published before
            fields["corral_resent"] = "1"
        if delivery.user:
            fields["sender"] = delivery.user
        if delivery.traceparent:
            fields["traceparent"] = delivery.traceparent
        if delivery.attachments:
            fields["corral_attachments"] = delivery.attachments.decode()
        if delivery.approval:
            fields["corral_approval"] = delivery.approval
        elif summarise_prompt(delivery.text).has_leading_setting:
            fields["kind"] = LEADING_SETTING_KIND
        if delivery.chat:
            fields["corral_chat"] = delivery.chat
            if not delivery.approval and chats.decode(delivery.chat.encode()).steer:
                fields["kind"] = STEER_KIND
    return [word for pair in fields.items() for word in pair]


def parse_outbox_entry(
    agent: str, outbox_id: bytes, fields: Mapping[bytes, bytes]
) -> Answer | None:
    """Parse an outbox entry. Return None if it does not affect a task."""
    outcome = _read_text(fields, b"outcome")
    is_held = outcome == a2a.HELD_OUTCOME
    state = State.WORKING if is_held else domain.state_for_outcome(outcome)
    if state is None or not fields:
        return None
    facts = status_facts.decode(_read_text(fields, status_facts.FACTS_FIELD.encode()))
    if state is State.REJECTED and facts.failure and facts.failure.transcriber_failed:
        state = State.FAILED
    answer = Answer(
        agent=agent,
        outbox_id=outbox_id.decode(errors="replace"),
        entry_key=_read_text(fields, b"message_id"),
        task_id=_read_text(fields, b"thread"),
        state=state,
        text=_read_text(fields, b"content"),
        cost_micros=_read_number(fields, b"corral_cost_micros") or 0,
        facts=facts.encode(),
        task_cost=costs.decode(fields.get(costs.TASK_COST_FIELD.encode())),
    )
    # Late output replies to no inbox entry.
    if _read_text(fields, b"slot") == "late" or fields.get(b"in_reply_to") == b"":
        user = _read_text(fields, b"sender")
        answer = replace(answer, late=True, user=user, channel=_read_text(fields, b"channel"))
    if is_held:
        return replace(answer, notice=a2a.HELD_OUTCOME)
    if state is State.CANCELED:
        # Without a valid count, assume that the agent has started.
        started = _read_number(fields, waits.STARTS_FIELD.encode()) != 0
        actions = _read_text(fields, waits.ACTIONS_FIELD.encode())
        answer = replace(answer, stopped=waits.Stopped(started, actions))
    if state is State.WORKING:
        return _add_progress(answer, fields)
    if state is State.INPUT_REQUIRED:
        expires_at_ms = _read_number(fields, b"corral_expires_at_ms")
        answer = replace(
            answer, approval=_read_text(fields, b"corral_approval"), expires_at_ms=expires_at_ms
        )
    is_cowboy_failure = state is State.FAILED and outcome != "failed"  # the agent did not say so
    if is_cowboy_failure or outcome == a2a.UNHEARD_OUTCOME:
        answer = replace(answer, notice=outcome[:OUTCOME_MAX_CHARS])
    attached, note = attachments.from_outbox(fields.get(b"corral_attachments", b""))
    content = "\n\n".join(part for part in (answer.text, note) if part)
    return replace(answer, text=content, attachments=attached)


def _add_progress(answer: Answer, fields: Mapping[bytes, bytes]) -> Answer:
    """A progress entry reports either a phase, or the agent's activity and output so far."""
    phase = _read_text(fields, waits.PHASE_FIELD.encode())
    if phase == waits.STARTED:
        return replace(answer, phase=phase)
    if phase:
        return replace(answer, phase=waits.parse_wait(phase).value)
    return replace(
        answer,
        approval=_read_text(fields, b"corral_withdrawn"),
        text=_read_text(fields, b"corral_activity"),
        partial=answer.text,
    )


def _read_text(fields: Mapping[bytes, bytes], name: bytes) -> str:
    return fields.get(name, b"").decode(errors="replace")


def _read_number(fields: Mapping[bytes, bytes], name: bytes) -> int | None:
    digits = fields.get(name, b"")
    fits_sqlite = len(digits) <= 18  # its integers have 64 bits
    return int(digits) if digits.isdigit() and fits_sqlite else None


def _next_id(entry_id: bytes) -> bytes:
    """Return the smallest stream id after this one. The 64-bit sequence carries into the time."""
    ms, sequence = map(int, entry_id.split(b"-"))
    carry, sequence = divmod(sequence + 1, 2**64)
    return b"%d-%d" % (ms + carry, sequence)


def _text(reply: bytes | str) -> str:
    return reply.decode() if isinstance(reply, bytes) else reply


def _unwrap_entries(entries: Any) -> list[Any]:
    """The entries of a stream; in RESP3 the library wraps them in one more list."""
    wrapped = bool(entries) and isinstance(entries[0], list)
    return list(entries[0] if wrapped else entries)
