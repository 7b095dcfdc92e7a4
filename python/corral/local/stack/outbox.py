"""Follow a source's outbox, and print its replies."""

import time
from collections import deque
from contextlib import suppress
from typing import Any, Protocol

import redis

from corral.local.servers import wait
from corral.local.servers.redis import Login
from corral.local.servers.redis_client import Address, client, command

READ_BLOCK_MS = 250
READ_COUNT = 50
RETRY_S = 0.03
READER_GROUP = "source"
SHOWN_MAX_CHARS = 120

LOST = (redis.ConnectionError, redis.TimeoutError, OSError)


class Place(Protocol):
    """A Redis address, and the senders' logins for it."""

    @property
    def redis_socket(self) -> Address: ...

    def source_login(self, agent: str, source: str) -> Login: ...


class OutboxReader:
    """Reads one source's outbox in its own group, prints every entry, then acknowledges it."""

    def __init__(
        self, place: Place, agent: str, source: str, *, protocol: int = 3, trim: bool = False
    ) -> None:
        self.source = source
        self.outbox = f"{agent}:{source}:outbox"
        self.trim = trim
        login = place.source_login(agent, source)
        self._stopped = False
        self._shown: deque[str] = deque(maxlen=READ_COUNT)  # a lost XACK repeats one batch
        self._client = client(place.redis_socket, login.username, login.password, protocol=protocol)

    def stop(self) -> None:
        """Make `run` return soon, even if a cancellation is swallowed."""
        self._stopped = True

    async def run(self) -> None:
        """Read until stopped. After a lost connection, resume with the unacknowledged entries."""
        try:
            while not self._stopped:
                try:
                    await self._create_group()
                    await self._follow()
                except (*LOST, redis.ResponseError):
                    with suppress(*LOST):
                        await self._client.aclose()
                    await wait.at(time.monotonic() + RETRY_S)
        finally:
            with suppress(*LOST):
                await self._client.aclose()

    async def _create_group(self) -> None:
        try:
            await command(
                self._client, "XGROUP", "CREATE", self.outbox, READER_GROUP, "0", "MKSTREAM"
            )
        except redis.ResponseError as error:
            if "BUSYGROUP" not in str(error):
                raise

    async def _follow(self) -> None:
        position = "0"  # first the unacknowledged entries, and then ">" for new ones
        while not self._stopped:
            entries = await self._read(position)
            if not entries:
                position = ">"
                continue
            for outbox_id, fields in entries:
                if fields:
                    self._record(outbox_id, fields)
            entry_ids = [outbox_id for outbox_id, _ in entries]
            last = entry_ids[-1]
            await command(self._client, "XACK", self.outbox, READER_GROUP, *entry_ids)
            if self.trim:
                # MINID keeps the id that it names, so name the one after the last entry.
                ms, _, seq = last.partition("-")
                await command(self._client, "XTRIM", self.outbox, "MINID", f"{ms}-{int(seq) + 1}")
            if position != ">":
                position = last

    async def _read(self, position: str) -> list[tuple[str, dict[bytes, bytes]]]:
        arguments = ["GROUP", READER_GROUP, "reader", "COUNT", str(READ_COUNT)]
        if position == ">":
            arguments += ["BLOCK", str(READ_BLOCK_MS)]
        answer: Any = await command(
            self._client, "XREADGROUP", *arguments, "STREAMS", self.outbox, position
        )
        return entries_of(answer)

    def _record(self, outbox_id: str, fields: dict[bytes, bytes]) -> None:
        if outbox_id in self._shown:
            return
        self._shown.append(outbox_id)

        def read(name: bytes) -> str:
            return fields.get(name, b"").decode(errors="backslashreplace")

        content = read(b"content")[:SHOWN_MAX_CHARS]
        print(f"{self.source}: {read(b'outcome')} ({read(b'turn_id')}): {content!r}", flush=True)


def _is_entry_list(row: object) -> bool:
    """An entry may be a list too, but it begins with its id."""
    if not isinstance(row, list):
        return False
    return not row or not isinstance(row[0], bytes)


def entries_of(answer: Any) -> list[tuple[str, dict[bytes, bytes]]]:
    """The entries of an `XREADGROUP` of one stream, in the reply shape of either protocol."""
    if not answer:
        return []
    if isinstance(answer, dict):  # RESP3
        rows = next(iter(answer.values()))
        if rows and _is_entry_list(rows[0]):
            rows = rows[0]  # the client wraps RESP3's list of entries once more
    else:
        rows = answer[0][1]
    entries: list[tuple[str, dict[bytes, bytes]]] = []
    for entry_id, fields in rows:
        pairs = fields or {}
        if isinstance(pairs, list):
            pairs = dict(zip(pairs[::2], pairs[1::2], strict=True))
        entries.append((bytes(entry_id).decode("ascii"), pairs))
    return entries
