"""A clock that a test moves, so that the code under test keeps its real waits.

It governs `wall_ms`, `mono_s` and every event loop timer that the package sets in this process.
The test's own timeouts, `corral.local`'s waits, child processes and file times keep the real time.
"""

import asyncio
import contextlib
import inspect
import time
from types import SimpleNamespace

from corral.core import clock as system_clock
from corral.local.servers.wait import until_true

WAIT_S = 30.0
LOOP_ROUNDS = 20  # enough for a chain of tasks that do no I/O
NS_PER_S = 10**9
EXACT_NS = NS_PER_S // 512  # a float of seconds holds each multiple of this without rounding
call_at_real_time = asyncio.BaseEventLoop.call_at


def find_package_caller():
    """Return the frame that has called asyncio, if it belongs to the package."""
    frame = inspect.currentframe()
    while frame and frame.f_globals["__name__"].startswith((__name__, "asyncio.")):
        frame = frame.f_back
    module = frame.f_globals["__name__"] if frame else ""
    is_governed = module.startswith("corral.") and not module.startswith("corral.local.")
    return frame if is_governed else None


class Timer(asyncio.TimerHandle):
    """A timer of the package. A real one backs it, which is set anew when the clock moves."""

    def __init__(self, loop, length_s, callback, args, context, *, frame, clock):
        super().__init__(loop.time() + length_s, callback, args, loop, context)
        self.length_s = length_s
        self.due_ns = clock.mono_ns + round(length_s * NS_PER_S)
        self._code = frame.f_code
        self._module = frame.f_globals["__name__"]
        self._call = (callback, args, context)
        self._clock = clock
        self._real = None

    def is_set_by(self, owner):
        """Whether this module or function has set the timer."""
        if inspect.ismodule(owner):
            return self._module == owner.__name__
        return self._code is inspect.unwrap(owner).__code__

    def arm(self):
        if self._real is not None:
            self._real.cancel()
        left_ns = self.due_ns - self._clock.mono_ns
        if self._loop.is_closed() or (self._clock.is_stopped and left_ns > 0):
            return
        when = time.monotonic() + left_ns / NS_PER_S
        self._real = call_at_real_time(self._loop, when, self._fire, context=self._call[2])

    def cancel(self):
        super().cancel()
        self._clock.timers.pop(id(self), None)
        if self._real is not None:
            self._real.cancel()

    def _fire(self):
        self._clock.timers.pop(id(self), None)
        callback, args, _ = self._call
        callback(*args)


class MovableClock:
    """The real time plus what the test has skipped. After `stop`, only the test moves it."""

    def __init__(self, monkeypatch):
        self.timers = {}  # by id, because handles with the same time and callback are equal
        self._skipped_ns = 0
        self._stopped_at_ns = None
        self._wall_lead_ns = time.time_ns() - time.monotonic_ns()
        self._skipped_waits = []
        self._round_ns = time.monotonic_ns()
        readings = SimpleNamespace(
            time_ns=lambda: self.mono_ns + self._wall_lead_ns,
            monotonic=lambda: self.mono_ns / NS_PER_S,
        )
        monkeypatch.setattr(system_clock, "time", readings)

        def call_at(loop, when, callback, *args, context=None):
            return self._set_timer(loop, when, callback, args, context)

        monkeypatch.setattr(asyncio.BaseEventLoop, "call_at", call_at)
        monkeypatch.setattr(asyncio.BaseEventLoop, "time", lambda _: self._read_loop_time())

    @property
    def is_stopped(self):
        return self._stopped_at_ns is not None

    @property
    def mono_ns(self):
        real_ns = self._stopped_at_ns if self.is_stopped else time.monotonic_ns()
        return real_ns + self._skipped_ns

    def stop(self, *, wall_ms=None):
        """Stop the clock, so that a test can look just before a wait ends without racing it."""
        if not self.is_stopped:
            self._stopped_at_ns = time.monotonic_ns()
            self._skipped_ns += -self.mono_ns % EXACT_NS
        if wall_ms is not None:
            self._wall_lead_ns = wall_ms * 10**6 - self.mono_ns
        self.advance(0)

    def resume(self):
        """Let a stopped clock run again, from the time that it shows."""
        if self.is_stopped:
            self._skipped_ns = self.mono_ns - time.monotonic_ns()
            self._stopped_at_ns = None
            self._round_ns = time.monotonic_ns()
            self.advance(0)

    def advance(self, seconds):
        """Move the clock forward. The timers that are due fire in the loop's next round."""
        assert seconds >= 0
        self._skipped_ns += round(seconds * NS_PER_S)
        for timer in sorted(self.timers.values(), key=lambda timer: timer.due_ns):
            timer.arm()

    async def elapse(self, seconds):
        """Move the clock forward, and let the tasks that this wakes run until they wait again."""
        self.advance(seconds)
        for _ in range(LOOP_ROUNDS):
            await asyncio.sleep(0)

    async def wait_for_timer(self, owner):
        """Return the next timer of this module or function, once there is one."""

        def find_next():
            timers = [timer for timer in self.timers.values() if timer.is_set_by(owner)]
            return min(timers, key=lambda timer: timer.due_ns, default=None)

        return await until_true(find_next, WAIT_S, f"a timer of {owner.__name__}")

    async def pass_timer(self, owner):
        """Move to the end of the owner's next timer, and return its length in seconds."""
        timer = await self.wait_for_timer(owner)
        self._move_to(timer)
        await until_true(lambda: id(timer) not in self.timers, WAIT_S, "the timer to fire")
        return timer.length_s

    def skip_waits(self, owner, length_s=None):
        """Move to the end of each timer, or each of this length, that the owner sets from now on.

        This is not for a polling loop, which would never rest.
        """
        self._skipped_waits.append((owner, length_s))

    @contextlib.asynccontextmanager
    async def passing_timers(self, owner):
        """Pass one timer of the owner after another while the block waits for their effect."""

        async def keep_passing():
            while True:
                await self.pass_timer(owner)

        task = asyncio.create_task(keep_passing())
        try:
            yield
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    def _read_loop_time(self):
        """The package's `loop.time()` holds still within a round, so timers have exact lengths."""
        if find_package_caller():
            return (self._round_ns + self._skipped_ns) / NS_PER_S
        self._round_ns = self.mono_ns - self._skipped_ns
        return time.monotonic()

    def _move_to(self, timer):
        if id(timer) in self.timers:
            self.advance(max(timer.due_ns - self.mono_ns, 0) / NS_PER_S)

    def _set_timer(self, loop, when, callback, args, context):
        frame = find_package_caller()
        if frame is None:
            return call_at_real_time(loop, when, callback, *args, context=context)
        left_s = when - loop.time()
        # A float's remainder must take time too, or its owner would wait for it again and again.
        length_s = max(round(left_s, 6), 1e-6) if left_s > 0 else 0
        timer = Timer(loop, length_s, callback, args, context, frame=frame, clock=self)
        self.timers[id(timer)] = timer
        timer.arm()
        for owner, skipped_s in self._skipped_waits:
            if timer.is_set_by(owner) and skipped_s in (None, length_s):
                loop.call_soon(self._move_to, timer)
        return timer
