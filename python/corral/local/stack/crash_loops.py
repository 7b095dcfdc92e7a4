"""End `corral up` with the cause when one of its processes keeps exiting."""

import os
import signal
from collections.abc import Coroutine, Iterable
from pathlib import Path
from typing import Any, Final

from corral.core.errors import UnavailableError
from corral.core.text import printable
from corral.local.hints import STORE_RUNBOOK
from corral.local.servers import wait
from corral.local.servers.supervisor import Event, Supervisor

EXITS_MIN: Final = 5
DURATION_MIN_MS: Final = 10_000  # PostgreSQL fails to start until a killed one's children are gone
STABLE_MS: Final = 30_000
KILLED_AT_START_MS: Final = 1_000
STORES: Final = ("redis", "postgres", "synapse", "gateway", "daemon")
LOG_TAIL_BYTES: Final = 4096
LOG_TAIL_LINES: Final = 15


class CrashLoopError(UnavailableError):
    """A process exits again after every restart."""

    code = "crash_loop"


async def run_watched(work: Coroutine[Any, Any, None], *supervisors: Supervisor) -> None:
    """Run `work`. If a process crash-loops, cancel it and raise `CrashLoopError`."""
    await wait.run_until_first(work, *map(_watch, supervisors))


async def _watch(supervisor: Supervisor) -> None:
    while not (last := find_crash_loop(supervisor.timeline)):
        await supervisor.next_event()
    log = supervisor.log_file(last.process)
    code = last.code or 0
    how = f"status {code}" if code >= 0 else f"signal {-code}"
    advice = f"\nIf its files are damaged, see {STORE_RUNBOOK}." if last.process in STORES else ""
    raise CrashLoopError(
        f"{last.process} keeps exiting ({how}). The end of {log}:\n{read_tail(log)}{advice}"
    )


def find_crash_loop(timeline: Iterable[Event]) -> Event | None:
    """Return the last exit of a process whose recent starts all ended early."""
    started_ms: dict[str, int] = {}
    streaks: dict[str, list[Event]] = {}
    for event in timeline:
        if event.what == "started":
            started_ms[event.process] = event.at_ms
        elif event.what == "ended":
            # Users kill processes to watch them recover, but hardly within a second of each start.
            killed = event.code in (-signal.SIGKILL, -signal.SIGTERM)
            streak = streaks.setdefault(event.process, [])
            uptime_ms = event.at_ms - started_ms[event.process]
            enough_ms = KILLED_AT_START_MS if killed else STABLE_MS
            if uptime_ms >= enough_ms:
                streak.clear()
                continue
            streak.append(event)
            if len(streak) >= EXITS_MIN and event.at_ms - streak[0].at_ms >= DURATION_MIN_MS:
                return event
    return None


def read_tail(log: Path, count: int = LOG_TAIL_LINES) -> str:
    try:
        with log.open("rb") as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(max(0, size - LOG_TAIL_BYTES))
            lines = file.read().decode(errors="replace").splitlines()
    except OSError as error:
        lines = [f"(unreadable: {error.strerror})"]
    tail = lines[-count:] or ["(empty)"]
    return "\n".join(f"  {printable(line)}" for line in tail)
