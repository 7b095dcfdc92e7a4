"""A pytest plugin (`-p tests.tally --tally FILE`) that records each outcome immediately.

It writes tab-separated lines, so a killed run leaves its partial results: `collected COUNT`, then
`passed|failed|skipped TEST` for each finished test. An expected failure counts as skipped, because
it proves nothing.
"""

from pathlib import Path

import pytest


class Tally:
    def __init__(self, path: Path) -> None:
        self._file = path.open("a", encoding="utf-8", buffering=1)
        self._outcomes: dict[str, str] = {}

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._write("collected", str(len(session.items)))

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self._write(report.outcome, report.nodeid)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """A test is skipped or failed when any of its phases was, and failed outweighs skipped."""
        known = self._outcomes.get(report.nodeid, "passed")
        if report.failed or (report.skipped and known == "passed"):
            known = report.outcome
        self._outcomes[report.nodeid] = known
        if report.when == "teardown":
            self._write(self._outcomes.pop(report.nodeid), report.nodeid)

    def pytest_unconfigure(self) -> None:
        self._file.close()

    def _write(self, kind: str, what: str) -> None:
        self._file.write(f"{kind}\t{what}\n")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tally", metavar="FILE", type=Path, help="append each outcome to FILE")


def pytest_configure(config: pytest.Config) -> None:
    path: Path | None = config.getoption("--tally")
    if path is not None:
        config.pluginmanager.register(Tally(path), "corral-tally")
