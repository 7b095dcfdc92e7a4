"""Apply events to a conversation's state machine, and perform their effects in order."""

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable

from corral.runner.acp.machine import effects, events
from corral.runner.acp.machine.effects import Effect, QuickEffect, SlowEffect
from corral.runner.acp.machine.events import Event
from corral.runner.acp.machine.snapshot import Snapshot
from corral.runner.acp.machine.state import Settings, State
from corral.runner.acp.machine.transitions import apply_event, needs_scan
from corral.runner.protocol.plan import AcpPlan
from corral.runner.tasks import report_errors


async def _ignore(_effect: SlowEffect) -> None:
    return None


class Driver:
    """The loop around one state machine.

    `observe` takes a snapshot, with a scan if its argument says so. An effect may return an event.
    """

    def __init__(
        self,
        plan: AcpPlan,
        observe: Callable[[bool], Snapshot],
        perform: Callable[[QuickEffect], Event | None],
        perform_slow: Callable[[SlowEffect], Awaitable[Event | None]] = _ignore,
    ) -> None:
        settings = Settings(
            late_output=plan.late_output,
            auto_continue=plan.auto_continue,
            idle_timeout_s=plan.idle_timeout_s,
            background_timeout_s=plan.background_timeout_s,
        )
        self.state = State(settings)
        self._observe = observe
        self._perform = perform
        self._perform_slow = perform_slow
        self._timers: dict[effects.Timer, asyncio.TimerHandle] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def feed(self, event: Event) -> None:
        """Apply an event. From its first slow effect on, the rest goes on in the background."""
        pending: deque[Effect] = deque([effects.Then(event)])
        if (slow := self._advance(pending)) is not None:
            task = report_errors(asyncio.create_task(self._finish(slow, pending)))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def run(self, event: Event) -> None:
        """Apply an event, and wait until all of its effects are done."""
        pending: deque[Effect] = deque([effects.Then(event)])
        await self._finish(self._advance(pending), pending)

    def look(self) -> State:
        """Return the state, for a query about this moment."""
        self._apply(events.ClockRead())
        return self.state

    def scan(self, grace_s: float = math.inf, *, adopts: bool = False) -> State:
        """Like `look`, after a look at the processes."""
        self.feed(events.ProcessesScanned(grace_s, adopts))
        return self.state

    def _apply(self, event: Event) -> list[Effect]:
        return apply_event(self.state, event, self._observe(needs_scan(self.state, event)))

    def _advance(self, pending: deque[Effect]) -> SlowEffect | None:
        """Perform effects up to the next slow one, and return that."""
        while pending:
            effect = pending.popleft()
            if isinstance(effect, effects.Then):
                pending.extendleft(reversed(self._apply(effect.event)))
            elif isinstance(effect, effects.SetTimer | effects.ClearTimer):
                self._change_timer(effect)
            elif isinstance(effect, SlowEffect):
                return effect
            elif (result := self._perform(effect)) is not None:
                pending.appendleft(effects.Then(result))
        return None

    async def _finish(self, slow: SlowEffect | None, pending: deque[Effect]) -> None:
        while slow is not None:
            if (result := await self._perform_slow(slow)) is not None:
                pending.appendleft(effects.Then(result))
            slow = self._advance(pending)

    def _change_timer(self, effect: effects.SetTimer | effects.ClearTimer) -> None:
        if earlier := self._timers.pop(effect.timer, None):
            earlier.cancel()
        if isinstance(effect, effects.SetTimer):
            loop = asyncio.get_running_loop()
            self._timers[effect.timer] = loop.call_later(effect.delay_s, self.feed, effect.event)
