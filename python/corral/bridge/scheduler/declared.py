"""Make the ledger's declared schedules match the settings."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from corral.bridge import periodic
from corral.bridge.chat import projects
from corral.bridge.config.schedule_settings import ScheduleSettings
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.operators.admin import OPERATOR
from corral.bridge.ledger.schedules import store
from corral.bridge.ledger.schedules.schedule import ScheduleState, Source, StopReason
from corral.bridge.ledger.schedules.store import SQL
from corral.bridge.ports import Forbidden, Problem
from corral.core import logs
from corral.core.backoff import Backoff
from corral.core.ids import digest
from corral.core.text import storable
from corral.core.times.recurrence import parse_whole

_log = logs.get("bridge.schedules")


@dataclass(frozen=True)
class DeclaredSchedules:
    """`resolve` gets an agent, a room's address and its last id, and returns its current id."""

    ledger: Ledger
    declared: Mapping[str, ScheduleSettings]
    time_zone: str
    resolve: Callable[[str, str, str], Awaitable[str | Problem]]
    # Set after the first pass, so that a schedule which was removed or changed does not run again.
    current: asyncio.Event = field(default_factory=asyncio.Event)

    async def run(self, active: asyncio.Event) -> None:
        """Store each schedule once its agent is in its room, and end those no longer declared."""
        await active.wait()
        waiting = list(self.declared)

        async def store_waiting() -> bool:
            await self._end_undeclared()
            waiting[:] = [name for name in waiting if not await self._store(name)]
            self.current.set()
            return not waiting

        await periodic.retry(store_waiting, Backoff(0.2, 30.0))

    async def _end_undeclared(self) -> None:
        async with self.ledger.connection() as connection, connection.transaction():
            rows = await connection.fetch(SQL["undeclared"], list(self.declared))
            names = [row["schedule_id"] for row in rows]
            await store.end_schedules(connection, names, StopReason.UNDECLARED, OPERATOR)

    async def _store(self, name: str) -> bool:
        """Store one declared schedule. Return False if its room is not found yet."""
        wanted = self.declared[name]
        stored = await self.ledger.fetchrow(SQL["find"], name)
        last_room_id = stored["room_id"] if stored else ""
        room_id = await self.resolve(wanted.agent, wanted.room, last_room_id)
        if not isinstance(room_id, str):
            code = getattr(room_id, "code", "limited")
            _log.warning("schedule's room not found; retrying", schedule=name, code=code)
            if stored and stored["source"] == Source.CONFIG:
                await self._end_if_outdated(stored, is_refused=isinstance(room_id, Forbidden))
            return False
        values = await self._build_row(wanted, room_id)
        async with self.ledger.connection() as connection, connection.transaction():
            await connection.execute(SQL["declare"], name, *values)
            await connection.execute(SQL["set_address"], name, wanted.room)
        return True

    async def _build_row(self, wanted: ScheduleSettings, room_id: str) -> tuple[Any, ...]:
        """Return the arguments of the statement `declare` after the name. The first is a digest."""
        now = await self.ledger.fetchval(SQL["now"])
        recurrence, first_at = await asyncio.to_thread(
            parse_whole, wanted.when, now, self.time_zone
        )
        prompt = storable(projects.add_command(wanted.prompt, wanted.project))
        zone = recurrence.time_zone
        fields = (room_id, wanted.agent, wanted.owner, wanted.quiet, recurrence.rule, zone, prompt)
        declaration = digest("corral.bridge.declaration/1", *map(str, fields))
        return (declaration, *fields, first_at)

    async def _end_if_outdated(self, stored: Mapping[str, Any], *, is_refused: bool) -> None:
        """While its room is not found, a schedule goes on only if its settings are unchanged."""
        name = stored["schedule_id"]
        wanted = self.declared[name]
        declaration, *_ = await self._build_row(wanted, stored["room_id"])
        has_moved = stored["address"] is not None and stored["address"] != wanted.room
        is_changed = declaration != stored["declaration"] or has_moved
        if is_changed or (is_refused and stored["state"] == ScheduleState.ACTIVE):
            async with self.ledger.connection() as connection, connection.transaction():
                await store.end_schedules(connection, [name], StopReason.NO_ROOM, OPERATOR)
