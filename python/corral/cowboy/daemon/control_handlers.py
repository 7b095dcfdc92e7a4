"""Control socket handlers for status, held turns and the ledger, and the watchdog heartbeat."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import asdict
from typing import Any

from corral import __version__
from corral.core import logs
from corral.core.diagnosis.fault_kinds import is_alerting
from corral.core.diagnosis.findings import Finding
from corral.core.diagnosis.health import STATUS_FAULT_MARK
from corral.core.errors import CorralError, UsageError
from corral.cowboy.daemon.anomalies import Anomalies
from corral.cowboy.daemon.faults import Faults
from corral.cowboy.daemon.metrics import Gauges
from corral.cowboy.daemon.probes import NOT_PROBED, PROBE_S, Silent, find_silent
from corral.cowboy.daemon.state import DaemonState
from corral.cowboy.domain import METADATA_FIELDS, TERMINAL, State, parse_turn_id, unpack_id
from corral.cowboy.engine.engine import Engine
from corral.cowboy.engine.session import Blocked, Session
from corral.cowboy.source_faults import describe_unhealthy
from corral.cowboy.streams.connection import RedisFault, classify_error_text
from corral.cowboy.turn import Turn

POLL_AGE_MARGIN_S = 8.0  # added to the longest block; an older poll means a stall
TURNS_SHOWN_MAX = 1_000
HEARTBEAT_S = 1.0
WRITER_ANSWER_S = 5.0
ADOPT_TIMEOUT_S = 10
METRICS_EVERY = 5  # heartbeats
SUMMARY_MAX_CHARS = 100  # leaves room for faults in systemd's status line

Request = Mapping[str, Any]

_log = logs.get("cowboy.operations")


OPEN_STATES = tuple(state for state in State if state not in TERMINAL)


class ControlHandlers:
    """Handlers of the control socket. All run in the daemon's event loop."""

    def __init__(self, daemon: DaemonState) -> None:
        self._daemon = daemon
        self._faults = Faults(daemon)
        self._anomalies = Anomalies(daemon)

    def table(self) -> dict[str, Callable[[Request], Awaitable[Mapping[str, object]]]]:
        return {
            "status": self.status,
            "alerts": self.alerts,
            "clones": self.clones,
            "adopt": self.adopt,
            "backup": self.backup,
            "turns": self.turns,
            "turn": self.turn,
            "release": self.release,
            "abandon": self.abandon,
        }

    # ------------------------------------------------------------ status

    async def status(self, request: Request) -> dict[str, object]:
        """With `probe`, a source is healthy only if Redis and the runner respond now."""
        daemon = self._daemon
        silent = await find_silent(daemon) if request.get("probe") is True else NOT_PROBED
        sources = [await self._describe_source(name, silent) for name in daemon.engines]
        runner = None
        if daemon.runner is not None:
            runner = {"connected": daemon.runner.connected, "runner": daemon.runner.runner_id}
        return {
            "agent": daemon.agent,
            "version": __version__,
            "min_replicas": daemon.settings.redis_min_replicas,
            "pid": os.getpid(),
            "clock_step_s": daemon.clock_step_s(),
            "healthy": all(source["healthy"] for source in sources),
            "runner": runner,
            "ledger": {
                "uuid": daemon.uuid,
                "schema": daemon.writer.version,
                "commits": daemon.writer.commits,
                "wal_bytes": daemon.writer.wal_bytes(),
            },
            "sources": sources,
            "faults": [finding.as_dict() for finding in await self._faults.refresh()],
            "warnings": [finding.as_dict() for finding in self._faults.list_warnings()],
        }

    async def alerts(self, _request: Request) -> dict[str, object]:
        """List the faults of which the operator is to be told."""
        return {"alerts": [finding.as_dict() for finding in await self._find_alerts()]}

    async def clones(self, request: Request) -> dict[str, object]:
        """Only the runner may inspect a clone: it runs git with the agent's rights."""
        runner = self._daemon.runner
        clones = await runner.list_clones(sizes=request.get("sizes") is True) if runner else ()
        return {"clones": [asdict(clone) for clone in clones]}

    async def _find_alerts(self) -> list[Finding]:
        findings = await self._faults.refresh()
        for name, engine in self._daemon.engines.items():
            if engine.config.schedule_tool:  # a bridge uses this source, and counts its failed runs
                failing = self._faults.failing.get(name)
                findings = [finding for finding in findings if finding != failing]
            session = self._daemon.sessions[name]
            state, reason = self._health(engine, session)
            if reason:
                code = session.fault.code if session.fault else None
                findings.append(describe_unhealthy(name, state, reason, code))
            findings += await self._anomalies.list_recent(name)
        return [finding for finding in findings if is_alerting(finding)]

    def list_blocked(self) -> list[str]:
        """Return the sources that can make no progress."""
        return [name for name in self._daemon.engines if not self._is_healthy(name)]

    def _is_healthy(self, name: str) -> bool:
        _, reason = self._health(self._daemon.engines[name], self._daemon.sessions[name])
        return not reason

    async def _describe_source(self, name: str, silent: Silent) -> dict[str, object]:
        engine = self._daemon.engines[name]
        session = self._daemon.sessions[name]
        open_turns = engine.machine.turns
        state, reason = self._health(engine, session, silent)
        oldest = open_turns.oldest_unanswered()
        now_ms = engine.shared.clock.wall_ms()
        oldest_unanswered = None
        if oldest is not None:
            age_s = max(now_ms - oldest.received_at_ms, 0) / 1000
            oldest_unanswered = {"turn_id": oldest.id, "age_s": age_s}
        turns = list(open_turns.open.values())  # a copy: a tick changes them in another thread
        parked = sum(open_turns.parked.values())
        unacked = sum(1 for turn in turns if turn.ack != "acked")
        return {
            "source": name,
            "state": state,
            "healthy": not reason,
            "reason": reason,
            "restart_pending": engine.shared.is_restart_pending(),
            "error_code": session.fault.code if session.fault else None,
            "last_poll_age_s": self._poll_age_s(session),
            "turns": self._count_turns(engine),
            "open": len(turns) + parked,
            "parked": parked,
            "unacked": unacked + parked,
            "acknowledged_unanswered": _count_acknowledged_unanswered(turns),
            "oldest_unanswered": oldest_unanswered,
            "incarnation": engine.intake.stream_epoch,
            "sequence": engine.sequence,
            **engine.intake.describe_position(),
            "counters": dict(engine.tallies),
            "events": await self._read_notes(engine),
        }

    def _count_turns(self, engine: Engine) -> dict[str, int]:
        """Count turns by state: open ones currently, terminal ones since the ledger was created."""
        counts = engine.machine.turns.count_by_state()
        for state in (State.DONE, State.DEAD, State.CANCELLED, State.EMPTY):
            if engine.tallies.get(state):
                counts[state] = engine.tallies[state]
        return counts

    async def _read_notes(self, engine: Engine) -> list[dict[str, object]]:
        if engine.loaded.is_set() and engine.ledger.source_id:
            with suppress(CorralError):
                notes = await engine.shared.writer.submit(engine.read_notes)
                return [asdict(note) for note in notes]
        return []

    def _poll_age_s(self, session: Session) -> float | None:
        if session.last_poll_s is None:
            return None
        return round(self._daemon.clock.mono_s() - session.last_poll_s, 3)

    def _health(
        self, engine: Engine, session: Session, silent: Silent = NOT_PROBED
    ) -> tuple[str, str]:
        """The state of a source and, when it is not healthy, the reason."""
        # Without Redis there are no ledger writes that could clear a storage error.
        untried = engine.loaded.is_set() and isinstance(session.fault, RedisFault | Blocked)
        error = engine.storage_error
        if error is not None and not untried:
            state = "storage_full" if "full" in str(error) else "storage_failed"
            return state, str(error)
        if silent.redis and session.state in ("draining", "running"):
            return "stalled", f"Redis did not respond within {PROBE_S:g} s"
        if session.state == "draining":
            return session.state, ""
        if session.state != "running":
            reason = str(session.fault) if session.fault else f"the source is {session.state}"
            return session.state, reason
        age_s = self._poll_age_s(session)
        limit_s = engine.config.block_ms / 1000 + POLL_AGE_MARGIN_S
        if age_s is None or age_s > limit_s:
            return "stalled", f"the last poll is {age_s} s old, expected at most {limit_s:g} s"
        if session.full:
            return "redis_full", str(classify_error_text("OOM"))
        return "running", self._why_no_start(engine, silent)

    def _why_no_start(self, engine: Engine, silent: Silent) -> str:
        """Return why the runner starts no turn of this source, or an empty string."""
        runner = self._daemon.runner
        if engine.needs_runner and (runner is None or not runner.connected):
            return "the runner is unreachable: no turn can start"
        if engine.needs_runner and silent.runner:
            return f"the runner did not respond within {PROBE_S:g} s: no turn can start or end"
        refusals = list(engine.machine.turns.refusals.values())
        return f"the runner cannot start a turn and is retrying: {refusals[0]}" if refusals else ""

    def summary(self) -> str:
        """One line for systemd's status."""
        parts = []
        for name, engine in self._daemon.engines.items():
            state, _ = self._health(engine, self._daemon.sessions[name])
            parts.append(f"{name}: {state}, {len(engine.machine.turns.open)} open")
        return "; ".join(parts)

    # ------------------------------------------------------------ turns

    def find_engine(self, request: Request) -> tuple[Engine, str]:
        """Return the engine of the request's `turn_id`, and that id. Raises `UsageError`."""
        turn_id = request.get("turn_id")
        if not isinstance(turn_id, str):
            raise UsageError("turn_id is missing")
        try:
            agent, source, _, _ = parse_turn_id(turn_id)
        except ValueError, OverflowError:
            raise UsageError(
                f"{turn_id[:100]!r} is not a turn id",
                hint="for example scout.a2a.1.1732935482123-0",
            ) from None
        engine = self._daemon.engines.get(source)
        if agent != self._daemon.agent or engine is None:
            raise UsageError(f"{turn_id} is not a turn of agent {self._daemon.agent}")
        return engine, turn_id

    async def turns(self, request: Request) -> dict[str, object]:
        """List open turns, oldest first. The `source` and `state` filters must be valid names."""
        for name, allowed in (("source", self._daemon.engines), ("state", OPEN_STATES)):
            value = request.get(name)
            if value is not None and value not in allowed:
                raise UsageError(
                    f"no {name} {value!r}", hint="there are: " + ", ".join(str(k) for k in allowed)
                )
        turns: list[Turn] = []
        for name, engine in self._daemon.engines.items():
            if request.get("source") in (None, name):
                turns += engine.machine.turns.open.values()
        state = request.get("state")
        turns = [turn for turn in turns if state in (None, turn.state)]
        turns.sort(key=lambda turn: turn.received_at_ms)
        return {
            "turns": [describe_turn(turn) for turn in turns[:TURNS_SHOWN_MAX]],
            "more": max(len(turns) - TURNS_SHOWN_MAX, 0),
        }

    async def turn(self, request: Request) -> dict[str, object]:
        """Describe one turn, open or closed."""
        engine, turn_id = self.find_engine(request)
        return {"turn": describe_turn(await engine.find_turn(turn_id))}

    async def release(self, request: Request) -> dict[str, object]:
        """Release a held turn, to resume in its channel."""
        engine, turn_id = self.find_engine(request)
        machine = engine.machine
        await engine.run_command(
            lambda: machine.release_held(engine.require_held(machine.turns.by_id.get(turn_id)))
        )
        return {"turn_id": turn_id, "released": True}

    async def abandon(self, request: Request) -> dict[str, object]:
        """Dead-letter a held turn and notify its sender."""
        engine, turn_id = self.find_engine(request)
        machine = engine.machine
        await engine.run_command(
            lambda: machine.abandon_held(engine.require_held(machine.turns.by_id.get(turn_id)))
        )
        return {"turn_id": turn_id, "abandoned": True}

    # ------------------------------------------------------------ the ledger

    async def adopt(self, _request: Request) -> dict[str, object]:
        """Take over the streams of sources that are blocked because another ledger owns them."""
        adopted = []
        for name, session in self._daemon.sessions.items():
            if session.state == "blocked":
                session.adopt = True
                self._daemon.engines[name].started.clear()
                session.retry_now()
                adopted.append(name)
        for name in adopted:
            async with asyncio.timeout(ADOPT_TIMEOUT_S):
                await self._daemon.engines[name].started.wait()
            _log.warning("adopted", source=name)
        states = {name: self._daemon.sessions[name].state for name in adopted}
        return {"adopted": adopted, "states": states}

    async def backup(self, _request: Request) -> dict[str, object]:
        """Write a consistent copy of the ledger to `backups/` beside it."""
        daemon = self._daemon
        stamp = daemon.clock.wall_ms()
        dest = daemon.settings.state_path(daemon.agent) / "backups" / f"ledger-{stamp}.db"
        await asyncio.to_thread(dest.parent.mkdir, mode=0o700, exist_ok=True)
        await daemon.writer.backup(dest)
        return {"path": str(dest)}

    # ------------------------------------------------------------ heartbeat

    async def heartbeat(self) -> None:
        """Ping the watchdog while the ledger's writer responds, and write the metrics."""
        daemon = self._daemon
        path = daemon.settings.metrics_path(daemon.agent)
        # Importing the metrics library reads files, so keep it off the event loop.
        gauges = await asyncio.to_thread(Gauges) if path is not None else None
        beats = 0
        while True:
            if await self._writer_responds():
                daemon.notifier.watchdog()
            if beats % METRICS_EVERY == 0:
                await self._publish_status()
                if gauges is not None and path is not None:
                    await self._faults.refresh()
                    gauges.update(daemon, self)
                    try:
                        await asyncio.to_thread(gauges.metrics.write_textfile, path)
                    except OSError as error:
                        _log.warning("metrics_not_written", errno=error.errno)
            beats += 1
            await daemon.clock.sleep(HEARTBEAT_S)

    async def _publish_status(self) -> None:
        """`corral check-host` reads the faults from this line."""
        notifier = self._daemon.notifier
        if not notifier.is_enabled:
            return
        with suppress(TimeoutError):  # the heartbeat reports a writer that hangs
            async with asyncio.timeout(WRITER_ANSWER_S):
                faults = [f"{alert.check}: {alert.text}" for alert in await self._find_alerts()]
            summary = self.summary()[:SUMMARY_MAX_CHARS] if faults else self.summary()
            notifier.status(STATUS_FAULT_MARK.join([summary, *faults]))

    async def _writer_responds(self) -> bool:
        """Return False if the writer thread hangs. An error, such as a full disk, is a response."""
        try:
            async with asyncio.timeout(WRITER_ANSWER_S):
                await self._daemon.writer.submit(lambda _conn: None)
        except TimeoutError:
            _log.error("ledger_writer_hangs", waited_s=WRITER_ANSWER_S)
            return False
        except CorralError:
            pass
        return True

    def figures(self, name: str) -> dict[str, float]:
        """The gauges of one source, by the names in `metrics.SOURCE`."""
        engine = self._daemon.engines[name]
        session = self._daemon.sessions[name]
        open_turns = engine.machine.turns
        times_ms = open_turns.list_activity_ms().values()
        age_ms = engine.shared.sleep_log.measure_awake_ms(min(times_ms)) if times_ms else 0
        poll_age_s = self._poll_age_s(session)
        turns = list(open_turns.open.values())
        return {
            "open_turns": len(turns) + sum(open_turns.parked.values()),
            "parked_turns": sum(open_turns.parked.values()),
            "unanswered_turns": _count_acknowledged_unanswered(turns),
            "oldest_unanswered_seconds": age_ms / 1000,
            "last_poll_age_seconds": -1.0 if poll_age_s is None else poll_age_s,
            "healthy": float(self._is_healthy(name)),
            "backlog_max": engine.config.backlog_max,
            "failed_runs": self._faults.failed_runs.get(name, 0),
            "disk_nearly_full": float(self._faults.disk is not None),
        }

    def states(self, name: str) -> dict[str, int]:
        """Open turns of one source by state."""
        return self._daemon.engines[name].machine.turns.count_by_state()


def _count_acknowledged_unanswered(turns: list[Turn]) -> int:
    return sum(1 for turn in turns if turn.ack == "acked" and not turn.terminal)


def describe_turn(turn: Turn) -> dict[str, object]:
    """Describe a turn, without its content."""
    fields: dict[str, object] = {
        "turn_id": turn.id,
        "entry": unpack_id(turn.entry).decode(),
        "kind": turn.kind,
        "state": turn.state,
        "intent": turn.intent,
        "ack": turn.ack,
        "attempt": turn.attempt,
        "starts": turn.starts,
        "started_at_ms": turn.started_at_ms,
        "received_at_ms": turn.received_at_ms,
        "terminal_at_ms": turn.terminal_at_ms,
        "outcome": turn.outcome,
        "detail": turn.detail,
        "released": turn.release,
        "parked": turn.parked,
        "slot": turn.slot,
    }
    for name in ("outbox_id", "dead_id", *METADATA_FIELDS):
        value = getattr(turn, name)
        fields[name] = value.decode(errors="replace") if value else None
    return fields
