"""The endpoint through which a listing has the names of its rooms copied into the ledger.

It needs no token. It takes only the ids of stored jobs, schedules, offers and webhooks. Its
response is empty: the listing reads the names from the ledger, where they also outlast an outage.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from typing import Any, Final

from aiohttp import web

from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.operators.room_names import REFRESH_WAIT_S, SQL
from corral.bridge.matrix.directory import MAX_AGE_S, Room, RoomDirectory
from corral.bridge.matrix.fields import as_id, as_list
from corral.bridge.ports import Limited, Problem
from corral.core.http.server import BodyReader, HttpLimits
from corral.core.shapes import parse_object

BODY_MAX_BYTES: Final = 128 * 1024  # enough for the longest listing
CONCURRENCY: Final = 4  # rooms that are read at once
REFRESH_MAX_S: Final = 30.0  # a refresh outlasts the listing's wait, so the next one has more names
DIRECT_CHAT: Final = "Direct chat"


class NameRefresh:
    """`is_active` tells whether this process accepts transactions, and so sees a rename."""

    def __init__(
        self,
        ledger: Ledger,
        directory: RoomDirectory,
        ghosts: list[str],
        is_active: Callable[[], bool],
    ) -> None:
        self._ledger = ledger
        self._directory = directory
        self._ghosts = ghosts
        self._is_active = is_active
        self._bodies = BodyReader(BODY_MAX_BYTES, HttpLimits())
        self._refreshing = asyncio.Lock()

    async def handle(self, request: web.Request) -> web.Response:
        async with self._bodies.read(request) as body:
            ids = [item for item in as_list(parse_object(body).get("ids")) if as_id(item)]
        with contextlib.suppress(TimeoutError):
            # Waiting for the lock ends with the listing's own wait, so requests do not pile up.
            async with asyncio.timeout(REFRESH_WAIT_S) as limit, self._refreshing:
                limit.reschedule(asyncio.get_running_loop().time() + REFRESH_MAX_S)
                rooms = iter(await self._ledger.fetch(SQL["rooms"], ids, self._ghosts))
                await asyncio.gather(*(self._refresh_rooms(rooms) for _ in range(CONCURRENCY)))
        return web.json_response({})

    async def _refresh_rooms(self, rooms: Iterator[Any]) -> None:
        """A room that cannot be read keeps its stored name."""
        for room in rooms:
            name = await self._find_name(room["ghost"], room["room_id"])
            if isinstance(name, Limited):
                return
            if isinstance(name, str) and name != room["recent_name"]:
                await self._ledger.execute(SQL["store"], room["room_id"], name or None)

    async def _find_name(self, ghost: str, room_id: str) -> str | Problem:
        """Return an empty string if the room has none."""
        max_age_s = MAX_AGE_S if self._is_active() else 0.0
        name = await self._directory.names.get(ghost, room_id, max_age_s)
        if name != "":
            return name
        room = await self._directory.get(room_id, max_age_s)
        if not isinstance(room, Room):
            return room
        return "" if room.direct_since_ms is None else DIRECT_CHAT
