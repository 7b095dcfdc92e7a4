"""Wake a polling worker from the task's event stream. `GetTask` stays the source of truth."""

import asyncio
import math
from typing import Final, cast

from corral.bridge.ports import Card, Subscriptions
from corral.bridge.worker.job.context import JobRun
from corral.core import logs
from corral.core.backoff import Backoff

PROGRESS_POLL_S: Final = 1.0  # progress events cause at most one poll in this time
STOPS_MAX: Final = 4  # per connection; further ones are rate-limited like progress
RECONNECT_S: Final = (0.5, 30.0)

_log = logs.get("bridge.worker")


class Subscription:
    """Subscribes on `start`, if the agent's card offers streaming, and reconnects until `close`."""

    def __init__(self, machine: JobRun) -> None:
        self._run = machine
        self._loop = asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._stopped_at = -math.inf
        self._stops = 0
        self.connected = False

    @property
    def since_stop_s(self) -> float:
        """Time since the stream reported that the task stopped. `GetTask` can lag behind it."""
        return self._loop.time() - self._stopped_at

    def start(self) -> None:
        if self._task is None:
            self._task = self._loop.create_task(self._subscribe_loop())

    def close(self) -> None:
        for pending in (self._task, self._timer):
            if pending is not None:
                pending.cancel()

    async def _subscribe_loop(self) -> None:
        agents = self._run.agents
        job = self._run.job
        initial_s, max_s = RECONNECT_S
        backoff = Backoff(initial_s, max_s)
        try:
            while True:
                card = await agents.card(job.ghost)
                if not isinstance(card, Card) or not card.streams:
                    return
                started = self._loop.time()
                await cast(Subscriptions, agents).watch(
                    job.ghost, job.task_id or "", self._on_event
                )
                self.connected = False
                self._stops = 0
                self._wake_worker()  # a task that has already ended refuses the subscription
                if self._loop.time() - started > max_s:
                    backoff = Backoff(initial_s, max_s)
                await asyncio.sleep(backoff.next_s())
        except Exception as error:
            _log.error("internal error", job_id=job.job_id, **logs.fault(error))

    def _on_event(self, stopped: bool) -> None:
        """Poll at once if the task has stopped. Other events share one delayed poll."""
        if stopped:
            self._stops += 1
        if stopped and self._stops <= STOPS_MAX:
            self._stopped_at = self._loop.time()
            self._wake_worker()
        elif self._timer is None or self._timer.when() <= self._loop.time():
            self._timer = self._loop.call_later(PROGRESS_POLL_S, self._wake_worker)
        self.connected = True

    def _wake_worker(self) -> None:
        # Cutting a backoff short would spend the failure budget early.
        if not self._run.job.poll_failures:
            self._run.lease.wake.set()
