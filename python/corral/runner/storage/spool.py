"""Keep one source's late output on disk until the daemon has committed it.

A file holds one `late` frame. The oldest is sent, repeatedly, until the daemon sends `forget`.

A *reserved* file holds a notice that work in progress was stopped. This runner does not send it,
but the next one does. Output can replace it atomically, so a kill leaves exactly one of the two.
"""

import asyncio
import contextlib
import secrets
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from corral.core import logs
from corral.core.backoff import Backoff
from corral.core.clock import wall_ms
from corral.core.crashpoints import crashpoint, register
from corral.runner.protocol import late
from corral.runner.protocol import messages as protocol
from corral.runner.protocol.frames import FrameError
from corral.runner.protocol.messages import Late, RunnerEvent
from corral.runner.storage import directories
from corral.runner.tasks import report_errors

RESERVED = register("runner.late.reserved", "work outside a turn is recorded, but not finished")
STORED = register("runner.late.stored", "late output is on disk, but not sent")
SENT = register("runner.late.sent", "late output is sent, and still on disk")
FORGOTTEN = register("runner.late.forgotten", "committed late output is deleted")

RESEND_INITIAL_S = 0.5
RESEND_MAX_S = 3.0

_log = logs.get("cowboy.runner")


@dataclass(slots=True)
class _Held:
    turn: str
    path: Path
    unwritten: Late | None = None  # kept in memory, because the disk refused it
    completion: asyncio.Task[Late] | None = None


class Spool:
    """`send` passes an event to the daemon, or drops it if none is connected.

    `complete` may add to an event before this runner first sends it.
    """

    def __init__(self, agent: str, source: str, channels: Path) -> None:
        self._agent = agent
        self._source = source
        self._directory = channels / f"late-{agent}" / source
        self._queue: deque[_Held] = deque()
        self._last_ms = 0
        self._backoff = Backoff(RESEND_INITIAL_S, RESEND_MAX_S)
        self._timer: asyncio.TimerHandle | None = None
        self.send: Callable[[RunnerEvent], None] = lambda _: None
        self.complete: Callable[[Late], Awaitable[Late]] | None = None

    def start(self, send: Callable[[RunnerEvent], None]) -> None:
        """Start sending, first whatever earlier runners left: their output, then their notices."""
        self.send = send
        stored = []
        with contextlib.suppress(OSError):
            for path in self._directory.glob("*.json"):
                if event := _read(path):
                    is_notice = event.result.outcome not in protocol.REPLY_OUTCOMES
                    stored.append((is_notice, event.turn, path))
        self._queue.extend(_Held(turn, path) for _, turn, path in sorted(stored))
        self._send_oldest()

    def new_id(self) -> str:
        """Return a turn id that sorts after this runner's earlier ones."""
        self._last_ms = max(wall_ms(), self._last_ms + 1)
        return late.turn_id(self._agent, self._source, self._last_ms, secrets.randbits(48))

    def reserve(self, notice: Late, earlier: Path | None = None) -> Path:
        """Store a notice that is sent only if this runner dies before `add` or `discard`."""
        path = earlier or self._new_path()
        _write(path, notice)
        crashpoint(RESERVED)
        return path

    def discard(self, path: Path) -> None:
        with contextlib.suppress(OSError):
            path.unlink()

    def add(self, event: Late, reserved: Path | None = None) -> bool:
        """Store the output, in place of the notice `reserved` if given, and send it in its turn.

        Return whether it is on disk.
        """
        path = reserved or self._new_path()
        is_written = _write(path, event)
        self._queue.append(_Held(event.turn, path, unwritten=None if is_written else event))
        _log.info("late_output", turn_id=event.turn, outcome=event.result.outcome)
        crashpoint(STORED)
        if len(self._queue) == 1:
            self._send_oldest()
        return is_written

    def forget(self, turn: str) -> None:
        """Delete output that the daemon has committed. Other turn ids are ignored."""
        if self._queue and self._queue[0].turn == turn:
            self.discard(self._queue.popleft().path)
            crashpoint(FORGOTTEN)
            self._backoff.reset()
            self._send_oldest()

    def _new_path(self) -> Path:
        return self._directory / f"{secrets.token_hex(16)}.json"

    def _send_oldest(self) -> None:
        """Send the oldest readable output, and schedule its next resend."""
        if self._timer is not None:
            self._timer.cancel()
        while self._queue:
            oldest = self._queue[0]
            event = oldest.unwritten or _read(oldest.path)
            if event and self.complete:
                if oldest.completion is None:
                    oldest.completion = report_errors(asyncio.ensure_future(self.complete(event)))
                    oldest.completion.add_done_callback(lambda _: self._send_oldest())
                if not oldest.completion.done() or oldest.completion.cancelled():
                    return
                event = oldest.completion.result()
            if event:
                self.send(event)
                crashpoint(SENT)
                loop = asyncio.get_running_loop()
                self._timer = loop.call_later(self._backoff.next_s(), self._send_oldest)
                return
            self._queue.popleft()


def _write(path: Path, event: Late) -> bool:
    """Return whether the event is on disk."""
    try:
        directories.write_durably(path, protocol.encode_event(event))
    except OSError as error:
        _log.warning("late_output_not_stored", turn_id=event.turn, error=error.strerror)
        return False
    return True


def _read(path: Path) -> Late | None:
    """An unreadable file stays in place, for the operator and the next runner."""
    with contextlib.suppress(OSError, FrameError):
        event = protocol.decode_event(path.read_bytes())
        if isinstance(event, Late):
            return event
    _log.error("late_output_unreadable", path=str(path))
    return None
