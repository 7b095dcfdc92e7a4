"""`cowboy run AGENT`: all sources of one agent in one process, around one ledger."""

import asyncio
import os
import signal
import time
from contextlib import nullcontext
from pathlib import Path

from corral.core import logs
from corral.core.clock import SystemClock
from corral.core.control_socket import ControlServer
from corral.core.crashpoints import crashpoint
from corral.core.errors import UnavailableError
from corral.core.notify import Notifier
from corral.core.sqlite import SqliteWriter, loss, migrations
from corral.core.system import sockets
from corral.core.system.allocator import release_large_blocks
from corral.core.system.garbage import limit_collections
from corral.cowboy import crashpoints
from corral.cowboy.daemon.control_handlers import ControlHandlers
from corral.cowboy.daemon.drain import Drain
from corral.cowboy.daemon.lookup_handlers import LookupHandlers
from corral.cowboy.daemon.post_handlers import PostHandlers
from corral.cowboy.daemon.reply_handlers import ReplyHandlers
from corral.cowboy.daemon.runner_client import RunnerClient
from corral.cowboy.domain import unpack_id
from corral.cowboy.engine.engine import Engine
from corral.cowboy.engine.machine import TurnMachine
from corral.cowboy.engine.open_turns import Orders
from corral.cowboy.engine.session import Session
from corral.cowboy.engine.store import APPLICATION_ID, RowCounter, open_ledger
from corral.cowboy.engine.tick import Shared
from corral.cowboy.settings import CowboySettings, agent_username
from corral.cowboy.streams.connection import Wire
from corral.cowboy.turn import Turn
from corral.runner.protocol.messages import PrepareRequest, RunnerEvent
from corral.runner.protocol.names import session_id

GC_AFTER_OBJECTS = 10_000  # the default of 700 would scan every batch of entries several times

_log = logs.get("cowboy.daemon")


def clock_offset_s() -> float:
    """Return wall time minus time since boot, which changes only when the clock is set."""
    return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)


def lock_agent(path: Path) -> int:
    """Acquire the agent's exclusive daemon lock and return its descriptor. Blocking.

    Raises `UnavailableError` if another daemon holds it.
    """
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    handle = sockets.lock(path)
    if handle is None:
        raise UnavailableError(f"{path}: another daemon serves this agent", hint="stop it first")
    return handle


class Daemon:
    """One agent's engines, runner client, control socket and ledger."""

    def __init__(self, settings: CowboySettings, agent: str) -> None:
        self.settings = settings
        self.agent = agent
        self.sources = settings.load_sources(agent)
        self.runner_uid = settings.runner_uid()
        self.endpoint = settings.redis_endpoint(agent_username(agent))
        self.clock = SystemClock()
        self.notifier = Notifier.from_environment()
        self.writer = SqliteWriter(
            settings.ledger_path(agent),
            application_id=APPLICATION_ID,
            migrations=migrations("corral.cowboy"),
        )
        self.engines: dict[str, Engine] = {}
        self.sessions: dict[str, Session] = {}
        self.runner: RunnerClient | None = None
        self.uuid = ""  # of the ledger, once it is open
        self.started_at = clock_offset_s()
        self._drain = Drain(self)

    async def run(self) -> None:
        """Serve until SIGTERM or SIGINT. Stopping is always safe: open turns resume at startup."""
        lock = await asyncio.to_thread(lock_agent, self.settings.lock_path(self.agent))
        try:
            # It leaves no mark: Redis blocks a new ledger until the operator adopts it.
            await asyncio.to_thread(loss.check_not_lost, self.writer.path)
            async with self.writer:
                await self._serve()
        finally:
            os.close(lock)

    async def _serve(self) -> None:
        identity = await self.writer.submit(
            lambda conn: open_ledger(conn, self.agent, self.clock.wall_ms())
        )
        self.uuid = identity.uuid
        shared = Shared(
            agent=self.agent,
            uuid=identity.uuid,
            writer=self.writer,
            rows=RowCounter(),
            clock=self.clock,
            turns_concurrent_max=self.sources.limits.turns_concurrent_max,
            send=self._send_orders,
            slot_freed=self._slot_freed,
            is_restart_pending=self._drain.is_active,
        )

        for name, config in self.sources.sources.items():
            engine = Engine(shared, name, config)
            self.engines[name] = engine
            self.sessions[name] = Session(engine, self._make_wire)
        self._make_runner(identity.uuid)

        operations = ControlHandlers(self)
        handlers = operations.table() | LookupHandlers(self, operations).table()
        handlers["drain"] = self._drain.renew
        control = ControlServer(self.settings.control_socket(self.agent), handlers)
        replies = await asyncio.to_thread(self._make_reply_server, operations)

        stop = asyncio.Event()
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, stop.set)
        async with control, replies or nullcontext():
            await self._run_until_stopped(operations, stop)

    def _make_reply_server(self, operations: ControlHandlers) -> ControlServer | None:
        """Return the server for posts and live sessions' replies, if any source needs it."""
        engines = self.engines.values()
        if not any(engine.machine.wakes_session or engine.config.late_output for engine in engines):
            return None
        handlers = ReplyHandlers(self, operations).table() | PostHandlers(self, operations).table()
        return ControlServer(self.settings.reply_socket(self.agent), handlers, also=self.runner_uid)

    async def _run_until_stopped(self, operations: ControlHandlers, stop: asyncio.Event) -> None:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(engine.run()) for engine in self.engines.values()]
            tasks += [group.create_task(session.run()) for session in self.sessions.values()]
            if self.runner is not None:
                tasks.append(group.create_task(self.runner.run()))
            tasks.append(group.create_task(operations.heartbeat()))
            tasks.append(group.create_task(self._announce_ready(operations)))
            await stop.wait()
            self.notifier.stopping()
            for task in tasks:
                task.cancel()

    def clock_step_s(self) -> float:
        """Return how far the wall clock has been stepped since this daemon started."""
        return round(clock_offset_s() - self.started_at, 1)

    async def _announce_ready(self, operations: ControlHandlers) -> None:
        """Ready means that each source is running or has reported why it is not."""
        for engine in self.engines.values():
            await engine.started.wait()
        limit_collections(GC_AFTER_OBJECTS)
        self.notifier.ready(operations.summary())
        _log.info("ready", agent=self.agent, sources=len(self.engines))

    def _make_wire(self, timeout_s: float) -> Wire:
        return Wire.to(self.endpoint, timeout_s)

    # ------------------------------------------------------------ the runner

    def _make_runner(self, uuid: str) -> None:
        if not any(engine.needs_runner for engine in self.engines.values()):
            return
        self.runner = RunnerClient(
            self.settings.runner_socket(self.agent),
            self.agent,
            uuid,
            self._runner_event,
            self._runner_connected,
            self._runner_lost,
        )

    def _runner_event(self, event: RunnerEvent) -> None:
        """Route an event to the source in its turn id (`<agent>.<source>.…`)."""
        engine = self.engines.get(event.turn.split(".")[1])
        if engine is not None:
            engine.on_runner_event(event)

    def _runner_connected(self) -> None:
        for engine in self.engines.values():
            if engine.needs_runner:
                engine.on_runner_connected()

    def _runner_lost(self) -> None:
        for engine in self.engines.values():
            if engine.needs_runner:
                engine.on_runner_lost()

    def _slot_freed(self) -> None:
        for engine in self.engines.values():
            engine.schedule_tick()

    def _send_orders(self, machine: TurnMachine, orders: Orders) -> None:
        """Send a committed tick's orders. The query after a reconnection recovers lost ones."""
        runner = self.runner
        if runner is None:
            return
        if orders.query:
            runner.query(orders.query)
        for turn in orders.prepare:
            if runner.prepare(self._build_prepare_request(machine, turn)):
                crashpoint(crashpoints.PREPARE)
        for turn_id, attempt in orders.go:
            if runner.go(turn_id, attempt):
                crashpoint(crashpoints.GO)
        for turn_id, attempt in orders.kill:
            if runner.kill(turn_id, attempt, "cancel"):
                crashpoint(crashpoints.CANCEL)
        for turn_id, attempt in orders.forget:
            if runner.forget(turn_id, attempt):
                crashpoint(crashpoints.FORGET)

    def _build_prepare_request(self, machine: TurnMachine, turn: Turn) -> PrepareRequest:
        started_ms = turn.started_at_ms  # set only when the wake of a live session is repeated
        current_starts = 0
        waited_ms = 0
        if started_ms is not None:
            current_starts = 1
            sleep_log = self.engines[machine.source].shared.sleep_log
            waited_ms = max(sleep_log.measure_awake_ms(started_ms), 1)  # 0 means a first wake
        resumed = turn.starts > current_starts
        return PrepareRequest(
            turn.id,
            turn.attempt,
            machine.source,
            turn.content or b"",
            unpack_id(turn.entry).decode(),
            turn.sender,
            turn.channel,
            session_id(machine.agent, machine.source, turn.channel or b""),
            resumed,
            turn.traceparent,
            waited_ms,
            turn.attachments,
            turn.approval,
            turn.thread,
            turn.chat,
        )


async def run_daemon(settings: CowboySettings, agent: str) -> None:
    """Run the daemon of one agent until it gets a stop signal."""
    release_large_blocks()
    daemon = await asyncio.to_thread(Daemon, settings, agent)  # it reads files
    await daemon.run()
