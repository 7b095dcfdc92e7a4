"""The queue in which an agent's checks wait, so that only one runs at a time."""

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator
from enum import IntEnum


class Rank(IntEnum):
    """What a run is for. The lowest goes first, and no run interrupts another."""

    BASE = 0  # a failed pull request's result can wait for it
    PULL = 1
    ORDER = 2


_Ticket = tuple[Rank, int]


class CheckQueue:
    """A lock that admits by rank, and then in the order of arrival. All sources share one."""

    def __init__(self) -> None:
        self._numbers = itertools.count()
        self._waiting: dict[_Ticket, asyncio.Event] = {}
        self._holder: _Ticket | None = None

    @contextlib.asynccontextmanager
    async def acquire(self, rank: Rank) -> AsyncIterator[None]:
        ticket = (rank, next(self._numbers))
        admitted = asyncio.Event()
        self._waiting[ticket] = admitted
        try:
            self._admit_next()
            await admitted.wait()
            yield
        finally:
            self._waiting.pop(ticket, None)
            if self._holder == ticket:
                self._holder = None
            self._admit_next()

    def _admit_next(self) -> None:
        if self._holder is None and self._waiting:
            self._holder = min(self._waiting)
            self._waiting.pop(self._holder).set()
