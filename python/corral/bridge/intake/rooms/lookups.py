"""Homeserver lookups during intake, and what happens when they fail.

While the homeserver is unavailable the transaction fails, so that it is delivered again. A single
room that keeps failing must not block all others: after a few attempts, intake goes on without it.
"""

import asyncio
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final

from mautrix.api import Path

from corral.bridge.ledger.transactions.conversations import Conversations
from corral.bridge.matrix.client import MatrixRooms
from corral.bridge.matrix.directory import CHAT_WITH, DECLARED_CHAT, Room, RoomDirectory
from corral.bridge.matrix.fields import as_dict, as_id, as_list, has_relation, is_event_of
from corral.bridge.ports import AuthFailed, Forbidden, Limited, Problem, TooLarge, Unreachable
from corral.core import logs
from corral.core.errors import UnavailableError

TIMEOUT_S: Final = 10.0
ATTEMPTS_MAX: Final = 3
THREAD_EVENTS_MAX: Final = 50

_log = logs.get(__name__)


class Lookups:
    """Methods raise `UnavailableError` when the transaction should be retried."""

    def __init__(self, client: MatrixRooms, directory: RoomDirectory, store: Conversations) -> None:
        self.directory = directory
        self._client = client
        self._store = store
        self._failures: defaultdict[tuple[str, str], int] = defaultdict(int)
        self._skipped: set[tuple[str, str]] = set()

    def for_transaction(self) -> Lookups:
        """Return lookups that share the failure counts, and have not given up on any room."""
        scoped = Lookups(self._client, self.directory, self._store)
        scoped._failures = self._failures
        return scoped

    async def room(self, room_id: str) -> Room:
        room = await self._fetch(room_id, "state", lambda: self.directory.get(room_id))
        return room or Room(known=False)

    async def predecessor(self, ghost: str, room_id: str) -> str | None:
        return await self._fetch(
            room_id, "predecessor", lambda: self.directory.predecessor(ghost, room_id)
        )

    async def is_declared_chat(self, ghost: str, room_id: str) -> bool:
        """Whether `create-users` made the room."""
        request = partial(self._client.state, ghost, room_id, "m.room.create")
        return DECLARED_CHAT in (await self._fetch(room_id, "create", request) or {})

    async def read_chat_opener(self, ghost: str, room_id: str) -> tuple[object, object]:
        """Return the account that opened this direct chat and the person it invited, if one did."""
        request = partial(self._client.state, ghost, room_id, "m.room.create")
        opened = as_dict(await self._fetch(room_id, "create", request), CHAT_WITH)
        return opened.get("account"), opened.get("person")

    async def event(self, ghost: str, room_id: str, event_id: str) -> dict[str, Any]:
        """Return an event; empty if the ghost cannot read it."""
        request = partial(self._client.event, ghost, room_id, event_id)
        return await self._fetch(room_id, "event", request, event_id) or {}

    async def edits(self, ghost: str, room_id: str, event: dict[str, Any]) -> list[dict[str, Any]]:
        """Return the events that claim to be its sender's edits. Not every server bundles one."""
        bundled = as_dict(event, "unsigned", "m.relations", "m.replace")
        if as_id(bundled.get("event_id")) and bundled.get("sender") == event.get("sender"):
            return [bundled]
        request = partial(self._client.edits, ghost, room_id, event["event_id"])
        edits = await self._fetch_optional(room_id, "edits", request) or []
        return [edit for edit in edits if edit["sender"] == event.get("sender")]

    async def context(
        self, ghost: str, room_id: str, event_id: str, types: Sequence[str], limit: int = 0
    ) -> dict[str, Any]:
        request = partial(self._client.context, ghost, room_id, event_id, types, limit)
        return await self._fetch_optional(room_id, "context", request) or {}

    async def thread(
        self, ghost: str, room_id: str, root: str, event_id: str
    ) -> list[dict[str, Any]]:
        """Return a thread's latest events. Without `/relations`, search those before `event_id`."""
        path = Path.v1.rooms[room_id].relations[root]["m.thread"]
        query = {"dir": "b", "limit": str(THREAD_EVENTS_MAX)}
        request = partial(self._client.get, ghost, path, query)
        page = await self._fetch_optional(room_id, "thread", request)
        if page is None:
            types = ("m.room.message", "m.room.encrypted")
            page = await self.context(ghost, room_id, event_id, types, THREAD_EVENTS_MAX)
        events = as_list(page.get("chunk", page.get("events_before")))
        return [
            event
            for event in events
            if is_event_of(event, room_id) and has_relation(event, "m.thread", root)
        ]

    async def members(self, ghost: str, room_id: str) -> list[dict[str, Any]]:
        request = partial(self._client.member_events, ghost, room_id)
        return await self._fetch(room_id, "members", request) or []

    async def time_zone(self, ghost: str, user: str) -> str | None:
        """Read the zone in the user's profile, once per transaction."""
        # `_skipped` also records the profiles that this transaction has read.
        max_age_s = math.inf if (user, "time_zone") in self._skipped else 0.0
        self._skipped.add((user, "time_zone"))
        return await self.directory.time_zone(ghost, user, max_age_s)

    async def decrypt(self, ghost: str, event: dict[str, Any]) -> dict[str, Any]:
        request = partial(self._client.decrypt, ghost, event)
        return await self._fetch_optional(event["room_id"], "decrypt", request) or event

    async def _fetch_optional[T](
        self, room_id: str, kind: str, request: Callable[[], Awaitable[T | Problem]]
    ) -> T | None:
        """Make a request that some servers always fail, so the transaction is not retried."""
        if (room_id, kind) in self._skipped:
            return None
        result = await _call_with_timeout(request())
        if isinstance(result, Unreachable | Limited | AuthFailed):
            self._skipped.add((room_id, kind))
            _log.warning("optional lookup failed", kind=kind, room_id=room_id)
        return None if isinstance(result, Problem) else result

    async def _fetch[T](
        self, room_id: str, kind: str, request: Callable[[], Awaitable[T | Problem]], key: str = ""
    ) -> T | None:
        """Return the result, or None if the lookup is refused or given up.

        Failures are counted by room, `kind` and `key`. Giving up skips the room's further lookups
        of that `kind` in this transaction.
        """
        # One timeout for each event would outlast the homeserver's own timeout on every delivery.
        if (room_id, kind) in self._skipped:
            return None
        lookup = kind + key
        result = await _call_with_timeout(request())
        if not isinstance(result, Unreachable | Limited | AuthFailed):
            self._failures.pop((room_id, lookup), None)
            return None if isinstance(result, Forbidden | TooLarge) else result
        if await self._store.knows_room(room_id):
            # An attempt counts only if the homeserver responds to other requests.
            whoami = await _call_with_timeout(self._client.whoami())
            if isinstance(whoami, str | Forbidden):
                self._failures[room_id, lookup] += 1
            if self._failures[room_id, lookup] <= ATTEMPTS_MAX:
                raise UnavailableError(
                    "could not read the room from the homeserver",
                    hint="run a2a-bridge doctor",
                    ids={"room_id": room_id},
                )
        self._skipped.add((room_id, kind))
        _log.warning("could not read the room; only mentions reach agents", room_id=room_id)
        return None


async def _call_with_timeout[T](request: Awaitable[T]) -> T | Unreachable:
    try:
        async with asyncio.timeout(TIMEOUT_S):
            return await request
    except TimeoutError:
        return Unreachable("timeout")
    except Exception as error:  # counts as a failed attempt, so that the retries end
        _log.error("internal error", **logs.fault(error))
        return Unreachable("fault")
