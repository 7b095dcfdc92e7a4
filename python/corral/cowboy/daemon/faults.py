"""Find the faults that a working daemon can have: a failing or incomplete agent, a full disk."""

import asyncio
import contextlib
import json
import sqlite3
from itertools import takewhile
from typing import Final

from corral.core.diagnosis import health
from corral.core.diagnosis.findings import Finding, warning
from corral.core.errors import CorralError
from corral.core.sqlfiles import load_sql
from corral.cowboy.daemon.state import DaemonState
from corral.cowboy.domain import NOTICES, Outcome
from corral.runner.protocol.report import read_report

SQL: Final = load_sql("corral.cowboy", "sql/inquiry.sql")
FAILURES: Final = (Outcome.FAILED, *health.FAILED_OUTCOMES, *health.UNUSABLE_OUTCOMES)
COUNTED: Final = json.dumps([Outcome.COMPLETED, Outcome.INPUT_REQUIRED, *FAILURES])
RUNS_MAX: Final = 100
REPORTED: Final = "The agent reports that it failed."


class Faults:
    """`refresh` updates the attributes. It reads the ledger only after a turn has ended."""

    def __init__(self, daemon: DaemonState) -> None:
        self._daemon = daemon
        self._done: dict[str, int] = {}
        self.failed_runs: dict[str, int] = {}  # in a row, by source
        self.failing: dict[str, Finding | None] = {}
        self.warnings: dict[str, Finding] = {}  # of sources with too few failures for a fault
        self._runner_warnings: list[Finding] = []
        self._transcriber_warnings: dict[str, Finding] = {}  # by source
        self.disk: Finding | None = None

    async def refresh(self) -> list[Finding]:
        """Return the current faults."""
        daemon = self._daemon
        path = daemon.settings.state_path(daemon.agent)
        self.disk = await asyncio.to_thread(health.check_disk, path)
        for source, engine in daemon.engines.items():
            done = engine.tallies.get("done", 0)
            if self._done.get(source, 0) != done:
                with contextlib.suppress(CorralError):  # the source's state reports that
                    await self._count_failed_runs(source)
                    if getattr(engine.config.runner, "transcriber", None):
                        await self._check_transcriber(source)
                    self._done[source] = done
        runner_faults = await self._read_runner_faults()
        findings = [*runner_faults, *self.failing.values(), self.disk]
        return [finding for finding in findings if finding]

    def list_warnings(self) -> list[Finding]:
        return [
            *self._runner_warnings,
            *self.warnings.values(),
            *self._transcriber_warnings.values(),
        ]

    async def _read_runner_faults(self) -> list[Finding]:
        daemon = self._daemon
        if daemon.runner is None:
            return []
        report = await asyncio.to_thread(read_report, daemon.settings.runner_socket(daemon.agent))
        self._runner_warnings = report.warnings
        return report.faults

    async def _check_transcriber(self, source: str) -> None:
        """Warn from a failure until the next transcript. Typed messages prove nothing about it."""

        def read(connection: sqlite3.Connection) -> list[tuple[str, bytes]]:
            return connection.execute(SQL["latest_transcription"], (source,)).fetchall()

        latest = await self._daemon.writer.submit(read)
        self._transcriber_warnings.pop(source, None)
        for turn_id, fault in latest:
            if fault:
                self._transcriber_warnings[source] = warning(
                    f"transcriber {source}",
                    "transcriber_failed",
                    f"a voice note was not transcribed: {fault.decode()}",
                    f"fix the cause, and send another; for details, run: corral trace {turn_id}",
                )

    async def _count_failed_runs(self, source: str) -> None:
        """Count the latest consecutive failures, and record a fault or a warning for them."""

        def read(connection: sqlite3.Connection) -> list[tuple[str, str, str | None]]:
            rows = connection.execute(SQL["latest_runs"], (source, COUNTED, RUNS_MAX))
            return list(takewhile(lambda row: row[1] in FAILURES, rows.fetchall()))

        failed = await self._daemon.writer.submit(read)
        self.failed_runs[source] = len(failed)
        self.failing[source] = None
        self.warnings.pop(source, None)
        if not failed:
            return
        turn_id, outcome, detail = failed[0]  # the latest
        cause = NOTICES.get(Outcome(outcome), REPORTED)
        if detail and outcome != Outcome.FAILED:
            cause += f" ({detail})"
        self.failing[source] = health.check_runs(f"runs {source}", len(failed), cause, turn_id)
        if self.failing[source] is None:
            self.warnings[source] = health.describe_failed_run(f"runs {source}", cause, turn_id)
