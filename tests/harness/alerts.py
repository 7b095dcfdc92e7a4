"""Check alert rules with the real `promtool`: each fires past its threshold, and not at it."""

import json
import re
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from tests.harness import promtool
from tests.lint.links import anchors

ROOT: Final = Path(__file__).parents[2]
RUNBOOKS: Final = ROOT / "docs" / "runbooks"
# One hour of samples, 15 s apart. A series crosses its threshold after 30 minutes.
INTERVAL: Final = "15s"


def series(name: str, labels: Mapping[str, str]) -> str:
    """A time series as Prometheus writes it."""
    inside = ",".join(f'{key}="{value}"' for key, value in labels.items())
    return f"{name}{{{inside}}}"


@dataclass(frozen=True)
class Case:
    """An alert: the series that crosses its threshold after 30 minutes, and the expected text."""

    changed: str
    values: str
    severity: str
    summary: str
    page: str
    labels: Mapping[str, str] = field(default_factory=dict)
    more: Mapping[str, str] = field(default_factory=dict)  # other series that change with it
    also: frozenset[str] = frozenset()  # alerts that fire with it


@dataclass(frozen=True)
class Rules:
    """A rules file. `at_limit` holds an hour of each series exactly at its threshold."""

    file: Path
    at_limit: Mapping[str, str]
    cases: Mapping[str, Case]

    def load(self) -> None:
        said = run_promtool("check", "rules", self.file)
        assert f"SUCCESS: {len(self.cases)} rules found" in said

    def fire(self, folder: Path) -> None:
        """Run the rule tests, which are written to the empty `folder`."""
        tests = [self._test("at the limit", {}, _silent("59m", list(self.cases)))]
        for name, case in self.cases.items():
            change = {case.changed: case.values, **case.more}
            tests.append(self._test(name, change, self._fires(name, case)))
        file = folder / "rules.test.yml"  # JSON is YAML
        wanted = {"rule_files": [str(self.file)], "evaluation_interval": INTERVAL, "tests": tests}
        file.write_text(json.dumps(wanted), encoding="utf-8")
        assert "SUCCESS" in run_promtool("test", "rules", file)

    def names(self) -> list[str]:
        """The names of the alerts in the file."""
        return re.findall(r"alert: (\w+)", self.file.read_text(encoding="utf-8"))

    def used(self, prefix: str) -> set[str]:
        """The metrics that the file uses, without their prefix."""
        return set(re.findall(rf"\b{prefix}_(\w+)", self.file.read_text(encoding="utf-8")))

    def have_pages(self) -> None:
        """Check that each alert links to the section of a runbook that names it."""
        for name, case in self.cases.items():
            page, _, anchor = case.page.partition("#")
            sections = re.split(r"\n(?=## )", (RUNBOOKS / page).read_text(encoding="utf-8"))
            (section,) = [one for one in sections if f"`{name}`" in one]
            assert anchor in anchors(section) if anchor else section is sections[0], name

    def _test(
        self, name: str, change: Mapping[str, str], expected: list[dict[str, Any]]
    ) -> dict[str, Any]:
        table = {**self.at_limit, **change}
        inputs = [{"series": each, "values": values} for each, values in table.items()]
        return {
            "name": name,
            "interval": INTERVAL,
            "input_series": inputs,
            "alert_rule_test": expected,
        }

    def _fires(self, name: str, case: Case) -> list[dict[str, Any]]:
        """Expect no alert at 30 minutes, and only this case's alerts at 45."""
        alert = {
            "exp_labels": {**case.labels, "severity": case.severity},
            "exp_annotations": {
                "summary": case.summary,
                "runbook": f"docs/runbooks/{case.page}",
            },
        }
        others = [other for other in self.cases if other not in {name, *case.also}]
        return [
            *_silent("30m", [name]),
            {"eval_time": "45m", "alertname": name, "exp_alerts": [alert]},
            *_silent("45m", others),
        ]


def run_promtool(*arguments: str | Path) -> str:
    """Run promtool, which must succeed, and return its output."""
    done = subprocess.run(
        [promtool.find(), *arguments], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def _silent(at: str, names: list[str]) -> list[dict[str, Any]]:
    return [{"eval_time": at, "alertname": name, "exp_alerts": []} for name in names]
