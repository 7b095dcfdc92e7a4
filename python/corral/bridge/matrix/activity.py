"""Typing indicators and read receipts. They are best effort and never delay or fail a job."""

import asyncio
import contextlib
from collections.abc import Coroutine, Iterator
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:  # mautrix is slow to import
    from corral.bridge.matrix.client import MatrixRooms

DELAY_S: Final = 0.3  # an instant reply goes out first and needs no typing indicator
TYPING_TIMEOUT_S: Final = 30  # after a kill, the homeserver clears the indicator this late
TYPING_REFRESH_S: Final = 20


class Activity:
    """Sends in background tasks; `close` cancels them."""

    def __init__(self, client: MatrixRooms) -> None:
        self._client = client
        self._tasks: set[asyncio.Task[None]] = set()
        self._unread: dict[tuple[str, str], str] = {}

    def read(self, ghost: str, room_id: str, event_id: str) -> None:
        """Mark an event as read. Receipts in quick succession are merged."""
        if (ghost, room_id) not in self._unread:
            self._spawn(self._send_receipt(ghost, room_id))
        self._unread[ghost, room_id] = event_id

    @contextlib.contextmanager
    def typing(self, ghost: str, room_id: str) -> Iterator[None]:
        done = asyncio.Event()
        timer = asyncio.get_running_loop().call_later(
            DELAY_S, lambda: self._spawn(self._type_until(done, ghost, room_id))
        )
        try:
            yield
        finally:
            timer.cancel()
            done.set()

    def close(self) -> None:
        for task in self._tasks:
            task.cancel()

    async def _send_receipt(self, ghost: str, room_id: str) -> None:
        await asyncio.sleep(DELAY_S)
        await self._client.mark_read(ghost, room_id, self._unread.pop((ghost, room_id)))

    async def _type_until(self, done: asyncio.Event, ghost: str, room_id: str) -> None:
        while not done.is_set():
            await self._client.set_typing(ghost, room_id, TYPING_TIMEOUT_S * 1000)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(done.wait(), TYPING_REFRESH_S)
        await self._client.set_typing(ghost, room_id, 0)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
